//! The Kafka port without an installed client. `tests/kafka` has the tests with real clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use duramen_tests::{NodeSettings, Tool, free_addresses};
use duramen_types::batch::{BatchBuilder, Limits, Options};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FetchRequest, GroupId, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest, RequestHeader,
    ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, HeaderVersion as _, Request};
use kafka_protocol::records::RecordBatchDecoder;

/// Every request of this test has this version.
const VERSION: i16 = 7;
const PARTITION: i32 = 2;

fn call<R: Request>(socket: &mut TcpStream, request: &R) -> Result<R::Response> {
    let mut frame = Vec::new();
    let header = RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(VERSION);
    header.encode(&mut frame, R::header_version(VERSION))?;
    request.encode(&mut frame, VERSION)?;
    socket.write_all(&u32::try_from(frame.len())?.to_be_bytes())?;
    socket.write_all(&frame)?;

    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut frame)?;
    let mut frame = Bytes::from(frame);
    ResponseHeader::decode(&mut frame, R::Response::header_version(VERSION))?;
    R::Response::decode(&mut frame, VERSION)
}

#[test]
fn undeleted_topic_has_its_records_and_group_offsets() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let [address] = free_addresses()?;
    let node = NodeSettings::in_directory(&scratch.path().join("data"))
        .archive_in_directory(&scratch.path().join("archive"))
        .set("listen.kafka", &address.to_string())
        .start()?;
    let ctl = |line| Tool::ctl(&node)?.line(line).succeed();
    ctl("stream create orders --partitions 3")?;
    let name = || TopicName("orders".into());
    let group = || GroupId("billing".into());
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(Duration::from_secs(60)))?;

    let mut batch = BatchBuilder::new(Limits::default());
    for value in ["first", "second"] {
        batch.push(0, None, Some(value.as_bytes()), [])?;
    }
    let records = Some(batch.finish(Options::default())?.into_bytes());
    let partition = PartitionProduceData::default().with_index(PARTITION).with_records(records);
    let topic = TopicProduceData::default().with_name(name()).with_partition_data(vec![partition]);
    let produce =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![topic]);
    assert_eq!(call(&mut socket, &produce)?.responses[0].partition_responses[0].error_code, 0);

    let partition =
        OffsetCommitRequestPartition::default().with_partition_index(PARTITION).with_committed_offset(1);
    let topic = OffsetCommitRequestTopic::default().with_name(name()).with_partitions(vec![partition]);
    let commit = OffsetCommitRequest::default().with_group_id(group()).with_topics(vec![topic]);
    assert_eq!(call(&mut socket, &commit)?.topics[0].partitions[0].error_code, 0);

    ctl("stream delete orders")?;
    ctl("stream restore orders")?;

    let topic = OffsetFetchRequestTopic::default().with_name(name()).with_partition_indexes(vec![PARTITION]);
    let offsets = OffsetFetchRequest::default().with_group_id(group()).with_topics(Some(vec![topic]));
    assert_eq!(call(&mut socket, &offsets)?.topics[0].partitions[0].committed_offset, 1);

    let partition = FetchPartition::default().with_partition(PARTITION).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(name()).with_partitions(vec![partition]);
    let fetched = call(&mut socket, &FetchRequest::default().with_topics(vec![topic]))?;
    let mut bytes = fetched.responses[0].partitions[0].records.clone().unwrap_or_default();
    let records = RecordBatchDecoder::decode(&mut bytes)?.records;
    let values: Vec<_> = records.into_iter().filter_map(|record| record.value).collect();
    assert_eq!(values, ["first", "second"]);
    Ok(())
}
