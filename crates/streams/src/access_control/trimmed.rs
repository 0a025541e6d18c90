//! Reads the trimmed records of a reserved stream, which the cluster that a directory was salvaged from may have written.

use bytes::Bytes;
use duramen_api::{Result, StreamRef};
use duramen_types::{HybridTime, Offset};

use super::log::ReservedLog;

/// Reads one stream backwards from its tail, past its trim point. Each record must be a batch by itself.
pub(super) struct TrimmedReader<'a> {
    log: &'a dyn ReservedLog,
    name: StreamRef,
    /// The offset after the next record to read.
    end: Offset,
}

impl<'a> TrimmedReader<'a> {
    /// Starts at the tail that the cluster has committed.
    pub(super) async fn open(log: &'a dyn ReservedLog, name: StreamRef) -> Result<Self> {
        let end = log.tail(&name).await?.unwrap_or_default().next;
        Ok(Self { log, name, end })
    }

    /// The time and value of the previous record, or `None` before the first.
    pub(super) async fn previous(&mut self) -> Result<Option<(HybridTime, Bytes)>> {
        let Some(offset) = self.end.previous() else { return Ok(None) };
        let record = self.log.trimmed_value_at(&self.name, offset).await?;
        self.end = offset;
        Ok(Some(record))
    }
}
