//! The installation's own streams, which no rule or limit for users applies to.

use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Code, Error, ReadFrom, Result, StreamRef};
use duramen_replication::shard::{Job, Waiting};
use duramen_types::access::RESERVED_TENANT;
use duramen_types::batch::{Batch, BatchBuilder, Limits, MAX_BATCH_BYTES, Options, Record, normalise};
use duramen_types::{
    AppendItem, BatchHeader, ControlOp, HybridTime, Offset, StreamConfig, StreamName, TenantName,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, oneshot};

use super::append::appended;
use super::{Node, corrupt};

/// Where a stream ends. The time tells two ends at one offset apart, as after a repair.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tail {
    pub(crate) next: Offset,
    time: HybridTime,
}

pub(crate) fn reserved(name: &str) -> StreamRef {
    let (tenant, name) = TenantName::parse(RESERVED_TENANT)
        .ok()
        .zip(StreamName::parse(name).ok())
        .expect("reserved names keep the rules");
    StreamRef { tenant, name }
}

/// The value of a batch's first record.
pub(crate) fn first_value(stream: &StreamRef, batch: Bytes) -> Result<Bytes> {
    let value = normalise(batch).and_then(|(_, batch)| {
        let records = Batch::from_trusted(batch)?.records(Offset::ZERO)?;
        Ok(records.iter().next().transpose()?.and_then(|record| record.to_record().value))
    });
    value.map(Option::unwrap_or_default).map_err(|error| corrupt(stream, &error))
}

impl Node {
    /// As this node's replica has it; `None` without such a stream.
    pub(crate) fn tail_here(&self, stream: &StreamRef) -> Option<Tail> {
        let state = self.shard_of(stream).view.state.read();
        let found = state.stream(state.stream_id(&stream.tenant, &stream.name)?)?;
        Some(Tail { next: found.next, time: found.last_append })
    }

    /// As the cluster has it.
    pub(crate) async fn tail(&self, stream: &StreamRef) -> Result<Option<Tail>> {
        self.settle(self.shard_of(stream)).await?;
        Ok(self.tail_here(stream))
    }

    pub(crate) fn changes_of(&self, stream: &StreamRef) -> Option<Arc<Notify>> {
        let view = &self.shard_of(stream).view;
        let id = view.state.read().stream_id(&stream.tenant, &stream.name)?;
        Some(view.follow(id))
    }

    pub(crate) fn count_streams(&self, tenant: &TenantName) -> u64 {
        self.shards().iter().map(|shard| shard.view.state.read().count_streams(tenant) as u64).sum()
    }

    /// The value of a record that is a batch by itself.
    pub(crate) async fn value_at(&self, stream: &StreamRef, offset: Offset) -> Result<Bytes> {
        let found = self.live(stream, &ReadFrom::Offset(offset)).await?.next().await;
        first_value(stream, found.ok_or_else(|| corrupt(stream, &"its last record is missing"))??.batch)
    }

    /// Commits records, past the byte budget. The stream is created, or given this configuration, first.
    pub(crate) async fn append_reserved(
        &self,
        stream: &StreamRef,
        config: StreamConfig,
        values: &[Bytes],
        match_offset: Option<Offset>,
    ) -> Result<()> {
        let shard = self.shard_of(stream);
        if self.tail_here(stream).is_none() {
            let StreamRef { tenant, name } = stream.clone();
            match self
                .control(shard, ControlOp::CreateStream { tenant, name, config: config.clone() }, stream)
                .await
            {
                Err(error) if error.code != Code::StreamExists => return Err(error),
                _ => {}
            }
        }
        let (_, id, expected) = self.locate(stream, |found| found.config.clone()).await?;
        if expected != config {
            self.control(shard, ControlOp::ConfigureStream { stream: id, expected, config }, stream).await?;
        }
        let limits = Limits {
            max_batch_bytes: MAX_BATCH_BYTES,
            max_record_bytes: MAX_BATCH_BYTES,
            ..Limits::default()
        };
        let (mut builder, timestamp) = (BatchBuilder::new(limits), self.now_millis());
        let batch = values
            .iter()
            .try_for_each(|value| {
                builder.push_record(&Record { value: Some(value.clone()), timestamp, ..Record::default() })
            })
            .and_then(|()| builder.finish(Options::default()))
            .map_err(|error| Error::new(Code::Internal, format!("stream {stream}: {error}")))?;
        let (header, records) = (BatchHeader { match_offset, ..BatchHeader::of(id, &batch) }, batch.count());
        let (sender, outcome) = oneshot::channel();
        self.check_replicated(shard)?;
        shard.submit(Job::Append(
            AppendItem { header, batch: batch.into_bytes() },
            Waiting::for_outcome(sender),
        ));
        appended(stream, &self.outcome(&stream.to_string(), outcome).await?, records).map(drop)
    }

    /// Waits until the archive has all that this node has of the stream.
    pub(crate) async fn archive_now(&self, stream: &StreamRef) {
        let shard = self.shard_of(stream);
        self.archived(shard, shard.view.progress().user_end).await;
    }
}
