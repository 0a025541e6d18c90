//! Reads the records of one partition that a restore writes.

use duramen_client::{Client, ReadFrom, ReadOptions, ReadRecord, Reader};
use duramen_types::batch::Codec;
use duramen_types::{HybridTime, Offset, ReadView, StreamName};

use crate::Result;

/// Reads the compacted view up to an offset, and the uncompacted one from there on.
pub(super) struct Source {
    /// `None` once it has reached `uncompacted_from`.
    compacted: Option<Reader>,
    uncompacted: Option<Reader>,
    uncompacted_from: Offset,
}

impl Source {
    /// `uncompacted_from` must be one of the partition's offsets, or `None` if the whole partition is read in its compacted view.
    pub(super) fn new(
        client: &Client,
        stream: &StreamName,
        as_of: HybridTime,
        uncompacted_from: Option<Offset>,
    ) -> Self {
        let reader = |from, view| {
            let options = ReadOptions { from, as_of: Some(as_of), ..ReadOptions::default() };
            client.reader(stream, options).with_view(view)
        };
        Self {
            compacted: Some(reader(ReadFrom::Earliest, ReadView::Compacted)),
            uncompacted: uncompacted_from.map(|from| reader(ReadFrom::Offset(from), ReadView::Uncompacted)),
            uncompacted_from: uncompacted_from.unwrap_or(Offset::MAX),
        }
    }

    /// The next records, which may be none, with the codec of their batch. Returns `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<(Vec<ReadRecord>, Codec)>> {
        if let Some(compacted) = &mut self.compacted {
            if let Some(batch) = compacted.next_batch().await? {
                let mut records = batch.records()?;
                records.retain(|read| read.offset < self.uncompacted_from);
                if batch.wanted().end >= self.uncompacted_from {
                    self.compacted = None;
                }
                return Ok(Some((records, batch.batch().compression())));
            }
            self.compacted = None;
        }
        let Some(uncompacted) = &mut self.uncompacted else { return Ok(None) };
        let Some(batch) = uncompacted.next_batch().await? else { return Ok(None) };
        Ok(Some((batch.records()?, batch.batch().compression())))
    }
}

/// Counts the records that are older than `before`, but follow one that isn't.
pub(super) async fn count_omitted(
    client: &Client,
    stream: &StreamName,
    as_of: HybridTime,
    before: i64,
) -> Result<u64> {
    let from = ReadFrom::Timestamp(before.max(0));
    let options = ReadOptions { from, as_of: Some(as_of), ..ReadOptions::default() };
    let mut reader = client.reader(stream, options).with_view(ReadView::Uncompacted);
    let mut omitted = 0;
    while let Some(read) = reader.next().await? {
        omitted += u64::from(read.record.timestamp < before);
    }
    Ok(omitted)
}
