//! The ages of the compacted records that a revert has kept (ADR 58).
//!
//! All records of an image have the log time of its newest one, so retention by age goes by the marks of the passes. A revert deletes the
//! image with its marks, and keeps their times here.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{DecodeError, HybridTime, Offset, Reader, StreamId, Writer};

use crate::excerpt::items_of;
use crate::{Image, Stream};

const MAX_BOUNDS_PER_STREAM: usize = 32;

/// For each stream, offsets with a time before which all earlier records were appended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RecordAges(BTreeMap<StreamId, BTreeMap<Offset, HybridTime>>);

impl RecordAges {
    /// The offset before which the stream's records are known to be from `time` or earlier.
    pub(crate) fn end_at(&self, stream: StreamId, time: HybridTime) -> Offset {
        let bounds = self.0.get(&stream).into_iter().flatten();
        bounds.filter(|(_, appended)| **appended <= time).map(|(end, _)| *end).max().unwrap_or_default()
    }

    /// Gives the stream `reverted` what is known about the `kept` offsets of the stream `live`, which has this image.
    pub(crate) fn inherit(
        &mut self,
        reverted: StreamId,
        live: StreamId,
        image: Option<&Image>,
        kept: std::ops::Range<Offset>,
    ) {
        let earlier = self.0.remove(&live).unwrap_or_default();
        let marks = image.iter().flat_map(|image| &image.marks).map(|mark| (mark.end, mark.finished));
        let mut bounds = BTreeMap::new();
        for (end, time) in earlier.into_iter().chain(marks) {
            let end = end.min(kept.end);
            if end > kept.start {
                let earliest = bounds.entry(end).or_insert(time);
                *earliest = time.min(*earliest);
            }
        }
        while bounds.len() > MAX_BOUNDS_PER_STREAM {
            remove_closest(&mut bounds);
        }
        if !bounds.is_empty() {
            self.0.insert(reverted, bounds);
        }
    }

    /// Forgets the bounds up to the stream's new trim point.
    pub(crate) fn trim(&mut self, stream: StreamId, trimmed: Offset) {
        let Some(bounds) = self.0.get_mut(&stream) else { return };
        bounds.retain(|end, _| *end > trimmed);
        if bounds.is_empty() {
            self.forget(stream);
        }
    }

    /// Forgets a stream that was deleted or replaced.
    pub(crate) fn forget(&mut self, stream: StreamId) {
        self.0.remove(&stream);
    }

    pub(crate) fn excerpt(&self, streams: &BTreeSet<StreamId>) -> Self {
        Self(items_of(&self.0, streams))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.list(&self.0, |out, (stream, bounds)| {
            out.u64(stream.get()).list(bounds, |out, (end, time)| out.u64(end.get()).time(*time))
        });
    }

    pub(crate) fn decode(
        reader: &mut Reader<'_>,
        streams: &BTreeMap<StreamId, Stream>,
    ) -> Result<Self, DecodeError> {
        let by_stream = reader.sorted(|reader| {
            let stream = StreamId::new(reader.u64()?);
            if !streams.contains_key(&stream) {
                return reader.invalid(format!("its record ages refer to the missing stream {stream}"));
            }
            let bounds = reader.sorted(|reader| Ok((Offset::new(reader.u64()?), reader.time()?)))?;
            Ok((stream, bounds))
        })?;
        Ok(Self(by_stream))
    }
}

/// Removes the bound whose neighbours are closest in time. That only delays the trim of its records.
fn remove_closest(bounds: &mut BTreeMap<Offset, HybridTime>) {
    let all = Vec::from_iter(bounds.iter().map(|(end, time)| (*end, *time)));
    let closest = all.windows(3).min_by_key(|three| three[2].1.since(three[0].1));
    let (end, _) = closest.expect("there are more than two bounds")[1];
    bounds.remove(&end);
}
