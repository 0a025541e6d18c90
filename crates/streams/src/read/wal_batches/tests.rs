use std::path::Path;
use std::sync::Arc;

use duramen_types::batch::{BatchBuilder, Limits, Options, Record};
use duramen_types::{
    AppendItem, BatchHeader, Entry, EntryId, HybridTime, NodeId, SegmentId, SystemClock, Term,
};
use duramen_wal::WalOptions;
use duramen_wal::sim::SimDisk;

use super::*;

const SHARD: ShardId = ShardId::new(1);
const STREAM: StreamId = StreamId::new(7);

/// A WAL without a cache, with the rows and the batches of [`STREAM`].
struct Log {
    disk: SimDisk,
    wal: Wal,
    rows: VecDeque<Row>,
    batches: Vec<Bytes>,
}

impl Log {
    /// Each entry has one batch of about 1 KiB for each of its streams.
    fn new(entries: &[Vec<u64>]) -> Self {
        let disk = SimDisk::new(1);
        let options = WalOptions {
            cache_bytes: 0,
            reserve_bytes: 0,
            spare_files: 0,
            ..WalOptions::new(NodeId::new(1))
        };
        let ids = Box::new(|| SegmentId::from_random([1; 16]));
        let (wal, _) =
            Wal::open(Arc::new(disk.clone()), Path::new("/wal"), options, Arc::new(SystemClock::new()), ids)
                .unwrap();
        let mut log = Self { disk, wal, rows: VecDeque::new(), batches: Vec::new() };
        let time = HybridTime::from_micros(1);
        for (index, streams) in (0..).map(Index::new).zip(entries) {
            let mut items = Vec::new();
            for (item, stream) in (0..).zip(streams.iter().copied().map(StreamId::new)) {
                let mut builder = BatchBuilder::new(Limits::default());
                let value = Some(format!("{index}/{item:1000}").into());
                builder.push_record(&Record { value, timestamp: 5, ..Record::default() }).unwrap();
                let batch = builder.finish(Options::default()).unwrap();
                if stream == STREAM {
                    let base = Offset::new(log.rows.len() as u64);
                    let before = log.batches.iter().map(|batch| batch.len() as u64).sum();
                    log.rows.push_back(Row { base, records: 1, index, item, time, max_timestamp: 5, before });
                    log.batches.push(batch.bytes().clone());
                }
                items.push(AppendItem { header: BatchHeader::of(stream, &batch), batch: batch.into_bytes() });
            }
            let id = EntryId { index, term: Term::new(1) };
            let payload = Entry::append(time, items).payload().clone();
            log.wal.submit(
                vec![duramen_wal::Record::Entry { shard: SHARD, id, payload }],
                Box::new(Result::unwrap),
            );
            log.wal.drive().unwrap();
        }
        log
    }

    fn read(&self, end: Offset, max_bytes: u64) -> Result<Vec<Bytes>, ReadError> {
        let found = WalRead::new(SHARD, STREAM, &self.rows, end, max_bytes).on_disk(&self.wal)?;
        Ok(found.into_iter().map(|found| found.batch.into_bytes()).collect())
    }
}

fn wide() -> Vec<u64> {
    (0..30).collect()
}

#[test]
fn only_entries_with_a_large_share_are_read_whole() {
    let log = Log::new(&[vec![7], wide(), vec![8], vec![7, 8, 7], wide().repeat(2), wide()]);
    assert_eq!(log.read(Offset::MAX, u64::MAX).unwrap(), log.batches);
    assert_eq!(log.wal.stats().file_reads, 2);
}

#[test]
fn limits_apply_after_the_first_batch() {
    let log = Log::new(&[vec![7; 3], vec![7; 3]]);
    let size = log.batches[0].len() as u64;
    for (end, max_bytes, count) in [(6, 0, 1), (6, 2 * size, 2), (6, 5 * size - 1, 4), (2, u64::MAX, 2)] {
        assert_eq!(log.read(Offset::new(end), max_bytes).unwrap(), log.batches[..count]);
    }
}

#[test]
fn flipped_bit_never_gives_another_batch() {
    let log = Log::new(&[wide()]);
    let path = log.wal.segments()[0].path.clone();
    let content = log.disk.content(&path).unwrap();
    let start = content.windows(log.batches[0].len()).position(|bytes| bytes == log.batches[0]).unwrap();
    let batch = start..start + log.batches[0].len();
    // The first range has the heads of the frame, the record and the entry.
    for byte in (4096..5000).chain(batch.clone()) {
        let flip = || log.disk.flip_bit(&path, byte as u64, (byte % 8) as u8).unwrap();
        flip();
        match log.read(Offset::MAX, u64::MAX) {
            Ok(batches) => assert!(batches == log.batches && !batch.contains(&byte), "byte {byte}"),
            Err(error) => assert!(matches!(error, ReadError::Wal(_)), "byte {byte}: {error}"),
        }
        flip();
    }
    assert!(log.wal.unreadable(SHARD).is_some());
}
