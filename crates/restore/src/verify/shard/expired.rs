//! Skips segments that expiry may have deleted.

use duramen_archive::ViewRow;

use super::ShardWalk;
use crate::{Result, plan};

impl ShardWalk<'_> {
    /// Whether the segment is recorded as expired. A segment that the retention window needs is verified even if it is recorded as expired.
    pub(super) async fn has_expired(&mut self, row: &ViewRow) -> Result<bool> {
        let (context, Some(notes)) = (self.context, &mut self.notes) else { return Ok(false) };
        let is_noted = context.absorb(&row.key(), notes.is_expired(&context.store, row).await)?;
        if is_noted.is_none() {
            self.notes = None;
        }
        let kept = context.floor.as_ref().and_then(|floor| floor.kept(self.view.branch()));
        let (Some(true), Some(kept), Some(rows)) = (is_noted, kept, &self.rows) else {
            return Ok(is_noted == Some(true));
        };
        let needs = match self.needs.take() {
            Some(needs) => needs,
            None => {
                plan::history(self.view).needs_from(rows, kept.end(self.shard).min(rows.tip().end)).await?
            }
        };
        let needs = self.needs.insert(needs);
        Ok(match &needs.doubt {
            Some(doubt) => doubt.missing() != Some(row.key()),
            None => !needs.has(row),
        })
    }
}
