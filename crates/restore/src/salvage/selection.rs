//! Chooses the entries of one shard that follow the archive. No I/O.
//!
//! The rule is that of a Raft election, whose winner has every acknowledged entry that any candidate has: among the logs that agree
//! with the archive and with every survivor's committed entries, the highest last term wins, then the highest last index.

use std::collections::BTreeMap;

use duramen_archive::HistoryPoint;
use duramen_types::{HybridTime, Index, ShardId, Term};

use super::replica::{Replica, Slot};

/// The archived history that the chosen entries must continue.
#[derive(Debug, Clone)]
pub(super) struct Base {
    pub shard: ShardId,
    /// The end of the part of the archive that is kept.
    pub point: HistoryPoint,
    /// The shard's closed timestamp: no committed user entry after `point` has this time or an earlier one.
    pub closed: HybridTime,
    /// For each survivor, where its log differs from the archive before `point`.
    pub divergences: Vec<Option<Divergence>>,
    /// The end of the whole archived history. It is after `point` only for a copy that prefers a survivor's entries.
    pub archived: Index,
}

impl Base {
    /// The base of a shard without an archive.
    pub(super) fn empty(shard: ShardId, survivors: usize) -> Self {
        let point = HistoryPoint::genesis(shard);
        let divergences = vec![None; survivors];
        Self { shard, point, closed: HybridTime::ZERO, divergences, archived: Index::ZERO }
    }
}

/// How a survivor's log differs from the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Divergence {
    /// The first entry that differs.
    pub index: Index,
    /// The first entry that differs although the survivor has committed it.
    pub committed: Option<Index>,
}

/// A committed entry of `survivor` contradicts the survivor `other`, or the archive if that is `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Conflict {
    pub index: Index,
    pub survivor: usize,
    pub other: Option<usize>,
}

/// A chosen entry, and the survivor to read it from.
pub(super) type Chosen = (usize, Slot);

/// The entries that follow a [`Base`], and what they lack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Selection {
    /// The survivor whose log was chosen, or `None` if the archive has everything.
    pub source: Option<usize>,
    pub entries: Vec<Chosen>,
    /// The index after the last chosen entry.
    pub end: Index,
    /// The index after the last chosen entry that is known to be committed.
    pub committed_end: Index,
    /// No committed record with this time or an earlier one is missing.
    pub complete_through: HybridTime,
    /// Records that a survivor holds and that are not chosen.
    pub records_left_out: u64,
    /// Entries after `end` that existed and may have been acknowledged, but are corrupt or follow corruption.
    pub missing_entries: u64,
}

/// One survivor's log from the base up to its first gap.
#[derive(Debug, Default)]
struct Candidate {
    entries: Vec<Chosen>,
    /// The term and index of the survivor's last entry, if a gap comes before that entry.
    beyond_gap: Option<(Term, Index)>,
}

impl Candidate {
    fn last(&self) -> Option<(Term, Index)> {
        self.entries.last().map(|(_, slot)| (slot.id.term, slot.id.index))
    }
}

/// Chooses the entries that follow `base`. `replicas` has one log for each survivor.
pub(super) fn select(base: &Base, replicas: &[&Replica]) -> Result<Selection, Conflict> {
    let mut candidates = Vec::new();
    for survivor in 0..replicas.len() {
        let stale_from = stale_from(base, replicas, survivor)?;
        candidates.push(candidate(base, replicas, survivor, stale_from)?);
    }
    let beyond_gaps: Vec<_> = candidates.iter().filter_map(|candidate| candidate.beyond_gap).collect();
    // Of equal logs, the first is chosen.
    let best = candidates.into_iter().enumerate().rev().max_by_key(|(_, candidate)| candidate.last());
    let (source, best) = best.filter(|(_, best)| best.last().is_some()).unzip();
    let best = best.unwrap_or_default();
    let last = best.last();
    let entries = best.entries;
    let end = last.map_or(base.point.end, |(_, index)| index.next());

    let known_committed = replicas.iter().map(|replica| replica.committed_end()).max().unwrap_or_default();
    let last_committed =
        entries.iter().rfind(|(_, slot)| replicas.iter().any(|replica| replica.has_committed(slot)));
    let committed_end = last_committed.map_or(base.point.end, |(_, slot)| slot.id.index.next());
    let committed = entries.iter().filter(|(_, slot)| slot.id.index < committed_end);
    // An uncommitted tail proves nothing: another leader may have acknowledged other records at the same time.
    let complete_through = committed
        .filter_map(|(_, slot)| slot.complete_through())
        .fold(base.closed.max(base.point.time), HybridTime::max);
    let last_term = last.map_or(base.point.term, |(term, _)| term);
    let unreachable =
        beyond_gaps.iter().filter(|(term, _)| *term >= last_term).map(|(_, index)| index.next());
    let missing_entries = unreachable.fold(known_committed, Index::max).since(end);
    let records_left_out = records_left_out(base, replicas, &entries);
    Ok(Selection { source, entries, end, committed_end, complete_through, records_left_out, missing_entries })
}

/// The index from which the survivor's entries contradict the archive or another survivor's committed entries.
fn stale_from(base: &Base, replicas: &[&Replica], survivor: usize) -> Result<Index, Conflict> {
    let own = &replicas[survivor].entries;
    if let Some(divergence) = base.divergences[survivor] {
        if let Some(index) = divergence.committed {
            return Err(Conflict { index, survivor, other: None });
        }
        // Committed entries can follow stale ones if corruption hides the truncation.
        if !own.get(&base.point.end).is_some_and(|slot| slot.is_committed) {
            return Ok(base.point.end);
        }
    }
    let mut stale_from = Index::MAX;
    for (index, slot) in own.range(base.point.end..) {
        for (other, replica) in replicas.iter().enumerate() {
            let differs =
                replica.entries.get(index).is_some_and(|theirs| theirs.is_committed && !theirs.is_same(slot));
            // A commit of a later term rules out this entry even if the committed entry itself is unreadable.
            let superseded = replica
                .commits
                .range(slot.id.term.next()..)
                .next()
                .is_some_and(|(_, committed)| committed <= index);
            if (differs || superseded) && slot.is_committed {
                return Err(Conflict { index: *index, survivor, other: Some(other) });
            }
            if differs || superseded {
                stale_from = stale_from.min(*index);
            }
        }
    }
    Ok(stale_from)
}

/// Follows the survivor's log from the base to before `stale_from`.
fn candidate(
    base: &Base,
    replicas: &[&Replica],
    survivor: usize,
    stale_from: Index,
) -> Result<Candidate, Conflict> {
    let own = &replicas[survivor].entries;
    let HistoryPoint { end: mut index, mut term, mut time, .. } = base.point;
    let mut candidate = Candidate::default();
    while let Some((_, next)) = own.range(index..stale_from).next() {
        let found =
            if next.id.index == index { Some((survivor, *next)) } else { fill_gap(replicas, index, next) };
        let follows = |slot: &Slot| slot.can_follow(term) && slot.time.is_none_or(|own| own > time);
        let Some((holder, slot)) = found.filter(|(_, slot)| follows(slot)) else {
            let last = own.range(..stale_from).next_back();
            candidate.beyond_gap = last.map(|(index, slot)| (slot.id.term, *index));
            break;
        };
        if slot.is_user && slot.time <= Some(base.closed) {
            // A later leader closed the shard without this entry.
            if slot.is_committed {
                return Err(Conflict { index, survivor: holder, other: None });
            }
            break;
        }
        candidate.entries.push((holder, slot));
        index = index.next();
        term = slot.id.term;
        time = slot.time.unwrap_or(time);
    }
    Ok(candidate)
}

/// Another survivor's entry at `index`, for a log that lacks it and continues with `next`.
///
/// The entry belongs to that log if it is committed, or if the same leader wrote both entries.
fn fill_gap(replicas: &[&Replica], index: Index, next: &Slot) -> Option<Chosen> {
    let held = replicas
        .iter()
        .enumerate()
        .filter_map(|(holder, replica)| Some((holder, *replica.entries.get(&index)?)));
    held.filter(|(_, slot)| slot.is_committed || slot.id.term == next.id.term)
        .max_by_key(|(_, slot)| slot.is_committed)
}

fn records_left_out(base: &Base, replicas: &[&Replica], chosen: &[Chosen]) -> u64 {
    let is_chosen = |slot: &Slot| {
        let position = usize::try_from(slot.id.index.since(base.point.end)).unwrap_or(usize::MAX);
        chosen.get(position).is_some_and(|(_, chosen)| chosen.is_same(slot))
    };
    let mut left_out = BTreeMap::new();
    for (replica, divergence) in replicas.iter().zip(&base.divergences) {
        let from = divergence.map_or(base.point.end, |divergence| divergence.index);
        let is_archived = |slot: &Slot| {
            slot.id.index < from && replica.entries.get(&slot.id.index).is_some_and(|own| own.is_same(slot))
        };
        let held = replica.entries.range(from..).map(|(_, slot)| slot).chain(replica.displaced.values());
        let dropped = held.filter(|slot| !is_chosen(slot) && !is_archived(slot));
        left_out.extend(dropped.map(|slot| ((slot.id, slot.head), u64::from(slot.records))));
    }
    left_out.values().sum()
}

#[cfg(test)]
mod tests;
