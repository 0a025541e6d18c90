//! An object store wrapper that behaves like an Azure container with an immutability policy.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt as _, future};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

/// Rejects the deletion of the objects whose paths contain `locked`.
#[doc(hidden)]
#[derive(Debug)]
pub struct ImmutableStore {
    pub inner: Arc<dyn ObjectStore>,
    pub locked: &'static str,
}

impl fmt::Display for ImmutableStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("az://container")
    }
}

#[async_trait]
impl ObjectStore for ImmutableStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.inner.put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(path, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let inner = Arc::clone(&self.inner);
        let locked = self.locked;
        let delete = move |path: Result<Path>| match path {
            Ok(path) if path.as_ref().contains(locked) => {
                let text = format!(
                    "Bulk delete request failed for key {path}: This operation is not permitted as the blob is immutable due to a \
                     policy. (code: 409)"
                );
                let error = Error::Generic { store: "MicrosoftAzure", source: text.into() };
                futures::stream::once(future::err(error)).boxed()
            }
            path => inner.delete_stream(futures::stream::once(future::ready(path)).boxed()),
        };
        paths.flat_map(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}
