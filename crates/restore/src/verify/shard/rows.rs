//! Checks a segment's row in manifests and pages against the segment itself. Readers trust the row, and would not notice a wrong one.

use duramen_archive::{ObjectKey, SegmentError, SegmentReader, ViewRow, paths::ShardFolder};
use duramen_types::StreamId;

use super::ShardWalk;

impl ShardWalk<'_> {
    /// Checks that the stream filters match every stream in the segment, because readers skip segments that the filters exclude.
    pub(super) async fn filters(
        &self,
        reader: &SegmentReader,
        row: &ViewRow,
        manifest: &ObjectKey,
    ) -> Result<(), SegmentError> {
        let mut last = None;
        for number in 0..reader.index().stream_pages() {
            for found in reader.stream_page(number).await? {
                let stream = found.stream;
                if last.replace(stream) == Some(stream) {
                    continue;
                }
                let problem = |what: &str| {
                    format!(
                        "{what} that {} has no records of stream {stream}, so reads skip those records",
                        row.key()
                    )
                };
                if !row.row.streams.may_contain(stream.into()) {
                    self.context.add_finding(manifest, problem("wrongly claims"));
                    return Ok(());
                }
                if !self.is_found(row, stream).await? {
                    let folder = ShardFolder::Checkpoint.prefix(&row.branch, self.shard);
                    self.context.add_finding(folder, problem("the newest checkpoint wrongly claims"));
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Whether a reader of the stream that starts at this segment finds it.
    async fn is_found(&self, row: &ViewRow, stream: StreamId) -> Result<bool, SegmentError> {
        let Some(rows) = self.rows.as_ref().filter(|rows| row.visible.end <= rows.tip().end) else {
            return Ok(true);
        };
        let found = rows.cursor(row.visible.start, Some(stream)).next().await?;
        Ok(found.is_some_and(|found| found.row.id == row.row.id))
    }

    /// Checks the row's last term and user-entry flag against the entries that were just replayed.
    pub(super) fn entries(&self, row: &ViewRow, manifest: &ObjectKey) {
        let Some(state) = self.replay.at(row.row.end) else { return };
        let term = state.applied().map(|id| id.term).unwrap_or_default();
        if (state.user_end() > row.row.first, term) != (row.row.has_user_entries, row.row.last_term) {
            let problem = format!("its summary of {} doesn't match that segment's entries", row.key());
            self.context.add_finding(manifest, problem);
        }
    }
}
