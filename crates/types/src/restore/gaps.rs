//! The offsets that reverts have left empty.

use std::ops::Range;
use std::sync::Arc;

use crate::{DecodeError, Offset, Reader, Writer};

/// The gaps that reverts have left in a stream. They are in order, and don't overlap. Unlike pieces, they survive a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gaps(Option<Arc<[Range<Offset>]>>);

impl Gaps {
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub fn ranges(&self) -> &[Range<Offset>] {
        self.0.as_deref().unwrap_or_default()
    }

    /// The end of the last gap, or zero.
    pub fn end(&self) -> Offset {
        self.ranges().last().map_or(Offset::ZERO, |gap| gap.end)
    }

    /// The number of `offsets` that are in a gap.
    pub fn count_within(&self, offsets: Range<Offset>) -> u64 {
        self.ranges().iter().map(|gap| gap.end.min(offsets.end).since(gap.start.max(offsets.start))).sum()
    }

    /// The number of `offsets` that are in no gap.
    pub fn count_outside(&self, offsets: Range<Offset>) -> u64 {
        offsets.end.since(offsets.start) - self.count_within(offsets)
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.list(self.ranges(), |out, gap| out.u64(gap.start.get()).u64(gap.end.get()))
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let ranges = reader.list(|reader| Ok(Offset::new(reader.u64()?)..Offset::new(reader.u64()?)))?;
        let gaps = Self::from_iter(ranges.iter().cloned());
        if gaps.ranges() == ranges {
            Ok(gaps)
        } else {
            reader.invalid("the gaps of reverts are not in order")
        }
    }
}

/// Sorts the ranges, and merges those that touch.
impl FromIterator<Range<Offset>> for Gaps {
    fn from_iter<I: IntoIterator<Item = Range<Offset>>>(ranges: I) -> Self {
        let mut ranges = Vec::from_iter(ranges.into_iter().filter(|range| !range.is_empty()));
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, previous| {
            let touches = next.start <= previous.end;
            if touches {
                previous.end = previous.end.max(next.end);
            }
            touches
        });
        Self((!ranges.is_empty()).then(|| ranges.into()))
    }
}
