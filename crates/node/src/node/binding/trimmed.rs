//! Reads the trimmed records of a reserved stream, which the cluster that a directory was salvaged from may have written.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Code, Error, Result, StreamRef};
use duramen_types::{Entry, HybridTime, Offset, StreamId};

use crate::Node;
use crate::node::{corrupt, first_value};

/// Reads one stream backwards from its tail, past its trim point. Each record must be a batch by itself.
pub(crate) struct TrimmedReader<'a> {
    node: &'a Node,
    name: StreamRef,
    /// The stream and the offset after the next record to read, or `None` if there is no such stream.
    position: Option<(StreamId, Offset)>,
}

impl<'a> TrimmedReader<'a> {
    /// Starts at the tail that the cluster has committed.
    pub(crate) async fn open(node: &'a Node, name: StreamRef) -> Result<Self> {
        let tail = node.tail(&name).await?;
        let id = node.shard_of(&name).view.state.read().stream_id(&name.tenant, &name.name);
        Ok(Self { node, name, position: id.zip(tail.map(|tail| tail.next)) })
    }

    /// The time and value of the previous record, or `None` before the first.
    pub(crate) async fn previous(&mut self) -> Result<Option<(HybridTime, Bytes)>> {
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
        let (shard, wal) = (Arc::clone(self.node.shard_of(&self.name)), self.node.wal().clone());
        let read = move || {
            let mut rows = VecDeque::new();
            shard.view.index.locate(id, offset, None, &mut rows).ok()?;
            let row = rows.front().filter(|row| row.base == offset)?;
            let (_, payload) = wal.entries(shard.id, row.index..row.index.next(), 1).ok()?.pop()?;
            Some((row.time, Entry::decode(payload).ok()?.batch(usize::try_from(row.item).ok()?)?))
        };
        let read = self.node.blocking().run(read).await;
        read.map_err(|error| Error::new(Code::Unavailable, format!("the read was interrupted: {error}")))
    }

    async fn read_archived(&self, id: StreamId, offset: Offset) -> Result<(HybridTime, Bytes)> {
        let missing =
            || corrupt(&self.name, &format_args!("offset {offset} is neither in the WAL nor in an archive"));
        let archive = self.node.archive().map_err(|_| missing())?;
        let shard = self.node.shard_of(&self.name).id;
        let mut reader = archive.reader(shard, &self.name, id, offset, offset.next()).await?;
        let (_, batch, time) = reader.next().await?.ok_or_else(missing)?;
        Ok((time, batch.into_bytes()))
    }
}

impl Node {
    /// A reader of a reserved stream's records from the newest to the oldest, including trimmed ones.
    pub(crate) async fn read_backwards(&self, name: StreamRef) -> Result<TrimmedReader<'_>> {
        TrimmedReader::open(self, name).await
    }
}
