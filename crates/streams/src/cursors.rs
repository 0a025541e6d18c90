//! Cursors, which are named consumer positions, and their lag.
//!
//! The `Node` methods of the same names document the operations.

use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, CursorInfo, Error, Result, StreamRef};
use duramen_replication::time::rfc3339;
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::{Cluster, StateRef};
use duramen_shards::local::LocalNode;
use duramen_shards::positions::ReadOrigin;
use duramen_shards::query::stream::{BoundsOf, CursorOffsets};
use duramen_state::{Cursor, Layout, Stream};
use duramen_types::{ControlOp, CursorName, HybridTime, Offset, StreamId};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::read::{PastStream, Reads};

/// How long a cursor lookup waits for the archive to provide the age of the cursor's next record.
const LAG_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the response to a commit waits for the archive to provide the age of the cursor's next record.
const COMMIT_LAG_TIMEOUT: Duration = Duration::from_millis(100);
/// The number of cursors whose lag is looked up concurrently.
const LAG_CONCURRENCY: usize = 64;

/// Commits and reads cursors.
#[derive(Debug)]
pub struct Cursors {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    reads: Arc<Reads>,
}

impl Cursors {
    pub const fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        reads: Arc<Reads>,
    ) -> Self {
        Self { local, cluster, catalog, reads }
    }

    pub async fn commit_cursor(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
        origin: Option<ReadOrigin>,
    ) -> Result<CursorInfo> {
        let (state, id, before) = self.catalog.locate(stream, bounds).await?;
        // The operation names `id`, so it is rejected if another restore finishes after this check.
        if let Some(origin) = origin {
            origin.check(&state.get(), self.local.history.id(), stream, id, offset)?;
        }
        self.cluster.learn_majority_time().await?;
        let op = ControlOp::CommitCursor { stream: id, cursor: cursor.clone(), offset };
        let committed = self.catalog.change(stream, op).await?.time();
        // The cursor is committed, so nothing may fail the request any more. That rules out a read barrier.
        let bounds = state.get().stream(id).map_or(before, bounds);
        let live = LiveStream { name: stream, state, id, bounds };
        let deadline = Instant::now() + COMMIT_LAG_TIMEOUT;
        Ok(self.cursor_info(&live, cursor.clone(), Cursor { offset, committed }, deadline).await)
    }

    pub async fn cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<CursorInfo> {
        let (state, id, (found, bounds)) =
            self.catalog.locate(stream, |found| (found.cursors.get(cursor).copied(), bounds(found))).await?;
        let live = LiveStream { name: stream, state, id, bounds };
        match found {
            Some(position) => {
                Ok(self.cursor_info(&live, cursor.clone(), position, Instant::now() + LAG_TIMEOUT).await)
            }
            None => Err(Error::new(
                Code::UnknownCursor,
                format!("stream {stream} has no cursor {:?}; commit an offset to create it", cursor.as_str()),
            )),
        }
    }

    pub async fn cursors(&self, stream: &StreamRef) -> Result<Vec<CursorInfo>> {
        self.cursors_after(stream, "", usize::MAX).await
    }

    pub async fn cursors_after(
        &self,
        stream: &StreamRef,
        after: &str,
        limit: usize,
    ) -> Result<Vec<CursorInfo>> {
        let (state, id, (cursors, bounds)) = self
            .catalog
            .locate(stream, |found| {
                let rest = found.cursors.iter().filter(|(cursor, _)| cursor.as_str() > after);
                let page = rest.take(limit).map(|(cursor, position)| (cursor.clone(), *position));
                (page.collect::<Vec<_>>(), bounds(found))
            })
            .await?;
        let live = LiveStream { name: stream, state, id, bounds };
        // All cursors share one deadline, so that an unreachable archive delays the list only once.
        let deadline = Instant::now() + LAG_TIMEOUT;
        let infos =
            cursors.into_iter().map(|(cursor, position)| self.cursor_info(&live, cursor, position, deadline));
        Ok(futures::stream::iter(infos).buffered(LAG_CONCURRENCY).collect().await)
    }

    /// The cursors before the stream's first readable offset. It follows a trim, so an error must not claim that nothing happened.
    pub async fn passed(&self, stream: &StreamRef) -> Result<Vec<CursorName>> {
        let state = self.cluster.states().known_of(stream).await.map_err(|error| {
            Error::new(
                Code::UnknownOutcome,
                format!("stream {stream}: cannot list the cursors after the trim: {error}"),
            )
        })?;
        let first = state.query(stream, BoundsOf).map_or(Offset::ZERO, |bounds| bounds.first);
        let cursors = state.query(stream, CursorOffsets).into_iter();
        Ok(cursors.filter(|(_, offset)| *offset < first).map(|(name, _)| name).collect())
    }

    pub async fn delete_cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<HybridTime> {
        let (_, id, ()) = self.catalog.locate(stream, |_| ()).await?;
        let op = ControlOp::DeleteCursor { stream: id, cursor: cursor.clone() };
        let deleted = self.catalog.change(stream, op).await.map_err(|mut error| {
            if error.code == Code::UnknownCursor {
                let name = cursor.as_str();
                error.message = format!(
                    "stream {stream} has no cursor {name:?}; list the stream's cursors to check the name"
                );
            }
            error
        })?;
        Ok(deleted.time())
    }

    /// A cursor with its lag. If the cursor's next record can't be read before `deadline`, the lag is its upper bound: the stream's age.
    fn cursor_info<'a>(
        &'a self,
        live: &'a LiveStream<'a>,
        cursor: CursorName,
        position: Cursor,
        deadline: Instant,
    ) -> BoxFuture<'a, CursorInfo> {
        Box::pin(async move {
            let next =
                self.reads.time_of(live.name, &live.state, live.id, position.offset.max(live.bounds.0));
            let layout = live.state.get().layout(live.id);
            with_lag((cursor, position), live.bounds, &layout, self.local.clock.wall().now(), next, deadline)
                .await
        })
    }

    pub async fn cursor_as_of(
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

    pub async fn cursors_as_of(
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
        with_lag((cursor, position), bounds(stream), &past_stream.layout(), past_stream.time, next, deadline)
            .await
    }
}

struct LiveStream<'a> {
    name: &'a StreamRef,
    state: StateRef,
    id: StreamId,
    bounds: Bounds,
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
    layout: &Layout,
    now: HybridTime,
    next: impl Future<Output = Result<Option<HybridTime>>>,
    deadline: Instant,
) -> CursorInfo {
    let lag_records = layout.count(position.offset.max(first)..tail);
    let lag = if lag_records == 0 {
        Duration::ZERO
    } else {
        match tokio::time::timeout_at(deadline, next).await {
            Ok(Ok(Some(time))) => now.since(time),
            Ok(Ok(None)) => Duration::ZERO,
            Ok(Err(_)) | Err(_) => now.since(created),
        }
    };
    CursorInfo { cursor, offset: position.offset, committed: position.committed, lag_records, lag }
}
