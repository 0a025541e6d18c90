//! Reads the records of archived streams.

use std::ops::Range;

use duramen_archive::{History, HistoryError, ShardView};
use duramen_state::Layout;
use duramen_types::batch::{self, Batch, RecordRef};
use duramen_types::{HybridTime, Offset};

/// Some offsets of one stream.
pub(super) struct Records {
    pub rows: ShardView,
    /// The stream's layout. Aborted records are visited too, even if the layout hides them.
    pub layout: Layout,
    pub offsets: Range<Offset>,
    /// Batches with a later log time are left out.
    pub until: HybridTime,
}

impl Records {
    pub(super) async fn for_each(
        &self,
        history: &History,
        mut visit: impl FnMut(&RecordRef<'_>),
    ) -> Result<(), HistoryError> {
        let mut reader =
            history.read(&self.rows, &self.layout.clone().with_aborted(None), self.offsets.clone());
        while let Some(found) = reader.next().await?.filter(|found| found.time <= self.until) {
            let corrupt = |error: batch::Error| HistoryError::Batch {
                stream: found.stream,
                offset: found.base,
                reason: error.to_string(),
            };
            let batch = Batch::from_trusted(found.batch.clone()).map_err(corrupt)?;
            for record in &batch.records(found.base).map_err(corrupt)? {
                let record = record.map_err(corrupt)?;
                if self.offsets.contains(&record.offset) {
                    visit(&record);
                }
            }
        }
        Ok(())
    }
}
