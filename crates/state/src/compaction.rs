//! Key compaction: a pass fills a hidden stream, and one entry makes it the image of its source (ADR 46).
//!
//! An image has the offsets of its source. Its end never moves back, and is before the source's tail. It has the source's trim point, and
//! is deleted when that reaches its end.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::compaction::{CompactionOp, ImageSummary, KeyPlacement, Mark, Setback};
use duramen_types::{DecodeError, HybridTime, Offset, Piece, Reader, StreamId, Writer};

use crate::excerpt::items_of;
use crate::{ControlResult, Layout, Rejection, ShardState, Stream};

/// The latest record of each key before some offset.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Image {
    pub id: StreamId,
    /// See [`Layout::first_image`].
    first: StreamId,
    pub summary: ImageSummary,
    /// The oldest one is first, and the last one is this image's.
    pub marks: Vec<Mark>,
}

impl Image {
    pub fn mark(&self) -> Mark {
        *self.marks.last().expect("an image has its own mark")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingImage {
    id: StreamId,
    version: HybridTime,
    end: Offset,
}

/// The compaction state of a shard's streams, by the id of the source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Compaction {
    images: BTreeMap<StreamId, Image>,
    pending: BTreeMap<StreamId, PendingImage>,
    /// Each with the topic version to which it applies.
    setbacks: BTreeMap<StreamId, (HybridTime, Setback)>,
    /// The end of the sparse batches that a restore has taken from an image.
    pub(crate) copied_gaps: BTreeMap<StreamId, Offset>,
}

impl Compaction {
    pub fn image(&self, stream: StreamId) -> Option<&Image> {
        self.images.get(&stream)
    }

    /// The id of the image that a pass is writing, or has abandoned.
    pub fn pending(&self, stream: StreamId) -> Option<StreamId> {
        self.pending.get(&stream).map(|pending| pending.id)
    }

    /// The setback of the last pass, unless the topic has changed since.
    pub fn setback(&self, stream: StreamId, version: HybridTime) -> Option<&Setback> {
        self.setbacks.get(&stream).filter(|(planned, _)| *planned == version).map(|(_, setback)| setback)
    }

    /// The end of the sparse batches that a restore has taken from an image, or zero.
    pub fn copied_gaps_end(&self, stream: StreamId) -> Offset {
        self.copied_gaps.get(&stream).copied().unwrap_or_default()
    }

    /// The stream's image, for [`Layout::with_image_of`]. Readers use [`ShardState::layout`], which adds the pieces and the aborted ranges.
    pub fn layout(&self, stream: StreamId) -> Layout {
        let image = self.image(stream);
        let piece = image.map(|image| {
            let mut piece = Piece::new(image.id, image.summary.first..image.mark().end);
            piece.time = Some(image.summary.log_time);
            piece
        });
        let gaps_end = piece.map(|piece| piece.end).max(self.copied_gaps.get(&stream).copied());
        Layout {
            stream,
            image: piece,
            gaps_end: gaps_end.unwrap_or_default(),
            first_image: image.map(|image| image.first),
            ..Layout::default()
        }
    }

    /// The first of a stream's own offsets that this state needs. Earlier ones are trimmed, or the image stands for them.
    pub fn first_needed(&self, id: StreamId, stream: &Stream) -> Offset {
        self.image(id).map_or(stream.trimmed, |image| image.mark().end)
    }

    /// What is known about the keys before [`Self::first_needed`].
    pub fn key_placement(&self, id: StreamId, stream: &Stream) -> KeyPlacement {
        match self.image(id) {
            Some(image) => image.summary.keys,
            None => KeyPlacement::starting_at(stream.trimmed.max(self.copied_gaps_end(id))),
        }
    }

    pub(crate) fn count_hidden_streams(&self) -> usize {
        self.images.len() + self.pending.len()
    }

    pub(crate) fn hidden_streams(&self) -> impl Iterator<Item = StreamId> {
        self.images.values().map(|image| image.id).chain(self.pending.values().map(|pending| pending.id))
    }

    pub(crate) fn excerpt(&self, sources: &BTreeSet<StreamId>) -> Self {
        Self {
            images: items_of(&self.images, sources),
            pending: items_of(&self.pending, sources),
            setbacks: items_of(&self.setbacks, sources),
            copied_gaps: items_of(&self.copied_gaps, sources),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.list(&self.images, |out, (stream, image)| {
            out.u64(stream.get()).u64(image.id.get()).u64(image.first.get());
            image.summary.encode(out).list(&image.marks, |out, mark| mark.encode(out))
        });
        out.list(&self.pending, |out, (stream, pending)| {
            out.u64(stream.get()).u64(pending.id.get()).time(pending.version).u64(pending.end.get())
        });
        out.list(&self.setbacks, |out, (stream, (version, setback))| {
            setback.encode(out.u64(stream.get()).time(*version))
        });
        out.list(&self.copied_gaps, |out, (stream, end)| out.u64(stream.get()).u64(end.get()));
    }

    pub(crate) fn decode(
        reader: &mut Reader<'_>,
        streams: &BTreeMap<StreamId, Stream>,
    ) -> Result<Self, DecodeError> {
        let existing = |reader: &mut Reader<'_>| match StreamId::new(reader.u64()?) {
            id if streams.contains_key(&id) => Ok(id),
            id => reader.invalid(format!("its compaction state refers to the missing stream {id}")),
        };
        let image = |reader: &mut Reader<'_>| {
            let image = Image {
                id: existing(reader)?,
                first: StreamId::new(reader.u64()?),
                summary: ImageSummary::decode(reader)?,
                marks: reader.list(Mark::decode)?,
            };
            if image.marks.is_empty() { reader.invalid("an image has no mark") } else { Ok(image) }
        };
        let pending = |reader: &mut Reader<'_>| {
            Ok::<_, DecodeError>(PendingImage {
                id: existing(reader)?,
                version: reader.time()?,
                end: Offset::new(reader.u64()?),
            })
        };
        Ok(Self {
            images: reader.sorted(|reader| Ok((existing(reader)?, image(reader)?)))?,
            pending: reader.sorted(|reader| Ok((existing(reader)?, pending(reader)?)))?,
            setbacks: reader
                .sorted(|reader| Ok((existing(reader)?, (reader.time()?, Setback::decode(reader)?))))?,
            copied_gaps: reader.sorted(|reader| Ok((existing(reader)?, Offset::new(reader.u64()?))))?,
        })
    }
}

/// Applies one step. `entry` is the entry's index as a stream id.
pub(crate) fn apply(
    state: &mut ShardState,
    entry: StreamId,
    time: HybridTime,
    op: &CompactionOp,
) -> Result<ControlResult, Rejection> {
    match *op {
        CompactionOp::Begin { stream, version, previous, first, end } => {
            let source = unchanged_source(state, stream, version)?;
            let offsets = source.trimmed..source.next;
            let empty = Stream::new(source.tenant.clone(), source.name.image(), source.config.clone(), time);
            let current = state.compaction.image(stream);
            let moves_back = current.is_some_and(|image| end < image.mark().end);
            let has_current_input = current.map(|image| image.id) == previous && first <= offsets.start;
            let is_undone = previous == Some(CompactionOp::UNDONE);
            if !(has_current_input || is_undone) || moves_back || !offsets.contains(&end) {
                return Err(Rejection::ConfigChanged(Box::new(empty.config)));
            }
            delete_pending(state, stream);
            state.streams.insert(entry, Stream { next: first, trimmed: first, ..empty });
            state.compaction.pending.insert(stream, PendingImage { id: entry, version, end });
            return Ok(ControlResult::Created(entry));
        }
        CompactionOp::Finish { stream, image: id, summary, ref marks, tombstone_bytes } => {
            let pending = state.compaction.pending.get(&stream).filter(|pending| pending.id == id);
            let PendingImage { version, end, .. } = *pending.ok_or(Rejection::UnknownStream(id))?;
            let trimmed = unchanged_source(state, stream, version)?.trimmed;
            let tail = state.stream(id).ok_or(Rejection::UnknownStream(id))?.next;
            if tail != end {
                return Err(Rejection::OffsetMismatch { expected: end, tail });
            }
            let first = delete_image(state, stream).map_or(id, |previous| previous.first);
            let marks =
                marks.iter().copied().chain([Mark { end, finished: time, tombstone_bytes }]).collect();
            state.compaction.pending.remove(&stream);
            state.compaction.setbacks.remove(&stream);
            state.compaction.images.insert(stream, Image { id, first, summary, marks });
            trim(state, stream, trimmed);
        }
        CompactionOp::Abandon { stream, version, ref setback } => {
            state
                .stream(stream)
                .filter(|source| !source.name.is_hidden())
                .ok_or(Rejection::UnknownStream(stream))?;
            delete_pending(state, stream);
            state.compaction.setbacks.remove(&stream);
            state.compaction.setbacks.extend(setback.clone().map(|setback| (stream, (version, setback))));
        }
    }
    Ok(ControlResult::Done)
}

/// Fails during a restore, and if any setting has changed since the pass was planned.
fn unchanged_source(state: &mut ShardState, id: StreamId, version: HybridTime) -> Result<&Stream, Rejection> {
    let is_current = state
        .kafka
        .topics
        .get(id)
        .is_some_and(|topic| topic.version == version && topic.config.has_compaction());
    let source = state.unblocked_stream(id)?;
    if is_current { Ok(source) } else { Err(Rejection::ConfigChanged(Box::new(source.config.clone()))) }
}

/// Gives the stream's new trim point to its image.
pub(crate) fn trim(state: &mut ShardState, stream: StreamId, trimmed: Offset) {
    state.record_ages.trim(stream, trimmed);
    match state.compaction.image(stream).and_then(|image| state.streams.get_mut(&image.id)) {
        Some(image) if trimmed < image.next => image.trimmed = trimmed,
        _ => drop(delete_image(state, stream)),
    }
}

/// Deletes the images of a stream that was deleted or replaced.
pub(crate) fn forget(state: &mut ShardState, stream: StreamId) {
    delete_image(state, stream);
    delete_pending(state, stream);
    state.compaction.setbacks.remove(&stream);
    state.compaction.copied_gaps.remove(&stream);
    state.record_ages.forget(stream);
}

fn delete_image(state: &mut ShardState, stream: StreamId) -> Option<Image> {
    state.compaction.images.remove(&stream).inspect(|image| _ = state.streams.remove(&image.id))
}

fn delete_pending(state: &mut ShardState, stream: StreamId) {
    if let Some(pending) = state.compaction.pending.remove(&stream) {
        state.streams.remove(&pending.id);
    }
}
