//! Combines the events of a topic's partitions. One operation on a topic is a separate entry in each of them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use duramen_api::StreamEvent;
use duramen_types::StreamEventKind::{Deleted, RestoreCancelled, Restored, Trimmed};
use duramen_types::{HybridTime, RestoreMode};

/// Trims of different partitions belong to one operation if each follows the previous one within this time.
const MAX_TRIM_GAP: Duration = Duration::from_secs(5);

/// Sets each event's `just_before` to the time before the first entry of its operation, and reorders the events.
///
/// Returns for each event the position of the event that stands for its operation.
pub(super) fn share_times(events: &mut [StreamEvent]) -> Vec<usize> {
    events.sort_by_cached_key(|event| (event.stream.topic(), event.time));
    let mut operations = Vec::with_capacity(events.len());
    for topic in events.chunk_by(|one, other| one.stream.topic() == other.stream.topic()) {
        let start = operations.len();
        operations.extend(find_operations(topic).into_iter().map(|position| start + position));
    }
    for (position, operation) in operations.iter().enumerate() {
        events[*operation].just_before = events[*operation].just_before.min(events[position].just_before);
    }
    for operation in 0..events.len() {
        if period_without_decision(&events[operation]).is_some() {
            let members = events.iter().zip(&operations).filter(|(_, own)| **own == operation);
            let starts = Vec::from_iter(members.filter_map(|(event, _)| event.restore.as_ref()?.started));
            let event = &mut events[operation];
            let is_complete =
                event.restore.as_ref().is_some_and(|restore| starts.len() == restore.partitions as usize);
            if let Some(last) = starts.into_iter().max()
                && is_complete
            {
                event.just_before = last;
            }
        }
    }
    for (position, operation) in operations.iter().enumerate() {
        events[position].just_before = events[*operation].just_before;
        if events[position].kind == Deleted {
            // It had a job only for the rule above.
            events[position].restore = None;
        }
    }
    operations
}

/// The period of a topic's rollback at feature level 2, which doesn't record the time of its decision.
///
/// A cluster restore to a time after that decision would finish the rollback. So the time before such a rollback is the start of its last
/// partition's job, which has all discarded records too.
pub(super) fn period_without_decision(event: &StreamEvent) -> Option<Range<HybridTime>> {
    let restore = event.restore.as_ref().filter(|restore| restore.partitions > 1)?;
    let is_rollback = event.kind == Restored && restore.mode == RestoreMode::Replace;
    (is_rollback && restore.ended == Some(event.time)).then_some(restore.started?..event.time)
}

/// Like the result of [`share_times`], for the events of one topic in order of time.
fn find_operations(events: &[StreamEvent]) -> Vec<usize> {
    let mut operations: Vec<_> = (0..events.len()).collect();
    // A restore swaps in or deletes the other partitions before partition 0.
    for (position, event) in
        events.iter().enumerate().filter(|(_, event)| event.kind == Restored && !is_partition(event))
    {
        let Some(started) = event.restore.as_ref().and_then(|restore| restore.started) else { continue };
        for earlier in (0..position).rev().take_while(|earlier| events[*earlier].time > started) {
            if matches!(events[earlier].kind, Restored | Deleted) {
                operations[earlier] = position;
            }
        }
    }
    // The latest deletion, with the partitions that it has reached.
    let mut deletion = None::<(usize, BTreeSet<_>)>;
    for (position, event) in events.iter().enumerate() {
        if event.kind != Deleted || operations[position] != position {
            continue;
        }
        let latest = if is_partition(event) { deletion.as_mut() } else { None };
        match latest.and_then(|(first, reached)| reached.insert(&event.stream).then_some(*first)) {
            Some(first) => operations[position] = first,
            None => deletion = Some((position, BTreeSet::from([&event.stream]))),
        }
    }
    let continues = |one: &StreamEvent, next: &StreamEvent| {
        one.kind == Trimmed && next.kind == Trimmed && next.time.since(one.time) <= MAX_TRIM_GAP
    };
    let mut start = 0;
    for run in events.chunk_by(continues) {
        if run[0].kind == Trimmed {
            for bounds in split_trims(run).windows(2) {
                operations[start + bounds[0]..start + bounds[1]].fill(start + bounds[0]);
            }
        }
        start += run.len();
    }
    operations
}

/// Divides trims into the fewest operations in which no partition repeats, and returns their bounds. Where that leaves a choice, an
/// operation ends at the longest pause.
fn split_trims(trims: &[StreamEvent]) -> Vec<usize> {
    // The earliest start of each operation, from the last one to the first.
    let mut earliest = Vec::new();
    let mut end = trims.len();
    while end > 0 {
        end -= count_distinct(trims[..end].iter().rev());
        earliest.push(end);
    }
    let mut bounds = vec![0];
    let mut start = 0;
    for earliest in earliest.into_iter().rev().skip(1) {
        let latest = start + count_distinct(trims[start..].iter());
        let pause = |position: &usize| trims[*position].time.since(trims[position - 1].time);
        start =
            (earliest..=latest).max_by_key(pause).expect("no partition repeats before the earliest start");
        bounds.push(start);
    }
    bounds.push(trims.len());
    bounds
}

/// The number of events before a partition repeats.
fn count_distinct<'a>(events: impl Iterator<Item = &'a StreamEvent>) -> usize {
    let mut reached = BTreeSet::new();
    events.take_while(|event| reached.insert(&event.stream)).count()
}

/// Leaves one event for each deletion or restore of a topic, with the totals of its partitions, and returns all events newest first.
///
/// Trims stay separate, because each has its own offsets. So does the deletion of a partition whose topic was not deleted.
pub(super) fn merge(mut events: Vec<StreamEvent>) -> Vec<StreamEvent> {
    let operations = share_times(&mut events);
    let mut is_listed = Vec::with_capacity(events.len());
    for (position, operation) in operations.into_iter().enumerate() {
        let event = &events[position];
        let records = event.offsets.end.since(event.offsets.start);
        let is_merged = is_partition(event)
            && match event.kind {
                Restored | RestoreCancelled => true,
                Deleted => records == 0 || !is_partition(&events[operation]),
                _ => false,
            };
        is_listed.push(!is_merged);
        if is_merged && events[operation].kind == Deleted {
            events[operation].offsets.end = events[operation].offsets.end.plus(records);
        }
    }
    let mut listed: Vec<_> = events
        .into_iter()
        .zip(is_listed)
        .filter_map(|(event, is_listed)| is_listed.then_some(event))
        .collect();
    listed.sort_by_key(|event| Reverse(event.time));
    listed
}

fn is_partition(event: &StreamEvent) -> bool {
    event.stream.as_partition().is_some()
}

#[cfg(test)]
mod tests {
    use duramen_types::{Offset, StreamEventKind, StreamId};

    use super::*;

    /// Merges events of ten records at these seconds. Returns each remaining name with the second to restore and its records, oldest first.
    fn merged(kind: StreamEventKind, events: &[(&str, u64)]) -> Vec<String> {
        let event = |(name, second): &(&str, u64)| {
            let time = HybridTime::ZERO.after(Duration::from_secs(*second));
            let offsets = Offset::ZERO..Offset::new(10);
            StreamEvent {
                stream: name.parse().unwrap(),
                id: StreamId::ZERO,
                kind,
                time,
                just_before: time,
                offsets,
                trimmed_from: None,
                config: None,
                restore: None,
            }
        };
        let describe = |event: StreamEvent| {
            format!("{} {} {}", event.stream, event.just_before.as_micros() / 1_000_000, event.offsets.end)
        };
        merge(events.iter().map(event).collect()).into_iter().rev().map(describe).collect()
    }

    #[test]
    fn trims_share_a_time_until_a_partition_repeats_or_they_pause() {
        let trims = [("t~2", 1), ("u", 2), ("t", 3), ("t~2", 6), ("t~1", 7), ("t", 20)];
        assert_eq!(
            merged(Trimmed, &trims),
            ["t~2 1 10", "u 2 10", "t 1 10", "t~2 6 10", "t~1 6 10", "t 20 10"]
        );
    }

    #[test]
    fn trim_of_all_partitions_stays_whole_after_a_trim_of_one() {
        let trims = [("t~1", 1), ("t", 4), ("t~1", 5), ("t~2", 6)];
        assert_eq!(merged(Trimmed, &trims), ["t~1 1 10", "t 4 10", "t~1 4 10", "t~2 4 10"]);
    }

    #[test]
    fn deletion_counts_its_partitions_and_lists_the_others() {
        let deletions = [("t~1", 1), ("t~2", 2), ("t", 3), ("t~2", 4), ("t~1", 60), ("t~1", 70)];
        assert_eq!(merged(Deleted, &deletions), ["t~1 1 10", "t~2 1 10", "t 3 30", "t~1 70 10"]);
    }
}
