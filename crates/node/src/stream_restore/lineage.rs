//! Follows a stream back through the restores that have produced it. The events are those of its name, newest first.

use std::iter::successors;

use duramen_state::{Event, Layout};
use duramen_types::{Offset, RestoreExtension, RestoreSpec, StreamId};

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

/// Makes a restore copy the image and the sparse batches of `past`, in place of any other version of those offsets.
pub(super) fn start_with_gaps_of(extension: &mut RestoreExtension, past: &Layout, first: Offset) {
    if past.gaps_end() > first {
        extension.gaps_end = past.gaps_end();
        extension.ancestors.retain(|(end, _)| *end > past.gaps_end());
        let pieces =
            past.split(first..past.gaps_end()).into_iter().map(|(piece, part)| (part.end, piece.stream));
        extension.ancestors.splice(..0, pieces);
    }
}

/// Where the records that a job copies are stored.
pub(super) fn layout(spec: &RestoreSpec) -> Layout {
    Layout::new(spec.source, &spec.extension.ancestors)
}
