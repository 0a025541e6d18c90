//! How a node finds out that it starts on restored data (ADR 37).
//!
//! The archive reveals an outdated directory only if it has later entries, which it lacks after an outage or if it is new.

use std::time::Duration;

use duramen_archive::Random;
use duramen_types::{Entry, HybridTime, Index, ShardId};
use duramen_wal::Wal;
use duramen_wal::datadir::{DataDir, LastStart, NodeDescription, Provenance};

use super::StartError;

/// How many entries at the end of each shard are searched for one that has a time.
const SEARCHED_ENTRIES: u64 = 16;
/// The start of a copy's history is random within this period, so that two restores of one copy begin different histories.
const MAX_JITTER: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) struct NotedStart {
    /// The time of the node's first start in its current history.
    pub(super) first_start: HybridTime,
    /// Whether the node has run in this directory before.
    pub(super) is_restart: bool,
}

/// Records this start, and begins a new history in `description` if the directory is a single node's copy. Call it before the shards start.
pub(super) fn note_start(
    directory: &DataDir,
    description: &mut NodeDescription,
    wal: &Wal,
    now: HybridTime,
    random: &Random,
) -> Result<NotedStart, StartError> {
    let previous = directory.last_start();
    // A member's peers know what it has stored, and detect an outdated copy.
    if let Some((previous, Provenance::Copy)) = previous
        && !directory.is_member()?
    {
        let shards = (0..=description.shards).map(ShardId::new);
        let times = shards.filter_map(|shard| last_time(wal, shard)).chain(description.cut);
        let end = times.fold(previous.time, HybridTime::max);
        let jitter = now.since(end).min(MAX_JITTER).as_micros().max(1);
        let jitter = u128::from_le_bytes(random.bytes16()) % jitter;
        let start = end.next().after(Duration::from_micros(jitter as u64));
        // Durable before the directory counts as the original, so that a crash in between can't hide the copy.
        directory.stamp_after(start)?;
        description.cut = Some(start);
        tracing::warn!(
            "the data directory is a copy. If it is outdated, the records after it are lost, and consumers that have read them will \
             detect a restore"
        );
    }
    let start = LastStart::new(now, description.cut, previous.map(|(start, _)| start));
    // A full disk must not prevent reads. The next start then draws the same conclusions again, which only keeps records longer.
    if let Err(error) = directory.note_start(start) {
        tracing::warn!(%error, "failed to record the start");
    }
    Ok(NotedStart { first_start: start.first_start, is_restart: previous.is_some() })
}

/// The time of a shard's last entry that has one, if it is easy to find. An earlier time would only count more time as downtime.
fn last_time(wal: &Wal, shard: ShardId) -> Option<HybridTime> {
    let log = wal.log_state(shard);
    let first = log.first.get().max(log.end.get().saturating_sub(SEARCHED_ENTRIES));
    (first..log.end.get()).rev().map(Index::new).find_map(|index| {
        let (_, payload) = wal.entries(shard, index..index.next(), 0).ok()?.pop()?;
        let entry = Entry::decode(payload).ok()?;
        entry.body().is_timed().then_some(entry.head().time)
    })
}
