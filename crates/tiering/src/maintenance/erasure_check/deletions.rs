//! Decides which batches of one shard's history must be gone, because their records were deleted by some time.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_archive::{Fate, History, ShardView};
use duramen_state::{Layout, ShardState};
use duramen_types::{BatchHeader, HybridTime, Index, Offset, Piece, RestoreSpec, StreamId};

use super::past::LaterRestores;
use super::records::Records;
use super::rescues::Rescues;
use super::{ErasureCause, ErasureRequest, topic_of};
use crate::maintenance::Result;
use crate::maintenance::liveness::RootNeeds;

/// A stream that had tombstones which no pass had applied.
struct Tombstones {
    /// `tenant/stream`.
    name: String,
    /// The offset after the last of them. Earlier originals, and images that end earlier, may hold the deleted values.
    end: Offset,
}

struct Trim {
    name: String,
    to: Offset,
    /// The stream's own batches before this offset are a copied image.
    copied_gaps_end: Offset,
}

pub(super) struct Deletions {
    pub needs: RootNeeds,
    /// The time of the state that `needs` is from.
    pub time: HybridTime,
    tombstones: BTreeMap<StreamId, Tombstones>,
    /// The streams that were trimmed, and that have or may get compacted batches.
    trims: BTreeMap<StreamId, Trim>,
    pub rescues: Rescues,
    /// The restored streams, by the ids under which their pieces are stored.
    owners: BTreeMap<StreamId, StreamId>,
    restored: BTreeMap<StreamId, Layout>,
    later: LaterRestores,
    /// The source and the end of the images that are known so far.
    pub images: BTreeMap<StreamId, (StreamId, Offset)>,
}

impl Deletions {
    /// Collects a shard's deletions up to the checked time. `state` is the one at the checked time, and `retained` is the one at the
    /// branch's retention horizon.
    pub(super) async fn at(
        history: &History,
        rows: &ShardView,
        request: &ErasureRequest,
        state: &ShardState,
        retained: &ShardState,
        later: LaterRestores,
    ) -> Result<Self> {
        let mut tombstones = BTreeMap::new();
        for (id, stream) in state.streams() {
            if !deletes_keys(request, state, id) || request.ignores(stream) {
                continue;
            }
            let dirty = state.compaction().first_needed(id, stream)..stream.next;
            // Records before the horizon's image may have expired, so they count as tombstones.
            let readable = match retained.stream(id) {
                _ if retained.end() <= state.end() => dirty.start,
                Some(later) => retained.compaction().first_needed(id, later).min(dirty.end),
                None => dirty.end,
            };
            let end =
                tombstones_end(history, rows, state.layout(id), readable..dirty.end, request.before).await?;
            if end > dirty.start {
                tombstones.insert(id, Tombstones { name: format!("{}/{}", stream.tenant, stream.name), end });
            }
        }
        let layouts = state.streams().map(|(id, _)| (id, state.layout(id).without_image()));
        let restored = BTreeMap::from_iter(layouts.filter(|(_, layout)| !layout.pieces().is_empty()));
        let mut owners = BTreeMap::new();
        for (id, layout) in &restored {
            owners.extend(layout.pieces().iter().map(|piece| (piece.stream, *id)));
        }
        let images = images_of(state).chain(images_of(retained)).collect();
        Ok(Self {
            needs: RootNeeds::of(state),
            time: state.time(),
            tombstones,
            trims: trims_of(state).collect(),
            rescues: Rescues::of(request, state),
            owners,
            restored,
            later,
            images,
        })
    }

    /// Whether some deleted records can go only through a compaction pass.
    pub(super) fn await_a_pass(&self) -> bool {
        !self.tombstones.is_empty() || !self.trims.is_empty()
    }

    /// Why a batch of a stream or of one of its pieces that starts at `base` may hold deleted records, even if it is readable.
    pub(super) fn in_batch(&self, stream: StreamId, base: Offset) -> Option<ErasureCause> {
        let stream = self.owners.get(&stream).copied().unwrap_or(stream);
        let tombstones = self.tombstones.get(&stream).filter(|found| base < found.end);
        let trim = self.trims.get(&stream).filter(|trim| base < trim.to && trim.to < trim.copied_gaps_end);
        tombstones.map(Tombstones::cause).or(trim.map(Trim::cause)).or_else(|| self.rescues.in_stream(stream))
    }

    /// Why a batch of an image that starts at `base` may hold deleted records, whenever the image was written. The image's source is
    /// unknown if its first entry has expired.
    pub(super) fn in_image(&self, image: StreamId, base: Offset) -> impl Iterator<Item = ErasureCause> {
        // An image that has become a piece is judged by `in_batch`.
        let known =
            self.images.get(&image).or(self.owners.get(&image).map(|_| &(StreamId::ZERO, Offset::ZERO)));
        let tombstones = self
            .tombstones
            .iter()
            .filter(move |(id, found)| known.is_none_or(|(source, end)| source == *id && *end < found.end));
        let trims = self
            .trims
            .iter()
            .filter(move |(id, trim)| known.is_none_or(|(source, _)| source == *id) && base < trim.to);
        tombstones.map(|(_, found)| found.cause()).chain(trims.map(|(_, trim)| trim.cause()))
    }

    /// Whether a batch repeats or carries deleted records, whenever it was written. That is the late retry of a trimmed batch, or the
    /// rescue for a stream that was deleted or replaced.
    pub(super) fn are_repeated_by(&self, header: &BatchHeader, fate: Fate) -> bool {
        match fate {
            Fate::Duplicate { base } => {
                let stream = self.predecessor_at(header.stream, base);
                let stream = self.restored.get(&stream).map_or(stream, |layout| layout.piece_at(base).stream);
                !self.has(stream, base..base.plus(header.records.into()))
            }
            Fate::Rejected(_) | Fate::Rescued { .. } => {
                self.owners.contains_key(&header.stream)
                    || !self.has(header.stream, Offset::ZERO..Offset::MAX)
            }
            Fate::Appended { .. } => false,
        }
    }

    /// The version of a stream that had `offset` before the later restores, which have passed its producers on.
    fn predecessor_at(&self, mut stream: StreamId, offset: Offset) -> StreamId {
        while let Some(spec) = self.later.specs.get(&stream)
            && let Some(live) = spec.live.filter(|live| spec.continues_live && *live < stream)
            && (offset < spec.end || spec.extension.revert.is_some())
        {
            stream = live;
        }
        stream
    }

    /// Whether the stream still had some of these offsets, or was created later.
    fn has(&self, stream: StreamId, offsets: Range<Offset>) -> bool {
        // A stream's id is the index of the entry that created it.
        self.needs.reads(Index::new(stream.get()), Some(&(stream, offsets)))
    }

    pub(super) fn are_copied_by(&self, spec: &RestoreSpec) -> bool {
        let parts = Layout::of_restore(spec).split(spec.base..spec.end);
        parts.into_iter().filter(|(piece, _)| !piece.is_gap()).any(|(Piece { stream, .. }, part)| {
            let first = part.start.max(spec.first);
            let last = part.end.previous().unwrap_or(first).max(first);
            [first, last].iter().any(|offset| !self.has(stream, *offset..offset.next()))
                || self.in_batch(stream, part.start).is_some()
                || (part.start < spec.extension.gaps_end
                    && self.in_image(stream, part.start).next().is_some())
        })
    }
}

impl Tombstones {
    fn cause(&self) -> ErasureCause {
        ErasureCause::Tombstones { stream: self.name.clone() }
    }
}

impl Trim {
    fn cause(&self) -> ErasureCause {
        ErasureCause::TrimmedImage { stream: self.name.clone() }
    }
}

/// Whether a tombstone in this stream counts as a deletion. It still does after compaction was switched off or undone.
pub(super) fn deletes_keys(request: &ErasureRequest, state: &ShardState, stream: StreamId) -> bool {
    state.kafka().topics.get(stream).is_some_and(|topic| topic.config.is_or_was_compacted())
        || state.compaction().layout(stream).gaps_end() > Offset::ZERO
        || state.stream(stream).is_some_and(|stream| request.counted_tombstones.contains(&topic_of(stream)))
}

fn trims_of(state: &ShardState) -> impl Iterator<Item = (StreamId, Trim)> {
    let compaction = state.compaction();
    let is_compacted = |id| {
        state.kafka().topics.get(id).is_some_and(|topic| topic.config.has_compaction())
            || compaction.pending(id).is_some()
            || compaction.layout(id).gaps_end() > Offset::ZERO
    };
    state.streams().filter(move |(id, stream)| stream.trimmed > Offset::ZERO && is_compacted(*id)).map(
        |(id, stream)| {
            (
                id,
                Trim {
                    name: format!("{}/{}", stream.tenant, stream.name),
                    to: stream.trimmed,
                    copied_gaps_end: compaction.copied_gaps_end(id),
                },
            )
        },
    )
}

fn images_of(state: &ShardState) -> impl Iterator<Item = (StreamId, (StreamId, Offset))> {
    state
        .streams()
        .filter_map(|(id, _)| state.compaction().image(id).map(|image| (image.id, (id, image.mark().end))))
}

/// The offset after the last tombstone in `offsets` that was appended by `time`, or else their start.
async fn tombstones_end(
    history: &History,
    rows: &ShardView,
    layout: Layout,
    offsets: Range<Offset>,
    time: HybridTime,
) -> Result<Offset> {
    let mut end = offsets.start;
    let records = Records { rows: rows.clone(), layout, offsets, until: time };
    let scan = records.for_each(history, |record| {
        if record.is_tombstone() {
            end = record.offset.next();
        }
    });
    scan.await?;
    Ok(end)
}
