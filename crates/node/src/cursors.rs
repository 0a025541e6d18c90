//! Cursors, which are named consumer positions, and their lag.
//!
//! The `Node` methods of the same names document the operations.

use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, CursorInfo, Error, Result, StreamRef};
use duramen_replication::time::rfc3339;
use duramen_state::{Cursor, Stream};
use duramen_types::{ControlOp, CursorName, HybridTime, Offset};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::local::LocalNode;
use crate::positions::ReadOrigin;
use crate::query::stream::{BoundsOf, CursorOffsets};
use crate::read::{PastStream, Reads};

/// How long a cursor lookup waits for the archive to provide the age of the cursor's next record.
const LAG_TIMEOUT: Duration = Duration::from_secs(2);
/// The same timeout for the response to a commit.
const COMMIT_LAG_TIMEOUT: Duration = Duration::from_millis(100);
/// The number of cursors whose lag is looked up concurrently.
const LAG_CONCURRENCY: usize = 64;

/// Commits and reads cursors.
#[derive(Debug)]
pub(crate) struct Cursors {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    reads: Arc<Reads>,
}

impl Cursors {
    pub(crate) const fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        reads: Arc<Reads>,
    ) -> Self {
        Self { local, cluster, catalog, reads }
    }

    pub(crate) async fn commit_cursor(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
        origin: Option<ReadOrigin>,
    ) -> Result<CursorInfo> {
        let (shard, id, before) = self.catalog.locate(stream, bounds).await?;
        // The operation names `id`, so it is rejected if another restore finishes after this check.
        if let Some(origin) = origin {
            origin.check(&shard.local_state(), self.local.history.id(), stream, id, offset)?;
        }
        self.cluster.learn_majority_time().await?;
        let op = ControlOp::CommitCursor { stream: id, cursor: cursor.clone(), offset };
        let committed = self.catalog.control(&shard, op, stream).await?.0.applied.time;
        // The cursor is committed, so nothing may fail the request any more. That rules out a read barrier.
        let bounds = shard.local_state().stream(id).map_or(before, bounds);
        let deadline = Instant::now() + COMMIT_LAG_TIMEOUT;
        Ok(self.cursor_info(stream, cursor.clone(), Cursor { offset, committed }, bounds, deadline).await)
    }

    pub(crate) async fn cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<CursorInfo> {
        let (_, _, (found, bounds)) =
            self.catalog.locate(stream, |found| (found.cursors.get(cursor).copied(), bounds(found))).await?;
        match found {
            Some(position) => Ok(self
                .cursor_info(stream, cursor.clone(), position, bounds, Instant::now() + LAG_TIMEOUT)
                .await),
            None => Err(Error::new(
                Code::UnknownCursor,
                format!("stream {stream} has no cursor {:?}; commit an offset to create it", cursor.as_str()),
            )),
        }
    }

    pub(crate) async fn cursors(&self, stream: &StreamRef) -> Result<Vec<CursorInfo>> {
        self.cursors_after(stream, "", usize::MAX).await
    }

    pub(crate) async fn cursors_after(
        &self,
        stream: &StreamRef,
        after: &str,
        limit: usize,
    ) -> Result<Vec<CursorInfo>> {
        let (_, _, (cursors, bounds)) = self
            .catalog
            .locate(stream, |found| {
                let rest = found.cursors.iter().filter(|(cursor, _)| cursor.as_str() > after);
                let page = rest.take(limit).map(|(cursor, position)| (cursor.clone(), *position));
                (page.collect::<Vec<_>>(), bounds(found))
            })
            .await?;
        // All cursors share one deadline, so that an unreachable archive delays the list only once.
        let deadline = Instant::now() + LAG_TIMEOUT;
        let infos = cursors
            .into_iter()
            .map(|(cursor, position)| self.cursor_info(stream, cursor, position, bounds, deadline));
        Ok(futures::stream::iter(infos).buffered(LAG_CONCURRENCY).collect().await)
    }

    /// The cursors before the stream's first readable offset, in this node's replica.
    pub(crate) fn passed(&self, stream: &StreamRef) -> Vec<CursorName> {
        let Some(bounds) = self.local.shards.query(stream, BoundsOf) else { return Vec::new() };
        let cursors = self.local.shards.query(stream, CursorOffsets);
        cursors.into_iter().filter(|(_, offset)| *offset < bounds.first).map(|(name, _)| name).collect()
    }

    pub(crate) async fn delete_cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<HybridTime> {
        let (shard, id, ()) = self.catalog.locate(stream, |_| ()).await?;
        let op = ControlOp::DeleteCursor { stream: id, cursor: cursor.clone() };
        let deleted = self.catalog.control(&shard, op, stream).await.map_err(|mut error| {
            if error.code == Code::UnknownCursor {
                let name = cursor.as_str();
                error.message = format!(
                    "stream {stream} has no cursor {name:?}; list the stream's cursors to check the name"
                );
            }
            error
        })?;
        Ok(deleted.0.applied.time)
    }

    /// A cursor with its lag. If the cursor's next record can't be read before `deadline`, the lag is its upper bound: the stream's age.
    fn cursor_info<'a>(
        &'a self,
        stream: &'a StreamRef,
        cursor: CursorName,
        position: Cursor,
        bounds: Bounds,
        deadline: Instant,
    ) -> BoxFuture<'a, CursorInfo> {
        Box::pin(async move {
            let next = self.reads.time_of(stream, position.offset.max(bounds.0));
            with_lag((cursor, position), bounds, self.local.clock.wall().now(), next, deadline).await
        })
    }

    pub(crate) async fn cursor_as_of(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        time: HybridTime,
    ) -> Result<CursorInfo> {
        let past_stream = self.reads.as_of.stream_at(stream, time).await?;
        let position = past_stream.stream().cursors.get(cursor).copied().ok_or_else(|| {
            let name = cursor.as_str();
            let at = rfc3339(time);
            let message =
                format!("stream {stream} had no cursor {name:?} at {at}; check the name and the time");
            Error::new(Code::UnknownCursor, message)
        })?;
        let deadline = Instant::now() + LAG_TIMEOUT;
        Ok(self.past_cursor(stream, &past_stream, cursor.clone(), position, deadline).await)
    }

    pub(crate) async fn cursors_as_of(
        &self,
        stream: &StreamRef,
        after: &str,
        limit: usize,
        time: HybridTime,
    ) -> Result<Vec<CursorInfo>> {
        let past_stream = self.reads.as_of.stream_at(stream, time).await?;
        let rest = past_stream.stream().cursors.iter().filter(|(cursor, _)| cursor.as_str() > after);
        let rest: Vec<_> = rest.take(limit).map(|(cursor, position)| (cursor.clone(), *position)).collect();
        let deadline = Instant::now() + LAG_TIMEOUT;
        let infos = rest
            .into_iter()
            .map(|(cursor, position)| self.past_cursor(stream, &past_stream, cursor, position, deadline));
        Ok(futures::stream::iter(infos).buffered(LAG_CONCURRENCY).collect().await)
    }

    async fn past_cursor(
        &self,
        name: &StreamRef,
        past_stream: &PastStream,
        cursor: CursorName,
        position: Cursor,
        deadline: Instant,
    ) -> CursorInfo {
        let stream = past_stream.stream();
        let next = self.reads.past_time_of(name, past_stream, position.offset.max(stream.trimmed));
        with_lag((cursor, position), bounds(stream), past_stream.time, next, deadline).await
    }
}

/// A stream's first offset, tail and creation time.
type Bounds = (Offset, Offset, HybridTime);

const fn bounds(stream: &Stream) -> Bounds {
    (stream.trimmed, stream.next, stream.created)
}

/// A cursor with its lag at `now`. `next` yields the time of the cursor's next record.
async fn with_lag(
    (cursor, position): (CursorName, Cursor),
    (first, tail, created): Bounds,
    now: HybridTime,
    next: impl Future<Output = Result<Option<HybridTime>>>,
    deadline: Instant,
) -> CursorInfo {
    let from = position.offset.max(first);
    let lag = if from >= tail {
        Duration::ZERO
    } else {
        match tokio::time::timeout_at(deadline, next).await {
            Ok(Ok(Some(time))) => now.since(time),
            Ok(Ok(None)) => Duration::ZERO,
            Ok(Err(_)) | Err(_) => now.since(created),
        }
    };
    CursorInfo {
        cursor,
        offset: position.offset,
        committed: position.committed,
        lag_records: tail.since(from),
        lag,
    }
}
