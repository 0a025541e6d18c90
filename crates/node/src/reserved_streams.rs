//! Connects access control to the log and the catalog. The rules and limits for users don't apply to its reserved streams.

use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Code, Error, ReadFrom, Result, StreamRef};
use duramen_replication::shard::{Job, Waiter};
use duramen_types::batch::{BatchBuilder, Limits, MAX_BATCH_BYTES, Options, Record};
use duramen_types::{AppendItem, BatchHeader, ControlOp, Offset, StreamConfig, TenantName};
use futures::future::BoxFuture;
use tokio::sync::{Notify, oneshot};

use crate::access_control::{ReservedLog, Tail, Tenants, first_value};
use crate::append::appended;
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::errors::corrupt;
use crate::local::LocalNode;
use crate::query::stream::{BoundsOf, LiveId};
use crate::read::Reads;

/// Gives access control the shards as a [`ReservedLog`].
#[derive(Debug)]
pub(crate) struct ReservedStreams {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    reads: Arc<Reads>,
}

impl ReservedStreams {
    pub(crate) const fn new(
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
        let shard = self.local.shards.of_stream(stream);
        if self.local_tail(stream).is_none() {
            let StreamRef { tenant, name } = stream.clone();
            match self
                .catalog
                .control(shard, ControlOp::CreateStream { tenant, name, config: config.clone() }, stream)
                .await
            {
                Err(error) if error.code != Code::StreamExists => return Err(error),
                _ => {}
            }
        }
        let (_, id, expected) = self.catalog.locate(stream, |found| found.config.clone()).await?;
        if expected != config {
            self.catalog
                .control(shard, ControlOp::ConfigureStream { stream: id, expected, config }, stream)
                .await?;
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
        let records = batch.count();
        let (sender, outcome) = oneshot::channel();
        self.cluster.check_replicated(shard)?;
        shard.submit(Job::Append(
            AppendItem { header, batch: batch.into_bytes() },
            Waiter::for_outcome(sender),
        ));
        appended(stream, &self.catalog.outcome(&stream.to_string(), outcome).await?, records).map(drop)
    }
}

impl ReservedLog for ReservedStreams {
    fn local_tail(&self, stream: &StreamRef) -> Option<Tail> {
        let found = self.local.shards.query(stream, BoundsOf)?;
        Some(Tail { next: found.tail, time: found.last_append })
    }

    fn tail<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, Result<Option<Tail>>> {
        Box::pin(async move {
            self.cluster.read_barrier(self.local.shards.of_stream(stream)).await?;
            Ok(self.local_tail(stream))
        })
    }

    fn changes_of(&self, stream: &StreamRef) -> Option<Arc<Notify>> {
        let id = self.local.shards.query(stream, LiveId)?;
        Some(self.local.shards.of_stream(stream).view.follow(id))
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
        let shard = self.local.shards.of_stream(stream);
        Box::pin(self.cluster.wait_until_archived(shard, shard.view.progress().user_end))
    }
}

impl Tenants for Catalog {
    fn exists_locally(&self, tenant: &TenantName) -> bool {
        self.has_tenant(tenant)
    }

    fn check_exists<'a>(&'a self, tenant: &'a TenantName) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.check_tenant(tenant))
    }

    fn count_streams(&self, tenant: &TenantName) -> u64 {
        Self::count_streams(self, tenant)
    }
}
