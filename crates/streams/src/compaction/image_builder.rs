//! Packs the surviving records into sparse batches that cover every offset of an image. There is no I/O here.

use std::num::NonZeroU64;

use duramen_types::Offset;
use duramen_types::batch::{self, Batch, BatchBuilder, Codec, Limits, Options, RecordRef};

/// The size before compression at which a batch takes no further record. Kafka consumers fetch 1 MiB from each partition by default.
pub(super) const BATCH_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct ImageBuilder {
    codec: Codec,
    batch_bytes: usize,
    /// The end of the finished batches, at which the open one starts.
    base: Offset,
    open: BatchBuilder,
    /// The batches to append, each with its first offset.
    pub(super) finished: Vec<(Offset, Batch)>,
}

impl ImageBuilder {
    pub(super) fn new(first: Offset, codec: Codec, batch_bytes: usize) -> Self {
        Self { codec, batch_bytes, base: first, open: BatchBuilder::new(Limits::NONE), finished: Vec::new() }
    }

    pub(super) fn push(&mut self, record: &RecordRef<'_>) -> Result<(), batch::Error> {
        // A push fails if the timestamps or offsets of one batch are too far apart.
        if self.open.size() + record.encoded_len() <= self.batch_bytes
            && self.open.push_sparse(self.base, record).is_ok()
        {
            return Ok(());
        }
        self.close()?;
        self.open.push_sparse(self.base, record).or_else(|_| {
            self.fill_to(record.offset)?;
            self.open.push_sparse(self.base, record)
        })
    }

    /// Finishes the open batch, and covers the remaining offsets before `end` with empty ones.
    pub(super) fn fill_to(&mut self, end: Offset) -> Result<(), batch::Error> {
        self.close()?;
        while let Some(offsets) = NonZeroU64::new(end.since(self.base)) {
            self.add(Batch::gap(offsets));
        }
        Ok(())
    }

    fn close(&mut self) -> Result<(), batch::Error> {
        if !self.open.is_empty() {
            let full = std::mem::replace(&mut self.open, BatchBuilder::new(Limits::NONE));
            self.add(full.finish(Options { compression: self.codec, ..Options::default() })?);
        }
        Ok(())
    }

    fn add(&mut self, batch: Batch) {
        let base = self.base;
        self.base = base.plus(batch.span().into());
        self.finished.push((base, batch));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_cover_every_offset_and_end_with_a_record() {
        let records =
            [(7, -1, 1), (9, 5, 1), (10, i64::MAX, 1), (11, 0, 500), (12, 0, 1), (5_000_000_000, 0, 1)];
        let mut image = ImageBuilder::new(Offset::new(3), Codec::Zstd, 200);
        for (offset, timestamp, bytes) in records {
            let mut original = BatchBuilder::new(Limits::default());
            original.push(timestamp, Some(b"key"), Some(&vec![0; bytes]), [("header", None)]).unwrap();
            let original = original.finish(Options::default()).unwrap().records(Offset::new(offset)).unwrap();
            image.push(&original.iter().next().unwrap().unwrap()).unwrap();
        }
        image.fill_to(Offset::new(5_000_000_009)).unwrap();

        let mut next = Offset::new(3);
        let mut found = Vec::new();
        for (base, batch) in &image.finished {
            assert_eq!(*base, next);
            next = base.plus(batch.span().into());
            for record in &Batch::from_trusted(batch.bytes().clone()).unwrap().records(*base).unwrap() {
                let record = record.unwrap();
                assert!(record.headers().eq([("header", None)]));
                found.push((record.offset.get(), record.timestamp, record.value.unwrap().len()));
            }
            assert!(batch.count() == 0 || found[found.len() - 1].0 + 1 == next.get());
        }
        assert_eq!((next.get(), found), (5_000_000_009, records.to_vec()));
        assert_eq!(
            Vec::from_iter(image.finished.iter().map(|(_, batch)| batch.count())),
            [2, 1, 1, 1, 0, 0, 0, 1, 0]
        );
    }
}
