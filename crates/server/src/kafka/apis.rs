//! The supported APIs, with their versions and the layouts of their requests.

use std::ops::RangeInclusive;

use bytes::Bytes;
use duramen_types::kafka::layout::Field::{self, Blob, Fixed, Since, Structs, Text, Until, Values};
use kafka_protocol::messages::{self, ApiKey};
use kafka_protocol::protocol::Decodable as _;

use super::ProtocolError;

#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) key: ApiKey,
    pub(crate) name: &'static str,
    pub(super) versions: RangeInclusive<i16>,
    pub(super) layout: &'static [Field],
    /// Whether the codec accepts a body in a version. It consumes the body.
    pub(super) decodes: fn(&mut Bytes, i16) -> bool,
}

const TEXTS: Field = Values(&Text);
const INTEGERS: Field = Values(&Fixed(4));
/// Topic names, each with partition numbers.
const TOPICS: Field = Structs(&[Text, INTEGERS]);
const COMMIT_PARTITION: &[Field] = &[Fixed(12), Until(1, &Fixed(8)), Since(6, &Fixed(4)), Text];
const PENDING_PARTITION: &[Field] = &[Fixed(12), Since(2, &Fixed(4)), Text];
const FETCH_PARTITION: &[Field] =
    &[Fixed(16), Since(5, &Fixed(8)), Since(9, &Fixed(4)), Since(12, &Fixed(4))];

macro_rules! apis {
    ($($key:ident($request:ident) $versions:expr => $layout:expr;)+) => {
        pub(super) static APIS: &[Api] = &[$(Api {
            key: ApiKey::$key,
            name: stringify!($key),
            versions: $versions,
            layout: &$layout,
            decodes: |body, version| messages::$request::decode(body, version).is_ok(),
        }),+];
    };
}

// Keep the low versions, because older releases of librdkafka enable features by them.
apis! {
    Produce(ProduceRequest) 3..=12 => [Text, Fixed(6), Structs(&[Text, Structs(&[Fixed(4), Blob])])];
    Fetch(FetchRequest) 4..=12 =>
        [Fixed(17), Since(7, &Fixed(8)), Structs(&[Text, Structs(FETCH_PARTITION)]), Since(7, &TOPICS), Since(11, &Text)];
    ListOffsets(ListOffsetsRequest) 1..=7 =>
        [Fixed(4), Since(2, &Fixed(1)), Structs(&[Text, Structs(&[Fixed(12), Since(4, &Fixed(4))])])];
    Metadata(MetadataRequest) 0..=12 =>
        [Structs(&[Since(10, &Fixed(16)), Text]), Since(4, &Fixed(1)), Since(8, &Until(10, &Fixed(1))), Since(8, &Fixed(1))];
    OffsetCommit(OffsetCommitRequest) 1..=9 =>
        [Text, Fixed(4), Text, Since(7, &Text), Since(2, &Until(4, &Fixed(8))), Structs(&[Text, Structs(COMMIT_PARTITION)])];
    OffsetFetch(OffsetFetchRequest) 1..=9 =>
        [Until(7, &Text), Until(7, &TOPICS), Since(8, &Structs(&[Text, Since(9, &Text), Since(9, &Fixed(4)), TOPICS])), Since(7, &Fixed(1))];
    FindCoordinator(FindCoordinatorRequest) 0..=4 => [Until(3, &Text), Since(1, &Fixed(1)), Since(4, &TEXTS)];
    JoinGroup(JoinGroupRequest) 0..=9 =>
        [Text, Fixed(4), Since(1, &Fixed(4)), Text, Since(5, &Text), Text, Structs(&[Text, Blob]), Since(8, &Text)];
    Heartbeat(HeartbeatRequest) 0..=4 => [Text, Fixed(4), Text, Since(3, &Text)];
    LeaveGroup(LeaveGroupRequest) 0..=5 => [Text, Until(2, &Text), Since(3, &Structs(&[Text, Text, Since(5, &Text)]))];
    SyncGroup(SyncGroupRequest) 0..=5 =>
        [Text, Fixed(4), Text, Since(3, &Text), Since(5, &Text), Since(5, &Text), Structs(&[Text, Blob])];
    DescribeGroups(DescribeGroupsRequest) 0..=5 => [TEXTS, Since(3, &Fixed(1))];
    ListGroups(ListGroupsRequest) 0..=5 => [Since(4, &TEXTS), Since(5, &TEXTS)];
    SaslHandshake(SaslHandshakeRequest) 0..=1 => [Text];
    ApiVersions(ApiVersionsRequest) 0..=4 => [Since(3, &Text), Since(3, &Text)];
    CreateTopics(CreateTopicsRequest) 2..=7 =>
        [Structs(&[Text, Fixed(6), Structs(&[Fixed(4), INTEGERS]), Structs(&[Text, Text])]), Fixed(5)];
    DeleteTopics(DeleteTopicsRequest) 1..=6 => [Since(6, &Structs(&[Text, Fixed(16)])), Until(5, &TEXTS), Fixed(4)];
    DeleteRecords(DeleteRecordsRequest) 0..=2 => [Structs(&[Text, Structs(&[Fixed(12)])]), Fixed(4)];
    InitProducerId(InitProducerIdRequest) 0..=5 => [Text, Fixed(4), Since(3, &Fixed(10))];
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest) 2..=4 => [Since(3, &Fixed(4)), Structs(&[Text, Structs(&[Fixed(12)])])];
    AddPartitionsToTxn(AddPartitionsToTxnRequest) 0..=3 => [Text, Fixed(10), TOPICS];
    AddOffsetsToTxn(AddOffsetsToTxnRequest) 0..=4 => [Text, Fixed(10), Text];
    EndTxn(EndTxnRequest) 0..=5 => [Text, Fixed(11)];
    WriteTxnMarkers(WriteTxnMarkersRequest) 1..=1 => [Structs(&[Fixed(11), TOPICS, Fixed(4)])];
    TxnOffsetCommit(TxnOffsetCommitRequest) 0..=5 =>
        [Text, Text, Fixed(10), Since(3, &Fixed(4)), Since(3, &Text), Since(3, &Text), Structs(&[Text, Structs(PENDING_PARTITION)])];
    DescribeConfigs(DescribeConfigsRequest) 1..=4 => [Structs(&[Fixed(1), Text, TEXTS]), Fixed(1), Since(3, &Fixed(1))];
    AlterConfigs(AlterConfigsRequest) 0..=2 => [Structs(&[Fixed(1), Text, Structs(&[Text, Text])]), Fixed(1)];
    DescribeLogDirs(DescribeLogDirsRequest) 1..=4 => [TOPICS];
    SaslAuthenticate(SaslAuthenticateRequest) 0..=2 => [Blob];
    CreatePartitions(CreatePartitionsRequest) 0..=3 => [Structs(&[Text, Fixed(4), Structs(&[INTEGERS])]), Fixed(5)];
    DeleteGroups(DeleteGroupsRequest) 0..=2 => [TEXTS];
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest) 0..=1 =>
        [Structs(&[Fixed(1), Text, Structs(&[Text, Fixed(1), Text])]), Fixed(1)];
    OffsetDelete(OffsetDeleteRequest) 0..=0 => [Text, TOPICS];
    DescribeCluster(DescribeClusterRequest) 0..=1 => [Fixed(1), Since(1, &Fixed(1))];
    DescribeProducers(DescribeProducersRequest) 0..=0 => [TOPICS];
    DescribeTransactions(DescribeTransactionsRequest) 0..=0 => [TEXTS];
    ListTransactions(ListTransactionsRequest) 0..=2 => [TEXTS, Values(&Fixed(8)), Since(1, &Fixed(8)), Since(2, &Text)];
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest) 0..=1 =>
        [Text, Text, Fixed(4), Text, Text, Fixed(4), TEXTS, Since(1, &Text), Text, Structs(&[Fixed(16), INTEGERS])];
    ConsumerGroupDescribe(ConsumerGroupDescribeRequest) 0..=1 => [TEXTS, Fixed(1)];
}

impl Api {
    /// The API and the version that the first bytes of a request name. ApiVersions may have any version, because it negotiates them.
    pub(crate) fn of(start: [u8; 4]) -> Result<(&'static Self, i16), ProtocolError> {
        let key = i16::from_be_bytes([start[0], start[1]]);
        let version = i16::from_be_bytes([start[2], start[3]]);
        let found = APIS.iter().find(|api| {
            api.key as i16 == key && (api.versions.contains(&version) || api.key == ApiKey::ApiVersions)
        });
        found.map(|api| (api, version)).ok_or(ProtocolError::Unsupported { key, version })
    }

    /// Whether a client may use it before it has authenticated.
    pub(crate) const fn is_handshake(&self) -> bool {
        matches!(self.key, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
    }
}
