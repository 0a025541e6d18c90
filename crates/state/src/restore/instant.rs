//! Completes the pieces of an instant restore when it begins. Only then is the live stream's tail final.

use duramen_types::{HybridTime, Index, Piece, RestoreMode, RestoreSpec, StreamId};

use crate::{Rejection, ShardState, Stream};

/// Checks and completes the pieces, and moves the empty `hidden` stream to their end. `index` and `time` are those of the entry.
pub(super) fn begin(
    state: &ShardState,
    spec: &mut RestoreSpec,
    hidden: &mut Stream,
    index: Index,
    time: HybridTime,
) -> Result<(), Rejection> {
    let live = spec.live.and_then(|id| state.streams.get_key_value(&id));
    let pieces = &mut spec.extension.pieces;
    if let Some((id, live)) = live
        && spec.mode == RestoreMode::Untrim
        && let Some(last) = pieces.last_mut().filter(|last| last.stream == *id)
    {
        last.end = live.next;
        last.end_bytes = live.appended_bytes;
        last.until = Some(index);
    }
    check_pieces(spec, index)?;
    hidden.trimmed = spec.first;
    hidden.next = spec.end;
    hidden.appended_bytes = spec.extension.pieces.iter().map(Piece::bytes).fold(0, u64::saturating_add);
    // Like the log time of a copied record, it follows a state in which the job is running.
    let time = time.next();
    if let Some(time) = new_log_time(state, spec, time) {
        spec.extension.pieces.iter_mut().for_each(|piece| piece.time = Some(time));
    }
    let Some(revert) = spec.extension.revert else { return Ok(()) };

    let (id, live) = live.ok_or(Rejection::UnknownStream(StreamId::ZERO))?;
    if live.next < spec.end {
        return Err(Rejection::OffsetMismatch { expected: spec.end, tail: live.next });
    }
    // The extra offset rejects a `match_offset` from before the revert.
    hidden.next = live.next.next();
    spec.extension.pieces.push(Piece::gap(spec.end..hidden.next, time));
    let earlier = spec.extension.reverted.ranges().iter().cloned();
    spec.extension.reverted = earlier.chain(std::iter::once(spec.end..hidden.next)).collect();
    if !revert.undoes_trims {
        hidden.trimmed = hidden.trimmed.max(live.trimmed);
    }
    // The settings may have changed since the plan. The other partitions get theirs from partition 0.
    if let Some(restore) = spec.topic.as_mut().filter(|restore| restore.parent.is_none()) {
        restore.topic.config = state.kafka.topics.of(*id, live).config.clone();
        spec.config = live.config.clone();
        hidden.config = live.config.clone();
    }
    Ok(())
}

/// Retention by age starts again `now`, or it would immediately repeat an undone trim. A revert that undoes none keeps the records' age,
/// which an untrim may have reset since the restored time.
fn new_log_time(state: &ShardState, spec: &RestoreSpec, now: HybridTime) -> Option<HybridTime> {
    let Some((revert, live)) = spec.extension.revert.zip(spec.live) else { return Some(now) };
    if revert.undoes_trims && state.stream(live)?.trimmed > spec.first {
        return Some(now);
    }
    let layout = state.layout(live);
    let pieces = layout.pieces().iter().copied().chain([layout.own_piece()]);
    let kept = pieces.filter(|piece| !piece.is_gap() && piece.start < spec.end);
    let times = kept.filter_map(|piece| piece.time.or_else(|| state.lineage().copy_time(piece.stream)));
    times.max().filter(|time| *time > spec.as_of)
}

/// Fails unless the pieces cover every restored offset in order, with batches that precede the entry at `index`.
fn check_pieces(spec: &RestoreSpec, index: Index) -> Result<(), Rejection> {
    let pieces = &spec.extension.pieces;
    if pieces.len() + usize::from(spec.extension.revert.is_some()) > Piece::MAX_PER_STREAM {
        return Err(Rejection::TooMany { what: "pieces in the stream", limit: Piece::MAX_PER_STREAM });
    }
    let start = pieces.first().map_or(spec.base, |piece| piece.start);
    let end = pieces.last().map_or(spec.base, |piece| piece.end);
    let are_stored =
        pieces.iter().all(|piece| piece.is_gap() || piece.until.is_some_and(|until| until <= index));
    if (start..end) == (spec.base..spec.end) && are_stored && Piece::are_contiguous(pieces) {
        Ok(())
    } else {
        Err(Rejection::OffsetMismatch { expected: spec.end, tail: end })
    }
}
