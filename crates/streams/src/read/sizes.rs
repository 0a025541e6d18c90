//! How many bytes of a stream precede an offset. Both functions may read an index file.

use std::collections::VecDeque;
use std::ops::Range;

use duramen_replication::shard::Shard;
use duramen_types::{Offset, StreamId};

/// The size of the batches before the one that holds `offset`, if the hot index has that batch.
pub fn indexed_bytes_before(shard: &Shard, id: StreamId, offset: Offset) -> Option<u64> {
    let layout = shard.local_state().layout(id).without_image();
    let piece = layout.piece_at(offset);
    let earlier = layout.bytes_of_pieces_before(offset);
    if piece.is_gap() || offset == piece.start {
        return Some(earlier);
    }
    let mut rows = VecDeque::new();
    // Reads report a corrupt index file.
    let _ = shard.view.index.locate(piece.stream, offset, None, &mut rows);
    rows.front()
        .filter(|row| row.base <= offset)
        .map(|row| earlier + row.before.saturating_sub(piece.start_bytes))
}

/// The size of the batches before `rest`, which ends at the stream's tail. If they end in the archive, their records are assumed to have
/// the average size.
pub fn bytes_before(shard: &Shard, id: StreamId, rest: Range<Offset>, appended_bytes: u64) -> u64 {
    if rest.is_empty() {
        return appended_bytes;
    }
    let layout = shard.local_state().layout(id);
    // A restored stream has no bytes before its first restored batch.
    let origin = match layout.pieces().first() {
        Some(piece) => piece.start,
        None => shard.local_state().lineage().swap(id).map_or(Offset::ZERO, |swap| swap.base),
    };
    if rest.start <= origin {
        return 0;
    }
    let estimate = u128::from(appended_bytes) * u128::from(layout.count(origin..rest.start))
        / u128::from(layout.count(origin..rest.end).max(1));
    indexed_bytes_before(shard, id, rest.start).unwrap_or(estimate as u64)
}
