//! The idempotent producers of one client.

use anyhow::{Result, bail};
use duramen_api::{Code, Error};
use duramen_types::{HybridTime, Producer, ProducerId};
use rand::Rng as _;
use rand::rngs::StdRng;

/// Producers that append one at a time.
#[derive(Debug)]
pub(super) struct Producers {
    /// With room for more than one, new producers keep replacing old ones.
    capacity: usize,
    /// The last one is current.
    running: Vec<State>,
    /// Every id that the client was given.
    pub(super) issued: Vec<ProducerId>,
}

#[derive(Debug)]
struct State {
    next: Producer,
    last_append: HybridTime,
    predates_restore: bool,
    /// A restore has rolled back a batch of this epoch.
    has_lost_batches: bool,
}

impl Producers {
    pub(super) const fn new(capacity: usize) -> Self {
        Self { capacity, running: Vec::new(), issued: Vec::new() }
    }

    pub(super) const fn are_short_lived(&self) -> bool {
        self.capacity > 1
    }

    /// Chooses the producer of the next batch. Returns `false` if a new producer is to start instead.
    pub(super) fn choose(&mut self, random: &mut StdRng) -> bool {
        let Some(last) = self.running.len().checked_sub(1) else { return false };
        if !self.are_short_lived() {
            return true;
        }
        self.running.swap(random.random_range(0..=last), last);
        random.random_ratio(2, 3)
    }

    /// Starts a producer. If there is no room, it replaces the current one.
    pub(super) fn start(&mut self, id: ProducerId) {
        self.issued.push(id);
        self.running.truncate(self.capacity - 1);
        self.running.push(State {
            next: Producer { id, epoch: 0, sequence: 0 },
            last_append: HybridTime::ZERO,
            predates_restore: false,
            has_lost_batches: false,
        });
    }

    /// The id, epoch and sequence of the current producer's next batch.
    pub(super) fn current(&self) -> Option<Producer> {
        self.running.last().map(|state| state.next)
    }

    pub(super) fn acknowledged(&mut self, records: u32, time: HybridTime) {
        if let Some(state) = self.running.last_mut() {
            state.next.sequence += records;
            state.last_append = time;
        }
    }

    /// Notes that a restore has removed everything after `cut`. The producers themselves don't know.
    pub(super) fn roll_back(&mut self, cut: HybridTime) {
        for state in &mut self.running {
            state.predates_restore = true;
            state.has_lost_batches |= state.last_append > cut;
        }
    }

    /// Continues after a final error as the Rust appender does. Fails unless a restore explains the error.
    pub(super) fn rejected(&mut self, error: &Error) -> Result<()> {
        match (self.running.last_mut(), error.code) {
            (Some(state), Code::OutOfOrderSequence | Code::UnknownProducer) if state.has_lost_batches => {
                state.next = Producer { epoch: state.next.epoch + 1, sequence: 0, ..state.next };
                state.last_append = HybridTime::ZERO;
                state.has_lost_batches = false;
            }
            (Some(state), Code::InvalidArgument) if state.predates_restore => drop(self.running.pop()),
            _ => bail!("{error}"),
        }
        Ok(())
    }
}
