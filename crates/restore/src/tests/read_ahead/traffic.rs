//! An object store that delays reads and counts them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;

/// The latency of a read, in turns of a single-threaded scheduler.
const LATENCY_TURNS: usize = 200;

/// The GET and HEAD requests for the objects in folders of one name.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub by_key: BTreeMap<Path, usize>,
    /// For each request, how many were in flight once it had started.
    pub in_flight: Vec<usize>,
    /// Each request in flight holds a clone.
    token: Arc<()>,
}

impl Traffic {
    /// The number of requests, and the most that were in flight at once.
    pub(super) fn total_and_peak(&self) -> (usize, usize) {
        (self.in_flight.len(), self.in_flight.iter().copied().max().unwrap_or(0))
    }
}

#[derive(Debug)]
pub(super) struct MeteredStore {
    pub objects: Arc<dyn ObjectStore>,
    pub by_folder: Arc<Mutex<BTreeMap<String, Traffic>>>,
}

impl fmt::Display for MeteredStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "metered {}", self.objects)
    }
}

#[async_trait]
impl ObjectStore for MeteredStore {
    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let _in_flight = {
            let folder = path.as_ref().rsplit('/').nth(1).unwrap_or_default();
            let mut by_folder = self.by_folder.lock();
            let traffic = by_folder.entry(folder.to_owned()).or_default();
            *traffic.by_key.entry(path.clone()).or_default() += 1;
            traffic.in_flight.push(Arc::strong_count(&traffic.token));
            Arc::clone(&traffic.token)
        };
        for _ in 0..LATENCY_TURNS {
            tokio::task::yield_now().await;
        }
        self.objects.get_opts(path, options).await
    }

    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.objects.put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(path, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}
