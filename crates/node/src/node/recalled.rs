//! Streams and cursors as they were at an instant of the past: what a node restored to it would say of them.

use std::sync::Arc;

use duramen_api::{Code, CursorInfo, Error, Result, StreamInfo, StreamPage, StreamRef};
use duramen_replication::time::rfc3339;
use duramen_state::{Cursor, ShardState, Stream};
use duramen_types::{CursorName, HybridTime, StreamId, StreamName, TenantName};
use futures::StreamExt as _;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::Node;
use super::catalogue::{LAG_PATIENCE, LAGS_AT_ONCE, page, with_lag};

/// A stream in the state that its shard had.
pub(super) struct Recalled {
    state: Arc<ShardState>,
    pub(super) id: StreamId,
    pub(super) time: HybridTime,
}

impl Recalled {
    pub(super) fn stream(&self) -> &Stream {
        self.state.stream(self.id).expect("it was found by its name in this very state")
    }
}

impl Node {
    /// The stream that had this name at `time`.
    pub(super) async fn recall(&self, name: &StreamRef, time: HybridTime) -> Result<Recalled> {
        let state = self.state_as_of(self.shard_of(name), time).await?;
        let found = state.stream_id(&name.tenant, &name.name).filter(|id| state.stream(*id).is_some());
        let id = found.ok_or_else(|| {
            Error::new(
                Code::UnknownStream,
                format!(
                    "stream {name} did not exist at {}: choose another instant, or look for the right name",
                    rfc3339(time)
                ),
            )
        })?;
        Ok(Recalled { state, id, time })
    }

    /// [`describe_stream`](Self::describe_stream) at an instant.
    pub async fn describe_stream_as_of(&self, stream: &StreamRef, time: HybridTime) -> Result<StreamInfo> {
        let recalled = self.recall(stream, time).await?;
        Ok(self.info(self.shard_of(stream).id, recalled.id, recalled.stream()))
    }

    /// [`list_streams`](Self::list_streams) at an instant.
    pub async fn list_streams_as_of(
        &self,
        tenant: &TenantName,
        prefix: &str,
        after: Option<&StreamName>,
        limit: usize,
        time: HybridTime,
    ) -> Result<StreamPage> {
        self.check_tenant(tenant).await?;
        let shards = self.data_shards();
        let states = try_join_all(shards.iter().map(|shard| self.state_as_of(shard, time))).await?;
        let found = shards.iter().zip(&states).flat_map(|(shard, state)| {
            // One more than asked for tells whether there is a further page.
            let found = state.list(tenant, prefix, after).take(limit.saturating_add(1));
            found.map(|(id, stream)| self.info(shard.id, id, stream))
        });
        Ok(page(found.collect(), limit))
    }

    /// [`cursor`](Self::cursor) at an instant.
    pub async fn cursor_as_of(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        time: HybridTime,
    ) -> Result<CursorInfo> {
        let recalled = self.recall(stream, time).await?;
        let position = recalled.stream().cursors.get(cursor).copied().ok_or_else(|| {
            let (name, at) = (cursor.as_str(), rfc3339(time));
            let message =
                format!("stream {stream} had no cursor {name:?} at {at}: choose another instant or name");
            Error::new(Code::UnknownCursor, message)
        })?;
        let deadline = Instant::now() + LAG_PATIENCE;
        Ok(self.recalled_cursor(stream, &recalled, cursor.clone(), position, deadline).await)
    }

    /// [`cursors_after`](Self::cursors_after) at an instant.
    pub async fn cursors_as_of(
        &self,
        stream: &StreamRef,
        after: &str,
        limit: usize,
        time: HybridTime,
    ) -> Result<Vec<CursorInfo>> {
        let recalled = self.recall(stream, time).await?;
        let rest = recalled.stream().cursors.iter().filter(|(cursor, _)| cursor.as_str() > after);
        let rest: Vec<_> = rest.take(limit).map(|(cursor, position)| (cursor.clone(), *position)).collect();
        let deadline = Instant::now() + LAG_PATIENCE;
        let infos = rest
            .into_iter()
            .map(|(cursor, position)| self.recalled_cursor(stream, &recalled, cursor, position, deadline));
        Ok(futures::stream::iter(infos).buffered(LAGS_AT_ONCE).collect().await)
    }

    async fn recalled_cursor(
        &self,
        name: &StreamRef,
        recalled: &Recalled,
        cursor: CursorName,
        position: Cursor,
        deadline: Instant,
    ) -> CursorInfo {
        let stream = recalled.stream();
        let bounds = (stream.trimmed, stream.next, stream.created);
        let next = self.time_recalled(name, recalled, position.offset.max(stream.trimmed));
        with_lag((cursor, position), bounds, recalled.time, next, deadline).await
    }
}
