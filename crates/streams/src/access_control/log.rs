//! What access control needs from the log: reading and appending its own reserved streams.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Result, StreamRef};
use duramen_shards::errors::corrupt;
use duramen_types::access::RESERVED_TENANT;
use duramen_types::batch::{Batch, normalise};
use duramen_types::{HybridTime, Offset, StreamConfig, StreamName, TenantName};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// Implemented by the node's shards, and by a list in unit tests.
pub trait ReservedLog: Debug + Send + Sync {
    /// Fails if this node knows that it was removed from its cluster, so that it learns of no further change.
    fn check_not_removed(&self) -> Result<()>;

    /// The tail, which may be outdated; `None` without such a stream.
    fn applied_tail<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, Result<Option<Tail>>>;

    /// The tail after a read barrier.
    fn tail<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, Result<Option<Tail>>>;

    /// Notified when the stream changes in this node's replica, if there is one.
    fn changes_of(&self, stream: &StreamRef) -> Option<Arc<Notify>>;

    /// The value of a record that is a batch by itself.
    fn value_at<'a>(&'a self, stream: &'a StreamRef, offset: Offset) -> BoxFuture<'a, Result<Bytes>>;

    /// Like [`Self::value_at`], with the record's log time, and even if the record is trimmed.
    fn trimmed_value_at<'a>(
        &'a self,
        stream: &'a StreamRef,
        offset: Offset,
    ) -> BoxFuture<'a, Result<(HybridTime, Bytes)>>;

    /// Commits records, regardless of the byte budget. The stream is first created, or given this configuration.
    fn append<'a>(
        &'a self,
        stream: &'a StreamRef,
        config: StreamConfig,
        values: &'a [Bytes],
        match_offset: Option<Offset>,
    ) -> BoxFuture<'a, Result<()>>;

    fn trim<'a>(&'a self, stream: &'a StreamRef, to: Offset) -> BoxFuture<'a, Result<()>>;

    /// Requests an upload, and waits until the archive has the stream's current records. It never returns on a node without an archive.
    fn wait_until_archived<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, ()>;
}

/// The end of a stream. The time distinguishes two different records at one offset, as after a repair.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    pub(crate) next: Offset,
    pub(crate) time: HybridTime,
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
