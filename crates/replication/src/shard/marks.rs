//! Chain values at which replicas compare their histories.

use std::collections::VecDeque;

use duramen_state::ShardState;
use duramen_types::{ChainValue, Index};
use parking_lot::Mutex;

/// Busy replicas are rarely at the same entry, but all of them pass the multiples of this interval.
const MARK_INTERVAL: u64 = 1024;
const MAX_MARKS: usize = 64;

/// The latest chain values at multiples of [`MARK_INTERVAL`], by the end of the entries that they cover.
#[derive(Debug, Default)]
pub struct Marks(Mutex<VecDeque<(Index, ChainValue)>>);

impl Marks {
    /// Called after each applied entry.
    pub fn applied(&self, state: &ShardState) {
        if state.end().get().is_multiple_of(MARK_INTERVAL) {
            let mut marks = self.0.lock();
            marks.truncate(MAX_MARKS - 1);
            marks.push_front((state.end(), state.chain()));
        }
    }

    /// The state's current chain value, followed by the marks, newest first.
    pub fn of(&self, state: &ShardState) -> Vec<(Index, ChainValue)> {
        std::iter::once((state.end(), state.chain())).chain(self.0.lock().iter().copied()).collect()
    }
}
