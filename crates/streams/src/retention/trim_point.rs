//! Finds the first offset that a stream's limits of age and size keep. It visits the stream's pieces one by one.

use std::ops::Range;
use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_archive::BytesBefore;
use duramen_replication::index::{Kept, Limit};
use duramen_replication::shard::Shard;
use duramen_shards::errors::corrupt;
use duramen_state::{Image, Layout, ShardState, Stream};
use duramen_types::{HybridTime, Offset, Piece, RetentionPolicy, StreamId};

use crate::read::Reads;
use crate::topics::settings::is_size_limit_a_minimum;

/// Where a stream's size limit fell in the last search.
#[derive(Debug, Default)]
pub(super) struct SearchPosition {
    /// The id under which those batches are stored.
    stream: StreamId,
    /// If the limit falls in the archive: the position from which the next search continues.
    archived: Option<BytesBefore>,
    /// If the batch in which the limit falls is kept: its offsets.
    batch: Range<Offset>,
}

/// A snapshot of a stream that has a retention limit.
pub(super) struct LimitedStream {
    pub(super) id: StreamId,
    pub(super) name: StreamRef,
    /// The limits to enforce now, and the configured ones.
    pub(super) policy: RetentionPolicy,
    pub(super) stored_policy: RetentionPolicy,
    /// The version of its topic. An ordinary stream has none.
    pub(super) version: Option<HybridTime>,
    /// The size limit was set through Kafka, or the last batch is a copied gap, which must not displace the last records. Or the
    /// first batches are those of a restored image, and may be much larger than the limit.
    size_is_minimum: bool,
    pub(super) trimmed: Offset,
    /// Retention spares the records that an open transaction keeps from their readers.
    stable: Offset,
    bytes: u64,
    /// The stream's pieces, without the empty ones.
    pieces: Vec<Piece>,
    /// The stream's image, and the piece that has the image's batches.
    image: Option<(Image, Piece)>,
}

impl LimitedStream {
    pub(super) fn of(state: &ShardState, id: StreamId, stream: &Stream) -> Self {
        let image = state.compaction().image(id);
        let layout = state.layout(id);
        let has_copied_gap =
            layout.reverted().end() >= stream.next && !layout.pieces().iter().any(Piece::is_gap);
        let has_restored_image = stream.trimmed < state.compaction().copied_gaps_end(id);
        Self {
            id,
            name: StreamRef { tenant: stream.tenant.clone(), name: stream.name.clone() },
            policy: stream.config.retention,
            stored_policy: stream.config.retention,
            version: state.kafka().topics.get(id).map(|topic| topic.version),
            size_is_minimum: has_copied_gap
                || has_restored_image
                || is_size_limit_a_minimum(&state.kafka().topics.of(id, stream).config, &stream.config),
            trimmed: stream.trimmed,
            stable: state.stable_offset(id, stream),
            bytes: stream.appended_bytes,
            pieces: state.pieces(id).into_iter().filter(|piece| piece.start < piece.end).collect(),
            image: image.and_then(|image| Some((image.clone(), state.pieces(image.id).pop()?))),
        }
    }

    /// Moves the trim point `to` back to the start of any gap that it is in or at the end of. A gap is trimmed only with the record after
    /// it. A consumer in the gap has missed nothing, so its offset must stay valid.
    fn sparing_gaps(&self, to: Offset) -> Offset {
        let gaps = self.pieces.iter().rev().filter(|piece| piece.is_gap());
        gaps.fold(to, |to, gap| if to <= gap.end { to.min(gap.start) } else { to })
    }

    fn pieces_from(&self, first: Offset) -> &[Piece] {
        &self.pieces[self.pieces.partition_point(|piece| piece.end <= first)..]
    }
}

pub(super) struct TrimSearch<'a> {
    pub(super) reads: &'a Arc<Reads>,
    pub(super) shard: &'a Shard,
    pub(super) stream: &'a LimitedStream,
    pub(super) known: &'a mut SearchPosition,
}

impl TrimSearch<'_> {
    /// Returns the offset to which the stream's retention limits trim it. `cutoff` is the latest log time that the age limit removes.
    pub(super) async fn run(mut self, cutoff: Option<HybridTime>) -> Result<Offset> {
        let stream = self.stream;
        let to = match &stream.image {
            Some((image, batches)) => self.in_compacted(image, *batches, cutoff).await?,
            None => self.in_originals(stream.trimmed, stream.policy.bytes, cutoff).await?,
        };
        let aged = cutoff.map(|time| self.shard.local_state().end_of_kept_records_at(stream.id, time));
        Ok(stream.sparing_gaps(to.max(aged.unwrap_or_default()).min(stream.stable)))
    }

    /// The originals before the image's end don't count, and may have expired.
    async fn in_compacted(
        &mut self,
        image: &Image,
        batches: Piece,
        cutoff: Option<HybridTime>,
    ) -> Result<Offset> {
        let LimitedStream { policy, trimmed, bytes, .. } = *self.stream;
        let dirty_bytes = bytes.saturating_sub(image.summary.source_bytes);
        let image_limit = policy.bytes.map(|limit| limit.saturating_sub(dirty_bytes));
        if image_limit == Some(0) || Some(image.summary.log_time) <= cutoff {
            return self
                .in_originals(batches.end, policy.bytes.filter(|limit| *limit < dirty_bytes), cutoff)
                .await;
        }
        let by_size = match image_limit {
            // An image's batches may be much larger than the limit, so the one in which the limit falls stays.
            Some(limit) => self.by_size(&[batches], trimmed, limit, true).await?,
            None => trimmed,
        };
        let old_marks = image.marks.iter().filter(|mark| Some(mark.finished) <= cutoff);
        Ok(old_marks.map(|mark| mark.end).fold(by_size, Ord::max))
    }

    async fn in_originals(
        &mut self,
        first: Offset,
        bytes: Option<u64>,
        cutoff: Option<HybridTime>,
    ) -> Result<Offset> {
        let stream = self.stream;
        let mut to = first;
        if let Some(limit) = bytes {
            to = self.by_size(stream.pieces_from(first), first, limit, stream.size_is_minimum).await?;
        }
        let Some(cutoff) = cutoff else { return Ok(to) };
        for piece in stream.pieces_from(to) {
            to = match piece.time {
                Some(time) if time <= cutoff => piece.end,
                Some(_) => to,
                None => self.first_kept(*piece, to, Limit::Later(cutoff)).await?,
            };
            if to < piece.end {
                break;
            }
        }
        Ok(to)
    }

    /// Counts back from the tail, because the size of the first piece may be an estimate.
    async fn by_size(
        &mut self,
        pieces: &[Piece],
        first: Offset,
        limit: u64,
        is_minimum: bool,
    ) -> Result<Offset> {
        let mut remaining = limit;
        for piece in pieces.iter().rev().filter(|piece| !piece.is_gap()) {
            if piece.start > first && piece.bytes() < remaining {
                remaining -= piece.bytes();
                continue;
            }
            let first = first.max(piece.start);
            let excess = piece.end_bytes.saturating_sub(remaining);
            if excess == 0 {
                return Ok(first);
            }
            if self.known.stream != piece.stream {
                *self.known = SearchPosition { stream: piece.stream, ..SearchPosition::default() };
            }
            // A minimum keeps every batch that reaches into the newest `limit` bytes. A maximum keeps those that lie entirely within
            // them, but a batch that alone exceeds it stays until the next one arrives.
            let within = self.first_kept(*piece, first, Limit::Bytes(excess + u64::from(is_minimum))).await?;
            let keeps_previous = is_minimum || (within == piece.end && remaining == limit);
            return if keeps_previous { self.last_batch(*piece, first..within).await } else { Ok(within) };
        }
        Ok(first)
    }

    /// The start of the last batch in `offsets`, which end at a batch boundary.
    async fn last_batch(&mut self, piece: Piece, offsets: Range<Offset>) -> Result<Offset> {
        let Some(last) = offsets.end.previous().filter(|last| *last > offsets.start) else {
            return Ok(offsets.start);
        };
        if self.known.batch.end != offsets.end {
            let mut read = self.reads.range(
                &self.stream.name,
                Layout::stored(piece.stream, piece.until),
                last..offsets.end,
            );
            self.known.batch =
                read.next().await.transpose()?.map_or(offsets.start, |batch| batch.base)..offsets.end;
        }
        Ok(self.known.batch.start.max(offsets.start))
    }

    /// The piece's first offset from `first` on that the limit keeps. If that can't be determined, it is `first`, so nothing is trimmed.
    async fn first_kept(&mut self, piece: Piece, first: Offset, limit: Limit) -> Result<Offset> {
        let Self { reads, shard, stream, .. } = *self;
        let view = Arc::clone(&shard.view);
        let kept = reads.local.blocking.run(move || view.index.first_kept(piece.stream, limit));
        let kept = kept.await.map_err(|error| corrupt(&stream.name, &error))?;
        let indexed = match kept.map_err(|error| corrupt(&stream.name, &error))? {
            Kept::From(row) => return Ok(row.base.clamp(first, piece.end)),
            Kept::Nothing { .. } => return Ok(piece.end),
            Kept::NotCovered { first: Some(row) } if row.base < piece.end => {
                BytesBefore { offset: row.base, bytes: row.before }
            }
            Kept::NotCovered { .. } => BytesBefore { offset: piece.end, bytes: piece.end_bytes },
        };
        // Entries in a gap between the archive and the hot index have an unknown size, so nothing is trimmed while there is one.
        let is_known = indexed.offset > first && !shard.has_gap();
        if !is_known {
            return Ok(first);
        }
        let Some(archive) = &reads.local.archive else { return Ok(first) };
        match limit {
            Limit::Later(time) => {
                let kept = archive.cold.first_later(shard.id, piece, first..indexed.offset, time).await?;
                Ok(kept.unwrap_or(indexed.offset))
            }
            Limit::Bytes(bytes) => {
                let known = self
                    .known
                    .archived
                    .filter(|known| known.offset == first || (known.offset > first && known.bytes <= bytes));
                let kept = archive.cold.first_within(shard.id, piece, first, known, indexed, bytes).await?;
                self.known.archived = Some(kept);
                Ok(kept.offset)
            }
        }
    }
}
