//! Tenants, streams, cursors, fencing tokens, producers and restore points.

pub(super) mod producer_id;

use std::sync::Arc;
use std::time::Duration;

use duramen_api::{
    Code, CursorInfo, Error, RestorePointInfo, Result, StreamConfigPatch, StreamInfo, StreamPage, StreamRef,
    TenantInfo,
};
use duramen_archive::Random;
use duramen_replication::shard::{Job, Outcome, Shard, Waiting};
use duramen_state::{ControlResult, Cursor, Stream};
use duramen_types::{
    ControlOp, CursorName, FencingToken, HybridTime, Offset, ProducerId, RestorePointName, ShardId,
    StreamConfig, StreamId, StreamName, TenantName,
};
use duramen_wal::Keep;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::producer_id::Allocation;
use super::{Node, not_proposed, rejected};

/// How long a look at a cursor waits for the archive to say how old the record is that its reader is at.
pub(super) const LAG_PATIENCE: Duration = Duration::from_secs(2);
/// And how long the answer to a commit does.
const COMMIT_LAG_PATIENCE: Duration = Duration::from_millis(100);
/// Of how many cursors the lag is looked up at once.
pub(super) const LAGS_AT_ONCE: usize = 64;
/// How often a configuration change is tried again when another one came between.
const CONFIGURE_ATTEMPTS: usize = 8;

impl Node {
    /// Creates a tenant; [`Code::TenantExists`] if there is one of that name.
    pub async fn create_tenant(&self, tenant: TenantName) -> Result<TenantInfo> {
        let outcome = self.meta(ControlOp::CreateTenant { tenant: tenant.clone() }, tenant.as_str()).await?;
        Ok(TenantInfo { tenant, created: outcome.0.applied.time })
    }

    /// All tenants, by name.
    pub async fn tenants(&self) -> Result<Vec<TenantInfo>> {
        self.settle(self.shard(ShardId::META)).await?;
        let state = self.shard(ShardId::META).view.state.read();
        Ok(state.tenants().map(|(tenant, created)| TenantInfo { tenant: tenant.clone(), created }).collect())
    }

    /// As this node's replica has it.
    pub(crate) fn has_tenant(&self, tenant: &TenantName) -> bool {
        self.shard(ShardId::META).view.state.read().has_tenant(tenant)
    }

    /// Fails with [`Code::UnknownTenant`] unless the tenant exists.
    pub(crate) async fn check_tenant(&self, tenant: &TenantName) -> Result<()> {
        let meta = self.shard(ShardId::META);
        let is_there = || self.has_tenant(tenant);
        if is_there() {
            return Ok(());
        }
        // Another node may have created it just now.
        self.settle(meta).await?;
        if is_there() {
            return Ok(());
        }
        Err(Error::new(Code::UnknownTenant, format!("tenant {tenant} does not exist: create it first")))
    }

    pub async fn create_stream(&self, stream: &StreamRef, config: StreamConfig) -> Result<StreamInfo> {
        super::users_only(stream)?;
        self.check_tenant(&stream.tenant).await?;
        let op = ControlOp::CreateStream { tenant: stream.tenant.clone(), name: stream.name.clone(), config };
        self.control(self.shard_of(stream), op, stream).await?;
        self.describe_stream(stream).await
    }

    pub async fn describe_stream(&self, stream: &StreamRef) -> Result<StreamInfo> {
        let shard = self.shard_of(stream);
        self.settle(shard).await?;
        let found = {
            let state = shard.view.state.read();
            let id = state.stream_id(&stream.tenant, &stream.name);
            id.and_then(|id| state.stream(id).map(|found| self.info(shard.id, id, found)))
        };
        match found {
            Some(info) => Ok(info),
            None => {
                self.check_tenant(&stream.tenant).await?;
                Err(self.unknown_stream(stream))
            }
        }
    }

    /// At most `limit` streams whose names begin with `prefix` and come after `after`, by name.
    pub async fn list_streams(
        &self,
        tenant: &TenantName,
        prefix: &str,
        after: Option<&StreamName>,
        limit: usize,
    ) -> Result<StreamPage> {
        self.check_tenant(tenant).await?;
        try_join_all(self.data_shards().iter().map(|shard| self.settle(shard))).await?;
        let mut streams = Vec::new();
        for shard in self.data_shards() {
            let state = shard.view.state.read();
            // One more than asked for tells whether there is a further page.
            let found = state.list(tenant, prefix, after).take(limit.saturating_add(1));
            streams.extend(found.map(|(id, stream)| self.info(shard.id, id, stream)));
        }
        Ok(page(streams, limit))
    }

    pub async fn configure_stream(&self, stream: &StreamRef, patch: StreamConfigPatch) -> Result<StreamInfo> {
        for attempt in 1.. {
            let (shard, id, expected) = self.locate(stream, |found| found.config.clone()).await?;
            let config = patched(&expected, &patch);
            let op = ControlOp::ConfigureStream { stream: id, expected, config };
            match self.control(&shard, op, stream).await {
                Ok(_) => break,
                Err(error) if error.code == Code::ConfigChanged && attempt < CONFIGURE_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
        self.describe_stream(stream).await
    }

    /// Makes `to` the first readable offset, unless a later one is; gives the first readable offset and when this was
    /// committed.
    pub async fn trim_stream(&self, stream: &StreamRef, to: Offset) -> Result<(Offset, HybridTime)> {
        let (shard, id, ()) = self.locate(stream, |_| ()).await?;
        match self.control(&shard, ControlOp::TrimStream { stream: id, to }, stream).await? {
            (outcome, ControlResult::Trimmed(first)) => Ok((first, outcome.applied.time)),
            (_, other) => Err(Error::new(Code::Internal, format!("stream {stream}: a trim gave {other:?}"))),
        }
    }

    /// Gives when the deletion was committed: `as_of` an earlier time, the stream is there.
    pub async fn delete_stream(&self, stream: &StreamRef) -> Result<HybridTime> {
        let (shard, id, ()) = self.locate(stream, |_| ()).await?;
        let (outcome, _) = self.control(&shard, ControlOp::DeleteStream { stream: id }, stream).await?;
        Ok(outcome.applied.time)
    }

    pub async fn commit_cursor(
        &self,
        stream: &StreamRef,
        cursor: &CursorName,
        offset: Offset,
    ) -> Result<CursorInfo> {
        let (shard, id, ()) = self.locate(stream, |_| ()).await?;
        let op = ControlOp::CommitCursor { stream: id, cursor: cursor.clone(), offset };
        let committed = self.control(&shard, op, stream).await?.0.applied.time;
        // It is committed: whatever else the answer says, it must not say that it isn't.
        self.cursor_info(
            stream,
            cursor.clone(),
            Cursor { offset, committed },
            Instant::now() + COMMIT_LAG_PATIENCE,
        )
        .await
    }

    pub async fn cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<CursorInfo> {
        let (_, _, found) = self.locate(stream, |found| found.cursors.get(cursor).copied()).await?;
        match found {
            Some(position) => {
                self.cursor_info(stream, cursor.clone(), position, Instant::now() + LAG_PATIENCE).await
            }
            None => Err(Error::new(
                Code::UnknownCursor,
                format!("stream {stream} has no cursor {:?}: commit it first", cursor.as_str()),
            )),
        }
    }

    /// All cursors of a stream, by name.
    pub async fn cursors(&self, stream: &StreamRef) -> Result<Vec<CursorInfo>> {
        self.cursors_after(stream, "", usize::MAX).await
    }

    /// At most `limit` of a stream's cursors, those after the name `after`, by name.
    pub async fn cursors_after(
        &self,
        stream: &StreamRef,
        after: &str,
        limit: usize,
    ) -> Result<Vec<CursorInfo>> {
        let (_, _, cursors) = self
            .locate(stream, |found| {
                let rest = found.cursors.iter().filter(|(cursor, _)| cursor.as_str() > after);
                rest.take(limit).map(|(cursor, position)| (cursor.clone(), *position)).collect::<Vec<_>>()
            })
            .await?;
        // One for all of them: an archive that is away holds the list up once.
        let deadline = Instant::now() + LAG_PATIENCE;
        let infos = cursors
            .into_iter()
            .map(|(cursor, position)| self.cursor_info(stream, cursor, position, deadline));
        futures::stream::iter(infos).buffered(LAGS_AT_ONCE).try_collect().await
    }

    /// Gives when the deletion was committed.
    pub async fn delete_cursor(&self, stream: &StreamRef, cursor: &CursorName) -> Result<HybridTime> {
        let (shard, id, ()) = self.locate(stream, |_| ()).await?;
        let op = ControlOp::DeleteCursor { stream: id, cursor: cursor.clone() };
        let deleted = self.control(&shard, op, stream).await.map_err(|mut error| {
            if error.code == Code::UnknownCursor {
                let name = cursor.as_str();
                error.message = format!(
                    "stream {stream} has no cursor {name:?}: look for the right name in the list of its \
                     cursors"
                );
            }
            error
        })?;
        Ok(deleted.0.applied.time)
    }

    /// Compare-and-set: fails with [`Code::Fenced`] unless the stream's token is `expected`. Gives when it was committed.
    pub async fn set_fencing_token(
        &self,
        stream: &StreamRef,
        expected: Option<FencingToken>,
        token: Option<FencingToken>,
    ) -> Result<HybridTime> {
        let (shard, id, ()) = self.locate(stream, |_| ()).await?;
        let op = ControlOp::SetFencingToken { stream: id, expected, token };
        Ok(self.control(&shard, op, stream).await?.0.applied.time)
    }

    /// A producer id that was never issued before, not even in a history that a restore rolled back.
    pub async fn allocate_producer(&self) -> Result<ProducerId> {
        let (outcome, result) = self.meta(ControlOp::AllocateProducer, "producer").await?;
        let ControlResult::Producer(index_id) = result else {
            return Err(Error::new(Code::Internal, format!("allocating a producer gave {result:?}")));
        };
        let (members, _) = self.members();
        let versions =
            members.into_iter().map(|member| Some(self.peers()?.greeting(member)?.version.clone()));
        let allocation = Allocation { index_id, time: outcome.applied.time };
        Ok(allocation.id(self.wall_time(), versions, || Random::from_system().u64()))
    }

    /// Names the present instant: everything acknowledged before the call lies before it.
    pub async fn create_restore_point(&self, name: RestorePointName) -> Result<RestorePointInfo> {
        // Each shard's log gets an entry first; the point is the latest of their times.
        let ticks = self.shards().iter().map(|shard| self.tick(shard));
        let time = super::append::latest(futures::future::try_join_all(ticks).await?);
        self.meta(ControlOp::CreateRestorePoint { name: name.clone(), time }, name.as_str()).await?;
        Ok(self.restore_point(name, time))
    }

    fn restore_point(&self, name: RestorePointName, time: duramen_types::HybridTime) -> RestorePointInfo {
        RestorePointInfo {
            name,
            time,
            kept_until: self.0.archive.as_ref().and_then(|archive| archive.kept_until(time)),
        }
    }

    pub async fn restore_points(&self) -> Result<Vec<RestorePointInfo>> {
        self.settle(self.shard(ShardId::META)).await?;
        let state = self.shard(ShardId::META).view.state.read();
        Ok(state.restore_points().map(|(name, time)| self.restore_point(name.clone(), time)).collect())
    }

    /// Commits an entry whose only effect is its time; gives the time.
    pub async fn tick(&self, shard: &Shard) -> Result<HybridTime> {
        let (sender, outcome) = oneshot::channel();
        shard.submit(Job::Tick(Keep::Quarter, Waiting::for_outcome(sender)));
        let what = format!("shard {}", shard.id);
        Ok(self.outcome(&what, outcome).await?.applied.time)
    }

    async fn meta(&self, op: ControlOp, what: &str) -> Result<(Outcome, ControlResult)> {
        let shard = self.shard(ShardId::META);
        self.check_replicated(shard)?;
        let (sender, outcome) = oneshot::channel();
        let name = op.name();
        shard.submit(Job::Control(op, Waiting::for_outcome(sender)));
        let outcome = self.outcome(what, outcome).await?;
        match &outcome.applied.control {
            Some(Ok(result)) => Ok((outcome.clone(), result.clone())),
            Some(Err(rejection)) => Err(super::rejected_what(what, rejection)),
            None => Err(Error::new(Code::Internal, format!("{name} gave no result"))),
        }
    }

    pub(super) async fn control(
        &self,
        shard: &Shard,
        op: ControlOp,
        stream: &StreamRef,
    ) -> Result<(Outcome, ControlResult)> {
        self.check_replicated(shard)?;
        let (sender, outcome) = oneshot::channel();
        let name = op.name();
        shard.submit(Job::Control(op, Waiting::for_outcome(sender)));
        let outcome = self.outcome(&stream.to_string(), outcome).await?;
        match &outcome.applied.control {
            Some(Ok(result)) => Ok((outcome.clone(), result.clone())),
            Some(Err(rejection)) => Err(rejected(stream, rejection)),
            None => Err(Error::new(Code::Internal, format!("stream {stream}: {name} gave no result"))),
        }
    }

    pub(super) async fn outcome(
        &self,
        what: &str,
        outcome: oneshot::Receiver<std::result::Result<Outcome, duramen_replication::shard::NotProposed>>,
    ) -> Result<Outcome> {
        let unknown = |why: &str| {
            Error::new(
                Code::UnknownOutcome,
                format!("{what}: {why}; the change may or may not have been made: look before you repeat it"),
            )
        };
        match tokio::time::timeout(self.settings().append_timeout, outcome).await {
            Err(_) => Err(unknown("no answer from the log in time")),
            Ok(Err(_)) => Err(unknown("the shard's leadership ended")),
            Ok(Ok(Err(reason))) => Err(not_proposed(what, &reason)),
            Ok(Ok(Ok(outcome))) => Ok(outcome),
        }
    }

    /// The stream's shard and id, and what `look` sees of it.
    pub(super) async fn locate<T>(
        &self,
        stream: &StreamRef,
        look: impl FnOnce(&Stream) -> T,
    ) -> Result<(Arc<Shard>, StreamId, T)> {
        let shard = self.shard_of(stream);
        self.settle(shard).await?;
        let found = {
            let state = shard.view.state.read();
            let id = state.stream_id(&stream.tenant, &stream.name);
            id.and_then(|id| state.stream(id).map(|found| (id, look(found))))
        };
        match found {
            Some((id, seen)) => Ok((Arc::clone(shard), id, seen)),
            None => {
                self.check_tenant(&stream.tenant).await?;
                Err(self.unknown_stream(stream))
            }
        }
    }

    pub(super) fn info(&self, shard: ShardId, id: StreamId, stream: &Stream) -> StreamInfo {
        let settings = self.settings();
        StreamInfo {
            stream: StreamRef { tenant: stream.tenant.clone(), name: stream.name.clone() },
            id,
            shard,
            config: stream.config.clone(),
            acknowledgement: stream.config.acknowledgement.unwrap_or(settings.acknowledgement),
            compression: stream.config.compression.unwrap_or(settings.compression),
            timestamps: stream.config.timestamps.unwrap_or(settings.timestamps),
            created: stream.created,
            last_append: stream.last_append,
            first: stream.trimmed,
            next: stream.next,
            appended_bytes: stream.appended_bytes,
            fenced: stream.fencing_token.is_some(),
            cursors: stream.cursors.len(),
        }
    }

    /// A cursor with its lag. Where the archive has the record and can't be read before `deadline`, the lag is what it is at
    /// most: the stream's age.
    async fn cursor_info(
        &self,
        stream: &StreamRef,
        cursor: CursorName,
        position: Cursor,
        deadline: Instant,
    ) -> Result<CursorInfo> {
        let (_, _, found) = self.locate(stream, |found| (found.trimmed, found.next, found.created)).await?;
        let next = self.time_of(stream, position.offset.max(found.0));
        Ok(with_lag((cursor, position), found, self.clock().wall().now(), next, deadline).await)
    }
}

/// A cursor with its lag at `now`, in a stream with this first readable offset, tail and time of creation. `next` gives the time of the
/// record that its reader is at.
pub(super) async fn with_lag(
    (cursor, position): (CursorName, Cursor),
    (first, tail, created): (Offset, Offset, HybridTime),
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

/// The first `limit` of some streams by name, of which there is one more if there is a further page.
pub(crate) fn page(mut streams: Vec<StreamInfo>, limit: usize) -> StreamPage {
    streams.sort_unstable_by(|a, b| a.stream.name.cmp(&b.stream.name));
    let more = streams.len() > limit;
    streams.truncate(limit);
    let next = if more { streams.last().map(|info| info.stream.name.clone()) } else { None };
    StreamPage { streams, next }
}

fn patched(config: &StreamConfig, patch: &StreamConfigPatch) -> StreamConfig {
    let mut config = config.clone();
    if let Some(acknowledgement) = patch.acknowledgement {
        config.acknowledgement = acknowledgement;
    }
    if let Some(age) = patch.retention_age_seconds {
        config.retention.age_seconds = age;
    }
    if let Some(bytes) = patch.retention_bytes {
        config.retention.bytes = bytes;
    }
    if let Some(compression) = patch.compression {
        config.compression = compression;
    }
    if let Some(timestamps) = patch.timestamps {
        config.timestamps = timestamps;
    }
    if let Some(rescue) = patch.rescue {
        config.rescue = rescue;
    }
    config
}
