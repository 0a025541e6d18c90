//! Follows a stream back through the restores that have produced it (ADR 61).
//!
//! From feature level 4, each swap stores its facts for as long as the stream or one of its successors exists. Below that level, only the
//! journal has them, so the events of other streams can evict them. [`Lineage::origin`] is the only place that knows the difference.
//! The same holds for a live stream's cancelled restores, whose facts the shard stores when the journal evicts them.

mod evicted;
mod origins;

use std::collections::BTreeMap;
use std::iter::successors;

use duramen_types::{FeatureLevel, HybridTime, Offset, RestoreMode, StreamId, StreamName, TenantName};

pub use self::evicted::Cancellations;
pub(crate) use self::evicted::EvictedFacts;
pub(crate) use self::origins::Origins;
use crate::{Change, Event, Restore, ShardState};

/// How a stream came into being.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Created,
    Restored(Swap),
    /// The journal had evicted the creation or the restore, which happened at this time or earlier.
    Unknown(HybridTime),
}

/// The facts about a finished restore that later decisions need. They are those of its [`Restore`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Swap {
    /// The requested mode, so a revert is not a replacement.
    pub mode: RestoreMode,
    pub as_of: HybridTime,
    pub finished: HybridTime,
    pub base: Offset,
    pub first: Offset,
    pub end: Offset,
    /// The restored stream's tail at the swap. It exceeds `end` by any kept records, or by the gap of a revert.
    pub tail: Offset,
    /// The first offset of a transaction that the restored stream hides because it was undecided, or else `end`.
    decided_end: Offset,
    /// `None` if the source had another name. Its id may then belong to another shard.
    source: Option<StreamId>,
    live: Option<StreamId>,
    continues_live: bool,
    restores_cursors: bool,
    is_instant: bool,
    /// The log time that the first piece got, if that is after `as_of`.
    new_log_time: Option<HybridTime>,
    /// When `live` was created, unless a restore had produced it. Only swaps from feature level 4 on know that.
    pub(crate) live_creation: Option<HybridTime>,
}

impl Swap {
    pub(crate) fn new(job: &Restore, finished: HybridTime, tail: Offset) -> Self {
        let Restore { spec, .. } = job;
        let first_piece = spec.extension.pieces.first().filter(|piece| !piece.is_gap());
        Self {
            mode: spec.requested_mode(),
            as_of: spec.as_of,
            finished,
            base: spec.base,
            first: spec.first,
            end: spec.end,
            tail,
            decided_end: spec.extension.first_undecided.unwrap_or(spec.end),
            source: (spec.source_name == spec.name).then_some(spec.source),
            live: spec.live,
            continues_live: spec.continues_live,
            restores_cursors: spec.extension.restores_cursors,
            is_instant: spec.extension.is_instant,
            new_log_time: first_piece.and_then(|piece| piece.time).filter(|time| *time > spec.as_of),
            live_creation: None,
        }
    }

    /// Whether the restored stream reuses no offset of the one that it has replaced.
    pub const fn keeps_positions(&self) -> bool {
        matches!(self.mode, RestoreMode::Untrim | RestoreMode::Revert)
    }
}

/// The origins of a shard's streams.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Lineage<'a>(&'a ShardState);

impl ShardState {
    #[doc(hidden)]
    pub const fn lineage(&self) -> Lineage<'_> {
        Lineage(self)
    }

    /// Stores the origins that the journal still has. Call it just before the shard reaches [`FeatureLevel::LINEAGE`].
    pub(crate) fn import_origins(&mut self) {
        let named = self.names.values().flat_map(|names| names.values().copied());
        let replaced = self.restores.successors.keys().copied();
        let restored = self.journal.events().filter(|event| event.restored().is_some());
        // A shard can have a million streams, which must not each search the whole journal.
        let mut events = BTreeMap::<StreamId, Vec<&Event>>::new();
        for event in self.journal.events() {
            events.entry(event.stream).or_default().push(event);
        }
        let mut origins = self.origins.clone();
        for stream in named.chain(replaced).chain(restored.map(|event| event.stream)) {
            let own = events.get(&stream).into_iter().flatten().copied();
            origins.insert(stream, self.lineage().origin_from(stream, own));
        }
        self.origins = origins;
        self.evicted_facts.unknown_until = self.journal.evicted();
    }

    /// Stores what later decisions need from an event that the journal has evicted.
    pub(crate) fn keep_facts_of(&mut self, evicted: &Event) {
        if self.level < FeatureLevel::LINEAGE {
            return;
        }
        let facts = &mut self.evicted_facts;
        match &evicted.change {
            Change::RestoreCancelled(job) => {
                if let Some(live) = job.spec.live.filter(|live| self.streams.contains_key(live)) {
                    facts.cancellations.entry(live).or_default().add(job, evicted.time);
                }
            }
            Change::Deleted => _ = facts.deleted_names.insert(evicted.stream, evicted.name.clone()),
            _ => {}
        }
        facts.deleted_names.retain(|stream, _| self.transactions.open.of_stream(*stream).next().is_some());
    }

    /// Stores what is known about the stream's origin now, so that the journal may evict it.
    pub(crate) fn keep_origin(&mut self, stream: StreamId) {
        let origin = self.lineage().origin(stream);
        self.origins.insert(stream, origin);
    }
}

impl Lineage<'_> {
    pub fn origin(self, stream: StreamId) -> Origin {
        self.origin_from(stream, self.0.journal.events().filter(|event| event.stream == stream))
    }

    /// The stream's origin, given its events in the journal, newest first.
    fn origin_from<'a>(self, stream: StreamId, events: impl Iterator<Item = &'a Event>) -> Origin {
        let state = self.0;
        if let Some(stored) = state.origins.get(stream) {
            return stored;
        }
        let is_tracked = state.stream(stream).is_some() || state.restores.successor(stream).is_some();
        // A partition that was added after the restored time has the source 0.
        if stream == StreamId::ZERO || (is_tracked && state.level >= FeatureLevel::LINEAGE) {
            return Origin::Created;
        }
        for event in events {
            match &event.change {
                Change::Restored(job) => return Origin::Restored(Swap::new(job, event.time, event.tail)),
                Change::Created(_) => return Origin::Created,
                _ => {}
            }
        }
        let created = state.stream(stream).map_or(HybridTime::ZERO, |stream| stream.created);
        state.journal.evicted().filter(|evicted| *evicted >= created).map_or(Origin::Created, Origin::Unknown)
    }

    /// The restore that is known to have produced the stream.
    pub fn swap(self, stream: StreamId) -> Option<Swap> {
        let Origin::Restored(swap) = self.origin(stream) else { return None };
        // Ids are log indexes, so each step to a predecessor lowers the id. That ends every walk, whatever a job has claimed.
        (swap.source < Some(stream) && swap.live < Some(stream)).then_some(swap)
    }

    /// The offset up to which both streams have the same records, or `None` if `current` is not known to descend from `previous`. The
    /// records of undecided transactions count as shared.
    pub fn shared_end(self, previous: StreamId, current: StreamId) -> Option<Offset> {
        let swaps = self.swaps_between(previous, current)?;
        Some(swaps.iter().map(|swap| swap.end).fold(Offset::MAX, Offset::min))
    }

    /// Whether a consumer that has reached `position` in `previous` can continue there in `current`. Each restore in between must have kept
    /// the records before that position, and the cursors.
    pub fn keeps_position(self, previous: StreamId, current: StreamId, position: Offset) -> bool {
        let keeps = |swap: &Swap| position <= swap.decided_end && !swap.restores_cursors;
        self.swaps_between(previous, current).is_some_and(|swaps| swaps.iter().all(keeps))
    }

    /// Whether `current` is `previous`, or has come from it through untrims and reverts alone.
    pub fn keeps_all_positions(self, previous: StreamId, current: StreamId) -> bool {
        self.with_same_offsets(current).any(|stream| stream == previous)
    }

    /// When a restore last gave the stream's offsets a new meaning, if one is known to have done so.
    pub fn last_reuse_of_offsets(self, stream: StreamId) -> Option<HybridTime> {
        Some(self.swap(self.with_same_offsets(stream).last()?)?.finished)
    }

    /// When the creation or the restore that gave the stream's offsets their meaning happened, if that is known.
    pub fn start_of_offsets(self, stream: StreamId) -> Option<HybridTime> {
        let mut creation = self.0.stream(stream).map(|stream| stream.created);
        let mut start = None;
        for stream in self.with_same_offsets(stream) {
            start = match self.origin(stream) {
                Origin::Created => creation,
                Origin::Restored(swap) => {
                    creation = swap.live_creation;
                    Some(swap.finished)
                }
                Origin::Unknown(_) => None,
            };
        }
        start
    }

    /// When the stream and its predecessors took the name, newest first, as far as their swaps tell.
    pub(crate) fn beginnings(self, stream: StreamId) -> impl Iterator<Item = HybridTime> {
        self.swaps_under_name(stream).flat_map(|swap| [Some(swap.finished), swap.live_creation]).flatten()
    }

    /// The lowest offset that restores have brought back since the stream's offsets got their meaning. It is zero if they got it from a
    /// creation, and `None` if nothing is known about the stream's origin.
    pub fn first_restored(self, stream: StreamId) -> Option<Offset> {
        let firsts = self.with_same_offsets(stream).filter_map(|stream| match self.origin(stream) {
            Origin::Created => Some(Offset::ZERO),
            Origin::Restored(swap) => Some(swap.first),
            Origin::Unknown(_) => None,
        });
        firsts.min()
    }

    /// The last position of `replaced` that stayed valid, if an untrim or a revert has replaced it on the way to `current`.
    pub fn kept_end(self, replaced: StreamId, current: StreamId) -> Option<Offset> {
        let swap = self.swaps_under_name(current).find(|swap| swap.live == Some(replaced))?;
        swap.keeps_positions().then_some(swap.decided_end)
    }

    /// The cancelled restores of a live stream. Below feature level 4, it lacks those that the journal has evicted.
    pub fn cancellations(self, live: StreamId) -> Cancellations {
        let mut found = self.0.evicted_facts.cancellations.get(&live).cloned().unwrap_or_default();
        for event in self.0.journal.events() {
            if let Change::RestoreCancelled(job) = &event.change
                && job.spec.live == Some(live)
            {
                found.add(job, event.time);
            }
        }
        found
    }

    /// Whether a partition in this shard is known to have cancelled its part of a restore of the topic that began at or after `since`.
    pub fn has_cancellation(self, tenant: &TenantName, topic: &StreamName, since: HybridTime) -> bool {
        let is_of_topic = |owner: &TenantName, name: &StreamName| owner == tenant && name.topic() == *topic;
        let in_journal = |event: &Event| {
            let Change::RestoreCancelled(job) = &event.change else { return false };
            job.spec.topic.as_ref().is_some_and(|restore| restore.topic.version >= since)
                && is_of_topic(&job.spec.tenant, &job.spec.name)
        };
        let is_stored = |(live, stored): (&StreamId, &Cancellations)| {
            stored.last_began >= since
                && self.0.stream(*live).is_some_and(|live| is_of_topic(&live.tenant, &live.name))
        };
        self.0.journal.events().any(in_journal) || self.0.evicted_facts.cancellations.iter().any(is_stored)
    }

    /// Whether the partition may have cancelled a restore that began at or after `since`, although [`Self::has_cancellation`] doesn't
    /// know of it. From feature level 4, that is impossible if the same stream has had the name all that time.
    pub fn may_lack_cancellation(
        self,
        tenant: &TenantName,
        partition: &StreamName,
        since: HybridTime,
    ) -> bool {
        let state = self.0;
        let has_had_name = state.find(tenant, partition).is_some_and(|(id, live)| match self.origin(id) {
            Origin::Created => live.created < since,
            Origin::Restored(swap) => swap.finished < since,
            Origin::Unknown(bound) => bound < since,
        });
        let forgotten_until = if has_had_name && state.level >= FeatureLevel::LINEAGE {
            state.evicted_facts.unknown_until
        } else {
            state.journal.evicted()
        };
        forgotten_until >= Some(since)
    }

    /// The name of a deleted stream in which a transaction is still open. Below feature level 4, the journal may have evicted it.
    pub fn name_of_deleted(self, stream: StreamId) -> Option<StreamName> {
        let in_journal =
            || self.0.journal.events().find(|event| event.stream == stream).map(|event| &event.name);
        self.0.evicted_facts.deleted_names.get(&stream).or_else(in_journal).cloned()
    }

    /// When a restore finished copying records into the stream.
    pub(crate) fn copy_time(self, stream: StreamId) -> Option<HybridTime> {
        self.swap(stream).filter(|swap| !swap.is_instant).map(|swap| swap.finished)
    }

    /// The time up to which the stream's records may have the log times of a restore instead of their own. It is zero if they have none.
    /// A stream with an unknown origin gets an upper bound.
    pub fn restored_until(self, stream: StreamId) -> HybridTime {
        let mut ancestor = stream;
        loop {
            let swap = match self.origin(ancestor) {
                Origin::Created => return HybridTime::ZERO,
                Origin::Unknown(bound) => return bound,
                Origin::Restored(swap) => swap,
            };
            // A revert keeps the log times of its source, unless it undoes a trim.
            match (swap.mode, swap.new_log_time, swap.source) {
                (RestoreMode::Revert, Some(time), _) => return time,
                (RestoreMode::Revert, None, Some(source)) if source < ancestor => ancestor = source,
                _ => return swap.finished,
            }
        }
    }

    /// The stream, and the earlier ones from which untrims and reverts have led to it, newest first.
    fn with_same_offsets(self, stream: StreamId) -> impl Iterator<Item = StreamId> {
        successors(Some(stream), move |stream| self.swap(*stream).filter(Swap::keeps_positions)?.live)
    }

    /// The restores that have produced the stream and the earlier ones of its name, newest first.
    fn swaps_under_name(self, stream: StreamId) -> impl Iterator<Item = Swap> {
        successors(self.swap(stream), move |swap| self.swap(swap.live.or(swap.source)?))
    }

    /// The restores that have led from `previous` to `current`, newest first.
    fn swaps_between(self, previous: StreamId, current: StreamId) -> Option<Vec<Swap>> {
        let mut swaps = Vec::new();
        let mut ancestor = current;
        while ancestor != previous {
            let swap = self.swap(ancestor)?;
            let source = swap.source?;
            ancestor = match swap.live {
                Some(live) if swap.continues_live && source != previous => live,
                _ => source,
            };
            swaps.push(swap);
        }
        Some(swaps)
    }
}
