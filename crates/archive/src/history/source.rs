//! Chooses the source of a segment's bytes: the local mirror if it has the object, otherwise the object store.

use std::io;
use std::sync::Arc;

use super::Inner;
use crate::{FileSource, ObjectKey, RangeSource, SegmentError, ViewRow};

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

/// Opens the source of a segment. An unreadable mirror copy is an error, and does not fall back to the store.
pub(super) fn open(inner: &Inner, row: &ViewRow) -> Result<Arc<dyn RangeSource>, SegmentError> {
    if let Some(file) = open_mirror_copy(inner, &row.key())? {
        return Ok(Arc::new(file));
    }
    Ok(row.source(&inner.store))
}
