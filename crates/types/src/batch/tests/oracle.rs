//! Interoperability tests: `kafka-protocol` reads our batches and we read its batches, for every value that it can represent.

use bytes::BytesMut;
use kafka_protocol::records as kafka;
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;

use super::*;

const fn kafka_codec(codec: Codec) -> kafka::Compression {
    match codec {
        Codec::None => kafka::Compression::None,
        Codec::Gzip => kafka::Compression::Gzip,
        Codec::Snappy => kafka::Compression::Snappy,
        Codec::Lz4 => kafka::Compression::Lz4,
        Codec::Zstd => kafka::Compression::Zstd,
    }
}

// The `zstd` feature of `kafka-protocol` would compile the C library a second time, so these two functions call it instead.
fn their_encoding(records: &[kafka::Record], codec: Codec) -> Bytes {
    let compress = |plain: &mut BytesMut, out: &mut BytesMut, _| {
        out.extend_from_slice(&zstd::encode_all(&plain[..], 3)?);
        Ok(())
    };
    let compress = (codec == Codec::Zstd).then_some(compress);
    let options = kafka::RecordEncodeOptions { version: 2, compression: kafka_codec(codec) };
    let mut encoded = BytesMut::new();
    kafka::RecordBatchEncoder::encode_with_custom_compression(&mut encoded, records, &options, compress)
        .unwrap();
    encoded.freeze()
}

fn their_decoding(mut batch: Bytes, codec: Codec) -> kafka::RecordSet {
    let decompress = |compressed: &mut Bytes, _| Ok(Bytes::from(zstd::decode_all(&compressed[..])?));
    let decompress = (codec == Codec::Zstd).then_some(decompress);
    kafka::RecordBatchDecoder::decode_with_custom_compression(&mut batch, decompress).unwrap()
}

/// Header keys are unique, because `kafka-protocol` stores headers in a map.
fn any_record() -> impl Strategy<Value = Record> {
    let bytes = || option::of(vec(any::<u8>(), 0..200).prop_map(Bytes::from));
    let headers = btree_map("[a-zé]{0,4}", bytes(), 0..4);
    (bytes(), bytes(), headers, -1..2_000_000_000_000_i64).prop_map(|(key, value, headers, timestamp)| {
        Record { key, value, headers: headers.into_iter().collect(), timestamp }
    })
}

fn to_kafka(index: usize, record: &Record, producer: Option<Producer>) -> kafka::Record {
    let index = i32::try_from(index).unwrap();
    kafka::Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: producer.map_or(-1, |p| p.id.get().cast_signed()),
        producer_epoch: producer.map_or(-1, |p| p.epoch.cast_signed()),
        timestamp_type: kafka::TimestampType::Creation,
        offset: index.into(),
        sequence: producer.map_or(-1, |p| p.sequence.cast_signed()).wrapping_add(index),
        timestamp: record.timestamp,
        key: record.key.clone(),
        value: record.value.clone(),
        headers: record.headers.iter().map(|(key, value)| (key.clone().into(), value.clone())).collect(),
    }
}

proptest! {
    #[test]
    fn batches_round_trip_with_kafka_protocol(
        records in vec(any_record(), 1..12),
        compression in proptest::sample::select(&CODECS[..]),
        stamp in option::of((0..1_u64 << 62, 0..1_u16 << 15, 0..1_u32 << 30)),
    ) {
        let producer =
            stamp.map(|(id, epoch, sequence)| Producer { id: ProducerId::new(id), epoch, sequence });
        let theirs: Vec<kafka::Record> =
            records.iter().enumerate().map(|(index, record)| to_kafka(index, record, producer)).collect();

        let ours = build(&records, Options { compression, producer, arrival: None });
        let decoded = their_decoding(ours.bytes().clone(), compression);
        prop_assert_eq!(decoded.compression, kafka_codec(compression));
        prop_assert_eq!(&decoded.records, &theirs);

        let batch = check(their_encoding(&theirs, compression)).unwrap();
        prop_assert_eq!(read_all(&batch).unwrap(), records);
        prop_assert_eq!(batch.producer(), producer);
        prop_assert_eq!(batch.max_timestamp(), ours.max_timestamp());
        if compression == Codec::None && batch.base_timestamp() == ours.base_timestamp() {
            prop_assert_eq!(batch.bytes(), ours.bytes());
        }
    }
}

#[test]
fn kafka_protocol_reads_arrival_timestamps() {
    let stamped = sample(Codec::Gzip).stamp_arrival(99);
    let decoded = kafka::RecordBatchDecoder::decode(&mut stamped.into_bytes()).unwrap();
    assert!(decoded.records.iter().all(|record| record.timestamp_type == kafka::TimestampType::LogAppend));
}

#[test]
fn kafka_protocol_reads_served_base_offset() {
    let mut served = sample(Codec::Snappy).with_base_offset(Offset::new(500));
    let decoded = kafka::RecordBatchDecoder::decode(&mut served).unwrap();
    assert_eq!(decoded.records.iter().map(|record| record.offset).collect::<Vec<_>>(), [500, 501, 502]);
}

#[test]
fn kafka_protocol_still_collapses_repeated_header_keys() {
    let decoded = kafka::RecordBatchDecoder::decode(&mut sample(Codec::None).into_bytes()).unwrap();
    assert_eq!(decoded.records[0].headers.len(), 3, "if this changes, ADR 1 may be reconsidered");
}
