//! Tests which streams share a block.

use duramen_state::BatchOutcome;
use duramen_types::batch::{BatchBuilder, Limits, Options};
use duramen_types::{AppendItem, BatchHeader, Entry, EntryId, HybridTime, Offset, Term};

use super::*;

/// The blocks of each stream, in a segment whose streams have these numbers of 10 kB batches.
fn blocks_of(counts: &[u64]) -> Vec<Vec<u32>> {
    let mut builder = BatchBuilder::new(Limits::default());
    builder.push(1, None, Some(&[7; 10_000]), []).unwrap();
    let batch = builder.finish(Options::default()).unwrap();
    let mut writer = SegmentWriter::new(options(Index::ZERO, genesis(ShardId::new(3))));
    let streams = || (1..).map(StreamId::new).zip(counts);
    for (stream, count) in streams() {
        for base in (0..*count).map(Offset::new) {
            let item = AppendItem { header: BatchHeader::of(stream, &batch), batch: batch.bytes().clone() };
            let id = EntryId { index: writer.end(), term: Term::new(1) };
            let entry = Entry::append(HybridTime::ZERO, vec![item]);
            writer.push(id, HybridTime::ZERO, &entry, &[BatchOutcome::Appended { base }]).unwrap();
        }
    }
    let reader = open(writer.finish(&|_| Compression::Zstd).unwrap().chunks.concat().into()).unwrap();
    let rows = streams().map(|(stream, _)| block_on(reader.stream_rows(stream, Offset::ZERO)).unwrap());
    rows.map(|rows| rows.iter().map(|row| row.block).collect()).collect()
}

#[test]
fn slow_stream_shares_no_block_with_a_busy_one() {
    assert_eq!(blocks_of(&[70, 1, 150]), [vec![0], vec![1], vec![2, 3]]);
}

#[test]
fn slow_streams_share_small_blocks() {
    assert_eq!(blocks_of(&[4, 4, 4, 4, 1]), [[0], [0], [0], [1], [1]]);
}
