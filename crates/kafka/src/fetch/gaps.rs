//! Moves a consumer across batches without records. Some clients stall on such a batch, so they never get one.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_streams::read::StreamKey;
use duramen_types::Offset;
use parking_lot::Mutex;

/// The gaps that a connection has found at its positions. A gap in the compacted view of a stream id never gets a record again.
#[derive(Debug, Default)]
pub(super) struct Gaps(Mutex<BTreeMap<StreamKey, Range<Offset>>>);

impl Gaps {
    /// The offset at which the search for a consumer's next record starts.
    pub(super) fn skip(&self, stream: StreamKey, position: Offset) -> Offset {
        let mut gaps = self.0.lock();
        match gaps.get(&stream) {
            Some(gap) if gap.contains(&position) => return gap.end,
            Some(_) => drop(gaps.remove(&stream)),
            None => {}
        }
        position
    }

    /// `gap` starts at the consumer's position.
    pub(super) fn insert(&self, stream: StreamKey, gap: Range<Offset>) {
        self.0.lock().insert(stream, gap);
    }
}
