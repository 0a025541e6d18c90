//! Gives the groups of a recreated topic an offset in the partitions that `--keep-new` brings back. A group without one could start at the
//! tail.
//!
//! A plan covers the groups that exist by then. This covers those that begin before the job does, and the partitions that a cancellation
//! adds. Until the latter have their offsets, an offset fetch finds the cancellation in the journal. But the journal is bounded, and a
//! group may be stopped for longer.

use std::collections::BTreeSet;
use std::ops::Range;

use duramen_api::{Code, Result, StreamRef};
use duramen_shards::query::StreamQuery;
use duramen_state::ShardState;
use duramen_streams::topics::consumers::consuming_groups;
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::lookup::Partition;
use duramen_types::{ControlOp, CursorName, RestoreSpec};
use futures::future::join_all;

pub(super) struct NewConsumers<'a> {
    directory: &'a Directory,
    topic: StreamRef,
    groups: BTreeSet<CursorName>,
}

impl<'a> NewConsumers<'a> {
    /// The groups that consume the job's live topic. There are none unless the job keeps its records.
    pub(super) async fn find(directory: &'a Directory, job: &RestoreSpec) -> Result<Self> {
        let topic = StreamRef { tenant: job.tenant.clone(), name: job.name.clone() };
        let mut groups = BTreeSet::new();
        if job.extension.keep_new.is_some() && job.live.is_some() {
            groups = consuming_groups(directory, &topic).await?;
        }
        Ok(Self { directory, topic, groups })
    }

    /// Gives each group the first offset of those partitions in which it has none. A pending swap moves it to the first restored offset.
    pub(super) async fn start(&self, indexes: Range<u32>) -> Result<()> {
        let Self { directory, topic, groups } = self;
        if groups.is_empty() {
            return Ok(());
        }
        directory.states().sync_all().await?;
        let states = directory.states().known_of_topic(topic, indexes.end).await?;
        for group in groups {
            let missing = Vec::from_iter(indexes.clone().filter_map(|index| {
                let partition = Partition::new(topic, index).stream;
                let op = states.query(&partition, FirstCommit(group))?;
                Some((partition, op))
            }));
            let commits = Vec::from_iter(
                missing.iter().map(|(partition, op)| directory.catalog.change(partition, op.clone())),
            );
            // A partition at its limit of cursors must not stall a decided restore.
            let mut errors = join_all(commits).await.into_iter().filter_map(Result::err);
            errors.find(|error| error.code != Code::LimitReached).map_or(Ok(()), Err)?;
        }
        Ok(())
    }
}

/// The operation that starts a cursor at the partition's first offset, unless it exists.
struct FirstCommit<'a>(&'a CursorName);

impl StreamQuery for FirstCommit<'_> {
    type Response = Option<ControlOp>;

    fn evaluate(&self, state: &ShardState, partition: &StreamRef) -> Self::Response {
        let (id, stream) = state.find(&partition.tenant, &partition.name)?;
        let op = ControlOp::CommitCursor { stream: id, cursor: self.0.clone(), offset: stream.trimmed };
        (!stream.cursors.contains_key(self.0)).then_some(op)
    }
}
