//! Follows a stream back through the restores that have produced it. The events are those of its name, newest first.

use std::collections::BTreeMap;
use std::iter::{once, successors};

use duramen_state::{Event, Layout};
use duramen_types::{HybridTime, Offset, RestoreMode, RestoreSpec, StreamId};

/// The image and the earlier versions that have the first restored records, instead of the source. Each comes with the offset at which the
/// next one takes over, in ascending order.
pub(super) type Ancestors = Vec<(Offset, StreamId)>;

/// The restores from which `stream` has its records, newest first.
fn restores(events: &[Event], stream: StreamId) -> impl Iterator<Item = &RestoreSpec> {
    let origin = |stream: StreamId| {
        let job = events.iter().filter(|event| event.stream == stream).find_map(Event::restored)?;
        (job.spec.source_name == job.spec.name).then_some(&job.spec)
    };
    successors(origin(stream), move |spec| origin(spec.source))
}

/// Whether the offsets below `end` are known to mean the same in both streams.
pub(super) fn has_same_records(events: &[Event], live: StreamId, source: StreamId, end: Offset) -> bool {
    live == source
        || restores(events, live)
            .take_while(|spec| spec.extension.first_undecided.unwrap_or(spec.end) >= end)
            .any(|spec| spec.source == source)
}

/// The offset before which both streams have the records of a common ancestor, or zero.
pub(super) fn shared_end(events: &[Event], one: StreamId, other: StreamId) -> Offset {
    let versions = |stream| {
        let ancestors = restores(events, stream).scan(Offset::MAX, |end, spec| {
            *end = spec.extension.first_undecided.unwrap_or(spec.end).min(*end);
            Some((spec.source, *end))
        });
        once((stream, Offset::MAX)).chain(ancestors)
    };
    let others = BTreeMap::from_iter(versions(other));
    versions(one).find_map(|(stream, end)| Some(end.min(*others.get(&stream)?))).unwrap_or_default()
}

/// The streams that have the records from `first` on which `live` lacks.
///
/// `past` is a stream that had the offset `first`. Returns `None` unless `live` descends from it.
pub(super) fn ancestors(
    events: &[Event],
    live: StreamId,
    past: Option<StreamId>,
    first: Offset,
) -> Option<Ancestors> {
    let mut found = Vec::new();
    let mut oldest = live;
    let mut covered_from = Offset::MAX;
    for spec in restores(events, live) {
        if Some(oldest) == past {
            break;
        }
        // A copied image lacks tombstones, so it must not follow the older records of an ancestor.
        let start = spec.base.max(spec.extension.gaps_end);
        // A stream that starts no earlier than its successor adds nothing.
        if start >= covered_from && covered_from > first {
            found.pop();
        }
        covered_from = covered_from.min(start);
        oldest = spec.source;
        if covered_from > first {
            found.push((covered_from, oldest));
        }
    }
    found.reverse();
    past.is_none_or(|past| past == oldest).then_some(found)
}

/// The time to which a revert has taken `live` back, if that is the last rollback past `time`.
pub(super) fn reverted_past(events: &[Event], live: StreamId, time: HybridTime) -> Option<HybridTime> {
    let rollback =
        restores(events, live).find(|spec| spec.mode != RestoreMode::Untrim && spec.as_of < time)?;
    rollback.extension.revert.is_some().then_some(rollback.as_of)
}

/// Makes a restore take the image and the sparse batches of `past`, in place of any other version of those offsets.
pub(super) fn start_with_gaps_of(ancestors: &mut Ancestors, past: &Layout) {
    ancestors.retain(|(end, _)| *end > past.gaps_end());
    let parts = past.split(Offset::ZERO..past.gaps_end());
    ancestors.splice(..0, parts.into_iter().map(|(piece, part)| (part.end, piece.stream)));
}

/// Whether only untrims, and reverts to `time` or later, have led from `past` to `live`. A revert would otherwise reuse offsets, or bring
/// back records that consumers have passed.
pub(super) fn may_revert(events: &[Event], live: StreamId, past: StreamId, time: HybridTime) -> bool {
    let replaced = |stream: &StreamId| {
        let spec = restores(events, *stream).next()?;
        let keeps_records =
            spec.mode == RestoreMode::Untrim || (spec.extension.revert.is_some() && spec.as_of >= time);
        if keeps_records { spec.live } else { None }
    };
    successors(Some(live), replaced).any(|stream| stream == past)
}
