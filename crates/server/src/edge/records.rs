//! Records out of served batches.
//!
//! A batch may hold a thousand times as many bytes as it is stored in, and a client may be slow, or never read. So a batch's
//! records are passed on a piece at a time, and between two pieces a reader holds the batch as it is stored. For the next piece it
//! is decompressed again, unless it is among the few that are kept; where it is not, the pieces grow.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use duramen_api::{Code, Error, ReadBatch, Result};
use duramen_types::Offset;
use duramen_types::batch::{Batch, Codec, Iter, Place, RecordRef, Records, normalise};
use parking_lot::Mutex;

/// Bytes and records of a piece at most, at first; one record may be more.
const PIECE_BYTES: usize = 256 << 10;
const PIECE_RECORDS: usize = 2000;
/// How many times as large a piece may become: as a message it then is below the 4 MiB that clients of gRPC take by default.
const MOST_GROWTH: usize = 8;
/// Decompressed bytes that are kept at most; one batch may be more.
const KEPT_BYTES: usize = 64 << 20;
/// What a header takes in memory beside its bytes.
const HEADER: usize = 64;

/// The batches that were decompressed last, for readers who go on with them, and for others of the same.
#[derive(Debug, Default)]
pub(crate) struct Decompressed(Mutex<VecDeque<Kept>>);

#[derive(Debug)]
struct Kept {
    /// As it is stored.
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
        // Of some all readers have come to the end, or are gone.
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

/// Of a served batch, the records that were asked for and not given yet.
#[derive(Debug)]
pub(crate) struct Pieces {
    served: ReadBatch,
    place: Place,
    decompressed: Weak<Records>,
    /// How many times as large as at first a piece may be.
    growth: usize,
    ended: bool,
}

impl Pieces {
    pub(crate) fn of(mut served: ReadBatch) -> Result<Self> {
        // Once, in place: a batch that is opened again is not copied again.
        let (_, batch) =
            normalise(std::mem::take(&mut served.batch)).map_err(|error| damaged(&served, &error))?;
        served.batch = batch;
        Ok(Self { served, place: Place::default(), decompressed: Weak::new(), growth: 1, ended: false })
    }

    /// The next records, as `make` makes them; none at the end.
    pub(crate) fn next<T>(
        &mut self,
        kept: &Decompressed,
        make: impl Fn(&RecordRef<'_>) -> T,
    ) -> Result<Vec<T>> {
        if self.ended {
            return Ok(Vec::new());
        }
        let found = self.decompressed.upgrade().or_else(|| kept.find(&self.served));
        // One that is not compressed is as good as opened.
        let to_keep = found.is_none() && is_compressed(&self.served);
        if to_keep && self.place != Place::default() {
            // Only a client that reads gets here: it may have more at once, and the batch is decompressed less often.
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

/// A served batch decompressed: its records, of which [`next_asked_for`] gives those that were asked for.
fn open_batch(served: &ReadBatch) -> Result<Records> {
    let corrupt = |error| damaged(served, &error);
    let (_, bytes) = normalise(served.batch.clone()).map_err(corrupt)?;
    Batch::from_trusted(bytes).and_then(|batch| batch.records(served.base)).map_err(corrupt)
}

/// The next record that was asked for.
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

/// Bytes that a record takes in memory, for itself and its headers.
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

    /// A batch of `count` records with `value` in each, as served from offset 100 on, of which the first and the last were not asked for.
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
            // Most of them stop after the first.
            readers.truncate(2);
        }
        assert!(readers.iter_mut().all(|reader| next(reader, &kept).is_empty()));
    }

    #[test]
    fn pieces_grow_where_the_batch_must_be_decompressed_for_each() {
        for (codec, expected) in [(Codec::Zstd, &[2, 5, 10, 20, 20, 20, 20, 1][..]), (Codec::None, &[2; 49])]
        {
            let mut pieces = Pieces::of(served(codec, 100, &[7; 100_000])).unwrap();
            // What others read meanwhile has taken its place.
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
