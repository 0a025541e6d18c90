//! Kafka leader epochs, from which a running consumer learns that a restore has reused offsets.
//!
//! An election truncates nothing that was readable, so only a restore or a repair starts an epoch. An epoch is a time in seconds,
//! because it must also exceed the epochs of the history that the restore has discarded.

use std::collections::BTreeMap;

use duramen_types::kafka::HistoryId;
use duramen_types::{DecodeError, HybridTime, Offset, Reader, RestoreMode, RestoreSpec, StreamId, Writer};

use super::stream_id;
use crate::MAX_EPOCHS_PER_STREAM;

/// The epoch before any restore. It is not 0, because some clients send 0 if they don't track epochs.
const FIRST_EPOCH: i32 = 1;
/// 2026-01-01T00:00:00Z.
const EPOCH_ORIGIN: HybridTime = HybridTime::from_micros(1_767_225_600_000_000);

/// The first offset of each epoch of one stream, except the first epoch.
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
        (found, self.0.iter().find(|(later, _)| **later > epoch).map_or(tail, |(_, start)| *start))
    }

    /// Starts an epoch of at least `lowest` at `start`.
    fn begin(&mut self, lowest: i32, start: Offset) {
        let epoch = lowest.max(self.current().saturating_add(1));
        self.0.retain(|_, earlier| *earlier < start);
        self.0.insert(epoch, start);
        if self.0.len() > MAX_EPOCHS_PER_STREAM {
            self.0.pop_first();
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Epochs {
    /// The last `BeginEpoch`, and the epoch of the streams that were created after it.
    latest: Option<(HistoryId, i32)>,
    by_stream: BTreeMap<StreamId, EpochHistory>,
}

impl Epochs {
    pub fn of(&self, stream: StreamId) -> EpochHistory {
        let initial = || EpochHistory(self.latest.iter().map(|(_, epoch)| (*epoch, Offset::ZERO)).collect());
        self.by_stream.get(&stream).cloned().unwrap_or_else(initial)
    }

    /// Whether the shard was restored or repaired, and has not begun an epoch since.
    pub fn is_due(&self, history: HistoryId) -> bool {
        match self.latest {
            Some((latest, _)) => latest.cluster != history.cluster || latest.start < history.start,
            None => history.start > HybridTime::ZERO,
        }
    }

    pub(super) fn begin(
        &mut self,
        history: HistoryId,
        time: HybridTime,
        tails: impl Iterator<Item = (StreamId, Offset)>,
    ) {
        let epoch = epoch_at(time).max(self.latest.map_or(FIRST_EPOCH, |(_, epoch)| epoch).saturating_add(1));
        for (stream, tail) in tails {
            let mut epochs = self.of(stream);
            epochs.begin(epoch, tail);
            self.by_stream.insert(stream, epochs);
        }
        self.latest = Some((history, epoch));
    }

    /// Starts an epoch at the first offset that a stream restore may give to another record.
    pub(super) fn swap_in(&mut self, copy: StreamId, spec: &RestoreSpec, time: HybridTime) {
        let mut epochs = spec.live.map(|live| self.of(live)).unwrap_or_default();
        let lowest = epoch_at(time).max(self.of(copy).current().saturating_add(1));
        match spec.mode {
            RestoreMode::Copy => return,
            RestoreMode::Untrim => {}
            _ if spec.live.is_some() && !spec.continues_live => epochs.begin(lowest, spec.base),
            _ => epochs.begin(lowest, spec.end),
        }
        self.by_stream.insert(copy, epochs);
    }

    pub(super) fn forget(&mut self, stream: StreamId) {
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
            by_stream: reader
                .sorted(|reader| Ok((stream_id(reader)?, EpochHistory(reader.sorted(start)?))))?,
        })
    }
}

fn epoch_at(time: HybridTime) -> i32 {
    i32::try_from(time.since(EPOCH_ORIGIN).as_secs()).unwrap_or(i32::MAX)
}
