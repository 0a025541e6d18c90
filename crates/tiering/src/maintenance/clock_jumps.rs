//! Finds the segments whose modification times show that the log's clock jumped ahead.
//!
//! A restore rejects a target time within such a jump. It compares how early a segment was stored with the same for its predecessor and
//! for the newest segment. A rewrite would reset those times, so these segments stay until the retention horizon passes them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use duramen_archive::paths::ShardFolder;
use duramen_archive::{ManifestLog, ObjectKey, Result, Rewritten};
use duramen_types::{HybridTime, Index};
use futures::TryStreamExt as _;

/// A second below the threshold of restores, because listings and single requests round modification times differently.
const MAX_LEAD: Duration = Duration::from_secs(4);

/// Returns the first index of each segment that must not be rewritten.
pub(super) async fn evidence(log: &ManifestLog, horizon: HybridTime) -> Result<BTreeSet<Index>> {
    let rows = log.rows();
    let mut kept = BTreeSet::new();
    let Some(newest) = rows.containing(rows.tip().end.previous().unwrap_or_default()).await? else {
        return Ok(kept);
    };
    // If the clock jumps later, this is the predecessor.
    kept.insert(newest.first);
    let newest_lead = match log.store().modified(&newest.key(log.branch(), log.shard())).await {
        Err(error) if error.is_missing() => None,
        stored => match stored? {
            Some(stored) if Rewritten::of(newest.id).is_none() => Some(newest.last_time.since(stored)),
            _ => None,
        },
    };
    let mut previous: Option<(Range<Index>, Duration)> = None;
    let mut listed = log.store().list_modified(&ShardFolder::Segments.prefix(log.branch(), log.shard()));
    while let Some((object, stored)) = listed.try_next().await? {
        let (Some(ObjectKey::Segment { first, id, .. }), Some(stored)) = (object.key, stored) else {
            continue;
        };
        let Some(row) = rows.containing(first).await?.filter(|row| row.id == id) else { continue };
        let lead = row.last_time.since(stored);
        let adjacent = previous.filter(|(entries, _)| entries.end == row.first);
        // The predecessor of a branch's first segment is in another log.
        let at_start = (row.first == log.start().end).then_some(Duration::ZERO);
        let usual = adjacent.iter().map(|(_, lead)| *lead).chain(newest_lead).chain(at_start).min();
        if row.last_time > horizon && usual.is_some_and(|usual| lead > usual + MAX_LEAD) {
            kept.insert(row.first);
            kept.extend(adjacent.map(|(entries, _)| entries.start));
        }
        previous = Some((row.first..row.end, lead));
    }
    Ok(kept)
}
