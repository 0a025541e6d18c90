//! Decodes the batches of a read into records, with bounded memory.
//!
//! A batch can decompress to a thousand times its stored size, and a client may read slowly or not at all. Records are therefore returned
//! one chunk at a time, and between chunks a reader holds only the stored batch. For the next chunk the batch is decompressed again, unless
//! it is in a small shared cache. After each cache miss the chunks grow.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use duramen_api::{Code, Error, ReadBatch, Result};
use duramen_types::Offset;
use duramen_types::batch::{Batch, Codec, Iter, Place, RecordRef, Records, normalise};
use parking_lot::Mutex;

/// The initial limits of a chunk, in bytes and in records. A chunk with a single record may be larger.
const PIECE_BYTES: usize = 256 << 10;
const PIECE_RECORDS: usize = 2000;
/// The largest factor by which the chunk limits grow. It keeps a message below the 4 MiB that gRPC clients accept by default.
const MOST_GROWTH: usize = 8;
/// The capacity of the cache in bytes. A single batch may exceed it.
const KEPT_BYTES: usize = 64 << 20;
/// The memory that a record header takes in addition to its encoded bytes.
const HEADER: usize = 64;

/// A cache of recently decompressed batches, for readers that continue in one of them and for other readers of the same batch.
#[derive(Debug, Default)]
pub(crate) struct Decompressed(Mutex<VecDeque<Kept>>);

#[derive(Debug)]
struct Kept {
    /// The batch in its stored form.
    batch: Bytes,
    base: Offset,
    records: Arc<Records>,
}

impl Kept {
    fn bytes(&self) -> usize {
        self.batch.len().saturating_add(self.records.size())
    }
}

impl Decompressed {
    fn find(&self, served: &ReadBatch) -> Option<Arc<Records>> {
        let kept = self.0.lock();
        let found = kept.iter().find(|kept| kept.base == served.base && kept.batch == served.batch);
        found.map(|kept| Arc::clone(&kept.records))
    }

    fn keep(&self, served: &ReadBatch, records: &Arc<Records>) {
        let mut kept = self.0.lock();
        // Evict the batches whose readers have all finished or disconnected.
        kept.retain(|kept| Arc::weak_count(&kept.records) > 0);
        kept.push_back(Kept { batch: served.batch.clone(), base: served.base, records: Arc::clone(records) });
        let mut bytes: usize = kept.iter().map(Kept::bytes).sum();
        while bytes > KEPT_BYTES && kept.len() > 1 {
            bytes = bytes.saturating_sub(kept.pop_front().map_or(0, |kept| kept.bytes()));
        }
    }

    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.0.lock().iter().map(Kept::bytes).sum()
    }
}

/// The requested records of one batch that have not been returned yet.
#[derive(Debug)]
pub(crate) struct Pieces {
    served: ReadBatch,
    place: Place,
    decompressed: Weak<Records>,
    /// The factor by which the chunk limits have grown.
    growth: usize,
    ended: bool,
}

impl Pieces {
    pub(crate) fn of(mut served: ReadBatch) -> Result<Self> {
        // Normalise once, in place, so that reopening the batch doesn't copy it again.
        let (_, batch) =
            normalise(std::mem::take(&mut served.batch)).map_err(|error| damaged(&served, &error))?;
        served.batch = batch;
        Ok(Self { served, place: Place::default(), decompressed: Weak::new(), growth: 1, ended: false })
    }

    /// Returns the next chunk of records, each converted by `make`. The chunk is empty at the end.
    pub(crate) fn next<T>(
        &mut self,
        kept: &Decompressed,
        make: impl Fn(&RecordRef<'_>) -> T,
    ) -> Result<Vec<T>> {
        if self.ended {
            return Ok(Vec::new());
        }
        let found = self.decompressed.upgrade().or_else(|| kept.find(&self.served));
        // An uncompressed batch is cheap to reopen, so it is not cached.
        let to_keep = found.is_none() && is_compressed(&self.served);
        if to_keep && self.place != Place::default() {
            // Only a client that is reading gets here. Give it larger chunks, so that the batch is decompressed less often.
            self.growth = self.growth.saturating_mul(2).min(MOST_GROWTH);
        }
        let records = match found {
            Some(records) => records,
            None => Arc::new(open_batch(&self.served)?),
        };
        let (most_bytes, most_records) =
            (PIECE_BYTES.saturating_mul(self.growth), PIECE_RECORDS.saturating_mul(self.growth));
        let mut walk = records.iter_from(self.place);
        let (mut piece, mut bytes) = (Vec::new(), 0_usize);
        while let Some(record) = next_asked_for(&mut walk, &self.served)? {
            bytes = bytes.saturating_add(size(&record));
            if !piece.is_empty() && (bytes > most_bytes || piece.len() == most_records) {
                self.decompressed = Arc::downgrade(&records);
                if to_keep {
                    kept.keep(&self.served, &records);
                }
                return Ok(piece);
            }
            piece.push(make(&record));
            self.place = walk.place();
        }
        self.ended = true;
        Ok(piece)
    }
}

fn is_compressed(served: &ReadBatch) -> bool {
    Batch::from_trusted(served.batch.clone()).is_ok_and(|batch| batch.compression() != Codec::None)
}

/// Decompresses a batch. [`next_asked_for`] selects the requested records from the result.
fn open_batch(served: &ReadBatch) -> Result<Records> {
    let corrupt = |error| damaged(served, &error);
    let (_, bytes) = normalise(served.batch.clone()).map_err(corrupt)?;
    Batch::from_trusted(bytes).and_then(|batch| batch.records(served.base)).map_err(corrupt)
}

/// The next record within the requested offset range.
fn next_asked_for<'r>(walk: &mut Iter<'r>, served: &ReadBatch) -> Result<Option<RecordRef<'r>>> {
    for record in walk {
        let record = record.map_err(|error| damaged(served, &error))?;
        if record.offset >= served.end {
            break;
        }
        if record.offset >= served.from {
            return Ok(Some(record));
        }
    }
    Ok(None)
}

/// The memory that a record takes, including its headers, in bytes.
pub(crate) fn size(record: &RecordRef<'_>) -> usize {
    let headers = usize::try_from(record.headers().count_left()).unwrap_or(usize::MAX);
    record.encoded_len().saturating_add(headers.saturating_mul(HEADER))
}

fn damaged(served: &ReadBatch, error: &duramen_types::batch::Error) -> Error {
    Error::new(Code::Corruption, format!("the batch at offset {} can't be decoded: {error}", served.base))
}

#[cfg(test)]
mod tests {
    use duramen_types::HybridTime;
    use duramen_types::batch::{BatchBuilder, Limits, Options};
    use rand::rngs::StdRng;
    use rand::{RngCore as _, SeedableRng as _};

    use super::*;

    /// A batch at offset 100 with `count` records of `value`. All records except the first and the last are requested.
    fn served(codec: Codec, count: u32, value: &[u8]) -> ReadBatch {
        let mut builder = BatchBuilder::new(Limits::default());
        for _ in 0..count {
            builder.push(0, None, Some(value), []).unwrap();
        }
        let batch = builder.finish(Options { compression: codec, ..Options::default() }).unwrap();
        let (base, end) = (Offset::new(100), Offset::new(100 + u64::from(count)));
        ReadBatch {
            batch: batch.with_base_offset(base),
            base,
            records: count,
            from: base.next(),
            end: end.previous().unwrap(),
            time: HybridTime::ZERO,
            tail: end,
        }
    }

    fn next(pieces: &mut Pieces, kept: &Decompressed) -> Vec<u64> {
        pieces.next(kept, |record| record.offset.get()).unwrap()
    }

    #[test]
    fn the_pieces_of_a_batch_are_small_and_together_what_was_asked_for() {
        for codec in [Codec::None, Codec::Zstd] {
            for (count, value, longest) in
                [(5000, &b""[..], 2000), (300, &[7; 10_000], 26), (5, &[7; 1_000_000], 1)]
            {
                let kept = Decompressed::default();
                let mut pieces = Pieces::of(served(codec, count, value)).unwrap();
                let mut offsets = Vec::new();
                loop {
                    let piece = next(&mut pieces, &kept);
                    if piece.is_empty() {
                        break;
                    }
                    assert!(piece.len() <= longest, "{} records", piece.len());
                    offsets.extend(piece);
                }
                let asked_for: Vec<u64> = (101..100 + u64::from(count) - 1).collect();
                assert_eq!(offsets, asked_for, "{codec} {count}");
            }
        }
    }

    #[test]
    fn readers_that_stop_reading_hold_no_more_than_is_kept_and_go_on_where_they_were() {
        let kept = Decompressed::default();
        let batch = |byte: u8| Pieces::of(served(Codec::Zstd, 30, &[byte; 1_000_000])).unwrap();
        let mut readers: Vec<Pieces> = (0..10).map(batch).collect();
        for piece in 101..129 {
            for reader in &mut readers {
                assert_eq!(next(reader, &kept), [piece]);
                assert!(kept.bytes() <= KEPT_BYTES);
            }
            // Most readers stop after the first chunk.
            readers.truncate(2);
        }
        assert!(readers.iter_mut().all(|reader| next(reader, &kept).is_empty()));
    }

    #[test]
    fn pieces_grow_where_the_batch_must_be_decompressed_for_each() {
        for (codec, expected) in [(Codec::Zstd, &[2, 5, 10, 20, 20, 20, 20, 1][..]), (Codec::None, &[2; 49])]
        {
            let mut pieces = Pieces::of(served(codec, 100, &[7; 100_000])).unwrap();
            // A new cache for each chunk simulates eviction by other readers.
            let piece = || Some(next(&mut pieces, &Decompressed::default()).len()).filter(|count| *count > 0);
            assert_eq!(std::iter::from_fn(piece).collect::<Vec<_>>(), expected, "{codec}");
        }
    }

    #[test]
    fn a_batch_is_kept_between_pieces_if_it_is_compressed_however_little_that_saved() {
        let mut value = [0; 100_000];
        StdRng::seed_from_u64(1).fill_bytes(&mut value);
        for (codec, is_kept) in [(Codec::Snappy, true), (Codec::None, false)] {
            let kept = Decompressed::default();
            let batch = served(codec, 10, &value);
            assert!(batch.batch.len() > 10 * value.len());
            next(&mut Pieces::of(batch).unwrap(), &kept);
            assert_eq!(kept.bytes() > 0, is_kept, "{codec}");
        }
    }

    #[test]
    fn a_batch_is_not_opened_to_find_that_nothing_is_left() {
        let kept = Decompressed::default();
        let mut pieces = Pieces::of(served(Codec::Zstd, 5, b"value")).unwrap();
        assert_eq!(next(&mut pieces, &kept), [101, 102, 103]);
        pieces.served.batch = Bytes::from_static(b"it would fail");
        assert!(next(&mut pieces, &kept).is_empty());
    }

    #[test]
    fn readers_of_the_same_batch_share_it() {
        let kept = Decompressed::default();
        let reader = |base: u64| {
            let mut served = served(Codec::Zstd, 30, &[7; 1_000_000]);
            (served.base, served.from, served.end) =
                (Offset::new(base), Offset::new(base), Offset::new(base + 30));
            Pieces::of(served).unwrap()
        };
        let (mut one, mut same, mut equal) = (reader(100), reader(100), reader(500));
        assert_eq!((next(&mut one, &kept), next(&mut same, &kept)), (vec![100], vec![100]));
        assert!(kept.bytes() < 31_000_000);
        assert_eq!(next(&mut equal, &kept), [500], "its records have other offsets");
    }

    #[test]
    fn a_batch_that_is_damaged_is_told_by_its_offset() {
        let mut batch = served(Codec::Zstd, 3, b"value");
        batch.batch = Bytes::copy_from_slice(&batch.batch[..batch.batch.len() - 1]);
        let error = Pieces::of(batch).unwrap().next(&Decompressed::default(), |_| ()).unwrap_err();
        assert!(error.code == Code::Corruption && error.message.contains("at offset 100"), "{error:?}");
    }
}
