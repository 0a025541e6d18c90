//! The partitions that are being copied. Discovery assigns them, copiers advance them, and a cycle waits for them.
//!
//! This is only a cache. Every append is conditional, so a stale position causes a rejection, after which it is loaded again.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use duramen_client::ErrorCode;
use duramen_types::mirror::SourceMark;
use duramen_types::{HybridTime, Offset, StreamId, StreamName, counted};
use tokio::time::Instant;
use uuid::Uuid;

use crate::kafka::offsets::Offsets;
use crate::kafka::{Leader, Partition};
use crate::{Error, Result};

/// While one lane appends, the others fetch.
const LANES_PER_BROKER: u64 = 4;

/// A broker's address, and the number of one connection to it.
pub(super) type LaneId = (Rc<str>, u64);

/// The next check that the source still has what was copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Validation {
    Epoch,
    LastBatch,
    Done,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TopicFacts {
    pub(super) id: Uuid,
    /// `delete.retention.ms`, if the source may have compacted the topic.
    pub(super) tombstone_retention: Option<Duration>,
    /// The copy was never compacted, and is past the old records of a first copy. So a record that Kafka has compacted is a loss.
    pub(super) needs_every_record: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Position {
    pub(super) stream: StreamId,
    pub(super) topic: TopicFacts,
    pub(super) leader: Leader,
    pub(super) tail: Offset,
    pub(super) mark: SourceMark,
    /// The copy is not expected to have the records before this offset.
    pub(super) baseline: Offset,
    pub(super) validation: Validation,
    /// When the last fetch began that has found the tail valid, and the source's last stable offset then.
    pub(super) confirmed: Option<(Instant, Offset)>,
    /// The copy has everything that the source had at this time, or has started to copy then.
    pub(super) caught_up: HybridTime,
    /// The partition isn't fetched until it is assigned again.
    pub(super) is_suspended: bool,
    pub(super) error: Option<Rc<Error>>,
}

impl Position {
    /// The offset from which records are lost if the source has removed them.
    pub(super) fn first_uncopied(&self) -> Offset {
        if self.tail > Offset::ZERO { self.tail } else { self.baseline }
    }

    fn is_in(&self, (address, number): &LaneId) -> bool {
        self.stream.get() % LANES_PER_BROKER == *number && self.leader.address == *address
    }

    fn has_assignment_of(&self, other: &Self) -> bool {
        self.stream == other.stream && self.leader == other.leader
    }
}

#[derive(Debug, Default)]
pub(super) struct Positions {
    all: RefCell<BTreeMap<Partition, Position>>,
    /// A transient error has suspended a partition.
    pub(super) needs_refresh: Cell<bool>,
    /// No shard has rejected the generation since it was last claimed.
    pub(super) is_claimed: Cell<bool>,
    /// The number of losses that no operator will see, because of `auto_accept`.
    pub(super) accepted_losses: Cell<u64>,
    pub(super) copied_bytes: Cell<u64>,
}

impl Positions {
    pub(super) fn tails(&self) -> Offsets {
        self.all.borrow().iter().map(|(partition, position)| (partition.clone(), position.tail)).collect()
    }

    /// Replaces the assignment with stored positions. `before` has the tails from before those were read.
    pub(super) fn assign(&self, mut stored: BTreeMap<Partition, Position>, before: &Offsets) {
        for (partition, old) in self.all.take() {
            let Some(new) = stored.get_mut(&partition).filter(|new| new.stream == old.stream) else {
                continue;
            };
            // A recovered shard may have lost records. If it has more, an append is in flight.
            let is_intact = before.get(&partition).is_some_and(|tail| *tail <= new.tail);
            if is_intact && old.has_assignment_of(new) && !old.is_suspended {
                *new = Position { topic: new.topic, baseline: new.baseline, ..old };
            } else {
                new.caught_up = new.caught_up.max(old.caught_up);
                new.error = old.error;
            }
        }
        self.all.replace(stored);
    }

    pub(super) fn lanes(&self) -> BTreeSet<LaneId> {
        self.all
            .borrow()
            .values()
            .map(|position| (Rc::clone(&position.leader.address), position.stream.get() % LANES_PER_BROKER))
            .collect()
    }

    pub(super) fn of_lane(&self, lane: &LaneId) -> Vec<(Partition, Position)> {
        let all = self.all.borrow();
        let own = all.iter().filter(|(_, position)| position.is_in(lane) && !position.is_suspended);
        own.map(|(partition, position)| (partition.clone(), position.clone())).collect()
    }

    /// Stores what a copier has made of `old`, unless the partition was assigned again meanwhile.
    pub(super) fn update(&self, partition: &Partition, old: &Position, result: Result<Position>) {
        let mut all = self.all.borrow_mut();
        let Some(current) = all
            .get_mut(partition)
            .filter(|current| current.has_assignment_of(old) && current.tail == old.tail)
        else {
            return;
        };
        match result {
            Ok(new) => *current = Position { topic: current.topic, baseline: current.baseline, ..new },
            Err(error) => {
                self.note_error(&error);
                current.is_suspended = true;
                current.error = Some(Rc::new(error));
            }
        }
    }

    pub(super) fn note_error(&self, error: &Error) {
        self.needs_refresh.update(|needs| needs || error.is_transient());
        self.is_claimed.update(|is_claimed| is_claimed && !error.has_code(ErrorCode::Fenced));
    }

    pub(super) fn remove_topic(&self, topic: &StreamName) {
        self.all.borrow_mut().retain(|partition, _| partition.topic != *topic);
        self.needs_refresh.set(true);
    }

    pub(super) fn has_reached(&self, watermarks: &Offsets) -> bool {
        let all = self.all.borrow();
        watermarks.iter().all(|(partition, end)| all.get(partition).is_some_and(|found| found.tail >= *end))
    }

    /// The partitions that can't advance until an operator has fixed the cause.
    pub(super) fn stalled(&self) -> Vec<(Partition, Position)> {
        let all = self.all.borrow();
        let stalled = all
            .iter()
            .filter(|(_, position)| position.error.as_ref().is_some_and(|error| !error.is_transient()));
        stalled.map(|(partition, position)| (partition.clone(), position.clone())).collect()
    }

    /// Says what keeps the partitions from these high watermarks, which were read before `read`.
    ///
    /// Each partition also needs a later fetch. Otherwise the watermark and the group offsets could be those of a truncated log.
    pub(super) fn delay(&self, watermarks: &Offsets, read: Instant) -> Option<Delay> {
        let all = self.all.borrow();
        let mut slowest = None;
        let mut total = 0_u64;
        for (partition, end) in watermarks {
            let Some(position) = all.get(partition) else {
                return Some(Delay::failed(Error::NotReady(format!("{partition} has no leader"))));
            };
            let lag = end.since(position.tail);
            if lag > 0 || position.confirmed.is_none_or(|(time, _)| time < read) {
                total = total.saturating_add(lag);
                slowest = slowest.max(Some((
                    position.error.as_ref().map(|error| !error.is_transient()),
                    lag,
                    partition,
                )));
            }
        }
        let (_, lag, partition) = slowest?;
        let position = &all[partition];
        let reason = match (position.error.as_deref(), position.confirmed) {
            (Some(Error::Rejected { what, advice }), _) => {
                format!("{partition} is stalled at offset {} ({what}); {advice}", position.tail)
            }
            (Some(error), _) => format!("{partition} is stalled at offset {}: {error}", position.tail),
            (_, Some((time, stable))) if time >= read && lag > 0 && stable <= position.tail => {
                format!("{partition} has an open transaction at offset {stable}")
            }
            _ if lag == 0 => format!("{partition} is being compared with Kafka"),
            _ => format!("{} left to copy, with {lag} in {partition}", counted(total, "offset")),
        };
        Some(Delay { reason, error: position.error.as_deref().cloned() })
    }
}

/// Why there is no new sync point yet.
#[derive(Debug, Clone)]
pub(super) struct Delay {
    pub(super) reason: String,
    pub(super) error: Option<Error>,
}

impl Delay {
    pub(super) fn failed(error: Error) -> Self {
        Self { reason: error.to_string(), error: Some(error) }
    }

    pub(super) fn needs_operator(&self) -> bool {
        self.error.as_ref().is_some_and(|error| !error.is_transient())
    }

    /// The delay that an operator should see first.
    pub(super) fn worst<'a>(delays: impl IntoIterator<Item = &'a Self>) -> Option<Self> {
        delays.into_iter().max_by_key(|delay| (delay.needs_operator(), delay.error.is_some())).cloned()
    }
}
