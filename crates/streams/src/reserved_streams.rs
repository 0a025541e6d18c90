//! Connects access control to the log and the catalog. The rules and limits for users don't apply to its reserved streams.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error, ReadFrom, Result, StreamRef};
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::{Cluster, StateRef};
use duramen_shards::errors::corrupt;
use duramen_shards::local::LocalNode;
use duramen_shards::query::StreamQuery as _;
use duramen_shards::query::stream::{BoundsOf, LiveId};
use duramen_shards::shard_map::ShardRef;
use duramen_state::Layout;
use duramen_types::batch::{BatchBuilder, Limits, MAX_BATCH_BYTES, Options, Record};
use duramen_types::{AppendItem, BatchHeader, ControlOp, HybridTime, Offset, StreamConfig, TenantName};
use futures::future::BoxFuture;
use tokio::sync::Notify;

use crate::access_control::{ReservedLog, Tail, Tenants, first_value};
use crate::read::Reads;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Gives access control the shards as a [`ReservedLog`].
#[derive(Debug)]
pub struct ReservedStreams {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    reads: Arc<Reads>,
}

impl ReservedStreams {
    pub const fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        reads: Arc<Reads>,
    ) -> Self {
        Self { local, cluster, catalog, reads }
    }

    async fn commit(
        &self,
        stream: &StreamRef,
        config: StreamConfig,
        values: &[Bytes],
        match_offset: Option<Offset>,
    ) -> Result<()> {
        if self.applied_tail(stream).await?.is_none() {
            let StreamRef { tenant, name } = stream.clone();
            match self
                .catalog
                .change(stream, ControlOp::CreateStream { tenant, name, config: config.clone() })
                .await
            {
                Err(error) if error.code != Code::StreamExists => return Err(error),
                _ => {}
            }
        }
        let (_, id, expected) = self.catalog.locate(stream, |found| found.config.clone()).await?;
        if expected != config {
            self.catalog.change(stream, ControlOp::ConfigureStream { stream: id, expected, config }).await?;
        }
        let limits = Limits {
            max_batch_bytes: MAX_BATCH_BYTES,
            max_record_bytes: MAX_BATCH_BYTES,
            ..Limits::default()
        };
        let mut builder = BatchBuilder::new(limits);
        let timestamp = self.local.now_millis();
        let batch = values
            .iter()
            .try_for_each(|value| {
                builder.push_record(&Record { value: Some(value.clone()), timestamp, ..Record::default() })
            })
            .and_then(|()| builder.finish(Options::default()))
            .map_err(|error| Error::new(Code::Internal, format!("stream {stream}: {error}")))?;
        let header = BatchHeader { match_offset, ..BatchHeader::of(id, &batch) };
        self.catalog.append_own(stream, vec![AppendItem { header, batch: batch.into_bytes() }]).await
    }
}

fn tail_in(state: &StateRef, stream: &StreamRef) -> Option<Tail> {
    state.query(stream, BoundsOf).map(|found| Tail { next: found.tail, time: found.last_append })
}

impl ReservedLog for ReservedStreams {
    fn check_not_removed(&self) -> Result<()> {
        self.cluster.check_not_removed()
    }

    fn applied_tail<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, Result<Option<Tail>>> {
        Box::pin(async move { Ok(tail_in(&self.cluster.states().applied_of(stream).await?, stream)) })
    }

    fn tail<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, Result<Option<Tail>>> {
        Box::pin(async move { Ok(tail_in(&self.cluster.states().latest_of(stream).await?, stream)) })
    }

    fn changes_of(&self, stream: &StreamRef) -> Option<Arc<Notify>> {
        let ShardRef::Local(shard) = self.local.shards.route_stream(stream) else { return None };
        let id = LiveId.evaluate(&shard.local_state(), stream)?;
        Some(shard.view.follow(id))
    }

    fn trimmed_value_at<'a>(
        &'a self,
        stream: &'a StreamRef,
        offset: Offset,
    ) -> BoxFuture<'a, Result<(HybridTime, Bytes)>> {
        Box::pin(async move {
            let missing = || corrupt(stream, &format_args!("offset {offset} is missing"));
            let id = self.cluster.states().query(stream, LiveId).await?.ok_or_else(missing)?;
            let found = self
                .reads
                .range(stream, Layout::stored(id, None), offset..offset.next())
                .next()
                .await
                .ok_or_else(missing)??;
            Ok((found.time, first_value(stream, found.batch)?))
        })
    }

    fn value_at<'a>(&'a self, stream: &'a StreamRef, offset: Offset) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let found =
                self.reads.live(stream, &ReadFrom::Offset(offset), Default::default()).await?.next().await;
            first_value(stream, found.ok_or_else(|| corrupt(stream, &"its last record is missing"))??.batch)
        })
    }

    fn append<'a>(
        &'a self,
        stream: &'a StreamRef,
        config: StreamConfig,
        values: &'a [Bytes],
        match_offset: Option<Offset>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.commit(stream, config, values, match_offset))
    }

    fn trim<'a>(&'a self, stream: &'a StreamRef, to: Offset) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.catalog.trim_stream(stream, to).await.map(drop) })
    }

    fn wait_until_archived<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            loop {
                if let Ok(state) = self.cluster.states().known_of(stream).await {
                    let end = state.get().user_end();
                    return self.cluster.wait_for_archive_of(state.shard(), end).await;
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        })
    }
}

impl Tenants for Catalog {
    fn exists_locally(&self, tenant: &TenantName) -> bool {
        self.has_tenant(tenant)
    }

    fn check_exists<'a>(&'a self, tenant: &'a TenantName) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.check_tenant(tenant))
    }

    fn count_streams<'a>(&'a self, tenant: &'a TenantName) -> BoxFuture<'a, Result<u64>> {
        Box::pin(Self::count_streams(self, tenant))
    }

    fn has_stream<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, Result<bool>> {
        Box::pin(Self::has_stream(self, stream))
    }
}
