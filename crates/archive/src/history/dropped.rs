//! Checks that thinning has dropped no batch that a range of restore positions needs. That a segment exists doesn't prove that.

use std::ops::RangeInclusive;

use duramen_types::Index;

use super::{History, Result};
use crate::{SegmentError, ShardView};

impl History {
    /// Fails with [`SegmentError::Dropped`] if a restore to one of the `positions` could read a dropped batch.
    ///
    /// It reads the stream pages of each thinned segment, and skips those that have expired as a whole.
    pub async fn check_not_dropped(&self, view: &ShardView, positions: RangeInclusive<Index>) -> Result<()> {
        if !view.has_base() {
            return Ok(());
        }
        let (cut, end) = positions.into_inner();
        view.retrying(move |view| async move { self.find_dropped(&view, cut, end).await }).await
    }

    async fn find_dropped(&self, view: &ShardView, cut: Index, end: Index) -> Result<()> {
        let mut known = None;
        let mut cursor = view.cursor(Index::ZERO, None);
        while let Some(segment) = cursor.next().await?.filter(|segment| segment.visible.start < end) {
            if !segment.row.is_thinned() {
                continue;
            }
            let (state, needs) = match &known {
                Some(known) => known,
                None => &*known.insert((self.state_at(view, cut).await?, self.needs(view, cut).await?)),
            };
            if !needs.has(&segment) {
                continue;
            }
            let reader = match self.open(&segment).await {
                Err(error) if self.has_expired(&error).await? => continue,
                opened => opened?,
            };
            for row in reader.all_stream_rows().await? {
                let Some(index) = segment.dropped_at(&row).filter(|index| *index < end) else { continue };
                // If the run continues past the first position, a branch from there would reuse its offsets, and find them dropped.
                let is_readable = state
                    .stream(row.stream)
                    .is_some_and(|stream| row.end > state.compaction().first_needed(row.stream, stream));
                if index >= cut || is_readable {
                    return Err(SegmentError::Dropped { object: segment.key().to_string(), index }.into());
                }
            }
        }
        Ok(())
    }
}
