//! Checks that thinning has dropped no batch that a range of restore positions needs. That a segment exists doesn't prove that.

use std::ops::RangeInclusive;

use duramen_state::NeededOffsets;
use duramen_types::Index;

use super::{History, Needs, Result};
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

    async fn needed_between(
        &self,
        view: &ShardView,
        cut: Index,
        end: Index,
    ) -> Result<(NeededOffsets, Needs)> {
        let offsets = NeededOffsets::of(&self.state_at(view, cut).await?);
        if end == cut {
            return Ok((offsets, self.needs(view, cut).await?));
        }
        let mut later = self.references_from(view, cut).await?.finished;
        later.retain(|reference| reference.index < end);
        Ok((offsets.with(&later), self.needs_from(view, cut).await?))
    }

    async fn find_dropped(&self, view: &ShardView, cut: Index, end: Index) -> Result<()> {
        let mut known = None;
        let mut cursor = view.cursor(Index::ZERO, None);
        while let Some(segment) = cursor.next().await?.filter(|segment| segment.visible.start < end) {
            if !segment.row.is_thinned() {
                continue;
            }
            let (offsets, needs) = match &known {
                Some(known) => known,
                None => &*known.insert(Box::pin(self.needed_between(view, cut, end)).await?),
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
                if index >= cut || offsets.overlaps(row.stream, &(row.first..row.end)) {
                    return Err(SegmentError::Dropped { object: segment.key().to_string(), index }.into());
                }
            }
        }
        Ok(())
    }
}
