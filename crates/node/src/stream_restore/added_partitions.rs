//! Gives the consumer groups their offsets in the partitions that a cancelled `--keep-new` has added. A group without one could start at
//! the tail.
//!
//! Until then, and after a failure, an offset fetch finds the cancellation in the journal. But the journal is bounded, and a group may be
//! stopped for longer.

use duramen_api::{Result, StreamRef};
use duramen_types::{ControlOp, Offset};
use futures::future::try_join_all;

use super::StreamRestores;
use crate::query::stream::{CursorOffsets, LiveId};
use crate::topics::consumers::consuming_groups;
use crate::topics::lookup::Partition;

/// The topic had `old_count` partitions before the cancellation.
pub(super) async fn start_groups(restores: &StreamRestores, topic: &StreamRef, old_count: u32) -> Result<()> {
    let count = restores.partition_count(topic).await?;
    let states = restores.states().known_of_topic(topic, count).await?;
    for cursor in consuming_groups(&restores.directory, topic).await? {
        let missing = Vec::from_iter((old_count..count).filter_map(|index| {
            let partition = Partition::new(topic, index).stream;
            let stream = states.query(&partition, LiveId)?;
            let op = ControlOp::CommitCursor { stream, cursor: cursor.clone(), offset: Offset::ZERO };
            (!states.query(&partition, CursorOffsets).contains_key(&cursor)).then_some((partition, op))
        }));
        let commits = Vec::from_iter(
            missing.iter().map(|(partition, op)| restores.catalog.change(partition, op.clone())),
        );
        try_join_all(commits).await?;
    }
    Ok(())
}
