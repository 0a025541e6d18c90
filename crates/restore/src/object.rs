//! Reads staged local files.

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
