//! Detects a competing writer that archives the branch in place of this node.
//!
//! Every writer checks that its cluster owns the branch, but a copy of a data directory passes that check too. The two can be told apart
//! only by what they wrote. The archived history belongs to this WAL if the WAL holds its last entry, with the same timestamp to the
//! microsecond.

use duramen_archive::HistoryPoint;
use duramen_types::{BranchName, Entry, Index, ShardId};
use duramen_wal::Wal;

use crate::{Error, Result};

/// Checks that the WAL holds the last entry before `tip`, the end of the archived history. Fails with [`Error::Rival`] if the WAL holds a
/// different entry at that index, or ends before it.
///
/// The check passes if the WAL holds nothing of the shard, or has purged that entry, because it purges only what it has archived.
pub fn check_own(wal: &Wal, branch: &BranchName, shard: ShardId, tip: HistoryPoint) -> Result<()> {
    let log = wal.log_state(shard);
    let Some(last) = tip.end.previous() else { return Ok(()) };
    if log.end == Index::ZERO {
        return Ok(());
    }
    let diverged = |found: String| {
        let branch = branch.clone();
        Err(Error::Rival { shard, branch, index: last, found })
    };
    if log.end <= last {
        return diverged(format!("ends at index {}", log.end));
    }
    if log.purged.is_some_and(|purged| purged.index > last) {
        return Ok(());
    }
    if wal.term_of(shard, last).is_some_and(|term| term != tip.term) {
        return diverged("has an entry from a different term there".to_owned());
    }
    // An entry without its own timestamp inherits that of the previous entry.
    let mut index = last;
    while log.purged.is_none_or(|purged| purged.index < index) {
        let entry = wal.entries(shard, index..index.next(), 1).ok().and_then(|read| read.into_iter().next());
        // Corruption is no evidence of a competing writer, and archived entries can be read without the WAL. Any reader that needs this
        // entry reports the corruption.
        let Some(Ok(entry)) = entry.map(|(_, payload)| Entry::decode(payload)) else { return Ok(()) };
        let head = entry.head();
        if head.body.is_timed() {
            return if head.time == tip.time {
                Ok(())
            } else {
                diverged(format!("has an entry with time {} instead of {} there", head.time, tip.time))
            };
        }
        let Some(before) = index.previous() else { break };
        index = before;
    }
    Ok(())
}
