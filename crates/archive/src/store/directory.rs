//! A local directory as an object store. Writes are fsynced, the first write creates the directory, and listings are in key order.
//!
//! Listings skip the files that file systems, file managers and network drives add to folders.

use std::fmt;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path as FilePath, PathBuf};
use std::sync::OnceLock;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use walkdir::WalkDir;

/// A [`LocalFileSystem`] whose writes survive a power cut and whose root need not exist before the first of them.
#[derive(Debug)]
pub(crate) struct Directory {
    root: PathBuf,
    files: OnceLock<LocalFileSystem>,
}

impl Directory {
    pub(crate) const fn new(root: PathBuf) -> Self {
        Self { root, files: OnceLock::new() }
    }

    /// Returns the file system under the root; `None` if the root does not exist yet.
    fn existing(&self) -> Result<Option<&LocalFileSystem>> {
        if let Some(files) = self.files.get() {
            return Ok(Some(files));
        }
        if !self.root.exists() {
            return Ok(None);
        }
        let files = LocalFileSystem::new_with_prefix(&self.root)?.with_fsync(true);
        Ok(Some(self.files.get_or_init(|| files)))
    }

    /// Lists objects in key order. `LocalFileSystem` would return them unordered, and would descend into every folder.
    fn listing(
        &self,
        prefix: Option<&Path>,
        offset: Option<&Path>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let root = self.root.clone();
        let prefix = prefix.cloned();
        let offset = offset.cloned();
        let list = move || list_below(&root, prefix.as_ref(), offset.as_ref());
        stream::once(async move {
            let found = tokio::task::spawn_blocking(list).await??;
            Ok::<_, object_store::Error>(stream::iter(found.into_iter().map(Ok)))
        })
        .try_flatten()
        .boxed()
    }

    fn required(&self, location: &Path) -> Result<&LocalFileSystem> {
        self.existing()?.ok_or_else(|| object_store::Error::NotFound {
            path: location.to_string(),
            source: format!("{} does not exist", self.root.display()).into(),
        })
    }

    /// Returns the file system under the root, and creates the root if it has not been seen before.
    ///
    /// A root that has disappeared is an error, because its disk was unmounted or it was moved. Recreating it would write new objects
    /// outside the real archive.
    fn get_or_create(&self) -> Result<&LocalFileSystem> {
        if !self.root.exists() {
            if self.files.get().is_some() {
                return Err(object_store::Error::Generic {
                    store: "directory",
                    source: format!(
                        "{} has disappeared; check that its file system is mounted",
                        self.root.display()
                    )
                    .into(),
                });
            }
            create_durably(&self.root).map_err(store_error)?;
        }
        self.required(&Path::default())
    }
}

/// Creates a directory and its missing ancestors. They survive a power cut once this returns.
fn create_durably(path: &FilePath) -> std::io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    if !parent.exists() {
        create_durably(parent)?;
    }
    match std::fs::create_dir(path) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
        Ok(()) => std::fs::File::open(parent)?.sync_all(),
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "directory {}", self.root.display())
    }
}

#[async_trait]
impl ObjectStore for Directory {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.get_or_create()?.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.get_or_create()?.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.required(location)?.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.required(location)?.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        match self.required(&Path::default()) {
            Ok(files) => files.delete_stream(locations),
            Err(error) => stream::once(async { Err(error) }).boxed(),
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.listing(prefix, None)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.listing(prefix, Some(offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let Some(files) = self.existing()? else {
            return Ok(ListResult {
                common_prefixes: vec![],
                objects: vec![],
                extensions: Default::default(),
            });
        };
        let mut found = files.list_with_delimiter(prefix).await?;
        let is_ours = |path: &Path| !path.filename().is_some_and(is_system_file);
        found.common_prefixes.retain(is_ours);
        found.objects.retain(|object| is_ours(&object.location));
        Ok(found)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.required(from)?.copy_opts(from, to, options).await
    }
}

/// Returns whether a file system, file manager or network drive created a file or folder with this name, such as `lost+found`, `.DS_Store`,
/// `._x`, `.snapshot`, `@eaDir`, `#recycle` or `$RECYCLE.BIN`. No archive object has such a name.
pub(super) fn is_system_file(name: &str) -> bool {
    const NAMES: [&str; 5] =
        ["lost+found", "Thumbs.db", "ehthumbs.db", "desktop.ini", "System Volume Information"];
    name.starts_with(['.', '@', '#', '$'])
        || NAMES.iter().any(|system_file| system_file.eq_ignore_ascii_case(name))
}

/// Returns whether this is a temporary file of a current or interrupted write. `object_store` names those `{object}#{number}`.
pub(super) fn is_temporary_file(name: &str) -> bool {
    let number = name.split_once('#').map(|(_, number)| number);
    number.is_some_and(|number| !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The objects below `prefix` that come after `offset`, in the order of their keys.
fn list_below(root: &FilePath, prefix: Option<&Path>, offset: Option<&Path>) -> Result<Vec<ObjectMeta>> {
    let folder = prefix.map_or_else(|| root.to_owned(), |prefix| root.join(prefix.as_ref()));
    let location = |path: &FilePath| {
        let below = path.strip_prefix(root).unwrap_or(path).to_string_lossy();
        Path::parse(&below).unwrap_or_else(|_| Path::from(&*below))
    };
    let is_before = |location: &Path| offset.is_some_and(|offset| location <= offset);
    let walk = WalkDir::new(folder).min_depth(1).follow_links(true).into_iter();
    let mut found = Vec::new();
    // `filter_entry` also avoids descending into these folders. That matters because only root may read `lost+found`.
    for entry in walk.filter_entry(|entry| !entry.file_name().to_str().is_some_and(is_system_file)) {
        let entry = match entry {
            Ok(entry) => entry,
            // The file was removed during the walk, or is a dangling symlink.
            Err(error) if error.io_error().is_some_and(|error| error.kind() == ErrorKind::NotFound) => {
                continue;
            }
            Err(error) => return Err(store_error(error)),
        };
        let location = location(entry.path());
        // Filter before reading the metadata, which costs a request on a network drive.
        if entry.file_type().is_dir()
            || is_before(&location)
            || entry.file_name().to_str().is_some_and(is_temporary_file)
        {
            continue;
        }
        let metadata = match entry.metadata() {
            Ok(metadata) => metadata,
            Err(error) if error.io_error().is_some_and(|error| error.kind() == ErrorKind::NotFound) => {
                continue;
            }
            Err(error) => return Err(store_error(error)),
        };
        let last_modified = metadata.modified().map_err(store_error)?.into();
        found.push(ObjectMeta { location, last_modified, size: metadata.len(), e_tag: None, version: None });
    }
    found.sort_unstable_by(|a, b| a.location.cmp(&b.location));
    Ok(found)
}

fn store_error(error: impl std::error::Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "directory", source: Box::new(error) }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_methods, reason = "a test's own files")]

    use super::*;

    fn listed(root: &FilePath, prefix: Option<&str>, offset: Option<&str>) -> Vec<String> {
        let path = |text: &str| Path::parse(text).unwrap();
        let found = list_below(root, prefix.map(path).as_ref(), offset.map(path).as_ref()).unwrap();
        found.into_iter().map(|object| object.location.to_string()).collect()
    }

    #[test]
    fn listing_skips_system_and_temporary_files() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        assert_eq!(listed(&root.join("nowhere"), None, None), [""; 0]);
        let ours =
            ["archive.json", "branches/main.json", "main/closed/1", "main/closed/2", "main/owner.json"];
        for path in ours {
            std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            std::fs::write(root.join(path), path).unwrap();
        }
        for folder in ["", "branches", "main", "main/closed"] {
            let folder = root.join(folder);
            for file in [".DS_Store", "._manifest", "Thumbs.db", "thumbs.db", "desktop.ini", "owner.json#3"] {
                std::fs::write(folder.join(file), "x").unwrap();
            }
            for inner in ["lost+found", "@eaDir", ".DAV", ".snapshot", "#recycle", "$RECYCLE.BIN"] {
                std::fs::create_dir(folder.join(inner)).unwrap();
                std::fs::write(folder.join(inner).join("archive.json"), "x").unwrap();
            }
            // A dangling symlink.
            std::os::unix::fs::symlink("nowhere", folder.join("gone")).unwrap();
        }
        assert_eq!(listed(root, None, None), ours);
        assert_eq!(listed(root, Some("main"), None), ours[2..]);
        assert_eq!(listed(root, Some("main/closed"), Some("main/closed/1")), ours[3..4]);
        std::fs::write(root.join("holiday.jpg"), "x").unwrap();
        assert_eq!(
            listed(root, None, Some("branches/main.json"))[0],
            "holiday.jpg",
            "what is no litter is told"
        );
    }
}
