//! Chooses the source of a segment's bytes: the local mirror if it has the object, otherwise the object store.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use super::Inner;
use crate::{FileSource, ObjectKey, RangeSource, SegmentError, Store};

/// An object in the archive's store.
#[derive(Debug)]
struct StoreSource {
    store: Store,
    key: ObjectKey,
    name: String,
}

impl RangeSource for StoreSource {
    fn name(&self) -> &str {
        &self.name
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SegmentError>> {
        Box::pin(async move {
            if range.is_empty() {
                return Ok(Bytes::new());
            }
            Ok(self.store.get_range(&self.key, range).await?)
        })
    }
}

/// Opens the mirror's copy of an object; `None` if there is no copy. An unreadable copy is an error.
pub(super) fn open_mirror_copy(inner: &Inner, key: &ObjectKey) -> Result<Option<FileSource>, SegmentError> {
    let Some(mirror) = &inner.options.mirror else { return Ok(None) };
    let path = mirror.join(key.to_string());
    match FileSource::open(&path, inner.options.blocking) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => {
            let object = std::path::absolute(&path).unwrap_or(path).display().to_string();
            Err(SegmentError::Local { object, range: 0..0, reason: error.to_string() })
        }
    }
}

/// Opens the source of an object. An unreadable mirror copy is an error, and does not fall back to the store.
pub(super) fn open(inner: &Inner, key: &ObjectKey) -> Result<Arc<dyn RangeSource>, SegmentError> {
    if let Some(file) = open_mirror_copy(inner, key)? {
        return Ok(Arc::new(file));
    }
    let name = key.to_string();
    Ok(Arc::new(StoreSource { store: inner.store.clone(), key: key.clone(), name }))
}
