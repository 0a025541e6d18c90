//! Pending cursors: the offsets of a transaction, which its marker applies or drops.

use std::collections::BTreeMap;

use duramen_state::Participant;
use duramen_streams::topics::KafkaResult;
use duramen_streams::topics::lookup::{Directory, Located};
use duramen_types::transaction::{ProducerEpoch, Step};
use duramen_types::{CursorName, ShardId};
use futures::future::join_all;

use super::{OFFSETS_PER_ENTRY, Write, retried};
use crate::transactions::{Writer, commit_steps};

/// Call it before reading the cursor, because a marker may come in between.
pub(super) fn exists(found: &Located, cursor: &CursorName) -> bool {
    found.state.get().transactions().open.has_pending_cursor(found.id, cursor)
}

pub(super) async fn write(
    directory: &Directory,
    cursor: &CursorName,
    writes: &[KafkaResult<Write>],
    writer: &Writer,
    producer: ProducerEpoch,
) -> KafkaResult<Vec<KafkaResult<()>>> {
    let mut by_shard = BTreeMap::<ShardId, Vec<_>>::new();
    for (position, write) in writes.iter().enumerate() {
        if let Ok(write) = write {
            by_shard.entry(write.found.shard.id).or_default().push((position, write));
        }
    }
    let shards = by_shard.keys().copied().collect();
    let ticket = writer
        .ticket(directory, producer, shards, vec![Participant::Group(cursor.clone())])
        .await
        .map_err(retried)?;

    let mut entries = Vec::new();
    for (shard, writes) in &by_shard {
        for chunk in writes.chunks(OFFSETS_PER_ENTRY) {
            let steps = chunk.iter().map(|(_, Write { found, offset, .. })| Step::CommitOffset {
                ticket,
                stream: found.id,
                cursor: cursor.clone(),
                offset: offset.clone(),
            });
            entries.push((*shard, chunk, Vec::from_iter(steps)));
        }
    }
    let committed = join_all(Vec::from_iter(
        entries.iter().map(|(shard, _, steps)| commit_steps(directory, *shard, steps)),
    ))
    .await;

    let mut results =
        Vec::from_iter(writes.iter().map(|write| write.as_ref().map(drop).map_err(Clone::clone)));
    for ((_, chunk, _), outcomes) in entries.iter().zip(committed) {
        let outcomes = outcomes.unwrap_or_else(|error| vec![Err(error); chunk.len()]);
        for ((position, _), outcome) in chunk.iter().zip(outcomes) {
            results[*position] = outcome.map_err(|error| retried(error.into()));
        }
    }
    Ok(results)
}
