//! Checks whether a consumer's position is still valid (ADR 37). A restore or a new stream of the same name may have reused its offsets.

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_state::ShardState;
use duramen_types::kafka::HistoryId;
use duramen_types::{FeatureLevel, HybridTime, Offset, StreamId};

/// Marks the epoch of a past read that has hidden undecided transactions. No leader epoch has this bit.
const HIDES_UNDECIDED: u64 = 1 << 31;

/// What a read has told a consumer about the stream that its position refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadOrigin {
    stream: StreamId,
    epoch: Option<u64>,
}

impl ReadOrigin {
    /// `epoch` comes from `ReadSession::stream_epoch`. Without it, a cluster restore goes unnoticed.
    pub const fn new(stream: StreamId, epoch: Option<u64>) -> Self {
        Self { stream, epoch }
    }

    /// Fails if the consumer would skip records of the stream `current` by continuing at `position`.
    #[doc(hidden)]
    pub fn check(
        self,
        state: &ShardState,
        history: HistoryId,
        name: &StreamRef,
        current: StreamId,
        position: Offset,
    ) -> Result<()> {
        let Some(epoch) = self.epoch else { return check(state, name, self.stream, current, position) };
        if epoch & HIDES_UNDECIDED != 0 {
            return self.check_undecided(name, None, position);
        }
        let leader_epoch = (epoch as u32).cast_signed();
        let epochs = &state.kafka().epochs;
        if epoch >> 32 == fingerprint(history) {
            check(state, name, self.stream, current, position)?;
            // A single node's disk may have been restored from a snapshot while it was stopped.
            let leader_epoch =
                if leader_epoch > 0 { leader_epoch } else { epochs.first_of(history).unwrap_or(1) };
            let has_restarted = Some(leader_epoch) < epochs.newest();
            // The lost epoch is the higher one if the clock was set back with the disk.
            let is_ahead = self.stream == current && leader_epoch > epochs.of(current).current();
            let is_known = || state.has_begun_epoch(current, leader_epoch);
            if !(has_restarted || is_ahead)
                || is_within_epoch(state, current, leader_epoch, is_known, position)
            {
                return Ok(());
            }
            return Err(reused(name, "may have lost records in a restart of its node"));
        }
        // Two histories that begin in the same second have the same epoch, so only an earlier epoch can be shared with the other one.
        let shared = 1..epochs.first_of(history).unwrap_or(i32::MAX);
        // Stream ids are log indexes, so another history may have given the id to another stream. Its epochs then start at offset 0.
        let has_survived = self.stream == current
            && shared.contains(&leader_epoch)
            && is_within_epoch(state, current, leader_epoch, || epochs.is_restart(leader_epoch), position);
        if has_survived || position == Offset::ZERO {
            return Ok(());
        }
        Err(reused(name, "was restored with its cluster"))
    }

    /// Fails if the earlier read has hidden undecided transactions, unless the next one has the same time. They may have committed since,
    /// and their records are before `position`.
    #[doc(hidden)]
    pub fn check_undecided(
        self,
        name: &StreamRef,
        as_of: Option<HybridTime>,
        position: Offset,
    ) -> Result<()> {
        let Some(epoch) = self.epoch.filter(|epoch| epoch & HIDES_UNDECIDED != 0) else { return Ok(()) };
        if position == Offset::ZERO || as_of.map(undecided_epoch) == Some(epoch) {
            return Ok(());
        }
        let message = format!(
            "stream {name} had undecided transactions at the time of the earlier read, so offset {position} may skip their records; \
             read again from the start or from a cursor"
        );
        Err(Error::new(Code::UnknownStream, message))
    }
}

/// Whether the stream still has all records that a consumer has read up to `position`, with a read that began in `leader_epoch`.
///
/// `is_known` tells whether the epoch has begun in this history, if the stream doesn't remember it.
fn is_within_epoch(
    state: &ShardState,
    stream: StreamId,
    leader_epoch: i32,
    is_known: impl FnOnce() -> bool,
    position: Offset,
) -> bool {
    let tail = state.stream(stream).map_or(Offset::ZERO, |stream| stream.next);
    let (found, end) = state.kafka().epochs.of(stream).end_of(leader_epoch, tail);
    position == Offset::ZERO || (position <= end && (found == leader_epoch || is_known()))
}

/// Fails while a transaction from before a cluster restore holds the stream's readers back. They would take a part of a commit for
/// the whole restored state.
pub fn check_settled(
    state: &ShardState,
    history: HistoryId,
    name: &StreamRef,
    stream: StreamId,
) -> Result<()> {
    let open = &state.transactions().open;
    if open.of_stream(stream).any(|(_, key)| open.all()[&key].opened <= history.start) {
        let message = format!(
            "stream {name} has transactions from before the cluster's restore, which are being ended; try again"
        );
        return Err(Error::new(Code::Unavailable, message));
    }
    Ok(())
}

/// The upper half identifies the cluster's history. The lower half is the stream's leader epoch, or 0 if it has none in that history yet.
pub fn stream_epoch(state: &ShardState, history: HistoryId, stream: StreamId) -> u64 {
    let epochs = &state.kafka().epochs;
    let has_epoch = state.level() >= FeatureLevel::KAFKA && !epochs.is_due(history);
    let leader_epoch = if has_epoch { epochs.of(stream).current() } else { 0 };
    fingerprint(history) << 32 | u64::from(leader_epoch.cast_unsigned())
}

/// Takes the place of [`stream_epoch`] if the state at `time` has undecided transactions. Its other bits identify that time.
pub fn undecided_epoch(time: HybridTime) -> u64 {
    let (high, low) = (time.as_micros() / HIDES_UNDECIDED, time.as_micros() % HIDES_UNDECIDED);
    (high << 32) | HIDES_UNDECIDED | low
}

/// A hash of the history with 31 bits, so that clients can store an epoch as a signed number.
fn fingerprint(history: HistoryId) -> u64 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(history.cluster.as_bytes());
    hasher.update(&history.start.as_micros().to_le_bytes());
    u64::from(hasher.finalize() >> 1)
}

/// Fails if a consumer that has reached `position` in the stream `previous` would skip records of the stream `current` by continuing there.
pub fn check(
    state: &ShardState,
    name: &StreamRef,
    previous: StreamId,
    current: StreamId,
    position: Offset,
) -> Result<()> {
    if position == Offset::ZERO || state.lineage().keeps_position(previous, current, position) {
        return Ok(());
    }
    Err(reused(name, "was replaced by a restore or created again"))
}

fn reused(name: &StreamRef, cause: &str) -> Error {
    let message = format!(
        "stream {name} {cause}, so records may have been discarded, or offsets reused; read again from a cursor"
    );
    Error::new(Code::UnknownStream, message)
}
