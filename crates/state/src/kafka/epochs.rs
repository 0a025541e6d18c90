//! Kafka leader epochs, from which a running consumer learns that a restore has reused offsets.
//!
//! An election truncates nothing that was readable, so only a restore, a repair or the reuse of a name starts an epoch. So does the restart
//! of a single node, whose disk may have been restored from a snapshot. An epoch is a time in seconds, because it must also exceed the
//! epochs of the history that the restore has discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use duramen_types::kafka::HistoryId;
use duramen_types::{
    DecodeError, FeatureLevel, HybridTime, Offset, Reader, RestoreMode, RestoreSpec, StreamId, Writer,
};

use super::stream_id;
use crate::MAX_EPOCHS_PER_STREAM;
use crate::excerpt::items_of;

/// The epoch before any restore. It is not 0, because some clients send 0 if they don't track epochs.
const FIRST_EPOCH: i32 = 1;
/// Kafka counts elections, so its epochs stay below this one. Ours have been above it since April 2026.
pub(crate) const MAX_SOURCE_EPOCH: i32 = 10_000_000;
/// 2026-01-01T00:00:00Z.
const EPOCH_ORIGIN: HybridTime = HybridTime::from_micros(1_767_225_600_000_000);
/// How many epochs of restarts a shard remembers. A consumer that holds an older one may be told to read again.
const MAX_RESTARTS: usize = 1024;

/// The first offset of each epoch of one stream, except the first epoch.
///
/// A mirror's copy also has an entry for `MAX_SOURCE_EPOCH`, with the offset at which all epochs of its source end. No record has that
/// epoch, because a later one starts at offset 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EpochHistory(BTreeMap<i32, Offset>);

impl EpochHistory {
    pub fn current(&self) -> i32 {
        self.at(Offset::MAX)
    }

    /// The epoch of the record at `offset`.
    pub fn at(&self, offset: Offset) -> i32 {
        self.0.iter().rev().find(|(_, start)| **start <= offset).map_or(FIRST_EPOCH, |(epoch, _)| *epoch)
    }

    /// The latest epoch that is not after `epoch`, and the offset at which it ends.
    pub fn end_of(&self, epoch: i32, tail: Offset) -> (i32, Offset) {
        let found = self.0.range(..=epoch).next_back().map_or(FIRST_EPOCH.min(epoch), |(found, _)| *found);
        (found, self.after(epoch).next().map_or(tail, |(_, start)| start))
    }

    /// The later epochs with their first offsets, in order.
    pub fn after(&self, epoch: i32) -> impl Iterator<Item = (i32, Offset)> {
        let later =
            self.0.iter().map(|(later, start)| (*later, *start)).filter(move |(later, _)| *later > epoch);
        // The source's epochs have no end until the promotion.
        later.take_while(|(_, start)| *start != Offset::MAX)
    }

    /// Starts an epoch of at least `lowest` at `start`.
    fn begin(&mut self, lowest: i32, start: Offset) {
        let epoch = lowest.max(self.current().saturating_add(1));
        self.0.entry(MAX_SOURCE_EPOCH).and_modify(|end| *end = start.min(*end));
        self.0.retain(|earlier, first| *first < start || *earlier == MAX_SOURCE_EPOCH);
        self.0.insert(epoch, start);
    }

    /// Like [`Self::begin`], but keeps the epochs without records, which consumers of an idle stream hold. The shard vouches for `restarts`.
    fn begin_at_tail(&mut self, lowest: i32, tail: Offset, restarts: &BTreeSet<i32>) {
        let epoch = lowest.max(self.current().saturating_add(1));
        self.0.retain(|earlier, start| *start < tail || !restarts.contains(earlier));
        self.0.insert(epoch, tail);
    }

    /// Forgets an epoch if there are too many: the shortest one of `restarts`, or else the oldest one.
    fn limit(&mut self, restarts: &BTreeSet<i32>) {
        if self.0.len() <= MAX_EPOCHS_PER_STREAM {
            return;
        }
        let shortest = (self.0.iter().zip(self.0.iter().skip(1)))
            .filter(|((epoch, _), _)| restarts.contains(epoch))
            .map(|((epoch, start), (next, end))| (end.since(*start), *epoch, *next, *start))
            .min();
        let Some((_, epoch, next, start)) = shortest else {
            self.0.pop_first();
            return;
        };
        // Its records go to the next epoch. A later end of the previous one would make positions valid that a restore has lost.
        self.0.remove(&epoch);
        self.0.insert(next, start);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Epochs {
    /// The last `BeginEpoch`, and its epoch.
    latest: Option<(HistoryId, i32)>,
    /// The epochs of the last `Restart`s. A stream remembers only those in which it got records, and the current one.
    restarts: BTreeSet<i32>,
    by_stream: BTreeMap<StreamId, EpochHistory>,
}

impl Epochs {
    pub fn of(&self, stream: StreamId) -> EpochHistory {
        let initial = || EpochHistory(self.newest().map(|epoch| (epoch, Offset::ZERO)).into_iter().collect());
        self.by_stream.get(&stream).cloned().unwrap_or_else(initial)
    }

    /// The last epoch that began in all streams, which new streams get.
    pub fn newest(&self) -> Option<i32> {
        self.latest.map(|(_, epoch)| epoch).max(self.last_restart())
    }

    pub(super) fn excerpt(&self, streams: &BTreeSet<StreamId>) -> Self {
        Self {
            latest: self.latest,
            restarts: self.restarts.clone(),
            by_stream: items_of(&self.by_stream, streams),
        }
    }

    fn next(&self, time: HybridTime) -> i32 {
        epoch_at(time).max(self.newest().unwrap_or(FIRST_EPOCH).saturating_add(1))
    }

    pub(crate) fn last_restart(&self) -> Option<i32> {
        self.restarts.last().copied()
    }

    /// Whether a restart in this history has begun the epoch.
    pub fn is_restart(&self, epoch: i32) -> bool {
        self.restarts.contains(&epoch)
    }

    /// Whether the shard was restored or repaired, and has not begun an epoch since.
    pub fn is_due(&self, history: HistoryId) -> bool {
        match self.latest {
            Some((latest, _)) => latest.cluster != history.cluster || latest.start < history.start,
            None => history.start > HybridTime::ZERO,
        }
    }

    /// The epoch with which the history has begun in this shard, unless that is still due.
    pub fn first_of(&self, history: HistoryId) -> Option<i32> {
        if self.is_due(history) { None } else { self.latest.map(|(_, epoch)| epoch) }
    }

    pub(super) fn begin(
        &mut self,
        history: HistoryId,
        level: FeatureLevel,
        time: HybridTime,
        tails: impl Iterator<Item = (StreamId, Offset)>,
    ) {
        let epoch = self.next(time);
        for (stream, tail) in tails {
            let mut epochs = self.of(stream);
            if level >= FeatureLevel::TOPIC_RECOVERY {
                epochs.begin_at_tail(epoch, tail, &self.restarts);
            } else {
                epochs.begin(epoch, tail);
            }
            self.store(stream, epochs);
        }
        self.latest = Some((history, epoch));
    }

    /// Starts an epoch in which every position of this history stays valid.
    pub(super) fn restart(&mut self, time: HybridTime, tails: impl Iterator<Item = (StreamId, Offset)>) {
        let histories: Vec<_> = tails.map(|(stream, tail)| (stream, tail, self.of(stream))).collect();
        // All streams get the same number, so that the shard can vouch for it.
        let epoch = histories
            .iter()
            .map(|(.., epochs)| epochs.current().saturating_add(1))
            .fold(self.next(time), i32::max);
        for (stream, tail, mut epochs) in histories {
            epochs.begin_at_tail(epoch, tail, &self.restarts);
            self.store(stream, epochs);
        }
        self.restarts.insert(epoch);
        if self.restarts.len() > MAX_RESTARTS {
            self.restarts.pop_first();
        }
    }

    /// Starts an epoch at the first offset that a stream restore may give to another record.
    pub(super) fn swap_in(
        &mut self,
        copy: StreamId,
        spec: &RestoreSpec,
        deleted: Option<StreamId>,
        level: FeatureLevel,
        time: HybridTime,
    ) {
        // No position in a stream with other records stays valid, not even one before the first restored offset.
        let unrelated = if level >= FeatureLevel::TOPIC_RECOVERY { Offset::ZERO } else { spec.base };
        match (spec.mode, spec.live, deleted) {
            (_, live, _) if spec.keeps_positions() => {
                self.by_stream.insert(copy, live.map(|live| self.of(live)).unwrap_or_default());
            }
            (mode, None, Some(deleted)) => {
                let is_continued = mode != RestoreMode::Copy && deleted == spec.source;
                self.follow(deleted, copy, if is_continued { spec.end } else { unrelated }, time);
            }
            (RestoreMode::Copy, ..) => {}
            (_, Some(live), _) => {
                self.follow(live, copy, if spec.continues_live { spec.end } else { unrelated }, time)
            }
            (_, None, None) => self.extend(EpochHistory::default(), copy, spec.end, time),
        }
    }

    /// Gives `stream` the epochs of the stream that had its name before, and a new one from the offset at which their records differ.
    pub(crate) fn follow(&mut self, previous: StreamId, stream: StreamId, start: Offset, time: HybridTime) {
        self.extend(self.of(previous), stream, start, time);
    }

    /// Gives a mirror's new copy an epoch that its source can't have, so that its consumers differ from the source's.
    pub(crate) fn begin_copy(&mut self, stream: StreamId, time: HybridTime) {
        let mut epochs = self.of(stream);
        // The consumers of an ordinary stream that had this name may hold `FIRST_EPOCH`, which the source has too.
        let follows_ordinary =
            self.by_stream.contains_key(&stream) && !epochs.0.contains_key(&MAX_SOURCE_EPOCH);
        if epochs.current() <= MAX_SOURCE_EPOCH {
            epochs.begin(epoch_at(time).max(MAX_SOURCE_EPOCH + 1), Offset::ZERO);
        }
        if !follows_ordinary {
            epochs.0.insert(MAX_SOURCE_EPOCH, Offset::MAX);
        }
        self.store(stream, epochs);
    }

    /// Ends the current epoch and the source's epochs at the tail of a promoted copy.
    pub(crate) fn promote(&mut self, stream: StreamId, tail: Offset, time: HybridTime) {
        self.extend(self.of(stream), stream, tail, time);
    }

    fn extend(&mut self, mut epochs: EpochHistory, stream: StreamId, start: Offset, time: HybridTime) {
        epochs.begin(epoch_at(time).max(self.of(stream).current().saturating_add(1)), start);
        self.store(stream, epochs);
    }

    fn store(&mut self, stream: StreamId, mut epochs: EpochHistory) {
        epochs.limit(&self.restarts);
        self.by_stream.insert(stream, epochs);
    }

    /// Stores the epochs of a stream that is being deleted, so that an undelete finds them after later restarts too.
    pub(crate) fn keep(&mut self, stream: StreamId) {
        self.store(stream, self.of(stream));
    }

    /// The period from the last cluster restore's target to the start of its epoch, rounded up to a second. It is `None` if that epoch is
    /// not a time, because the clock was behind.
    pub(crate) fn last_downtime(&self, now: HybridTime) -> Option<Range<HybridTime>> {
        let (history, epoch) = self.latest?;
        let end = EPOCH_ORIGIN.after(Duration::from_secs(u64::from(epoch.cast_unsigned()) + 1));
        (epoch <= epoch_at(now).saturating_add(1)).then_some(history.start..end)
    }

    pub(crate) fn forget(&mut self, stream: StreamId) {
        self.by_stream.remove(&stream);
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.option(self.latest.as_ref(), |out, (history, epoch)| {
            history.encode(out);
            out.u32(epoch.cast_unsigned());
        });
        out.list(&self.by_stream, |out, (stream, epochs)| {
            out.u64(stream.get())
                .list(&epochs.0, |out, (epoch, start)| out.u32(epoch.cast_unsigned()).u64(start.get()))
        });
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let start = |reader: &mut Reader<'_>| Ok((reader.u32()?.cast_signed(), Offset::new(reader.u64()?)));
        Ok(Self {
            latest: reader.option(|reader| Ok((HistoryId::decode(reader)?, reader.u32()?.cast_signed())))?,
            restarts: BTreeSet::new(),
            by_stream: reader
                .sorted(|reader| Ok((stream_id(reader)?, EpochHistory(reader.sorted(start)?))))?,
        })
    }

    /// The part that only version 6 of the shard state has.
    pub(crate) fn encode_restarts(&self, out: &mut Writer) {
        out.list(&self.restarts, |out, epoch| out.u32(epoch.cast_unsigned()));
    }

    pub(crate) fn decode_restarts(&mut self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        self.restarts = reader.set(|reader| Ok(reader.u32()?.cast_signed()))?;
        Ok(())
    }
}

pub(crate) fn epoch_at(time: HybridTime) -> i32 {
    i32::try_from(time.since(EPOCH_ORIGIN).as_secs()).unwrap_or(i32::MAX)
}
