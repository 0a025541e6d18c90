//! A snapshot of a compacted stream, and the check whether it needs a pass. An idle stream costs no I/O.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{ReadBatch, Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_shards::errors::corrupt;
use duramen_state::{Image, Layout};
use duramen_types::compaction::{KeyPlacement, Mark, Setback};
use duramen_types::{HybridTime, Offset, StreamId};

use super::image_builder::BATCH_BYTES;
use super::policy::{Backlog, MAX_POSTPONEMENT, Policy, thin_marks};
use crate::read::{ReadSession, Reads, bytes_before, indexed_bytes_before};
use crate::topics::settings::max_message_bytes;

/// The offsets and the log time of the first dirty batch when it was last read. That is a lower bound for the time of any later offset.
#[derive(Debug, Default)]
pub(super) struct OldestDirty(Option<(Range<Offset>, HybridTime)>);

/// The first unread offset of a mirrored partition when it was last read, and its log time.
#[derive(Debug, Default)]
pub(super) struct OldestUnread(Option<(Offset, HybridTime)>);

#[derive(Debug, Clone, Copy)]
pub(super) struct DuePass {
    pub(super) end: Offset,
    /// The start of the log entry within which the pass ends, or else `end`.
    pub(super) whole_entries_end: Offset,
    /// An estimate of the stream's appended bytes at `end`.
    pub(super) end_bytes: u64,
    pub(super) backlog: Backlog,
}

#[derive(Debug)]
pub(super) struct Candidate {
    shard: Arc<Shard>,
    pub(super) id: StreamId,
    pub(super) name: StreamRef,
    pub(super) version: HybridTime,
    pub(super) partitions: u32,
    pub(super) policy: Policy,
    /// Consumers may have sized their buffers by the topic's `max.message.bytes`.
    pub(super) batch_bytes: usize,
    pub(super) now: HybridTime,
    /// The stream's offsets from its trim point to its last stable offset.
    pub(super) offsets: Range<Offset>,
    pub(super) tail: Offset,
    /// The bytes before `tail`.
    pub(super) appended_bytes: u64,
    pub(super) layout: Layout,
    pub(super) image: Option<Image>,
    pub(super) key_placement: KeyPlacement,
    pub(super) has_pending_image: bool,
    pub(super) setback: Option<Setback>,
    is_enabled: bool,
    image_bytes: u64,
    created: HybridTime,
    /// The records up to this log time are old enough for a pass.
    old_enough: HybridTime,
    /// The first offset that a group on a mirror's source has not read.
    oldest_unread: Option<Offset>,
    /// The tombstones of the marks up to this time have expired.
    tombstones_expired: HybridTime,
    /// Neither tombstones nor retention by age distinguish the marks up to this time.
    marks_expired: HybridTime,
}

impl Candidate {
    /// Describes a stream for compaction, from its shard's current state. `aged` is the time by the clock of retention, which ignores
    /// jumps. Whatever a setting promises to keep ages by that clock.
    pub(super) fn of(shard: &Arc<Shard>, id: StreamId, now: HybridTime, aged: HybridTime) -> Option<Self> {
        let is_just_restored = shard.view.pending_epoch().is_some();
        let state = shard.local_state();
        let stream = state.stream(id)?;
        let topic = state.kafka().topics.get(id)?;
        let policy = Policy::of(&topic.config);
        let compaction = state.compaction();
        let image = compaction.image(id);

        // After a cluster restore, consumers get the whole time again.
        let mut tombstones_expired = aged.before(policy.delete_retention);
        if is_just_restored || state.downtime().end() > Some(tombstones_expired) {
            tombstones_expired = HybridTime::ZERO;
        }
        let mut old_enough = now.before(policy.min_age);
        if !policy.min_lag.is_zero() {
            old_enough = old_enough.min(aged.before(policy.min_lag));
        }
        let retention =
            if topic.config.allows_deletion() { stream.config.retention.age_seconds } else { None };
        let mirrored_cursors =
            stream.cursors.iter().filter(|(name, _)| state.mirrors().owns_cursor(id, name));
        Some(Self {
            shard: Arc::clone(shard),
            id,
            name: StreamRef { tenant: stream.tenant.clone(), name: stream.name.clone() },
            version: topic.version,
            partitions: topic.config.partitions,
            policy,
            batch_bytes: max_message_bytes(&topic.config).map_or(BATCH_BYTES, |limit| limit.min(BATCH_BYTES)),
            now,
            offsets: stream.trimmed..state.stable_offset(id, stream),
            tail: stream.next,
            appended_bytes: stream.appended_bytes,
            layout: state.layout(id),
            image: image.cloned(),
            key_placement: compaction.key_placement(id, stream),
            has_pending_image: compaction.pending(id).is_some(),
            setback: compaction.setback(id, topic.version).cloned(),
            is_enabled: topic.config.has_compaction(),
            image_bytes: image
                .and_then(|image| state.stream(image.id))
                .map_or(0, |image| image.appended_bytes),
            created: stream.created,
            old_enough,
            oldest_unread: mirrored_cursors.map(|(_, cursor)| cursor.offset).min(),
            tombstones_expired,
            marks_expired: tombstones_expired.min(aged.before(Duration::from_secs(retention.unwrap_or(0)))),
        })
    }

    /// Whether a pass that this node has planned with this snapshot can still finish.
    pub(super) fn is_current(&self, shard: &Shard) -> bool {
        let is_leader = shard.is_leader();
        let state = shard.local_state();
        let is_unchanged =
            state.kafka().topics.get(self.id).is_some_and(|topic| topic.version == self.version);
        is_leader && is_unchanged && state.restores().of_live(self.id).is_none()
    }

    pub(super) const fn is_stalled(&self) -> bool {
        matches!(self.setback, Some(Setback::Stalled(_)))
    }

    /// Whether a pass must still wait, if the stream has this many appended bytes at its end.
    fn is_postponed(&self, bytes: u64) -> bool {
        let Some(Setback::Postponed { time, appended_bytes }) = self.setback else { return false };
        // An even later time is from a clock that was ahead.
        (time.before(MAX_POSTPONEMENT * 2)..time).contains(&self.now) && bytes < appended_bytes
    }

    pub(super) fn dirty_start(&self) -> Offset {
        self.offsets.start.max(self.layout.image_end())
    }

    /// The offset before which tombstones have expired.
    pub(super) fn tombstone_horizon(&self) -> Offset {
        self.expired_marks().last().map_or(Offset::ZERO, |mark| mark.end)
    }

    pub(super) fn marks_to_keep(&self) -> Vec<Mark> {
        let mut marks = self.marks().copied().collect();
        thin_marks(&mut marks, self.marks_expired);
        marks
    }

    fn marks(&self) -> impl Iterator<Item = &Mark> {
        self.image.iter().flat_map(|image| &image.marks).filter(|mark| mark.end > self.offsets.start)
    }

    fn expired_marks(&self) -> impl Iterator<Item = &Mark> {
        self.marks().filter(|mark| mark.finished <= self.tombstones_expired)
    }

    /// The backlog if the dirty batches have this size, and begin at the time `oldest`.
    fn backlog(&self, dirty_bytes: u64, oldest: HybridTime, cutoff: HybridTime) -> Backlog {
        let oldest = Some(oldest).filter(|oldest| *oldest <= cutoff && dirty_bytes > 0);
        let tombstone = self.expired_marks().find(|mark| mark.tombstone_bytes > 0).map(|mark| mark.finished);
        let (first, written) = self
            .image
            .as_ref()
            .map_or((Offset::ZERO, self.created), |image| (image.summary.first, image.mark().finished));
        let has_trimmed_records = (first.next()..self.layout.gaps_end()).contains(&self.offsets.start)
            && (self.image.is_some() || oldest.is_some());
        // The tombstones of a split entry can go only with the rest of that entry.
        let released = self
            .image
            .as_ref()
            .filter(|image| oldest.is_some() && image.mark().finished <= self.tombstones_expired);
        Backlog {
            image_bytes: self.image_bytes,
            has_trimmed_records,
            dirty_bytes: oldest.map_or(0, |_| dirty_bytes),
            expired_tombstone_bytes: self.expired_marks().last().map_or(0, |mark| mark.tombstone_bytes)
                + released.map_or(0, |image| image.summary.kept_tombstone_bytes),
            age: oldest
                .into_iter()
                .chain(tombstone)
                .chain(has_trimmed_records.then_some(written))
                .min()
                .map_or(Duration::ZERO, |time| self.now.since(time)),
        }
    }

    /// The latest log time that a pass may include. A group on a mirror's source holds it back for up to the recovery window, because
    /// Kafka compacts much later than we do, and would still give that group each of its unread records.
    pub(super) async fn cutoff(&self, reads: &Arc<Reads>, known: &mut OldestUnread) -> Result<HybridTime> {
        let unread = self.oldest_unread.map_or(Offset::MAX, |offset| offset.max(self.dirty_start()));
        if unread >= self.offsets.end || !self.may_be_due(self.dirty_since(), self.old_enough) {
            return Ok(self.old_enough);
        }
        let time = match known.0 {
            Some((offset, time)) if offset == unread => time,
            _ => self.batch_at(reads, unread).await?.time,
        };
        known.0 = Some((unread, time));
        let window_start = self.now.before(reads.local.settings.recovery_window);
        Ok(self.old_enough.min(time.before(Duration::from_micros(1)).max(window_start)))
    }

    /// No dirty batch is older than this.
    fn dirty_since(&self) -> HybridTime {
        self.image.as_ref().map_or(self.created, |image| image.summary.log_time)
    }

    /// Whether a pass would be due if it could take all dirty batches, and they began at the time `oldest`.
    fn may_be_due(&self, oldest: HybridTime, cutoff: HybridTime) -> bool {
        let clean_bytes = self.image.as_ref().map_or(0, |image| image.summary.source_bytes);
        self.policy.is_due(self.backlog(self.appended_bytes.saturating_sub(clean_bytes), oldest, cutoff))
    }

    /// The pass that is due, if any. It refines an upper bound of the backlog only while that calls for a pass.
    pub(super) async fn due_pass(
        &self,
        reads: &Arc<Reads>,
        known: &mut OldestDirty,
        cutoff: HybridTime,
    ) -> Result<Option<DuePass>> {
        let dirty = self.dirty_start()..self.offsets.end;
        let summary = self.image.as_ref().map(|image| image.summary);
        let clean_bytes = summary.map_or(0, |summary| summary.source_bytes);
        if !self.is_enabled
            || self.is_postponed(self.appended_bytes)
            || dirty.is_empty()
            || !self.may_be_due(self.dirty_since(), cutoff)
        {
            return Ok(None);
        }

        if known
            .0
            .as_ref()
            .is_none_or(|(offsets, time)| offsets.start != dirty.start && self.may_be_due(*time, cutoff))
        {
            let first = self.batch_at(reads, dirty.start).await?;
            known.0 = Some((dirty.start..first.base.plus(first.records.into()), first.time));
        }
        // The newest batch is no backlog, whatever its age.
        let oldest = known.0.as_ref().filter(|(offsets, _)| offsets.end < dirty.end);
        let oldest = oldest.map_or(HybridTime::MAX, |(_, time)| *time);
        if !self.may_be_due(oldest, cutoff) {
            return Ok(None);
        }

        let (end, whole_entries_end) = self.pass_ends(reads, cutoff).await?;
        let shard = Arc::clone(&self.shard);
        let Self { id, tail, appended_bytes, .. } = *self;
        let layout = self.layout.clone();
        let measure = move || {
            let start = summary
                .map_or_else(|| bytes_before(&shard, id, dirty.start..tail, appended_bytes), |_| clean_bytes);
            let share =
                u128::from(appended_bytes.saturating_sub(start)) * u128::from(layout.count(dirty.start..end));
            let estimate = share.div_ceil(layout.count(dirty.start..tail).max(1).into()) as u64;
            let indexed =
                indexed_bytes_before(&shard, id, end).filter(|before| *before > start && estimate > 0);
            start..indexed.unwrap_or(start + estimate)
        };
        let bytes = reads.local.blocking.run(measure).await.map_err(|error| corrupt(&self.name, &error))?;
        let backlog = self.backlog(bytes.end - bytes.start, oldest, cutoff);
        let is_due = self.policy.is_due(backlog) && !self.is_postponed(bytes.end);
        Ok(is_due.then_some(DuePass { end, whole_entries_end, end_bytes: bytes.end, backlog }))
    }

    /// Where a pass would end, and the end of its whole log entries. The newest batch is never compacted, so that every reader reaches
    /// the tail with a record.
    async fn pass_ends(&self, reads: &Arc<Reads>, cutoff: HybridTime) -> Result<(Offset, Offset)> {
        let dirty = self.dirty_start()..self.offsets.end;
        let shard = (&self.shard).into();
        let mut end = reads.first_after(&shard, &self.name, &self.layout, dirty.clone(), cutoff).await?;
        let mut whole_entries_end = end;
        if let Some(last) = end.previous()
            && end == dirty.end
        {
            let newest = self.batch_at(reads, last).await?;
            let just_before = newest.time.before(Duration::from_micros(1));
            end = newest.base.max(dirty.start);
            whole_entries_end =
                reads.first_after(&shard, &self.name, &self.layout, dirty.start..end, just_before).await?;
        }
        if let Some(image) = self.image.as_ref()
            && end == dirty.start
        {
            whole_entries_end = image.summary.whole_entries_end;
        }
        Ok((end, whole_entries_end))
    }

    pub(super) fn read(&self, reads: &Arc<Reads>, layout: Layout, offsets: Range<Offset>) -> ReadSession {
        reads.range_in((&self.shard).into(), &self.name, layout, offsets)
    }

    /// The layout in which aborted batches have their stored size.
    pub(super) fn unfiltered(&self) -> Layout {
        self.layout.clone().with_aborted(None)
    }

    async fn batch_at(&self, reads: &Arc<Reads>, offset: Offset) -> Result<ReadBatch> {
        let found = self.read(reads, self.unfiltered(), offset..offset.next()).next().await;
        found.unwrap_or_else(|| Err(corrupt(&self.name, &format_args!("no batch has offset {offset}"))))
    }
}
