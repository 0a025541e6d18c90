//! Gives the groups of a recreated topic an offset in the partitions that `--keep-new` brings back. A group without one could start at the
//! tail.
//!
//! A plan covers the groups that exist by then. This covers those that begin before the job does, and the partitions that a cancellation
//! adds. Until the latter have their offsets, an offset fetch finds the cancellation in the journal. But the journal is bounded, and a
//! group may be stopped for longer.

use std::ops::Range;

use duramen_api::{Code, Result, StreamRef};
use duramen_state::ShardState;
use duramen_types::{ControlOp, CursorName};
use futures::future::join_all;

use super::StreamRestores;
use crate::query::StreamQuery;
use crate::topics::consumers::consuming_groups;
use crate::topics::lookup::Partition;

pub(super) async fn start_groups(
    restores: &StreamRestores,
    topic: &StreamRef,
    indexes: Range<u32>,
) -> Result<()> {
    restores.states().sync_all().await?;
    let states = restores.states().known_of_topic(topic, indexes.end).await?;
    for cursor in consuming_groups(&restores.directory, topic).await? {
        let missing = Vec::from_iter(indexes.clone().filter_map(|index| {
            let partition = Partition::new(topic, index).stream;
            let op = states.query(&partition, FirstCommit(&cursor))?;
            Some((partition, op))
        }));
        let commits = Vec::from_iter(
            missing.iter().map(|(partition, op)| restores.catalog.change(partition, op.clone())),
        );
        // A partition at its limit of cursors must not stall a decided restore.
        let mut errors = join_all(commits).await.into_iter().filter_map(Result::err);
        errors.find(|error| error.code != Code::LimitReached).map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Starts the cursor at the partition's first offset, unless it exists. A pending swap moves it to the first restored offset.
struct FirstCommit<'a>(&'a CursorName);

impl StreamQuery for FirstCommit<'_> {
    type Response = Option<ControlOp>;

    fn evaluate(&self, state: &ShardState, partition: &StreamRef) -> Self::Response {
        let (id, stream) = state.find(&partition.tenant, &partition.name)?;
        let job = state.restores().of_live(id).and_then(|copy| state.restores().jobs().get(&copy));
        let exists =
            stream.cursors.contains_key(self.0) || job.is_some_and(|job| job.cursors.contains_key(self.0));
        (!exists).then(|| ControlOp::CommitCursor {
            stream: id,
            cursor: self.0.clone(),
            offset: stream.trimmed,
        })
    }
}
