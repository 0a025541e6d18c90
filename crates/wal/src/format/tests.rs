use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_types::{DecodeError, EntryId, HybridTime, Index, NodeId, SegmentId, ShardId, Term};
use proptest::prelude::*;

use super::*;

const SEGMENT: SegmentId = SegmentId::from_bytes([7; 16]);

fn entry_id() -> impl Strategy<Value = EntryId> {
    (any::<u64>(), any::<u64>())
        .prop_map(|(index, term)| EntryId { index: Index::new(index), term: Term::new(term) })
}

fn payload() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from)
}

fn record() -> impl Strategy<Value = Record> {
    let shard = any::<u16>().prop_map(ShardId::new);
    (shard, entry_id(), payload(), 0..8).prop_map(|(shard, id, payload, kind)| match kind {
        0 => Record::Entry { shard, id, payload },
        1 => Record::Truncate { shard, from: id.index },
        2 => Record::Displaced { shard, id },
        3 => Record::Released { shard, id },
        4 => Record::Vote { shard, bytes: payload },
        5 => Record::Committed { shard, id },
        6 => Record::Purged { shard, id },
        _ => Record::DisplacedCopy { shard, id, payload },
    })
}

fn header() -> SegmentHeader {
    SegmentHeader {
        id: SEGMENT,
        node: NodeId::new(3),
        created: HybridTime::from_micros(1_700_000_000_000_000),
        sequence: 12,
        first_frame: 99,
        recycled: true,
    }
}

/// A segment summary that uses every field, with its rows and row page.
fn summary() -> (Summary, Vec<Row>, Vec<u8>) {
    let rows: Vec<Row> =
        (0..50_u32).map(|n| Row { position: 4136 + u64::from(n) * 1000, length: n * 7 }).collect();
    let page = encode_page(&rows);
    let id = |index, term| EntryId { index: Index::new(index), term: Term::new(term) };
    let run = Run {
        first: Index::new(40),
        term: Term::new(2),
        bytes: 8575,
        page_at: 65536,
        page_len: u32::try_from(page.len()).unwrap(),
        page_crc: crc32fast::hash(&page),
        count: 50,
    };
    let full = ShardSummary {
        truncated_from: Some(Index::new(40)),
        committed: Some(id(45, 2)),
        purged: Some(id(12, 1)),
        vote: Some(Bytes::from_static(b"a vote")),
        runs: vec![run],
        displaced: vec![
            DisplacedRow { id: id(40, 1), row: None },
            DisplacedRow { id: id(41, 1), row: Some(Row { position: 5000, length: 9 }) },
        ],
        released: [id(3, 1)].into(),
    };
    let shards = BTreeMap::from([(ShardId::META, ShardSummary::default()), (ShardId::new(5), full)]);
    (Summary(shards), rows, page)
}

/// Every truncation and single-bit flip of `bytes` must be an error or the same value.
fn assert_detects_corruption<T: PartialEq + std::fmt::Debug, E>(
    bytes: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, E>,
) {
    let value = decode(bytes).ok().expect("undamaged bytes decode");
    for len in 0..bytes.len() {
        assert!(decode(&bytes[..len]).is_err(), "cut to {len} bytes");
    }
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        if let Ok(other) = decode(&flipped) {
            assert_eq!(other, value, "bit {bit}");
        }
    }
}

fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N], ()> {
    bytes.try_into().map_err(|_| ())
}

#[test]
fn corrupt_segment_header_is_an_error() {
    let bytes = header().encode();
    assert_eq!(SegmentHeader::decode(&bytes).unwrap(), header());
    assert_detects_corruption(&bytes, |bytes| SegmentHeader::decode(&fixed(bytes)?).map_err(drop));
}

#[test]
fn newer_header_version_is_reported() {
    let mut bytes = header().encode();
    bytes[4] = 2;
    let (covered, crc) = bytes.split_last_chunk_mut::<4>().unwrap();
    *crc = crc32fast::hash(covered).to_le_bytes();
    let error = SegmentHeader::decode(&bytes).unwrap_err();
    assert!(matches!(error, DecodeError::Version { found: 2, supported: 1, .. }), "{error}");
}

#[test]
fn corrupt_frame_header_is_an_error() {
    let frame = FrameHeader { length: 1234, sequence: 5, synced_through: 4, records: 2, body_crc: 77 };
    let bytes = frame.encode(SEGMENT, 8192);
    assert_eq!(FrameHeader::decode(&bytes, SEGMENT, 8192).unwrap(), frame);
    assert_detects_corruption(&bytes, |bytes| {
        FrameHeader::decode(&fixed(bytes)?, SEGMENT, 8192).map_err(drop)
    });
}

#[test]
fn frame_from_another_segment_or_position_is_rejected() {
    let frame = FrameHeader { length: 0, sequence: 5, synced_through: 4, records: 0, body_crc: 0 };
    let bytes = frame.encode(SEGMENT, 8192);
    assert!(FrameHeader::decode(&bytes, SEGMENT, 4096).is_err());
    assert!(FrameHeader::decode(&bytes, SegmentId::from_bytes([8; 16]), 8192).is_err());
}

#[test]
fn corrupt_footer_is_an_error() {
    let (summary, rows, page) = summary();
    let encoded = summary.encode();
    let trailer = Trailer {
        footer_at: 65536,
        summary_at: 65536 + page.len() as u64,
        first_frame: 99,
        end_frame: 120,
        summary_len: u32::try_from(encoded.len()).unwrap(),
        summary_crc: crc32fast::hash(&encoded),
    };
    let bytes = trailer.encode(SEGMENT, 100_000);
    assert_eq!(Trailer::decode(&bytes, SEGMENT, 100_000).unwrap(), trailer);
    assert!(Trailer::decode(&bytes, SEGMENT, 100_001).is_err());
    assert_detects_corruption(&bytes, |bytes| {
        Trailer::decode(&fixed(bytes)?, SEGMENT, 100_000).map_err(drop)
    });
    assert_detects_corruption(&encoded, |bytes| {
        if crc32fast::hash(bytes) == trailer.summary_crc {
            Summary::decode(bytes).map_err(drop)
        } else {
            Err(())
        }
    });
    let run = summary.0[&ShardId::new(5)].runs[0];
    assert_eq!(decode_page(&page, &run).unwrap(), rows);
    assert_detects_corruption(&page, |bytes| decode_page(bytes, &run));
}

#[test]
fn corrupt_summary_never_panics_without_checksum() {
    let encoded = summary().0.encode();
    for len in 0..encoded.len() {
        assert!(Summary::decode(&encoded[..len]).is_err());
    }
    for bit in 0..encoded.len() * 8 {
        let mut flipped = encoded.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let _ = Summary::decode(&flipped);
    }
}

proptest! {
    #[test]
    fn records_round_trip(records in prop::collection::vec(record(), 0..20)) {
        let mut body = Vec::new();
        for record in &records {
            let before = body.len();
            super::record::encode_record(&mut body, record);
            prop_assert_eq!(body.len() - before, encoded_len(record));
        }
        let body = Bytes::from(body);
        let mut at = 0;
        let mut found = Vec::new();
        while at < body.len() {
            let (record, len) = decode_record(&body[at..]).unwrap();
            found.push(record.to_record(&body));
            at += len;
        }
        prop_assert_eq!(found, records);
    }

    #[test]
    fn corrupt_record_is_an_error(record in record()) {
        let mut bytes = Vec::new();
        super::record::encode_record(&mut bytes, &record);
        let bytes = Bytes::from(bytes);
        assert_detects_corruption(&bytes, |bytes| {
            let whole = Bytes::copy_from_slice(bytes);
            decode_record(&whole).map(|(view, _)| view.to_record(&whole))
        });
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = decode_record(&bytes);
        let _ = Summary::decode(&bytes);
        let run = Run { page_crc: crc32fast::hash(&bytes), ..summary().0.0[&ShardId::new(5)].runs[0] };
        let _ = decode_page(&bytes, &run);
    }
}

#[test]
fn frame_with_borrowed_payloads_equals_the_copied_frame() {
    let id = EntryId { index: Index::new(1), term: Term::new(1) };
    let records = [20_000, 0, 10, 8192, 9001].map(|bytes: usize| Record::Entry {
        shard: ShardId::new(1),
        id,
        payload: (0..=250).cycle().take(bytes).collect(),
    });
    let mut buffer = vec![9; 100];
    let mut body = Vec::new();
    let mut encoder = FrameEncoder::new(&mut buffer);
    for record in &records {
        encoder.push(record);
        super::record::encode_record(&mut body, record);
    }
    let (header, slices) = encoder.finish(5, 4, SEGMENT, BLOCK);
    assert_eq!((header.length as usize, header.records, header.body_crc), (body.len(), 5, body_crc(&body)));
    let mut expected = [&header.encode(SEGMENT, BLOCK)[..], &body].concat();
    expected.resize(header.size().try_into().unwrap(), 0);
    assert!(slices.iter().flat_map(|slice| slice.iter()).eq(&expected));
    let is_borrowed =
        |record: &Record| slices.iter().any(|slice| slice.as_ptr() == record.payload().as_ptr());
    assert_eq!(records.each_ref().map(is_borrowed), [true, false, false, true, true]);
}
