//! The Kafka port without an installed client. `tests/kafka` has the tests with real clients.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use duramen_tests::{NodeProcess, NodeSettings, Tool, free_addresses};
use duramen_types::batch::{BatchBuilder, Limits, Options};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    CreateTopicsRequest, FetchRequest, GroupId, JoinGroupRequest, MetadataRequest, OffsetCommitRequest,
    OffsetFetchRequest, ProduceRequest, RequestHeader, ResponseHeader, SaslAuthenticateRequest,
    SaslHandshakeRequest, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, HeaderVersion as _, Request};
use kafka_protocol::records::RecordBatchDecoder;
use serde_json::Value;

const PARTITION: i32 = 2;
const TOPIC: &str = "orders";
const GROUP: &str = "billing";

struct Connection {
    socket: TcpStream,
    client_id: String,
}

impl Connection {
    /// Signs in to the default tenant with the node's bootstrap token.
    fn open(node: &NodeProcess, address: SocketAddr, client_id: &str) -> Result<Self> {
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        let mut connection = Self { socket, client_id: client_id.to_owned() };
        connection.call(1, &SaslHandshakeRequest::default().with_mechanism("PLAIN".into()))?;
        let credentials = format!("\0default\0{}", node.first_token());
        let signed_in =
            connection.call(1, &SaslAuthenticateRequest::default().with_auth_bytes(credentials.into()))?;
        assert_eq!(signed_in.error_code, 0);
        Ok(connection)
    }

    fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let mut frame = Vec::new();
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_client_id(Some(self.client_id.clone().into()));
        header.encode(&mut frame, R::header_version(version))?;
        request.encode(&mut frame, version)?;
        self.socket.write_all(&u32::try_from(frame.len())?.to_be_bytes())?;
        self.socket.write_all(&frame)?;

        let mut length = [0; 4];
        self.socket.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.socket.read_exact(&mut frame)?;
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version))?;
        R::Response::decode(&mut frame, version)
    }

    fn create_topic(&mut self, partitions: i32) -> Result<()> {
        let topic = CreatableTopic::default()
            .with_name(name())
            .with_num_partitions(partitions)
            .with_replication_factor(1);
        let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
        assert_eq!(self.call(7, &create)?.topics[0].error_code, 0);
        Ok(())
    }

    fn partition_count(&mut self) -> Result<usize> {
        let topic = MetadataRequestTopic::default().with_name(Some(name()));
        Ok(self.call(7, &MetadataRequest::default().with_topics(Some(vec![topic])))?.topics[0]
            .partitions
            .len())
    }

    fn produce(&mut self, partition: i32, values: &[&str]) -> Result<()> {
        let mut batch = BatchBuilder::new(Limits::default());
        for value in values {
            batch.push(0, None, Some(value.as_bytes()), [])?;
        }
        let records = Some(batch.finish(Options::default())?.into_bytes());
        let partition = PartitionProduceData::default().with_index(partition).with_records(records);
        let topic = TopicProduceData::default().with_name(name()).with_partition_data(vec![partition]);
        let produce =
            ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![topic]);
        assert_eq!(self.call(7, &produce)?.responses[0].partition_responses[0].error_code, 0);
        Ok(())
    }

    fn values(&mut self, partition: i32) -> Result<Vec<Bytes>> {
        let partition = FetchPartition::default().with_partition(partition).with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic(name()).with_partitions(vec![partition]);
        let fetched = self.call(7, &FetchRequest::default().with_topics(vec![topic]))?;
        assert_eq!(fetched.responses[0].partitions[0].error_code, 0);
        let mut bytes = fetched.responses[0].partitions[0].records.clone().unwrap_or_default();
        let records = RecordBatchDecoder::decode_all(&mut bytes)?.into_iter().flat_map(|batch| batch.records);
        Ok(records.filter_map(|record| record.value).collect())
    }

    /// Joins the group as its only member, and commits `offset` for [`PARTITION`].
    fn join_and_commit(&mut self, offset: i64) -> Result<()> {
        let protocol = JoinGroupRequestProtocol::default().with_name("range".into());
        let join = JoinGroupRequest::default()
            .with_group_id(group())
            .with_session_timeout_ms(60_000)
            .with_rebalance_timeout_ms(60_000)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);
        let joined = self.call(3, &join)?;
        assert_eq!((joined.error_code, &joined.leader), (0, &joined.member_id));
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment("all".into());
        let sync = SyncGroupRequest::default()
            .with_group_id(group())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(vec![assignment]);
        assert_eq!(self.call(3, &sync)?.assignment, "all");

        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(PARTITION)
            .with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default().with_name(name()).with_partitions(vec![partition]);
        let commit = OffsetCommitRequest::default()
            .with_group_id(group())
            .with_generation_id_or_member_epoch(joined.generation_id)
            .with_member_id(joined.member_id)
            .with_topics(vec![topic]);
        assert_eq!(self.call(7, &commit)?.topics[0].partitions[0].error_code, 0);
        Ok(())
    }

    fn committed_offset(&mut self) -> Result<i64> {
        let topic =
            OffsetFetchRequestTopic::default().with_name(name()).with_partition_indexes(vec![PARTITION]);
        let offsets = OffsetFetchRequest::default().with_group_id(group()).with_topics(Some(vec![topic]));
        Ok(self.call(7, &offsets)?.topics[0].partitions[0].committed_offset)
    }
}

fn name() -> TopicName {
    TopicName(TOPIC.into())
}

fn group() -> GroupId {
    GroupId(GROUP.into())
}

#[test]
fn recreated_topic_is_undeleted_with_its_records_and_offsets() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let [address] = free_addresses()?;
    let node = NodeSettings::in_directory(&scratch.path().join("data"))
        .archive_in_directory(&scratch.path().join("archive"))
        .set("listen.kafka", &address.to_string())
        .set("access.tokens", "require")
        .start()?;
    let ctl = |line| Tool::ctl(&node)?.line(line).succeed();
    let mut client = Connection::open(&node, address, "shop")?;
    client.create_topic(3)?;
    client.produce(PARTITION, &["first", "second"])?;
    client.join_and_commit(1)?;
    let point: Value = serde_json::from_str(&ctl("restore-point create good --json")?)?;
    let good = point["time"].as_str().context("it has a time")?.replace(['-', ':'], "");

    ctl("stream delete orders")?;
    client.create_topic(1)?;
    client.produce(0, &["new"])?;
    assert_eq!(client.partition_count()?, 1);
    let mut past = Connection::open(&node, address, &format!("as-of-{good}"))?;
    assert_eq!(past.values(PARTITION)?, ["first", "second"]);

    ctl("stream restore orders --keep-new")?;
    assert_eq!(client.partition_count()?, 3);
    assert_eq!(client.committed_offset()?, 1);
    assert_eq!(client.values(PARTITION)?[..2], ["first", "second"]);
    let mut all = (0..3).map(|partition| client.values(partition)).collect::<Result<Vec<_>>>()?.concat();
    all.sort();
    assert_eq!(all, ["first", "new", "second"]);
    Ok(())
}
