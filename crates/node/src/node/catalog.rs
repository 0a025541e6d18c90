//! The operations on tenants, streams, cursors, producers and restore points.

use duramen_api::{
    CursorInfo, RestorePointInfo, Result, StreamConfigPatch, StreamInfo, StreamPage, StreamRef, TenantInfo,
};
use duramen_replication::shard::Shard;
use duramen_types::{
    CursorName, FencingToken, HybridTime, Offset, ProducerId, RestorePointName, StreamConfig, StreamId,
    StreamName, TenantName,
};

use super::Node;
use crate::ReadOrigin;

impl Node {
    /// Creates a tenant; [`Code::TenantExists`](duramen_api::Code::TenantExists) if there is one of that name.
    pub async fn create_tenant(&self, tenant: TenantName) -> Result<TenantInfo> {
        self.0.catalog.create_tenant(tenant).await
    }

    /// All tenants, by name.
    pub async fn tenants(&self) -> Result<Vec<TenantInfo>> {
        self.0.catalog.tenants().await
    }

    pub async fn create_stream(&self, stream: &StreamRef, config: StreamConfig) -> Result<StreamInfo> {
        self.0.catalog.create_stream(stream, config).await
    }

    pub async fn describe_stream(&self, stream: &StreamRef) -> Result<StreamInfo> {
        self.0.catalog.describe_stream(stream).await
    }

    /// At most `limit` streams whose names begin with `prefix` and come after `after`, by name.
    pub async fn list_streams(
        &self,
        tenant: &TenantName,
        prefix: &str,
        after: Option<&StreamName>,
        limit: usize,
    ) -> Result<StreamPage> {
        self.0.catalog.list_streams(tenant, prefix, after, limit).await
    }

    /// Changes the stream, and all other partitions of its topic.
    pub async fn configure_stream(&self, stream: &StreamRef, patch: StreamConfigPatch) -> Result<StreamInfo> {
        self.0.topics.configure(stream, patch).await
    }

    /// Makes `to` the first readable offset, unless the stream is trimmed further already. Returns the first readable offset and the time
    /// of the commit.
    pub async fn trim_stream(&self, stream: &StreamRef, to: Offset) -> Result<(Offset, HybridTime)> {
        self.0.catalog.trim_stream(stream, to).await
    }

    /// Deletes the stream, and all other partitions of its topic.
    ///
    /// Returns the time of the commit. The stream can still be read `as_of` an earlier time.
    pub async fn delete_stream(&self, stream: &StreamRef) -> Result<HybridTime> {
        Ok(self.0.topics.delete(stream, None).await?)
    }

    /// Compare-and-set: fails with [`Code::Fenced`](duramen_api::Code::Fenced) unless the stream's token is `expected`. Returns the time of
    /// the commit.
    pub async fn set_fencing_token(
        &self,
        stream: &StreamRef,
        expected: Option<FencingToken>,
        token: Option<FencingToken>,
    ) -> Result<HybridTime> {
        self.0.catalog.set_fencing_token(stream, expected, token).await
    }

    /// A producer id that was never issued before, not even in a history that a restore rolled back.
    pub async fn allocate_producer(&self) -> Result<ProducerId> {
        self.0.catalog.allocate_producer().await
    }

    /// Names the current point in time. It is later than everything that was acknowledged before the call.
    pub async fn create_restore_point(&self, name: RestorePointName) -> Result<RestorePointInfo> {
        self.0.catalog.create_restore_point(name).await
    }

    pub async fn restore_points(&self) -> Result<Vec<RestorePointInfo>> {
        self.0.catalog.restore_points().await
    }

    /// Commits an entry whose only effect is to advance the time, and returns that time.
    pub async fn tick(&self, shard: &Shard) -> Result<HybridTime> {
        self.0.catalog.tick(shard).await
    }

    pub async fn commit_cursor(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
    ) -> Result<CursorInfo> {
        self.commit_cursor_checked(stream, cursor, offset, None).await
    }

    /// Commits an offset that was read from the stream with the id `read_from`. Fails if a restore has made that offset invalid.
    pub async fn commit_cursor_checked(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
        read_from: Option<StreamId>,
    ) -> Result<CursorInfo> {
        self.commit_cursor_from(stream, cursor, offset, read_from.map(|id| ReadOrigin::new(id, None))).await
    }

    /// Like [`Self::commit_cursor_checked`], and also detects a restore of the whole cluster.
    pub async fn commit_cursor_from(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
        origin: Option<ReadOrigin>,
    ) -> Result<CursorInfo> {
        self.0.cursors.commit_cursor(stream, cursor, offset, origin).await
    }

    pub async fn cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<CursorInfo> {
        self.0.cursors.cursor(stream, cursor).await
    }

    /// All cursors of a stream, by name.
    pub async fn cursors(&self, stream: &StreamRef) -> Result<Vec<CursorInfo>> {
        self.0.cursors.cursors(stream).await
    }

    /// At most `limit` of a stream's cursors, those after the name `after`, by name.
    pub async fn cursors_after(
        &self,
        stream: &StreamRef,
        after: &str,
        limit: usize,
    ) -> Result<Vec<CursorInfo>> {
        self.0.cursors.cursors_after(stream, after, limit).await
    }

    /// Returns the time of the commit.
    pub async fn delete_cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<HybridTime> {
        self.0.cursors.delete_cursor(stream, cursor).await
    }

    /// Deletes a restore point, and returns the time of the deletion. Its point in time stays restorable.
    pub async fn delete_restore_point(&self, name: &RestorePointName) -> Result<HybridTime> {
        self.0.catalog.delete_restore_point(name).await
    }

    /// [`cursor`](Self::cursor) at a point in time.
    pub async fn cursor_as_of(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        time: HybridTime,
    ) -> Result<CursorInfo> {
        self.0.cursors.cursor_as_of(stream, cursor, time).await
    }

    /// [`cursors_after`](Self::cursors_after) at a point in time.
    pub async fn cursors_as_of(
        &self,
        stream: &StreamRef,
        after: &str,
        limit: usize,
        time: HybridTime,
    ) -> Result<Vec<CursorInfo>> {
        self.0.cursors.cursors_as_of(stream, after, limit, time).await
    }

    /// [`describe_stream`](Self::describe_stream) at a point in time.
    pub async fn describe_stream_as_of(&self, stream: &StreamRef, time: HybridTime) -> Result<StreamInfo> {
        self.0.reads.as_of.describe_stream_as_of(stream, time).await
    }

    /// [`list_streams`](Self::list_streams) at a point in time.
    pub async fn list_streams_as_of(
        &self,
        tenant: &TenantName,
        prefix: &str,
        after: Option<&StreamName>,
        limit: usize,
        time: HybridTime,
    ) -> Result<StreamPage> {
        self.0.reads.as_of.list_streams_as_of(tenant, prefix, after, limit, time).await
    }
}
