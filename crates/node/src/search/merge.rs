//! Puts the matches of many partitions into order, whatever the order in which the partitions are searched. It does no I/O.
//!
//! A partition's *frontier* is a lower bound for its matches that were not returned yet. A match is returned when it is the lowest frontier.

use std::collections::{BTreeMap, VecDeque};

use duramen_api::{FoundRecord, TopicPosition};
use duramen_types::Offset;

use super::filter::{Matches, weight};

#[derive(Debug)]
pub(super) struct Merge {
    /// The unfinished partitions, by frontier.
    partitions: BTreeMap<TopicPosition, Partition>,
    /// The weight of all waiting matches. It is at most `1.5 * max_bytes`, unless only the first partition has any.
    bytes: usize,
    max_bytes: usize,
}

#[derive(Debug)]
struct Partition {
    matches: VecDeque<FoundRecord>,
    /// The next offset to search, with a lower bound for its time.
    next: TopicPosition,
    end: Offset,
}

impl Merge {
    /// Takes the start and the end of each partition.
    pub(super) fn new(partitions: impl Iterator<Item = (TopicPosition, Offset)>, max_bytes: usize) -> Self {
        let mut merge = Self { partitions: BTreeMap::new(), bytes: 0, max_bytes };
        partitions.for_each(|(next, end)| merge.insert(Partition { matches: VecDeque::new(), next, end }));
        merge
    }

    fn insert(&mut self, partition: Partition) {
        let frontier = partition.matches.front().map_or(partition.next, |first| first.position);
        if frontier.offset < partition.end {
            self.partitions.insert(frontier, partition);
        }
    }

    /// All matches before this position were returned. It is `None` at the end.
    pub(super) fn frontier(&self) -> Option<TopicPosition> {
        self.partitions.keys().next().copied()
    }

    pub(super) fn remaining_records(&self) -> u64 {
        self.partitions.iter().map(|(frontier, partition)| partition.end.since(frontier.offset)).sum()
    }

    /// How many bytes of matches one partition should have.
    pub(super) fn share(&self) -> usize {
        self.max_bytes / self.partitions.len().max(1)
    }

    /// Where to search next, with the most urgent position first.
    pub(super) fn wanted(&self) -> Vec<TopicPosition> {
        let count = if self.bytes < self.max_bytes { usize::MAX } else { 1 };
        let empty = self.partitions.values().filter(|partition| partition.matches.is_empty());
        empty.map(|partition| partition.next).take(count).collect()
    }

    /// Takes the result of a search from a wanted position.
    pub(super) fn add(&mut self, start: TopicPosition, found: Matches) {
        debug_assert!(found.next >= start, "a partition's log times never decrease");
        let Partition { end, .. } = self.partitions.remove(&start).expect("the position was wanted");
        self.bytes += found.bytes;
        self.insert(Partition { matches: found.records.into(), next: found.next, end });
        // Large records can exceed every share. The latest ones are found again when it is their turn.
        for (frontier, partition) in self.partitions.iter_mut().skip(1).rev() {
            if self.bytes <= self.max_bytes / 2 * 3 {
                break;
            }
            self.bytes -= std::mem::take(&mut partition.matches).iter().map(weight).sum::<usize>();
            partition.next = *frontier;
        }
    }

    /// The next match, unless an earlier one may still be found.
    pub(super) fn pop(&mut self) -> Option<FoundRecord> {
        let mut first = self.partitions.first_entry()?;
        let found = first.get_mut().matches.pop_front()?;
        let partition = first.remove();
        self.insert(partition);
        self.bytes -= weight(&found);
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::HybridTime;
    use duramen_types::batch::Record;

    use super::*;

    const END: u64 = 60;

    /// The partitions advance at different rates, and many records have the same time.
    fn position(partition: u32, offset: u64) -> TopicPosition {
        let time = HybridTime::from_micros(offset / 4 * u64::from(partition % 5));
        TopicPosition { time, partition, offset: Offset::new(offset) }
    }

    fn search(start: TopicPosition, count: u64) -> Matches {
        let offsets = start.offset.get()..END.min(start.offset.get() + count);
        let next =
            TopicPosition { offset: Offset::new(offsets.end), ..position(start.partition, offsets.end - 1) };
        let found = |offset| FoundRecord {
            position: position(start.partition, offset),
            record: Record::default(),
            is_restored: false,
        };
        let records = Vec::from_iter(offsets.filter(|offset| offset % 11 < 3).map(found));
        Matches { bytes: records.iter().map(weight).sum(), records, next }
    }

    #[test]
    fn matches_come_once_and_in_order_within_any_memory() {
        let starts = (0..30).map(|partition| position(partition, 0));
        let mut expected = Vec::from_iter(starts.clone().flat_map(|start| search(start, END).records));
        expected.sort_by_key(|found| found.position);
        for max_bytes in [1000, 4000, 1 << 20] {
            let mut merge = Merge::new(starts.clone().map(|start| (start, Offset::new(END))), max_bytes);
            let mut found = Vec::new();
            while merge.frontier().is_some() {
                for start in merge.wanted().into_iter().rev() {
                    merge.add(start, search(start, 1 + u64::from(start.partition % 7)));
                    assert!(merge.bytes <= max_bytes / 2 * 3);
                }
                found.extend(std::iter::from_fn(|| merge.pop()));
            }
            assert!(found == expected, "with {max_bytes} bytes");
        }
    }
}
