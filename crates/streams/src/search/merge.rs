//! Puts the matches of many partitions into order, whatever the order in which the partitions are searched. It does no I/O.
//!
//! A partition's *frontier* is a lower bound for its matches that were not returned yet. A match is returned when it is the lowest frontier.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use duramen_api::{FoundRecord, TopicPosition};
use duramen_types::Offset;

use super::filter::{Matches, weight};

#[derive(Debug)]
pub(super) struct Merge {
    /// The unfinished partitions, and their frontiers.
    partitions: BTreeMap<u32, Partition>,
    frontiers: BTreeSet<TopicPosition>,
    /// The weight of all waiting matches. It is at most `1.5 * max_bytes`, unless only the first partition has any.
    bytes: usize,
    max_bytes: usize,
}

#[derive(Debug, Default)]
struct Partition {
    matches: VecDeque<FoundRecord>,
    bytes: usize,
    /// The next offset to search, with a lower bound for its time.
    next: TopicPosition,
    end: Offset,
}

impl Partition {
    fn frontier(&self) -> TopicPosition {
        self.matches.front().map_or(self.next, |first| first.position)
    }
}

impl Merge {
    /// Takes the start and the end of each partition.
    pub(super) fn new(bounds: impl Iterator<Item = (TopicPosition, Offset)>, max_bytes: usize) -> Self {
        let partitions: BTreeMap<_, _> = bounds
            .filter(|(next, end)| next.offset < *end)
            .map(|(next, end)| (next.partition, Partition { next, end, ..Partition::default() }))
            .collect();
        Self {
            frontiers: partitions.values().map(Partition::frontier).collect(),
            partitions,
            bytes: 0,
            max_bytes,
        }
    }

    /// Changes a partition, and updates what depends on it.
    fn update<T>(&mut self, index: u32, change: impl FnOnce(&mut Partition) -> T) -> T {
        let partition = self.partitions.get_mut(&index).expect("only unfinished partitions change");
        self.frontiers.remove(&partition.frontier());
        self.bytes -= partition.bytes;
        let result = change(partition);
        self.bytes += partition.bytes;
        if partition.frontier().offset < partition.end {
            self.frontiers.insert(partition.frontier());
        } else {
            self.partitions.remove(&index);
        }
        result
    }

    /// All matches before this position were returned. It is `None` at the end.
    pub(super) fn frontier(&self) -> Option<TopicPosition> {
        self.frontiers.first().copied()
    }

    /// The offsets after the frontier of each unfinished partition.
    pub(super) fn remaining(&self) -> impl Iterator<Item = (u32, Range<Offset>)> {
        self.partitions.iter().map(|(index, partition)| (*index, partition.frontier().offset..partition.end))
    }

    /// How many bytes of matches one partition may get at once.
    pub(super) fn share(&self) -> usize {
        self.max_bytes / self.partitions.len().max(1)
    }

    /// Where to search next, with the most urgent position first. Partitions are refilled before they are empty, so that their downloads
    /// overlap.
    pub(super) fn wanted(&self) -> Vec<TopicPosition> {
        let is_low = |partition: &&Partition| {
            partition.bytes <= self.share() / 2 && partition.next.offset < partition.end
        };
        let mut wanted =
            Vec::from_iter(self.partitions.values().filter(is_low).map(|partition| partition.next));
        wanted.sort_unstable();
        if self.bytes >= self.max_bytes / 4 * 5 {
            wanted.truncate(1);
        }
        wanted
    }

    /// Takes the results of searches from wanted positions.
    pub(super) fn add(&mut self, results: Vec<Matches>) {
        for found in results {
            self.update(found.next.partition, |partition| {
                debug_assert!(found.next >= partition.next, "a partition's log times never decrease");
                partition.matches.extend(found.records);
                partition.bytes += found.bytes;
                partition.next = found.next;
            });
        }
        // Large records can exceed every share. The latest ones are found again when it is their turn.
        for &next in self.frontiers.iter().skip(1).rev() {
            if self.bytes <= self.max_bytes / 2 * 3 {
                break;
            }
            let partition = self.partitions.get_mut(&next.partition).expect("it has a frontier");
            self.bytes -= partition.bytes;
            *partition = Partition { next, end: partition.end, ..Partition::default() };
        }
    }

    /// The next match, unless an earlier one may still be found.
    pub(super) fn pop(&mut self) -> Option<FoundRecord> {
        self.update(self.frontier()?.partition, |partition| {
            partition.matches.pop_front().inspect(|found| partition.bytes -= weight(found))
        })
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
            decoded: Default::default(),
        };
        let records = Vec::from_iter(offsets.filter(|offset| offset % 11 < 3).map(found));
        Matches {
            bytes: records.iter().map(weight).sum(),
            records,
            next,
            searched: count,
            first_unchecked: None,
        }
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
                let wanted = merge.wanted().into_iter();
                merge.add(wanted.map(|start| search(start, 1 + u64::from(start.partition % 7))).collect());
                assert!(merge.bytes <= max_bytes / 2 * 3);
                found.extend(std::iter::from_fn(|| merge.pop()));
            }
            assert!(found == expected, "with {max_bytes} bytes");
        }
    }
}
