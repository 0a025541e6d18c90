//! Reads staged local files, and names the object of an error.

use std::ops::Range;

use bytes::Bytes;
use duramen_archive::{RangeSource, SegmentError};
use duramen_wal::File;
use futures::future::BoxFuture;

use crate::Result;

/// A local file that is being staged. Reads block the calling thread.
#[derive(Debug)]
pub(crate) struct DiskSource {
    pub name: String,
    pub file: File,
}

impl RangeSource for DiskSource {
    fn name(&self) -> &str {
        &self.name
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SegmentError>> {
        let read = || {
            let len =
                usize::try_from(range.end.saturating_sub(range.start)).map_err(std::io::Error::other)?;
            // The length comes from the object itself, so check it against the file size before allocating.
            if self.file.len()? < range.end {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            let mut buffer = vec![0; len];
            self.file.read_exact_at(&mut buffer, range.start)?;
            Ok(Bytes::from(buffer))
        };
        let result = read().map_err(|error: std::io::Error| SegmentError::Local {
            object: self.name.clone(),
            range: range.clone(),
            reason: error.to_string(),
        });
        Box::pin(std::future::ready(result))
    }
}

/// The key of the object that an archive error refers to.
pub(crate) fn object_key_of(error: &duramen_archive::Error) -> Option<String> {
    use duramen_archive::Error as E;
    match error {
        E::Missing(at) | E::AlteredInStore(at) | E::WrongSize { at, .. } | E::TooLarge { at, .. } => {
            Some(at.key.to_string())
        }
        E::Damaged { key, .. }
        | E::NotSupported { key, .. }
        | E::Newer { key, .. }
        | E::MissingManifest { key, .. } => Some(key.to_string()),
        _ => None,
    }
}
