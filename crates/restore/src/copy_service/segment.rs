//! Checks a segment as a full verification does, before it is stored in the copy.

use std::sync::Arc;

use bytes::Bytes;
use duramen_archive::{BytesSource, MAX_PUT_BYTES, SegmentReader, SegmentRow, StreamFilter, ViewRow};
use duramen_failpoint::Rule;
use duramen_state::ShardState;
use duramen_text::when;
use duramen_types::{ArchiveId, Hash, HybridTime};

use super::context::Context;
use super::fault::{Fault, Result};
use crate::verify::replay::step;

/// A segment whose bytes agree with each other, and with the row that has named it.
pub(super) struct Verified {
    row: ViewRow,
    pub bytes: Bytes,
    reader: SegmentReader,
}

impl Verified {
    pub(super) async fn fetch(context: &Context, row: &ViewRow) -> Result<Self> {
        let fetched = context.source.get(&row.key(), row.row.bytes.min(MAX_PUT_BYTES)).await;
        match fetched {
            Ok(bytes) => Self::new(context.identity.archive, row.clone(), bytes).await,
            Err(error) => Err(context.source_fault(error).await),
        }
    }

    pub(super) async fn new(archive: ArchiveId, row: ViewRow, bytes: Bytes) -> Result<Self> {
        let key = row.key().to_string();
        let is_intact = || Hash::from_bytes(blake3::hash(&bytes).into()) == row.row.hash;
        if bytes.len() as u64 != row.row.bytes || (Rule::CopyVerifies.applies() && !is_intact()) {
            return Err(Fault::corruption(format!(
                "{key} doesn't have the size and the hash in its manifest"
            )));
        }
        let source = Arc::new(BytesSource::new(key, bytes.clone()));
        let reader = row.open_from(source, archive).await.map_err(Fault::in_source)?;
        if Rule::CopyVerifies.applies() {
            reader.verify_full().await.map_err(Fault::in_source)?;
        }
        Ok(Self { row, bytes, reader })
    }

    /// Applies the entries to `state`, and returns the row for the copy's manifest. After an error, `state` is unusable.
    ///
    /// `closed` is the shard's closed timestamp in the copy. A user entry that isn't later would change the result of earlier restores.
    pub(super) async fn replay(&self, state: &mut ShardState, closed: HybridTime) -> Result<SegmentRow> {
        let stated = &self.row.row;
        let key = self.row.key();
        if (stated.first, stated.chain_before) != (state.end(), state.chain()) {
            return Err(Fault::contradiction(format!(
                "{key} doesn't continue the copy's history at index {}",
                state.end()
            )));
        }
        let mut last_term = state.applied().map(|id| id.term).unwrap_or_default();
        let mut has_user_entries = false;
        for page in 0..self.reader.index().entry_pages() {
            for entry in self.reader.entry_page(page).await.map_err(Fault::in_source)? {
                let is_user = entry.head.body.is_user();
                if is_user && entry.time <= closed && Rule::CopyBackdated.applies() {
                    return Err(Fault::contradiction(format!(
                        "entry {} in {key} has the time {}, but the copy is already complete up to {}",
                        entry.id,
                        when::format(entry.time),
                        when::format(closed)
                    )));
                }
                if entry.id.term < last_term {
                    return Err(Fault::contradiction(format!(
                        "entry {} in {key} goes back in term",
                        entry.id
                    )));
                }
                step(state, &entry).map_err(|problem| Fault::corruption(format!("{key}: {problem}")))?;
                last_term = entry.id.term;
                has_user_entries |= is_user;
            }
        }
        if (state.end(), state.chain()) != (stated.end, stated.chain_after) {
            return Err(Fault::corruption(format!(
                "replaying {key} gives another history chain than its manifest"
            )));
        }
        // Readers trust these fields, and opening the segment has compared only the others with its trailer.
        let stream_rows = self.reader.all_stream_rows().await.map_err(Fault::in_source)?;
        let mut streams = Vec::from_iter(stream_rows.iter().map(|row| row.stream));
        streams.dedup();
        let streams = StreamFilter::of(streams);
        Ok(SegmentRow { streams, last_term, has_user_entries, level: 0, ..SegmentRow::clone(stated) })
    }
}
