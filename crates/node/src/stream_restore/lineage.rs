//! Follows a stream back through the restores that have produced it. The events are those of its name, newest first.

use std::iter::successors;
use std::ops::Range;

use duramen_state::Event;
use duramen_types::{Offset, RestoreSpec, StreamId};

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
        || restores(events, live).take_while(|spec| spec.end >= end).any(|spec| spec.source == source)
}

/// The streams that have the records from `first` on which `live` lacks, in the form of `RestoreExtension::ancestors`.
///
/// `past` is a stream that had the offset `first`. Returns `None` unless `live` descends from it.
pub(super) fn ancestors(
    events: &[Event],
    live: StreamId,
    past: Option<StreamId>,
    first: Offset,
) -> Option<Vec<(Offset, StreamId)>> {
    let mut found = Vec::new();
    let mut oldest = live;
    let mut covered_from = Offset::MAX;
    for spec in restores(events, live) {
        if Some(oldest) == past {
            break;
        }
        // A stream that starts no earlier than its successor adds nothing.
        if spec.base >= covered_from && covered_from > first {
            found.pop();
        }
        covered_from = covered_from.min(spec.base);
        oldest = spec.source;
        if covered_from > first {
            found.push((covered_from, oldest));
        }
    }
    found.reverse();
    past.is_none_or(|past| past == oldest).then_some(found)
}

/// The stream that has the source's record at `position`, and the offsets to read from it.
pub(super) fn locate(spec: &RestoreSpec, position: Offset) -> (StreamId, Range<Offset>) {
    let ancestor = spec.extension.ancestors.iter().find(|(end, _)| position < *end);
    let (end, stream) = ancestor.copied().unwrap_or((spec.end, spec.source));
    (stream, position..end)
}
