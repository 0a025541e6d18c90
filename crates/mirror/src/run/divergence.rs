//! Decides whether the source's log still continues the copy. There is no I/O here.

use duramen_types::Offset;
use duramen_types::batch::FetchedBatch;
use duramen_types::mirror::SourceMark;

use crate::kafka::offsets::EpochEnd;

/// The end of a copied partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct CopyEnd {
    pub(super) tail: Offset,
    pub(super) mark: SourceMark,
    pub(super) is_compacted: bool,
}

impl CopyEnd {
    /// Whether the leader's log still reaches the end of the copy. `found` is the leader's response for the mark's epoch. A replica that
    /// has copied a compacted log may lack that epoch.
    pub(super) fn is_within(self, found: EpochEnd) -> bool {
        found.is_some_and(|(epoch, end)| {
            end >= self.tail && (Some(epoch) == self.mark.epoch || self.is_compacted)
        })
    }

    /// Whether the source's log continues the copy. `first` is the first batch of a fetch at the last copied offset. Compaction rewrites or
    /// removes a batch, but keeps its epoch.
    pub(super) fn is_continued_by(self, first: &FetchedBatch) -> bool {
        if first.offsets.start >= self.tail {
            return self.is_compacted && first.mark.epoch >= self.mark.epoch;
        }
        first.mark.checksum == self.mark.checksum
            || (self.is_compacted && first.mark.epoch == self.mark.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_must_exist_and_reach_the_tail() {
        let mark = SourceMark { epoch: Some(5), checksum: None };
        for (found, is_compacted, expected) in [
            (Some((5, 100)), false, true),
            (Some((5, 99)), false, false),
            (Some((4, 200)), false, false),
            (Some((4, 200)), true, true),
            (Some((4, 99)), true, false),
            (None, true, false),
        ] {
            let copy = CopyEnd { tail: Offset::new(100), mark, is_compacted };
            assert_eq!(
                copy.is_within(found.map(|(epoch, end)| (epoch, Offset::new(end)))),
                expected,
                "{found:?}"
            );
        }
    }
}
