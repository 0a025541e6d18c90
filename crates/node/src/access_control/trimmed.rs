//! Reads the trimmed records of a reserved stream, which the cluster that a directory was salvaged from may have written.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Code, Error, Result, StreamRef};
use duramen_types::{Entry, HybridTime, Offset, StreamId};

use super::log::{ReservedLog, first_value};
use crate::errors::corrupt;
use crate::local::LocalNode;
use crate::query::stream::LiveId;

/// Reads one stream backwards from its tail, past its trim point. Each record must be a batch by itself.
pub(super) struct TrimmedReader<'a> {
    local: &'a LocalNode,
    name: StreamRef,
    /// The stream and the offset after the next record to read, or `None` if there is no such stream.
    position: Option<(StreamId, Offset)>,
}

impl<'a> TrimmedReader<'a> {
    /// Starts at the tail that the cluster has committed.
    pub(super) async fn open(local: &'a LocalNode, log: &dyn ReservedLog, name: StreamRef) -> Result<Self> {
        let tail = log.tail(&name).await?;
        let id = local.shards.query(&name, LiveId);
        Ok(Self { local, name, position: id.zip(tail.map(|tail| tail.next)) })
    }

    /// The time and value of the previous record, or `None` before the first.
    pub(super) async fn previous(&mut self) -> Result<Option<(HybridTime, Bytes)>> {
        let Some((id, offset)) = self.position.and_then(|(id, end)| Some((id, end.previous()?))) else {
            return Ok(None);
        };
        let (time, batch) = match self.read_local(id, offset).await? {
            Some(found) => found,
            None => self.read_archived(id, offset).await?,
        };
        self.position = Some((id, offset));
        Ok(Some((time, first_value(&self.name, batch)?)))
    }

    /// `None` if the WAL doesn't have the record, or can't read it.
    async fn read_local(&self, id: StreamId, offset: Offset) -> Result<Option<(HybridTime, Bytes)>> {
        let shard = Arc::clone(self.local.shards.of_stream(&self.name));
        let wal = self.local.wal.clone();
        let read = move || {
            let mut rows = VecDeque::new();
            shard.view.index.locate(id, offset, None, &mut rows).ok()?;
            let row = rows.front().filter(|row| row.base == offset)?;
            let (_, payload) = wal.entries(shard.id, row.index..row.index.next(), 1).ok()?.pop()?;
            Some((row.time, Entry::decode(payload).ok()?.batch(usize::try_from(row.item).ok()?)?))
        };
        let read = self.local.blocking.run(read).await;
        read.map_err(|error| Error::new(Code::Unavailable, format!("the read was interrupted: {error}")))
    }

    async fn read_archived(&self, id: StreamId, offset: Offset) -> Result<(HybridTime, Bytes)> {
        let missing =
            || corrupt(&self.name, &format_args!("offset {offset} is neither in the WAL nor in an archive"));
        let archive = self.local.archive().map_err(|_| missing())?;
        let shard = self.local.shards.of_stream(&self.name).id;
        let mut reader = archive.reader(shard, &self.name, id, offset, offset.next()).await?;
        let (_, batch, time) = reader.next().await?.ok_or_else(missing)?;
        Ok((time, batch.into_bytes()))
    }
}
