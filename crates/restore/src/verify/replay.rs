//! Replays the verified entries, so that segments and snapshots can be compared with the resulting state.

use std::ops::Range;

use duramen_archive::{EntryRow, Fate, SegmentError, SegmentReader};
use duramen_state::ShardState;
use duramen_types::Index;

/// The state at the end of the verified history. It is lost at any corruption, and recovered at the next snapshot.
#[derive(Debug)]
pub(super) struct Replay(Option<ShardState>);

impl Replay {
    pub(super) const fn new(state: Option<ShardState>) -> Self {
        Self(state)
    }

    pub(super) fn lose(&mut self) {
        self.0 = None;
    }

    /// The state exactly at `end`, if it is known.
    pub(super) fn at(&self, end: Index) -> Option<&ShardState> {
        self.0.as_ref().filter(|state| state.end() == end)
    }

    /// Resumes from a snapshot if the state was lost.
    pub(super) fn resume(&mut self, state: ShardState) {
        self.0.get_or_insert(state);
    }

    /// Applies the visible entries of a segment. The inner `Err` describes the first entry that disagrees with the replay.
    pub(super) async fn apply(
        &mut self,
        reader: &SegmentReader,
        visible: &Range<Index>,
    ) -> Result<Result<(), String>, SegmentError> {
        let Some(state) = &mut self.0 else { return Ok(Ok(())) };
        for number in reader.index().entry_page_of(state.end().max(visible.start))
            ..=reader.index().entry_page_of(visible.end)
        {
            for row in reader.entry_page(number).await? {
                if !visible.contains(&row.id.index) || row.id.index < state.end() {
                    continue;
                }
                if let Err(problem) = step(state, &row) {
                    self.0 = None;
                    return Ok(Err(problem));
                }
            }
        }
        Ok(Ok(()))
    }
}

/// Applies one entry. The error describes how the entry disagrees with the replay.
pub(crate) fn step(state: &mut ShardState, row: &EntryRow) -> Result<(), String> {
    let applied = state.apply(row.id, &row.head, &row.head_bytes).map_err(|error| error.to_string())?;
    if applied.time != row.time {
        return Err(format!("entry {} has time {}, but replaying gives {}", row.id, row.time, applied.time));
    }
    let same = applied.batches.len() == row.batches.len()
        && applied
            .batches
            .iter()
            .zip(&row.batches)
            .all(|(outcome, stated)| Fate::from(outcome) == stated.fate);
    if same {
        return Ok(());
    }
    Err(format!("the stored batch outcomes of entry {} differ from those that replaying gives", row.id))
}
