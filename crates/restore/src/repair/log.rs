//! Writes the new WAL: archived entries are marked as purged, and the kept local entries follow.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen_archive::{HistoryPoint, Random};
use duramen_types::{Clock, EntryId, Index, NodeId, ShardId};
use duramen_wal::{Disk, Record};

use super::salvage::RecoveredWal;
use crate::Result;
use crate::new_wal::NewWal;

/// Writes the new WAL into `staged`, and makes it durable. `kept` has each shard's archived point and the end of its kept entries.
#[expect(
    clippy::too_many_arguments,
    reason = "these are all the inputs of a WAL, which is built on its own thread"
)]
pub(super) fn write(
    disk: Arc<dyn Disk>,
    damaged: &Path,
    staged: &Path,
    node: NodeId,
    clock: Arc<dyn Clock>,
    random: Random,
    recovered: &RecoveredWal,
    kept: &BTreeMap<ShardId, (HistoryPoint, Index)>,
) -> Result<()> {
    let log = NewWal::create(Arc::clone(&disk), staged, node, clock, random)?;
    for (shard, (point, _)) in kept {
        let mut records = Vec::new();
        if let Some(index) = point.end.previous() {
            records.push(Record::Purged { shard: *shard, id: EntryId { index, term: point.term } });
        }
        records.extend(recovered.vote(*shard).map(|bytes| Record::Vote { shard: *shard, bytes }));
        if !records.is_empty() {
            log.write(records)?;
        }
    }
    let mut next: BTreeMap<ShardId, Index> =
        kept.iter().map(|(shard, (point, _))| (*shard, point.end)).collect();
    let mut moved = true;
    // Entries that the WAL copied forward may come after their successors. The next sweep then picks up those successors.
    while moved && kept.iter().any(|(shard, (_, end))| next.get(shard).is_some_and(|at| at < end)) {
        moved = sweep(&*disk, damaged, &log, recovered, kept, &mut next)?;
    }
    for (shard, (_, end)) in kept {
        if let Some(id) = recovered.committed(*shard).filter(|id| {
            id.index < *end && recovered.entry(*shard, id.index).is_some_and(|(found, _)| found == *id)
        }) {
            log.write(vec![Record::Committed { shard: *shard, id }])?;
        }
    }
    log.finish()
}

/// Scans the corrupt WAL in write order, and copies each entry that is next for its shard. Returns whether any entry was copied.
fn sweep(
    disk: &dyn Disk,
    damaged: &Path,
    log: &NewWal,
    recovered: &RecoveredWal,
    kept: &BTreeMap<ShardId, (HistoryPoint, Index)>,
    next: &mut BTreeMap<ShardId, Index>,
) -> Result<bool> {
    let mut moved = false;
    let mut failed = None;
    duramen_wal::salvage(disk, damaged, &mut |_, _, record| {
        let Record::Entry { shard, id, payload } = record else { return Ok(()) };
        let wanted = failed.is_none()
            && next.get(&shard) == Some(&id.index)
            && kept.get(&shard).is_some_and(|(_, end)| id.index < *end)
            && recovered.entry(shard, id.index).is_some_and(|(found, _)| found == id);
        if wanted {
            let payload: Bytes = payload;
            match log.write(vec![Record::Entry { shard, id, payload }]) {
                Ok(()) => {
                    next.insert(shard, id.index.next());
                    moved = true;
                }
                Err(error) => failed = Some(error),
            }
        }
        Ok(())
    })?;
    match failed {
        Some(error) => Err(error),
        None => Ok(moved),
    }
}
