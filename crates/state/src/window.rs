//! Provisional windows: terms in which a leader acknowledged `local` appends before they were committed.
//!
//! The leader commits the entry that opens the window before its first provisional acknowledgement, so every later leader knows about the
//! window. A window that is still open when its term ends reports that data may have been lost.

use std::collections::BTreeMap;

use duramen_types::{
    BatchHeader, HybridTime, Offset, StreamId, StreamName, TenantName, Term, WindowOp, WindowScope,
};

use crate::{BatchOutcome, MAX_PAST_WINDOWS, ShardState};

/// The outcome of the provisional acknowledgements of one term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Window {
    pub scope: WindowScope,
    pub state: WindowState,
    /// The time of the term's last entry, set when the term ends. An acknowledged append was displaced if and only if its time is later.
    pub ended: Option<HybridTime>,
    /// The rescued records, keyed by the stream that received them.
    pub rescued: BTreeMap<StreamId, Rescued>,
    /// The number of records whose rescue was rejected because their stream had been deleted.
    pub refused: u64,
}

/// Whether a window's leader may still have displaced entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WindowState {
    Open,
    /// The leader has no displaced entries left.
    Settled,
    /// The cluster no longer waits for the leader's displaced entries.
    GivenUp,
}

/// The records of one window that were rescued into one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rescued {
    pub tenant: TenantName,
    pub name: StreamName,
    pub first: Offset,
    pub records: u64,
}

impl ShardState {
    /// The open windows, and the most recent ones that were abandoned or had records to rescue.
    pub const fn windows(&self) -> &BTreeMap<Term, Window> {
        &self.windows
    }

    /// Applies a window operation. `current_term` is the term of the entry that carries it.
    pub(crate) fn change_window(&mut self, current_term: Term, op: WindowOp) {
        match op {
            WindowOp::Open(scope) => {
                let window = Window {
                    scope,
                    state: WindowState::Open,
                    ended: None,
                    rescued: BTreeMap::new(),
                    refused: 0,
                };
                self.windows.insert(current_term, window);
            }
            WindowOp::Close => drop(self.windows.remove(&current_term)),
            WindowOp::Settle(term) => self.conclude(term, WindowState::Settled),
            WindowOp::GiveUp(term) => self.conclude(term, WindowState::GivenUp),
        }
    }

    fn conclude(&mut self, term: Term, state: WindowState) {
        let window = self.windows.get_mut(&term);
        let Some(window) =
            window.filter(|window| window.ended.is_some() && window.state != WindowState::Settled)
        else {
            return;
        };
        window.state = state;
        if state == WindowState::Settled && window.rescued.is_empty() && window.refused == 0 {
            self.windows.remove(&term);
        }
        let mut past = self.windows.iter().rev().filter(|(_, window)| window.state != WindowState::Open);
        if let Some((&oldest, _)) = past.nth(MAX_PAST_WINDOWS) {
            self.windows.remove(&oldest);
        }
    }

    /// Records the end of the previous term's window. Called before the first entry of a new term is applied.
    pub(crate) fn end_window(&mut self) {
        if let Some(window) = self.applied.and_then(|last| self.windows.get_mut(&last.term)) {
            window.ended = Some(self.time);
        }
    }

    /// Adds the outcomes of a rescue to the window of `term`, in which the batches were first written.
    pub(crate) fn count_rescued(&mut self, term: Term, batches: &[BatchHeader], outcomes: &[BatchOutcome]) {
        let Some(window) = self.windows.get_mut(&term) else { return };
        for (batch, outcome) in batches.iter().zip(outcomes) {
            if let Some((id, first)) = outcome.place(batch.stream)
                && let Some(stream) = self.streams.get(&id)
            {
                let none = || Rescued {
                    tenant: stream.tenant.clone(),
                    name: stream.name.clone(),
                    first,
                    records: 0,
                };
                let rescued = window.rescued.entry(id).or_insert_with(none);
                rescued.records = rescued.records.saturating_add(batch.records.into());
            } else if matches!(outcome, BatchOutcome::Rejected(_)) {
                window.refused = window.refused.saturating_add(batch.records.into());
            }
        }
    }
}
