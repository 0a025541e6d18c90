//! The requests that the client sends, with their versions and the layouts of their responses.
//!
//! Each range has a version of Kafka 4, and all but IncrementalAlterConfigs one of Kafka 2.2. None has a response with tagged fields that the codec knows, because the codec
//! ignores their stated size, and would then read counts that the layout hasn't checked.

use std::ops::RangeInclusive;

use bytes::Bytes;
use duramen_types::batch::FetchedBatch;
use duramen_types::kafka::layout::Field::{self, Blob, Fixed, Integers, Since, Structs, Text, Until, Values};
use duramen_types::kafka::layout::Walker;
use kafka_protocol::messages;
use kafka_protocol::protocol::{Decodable as _, HeaderVersion as _, Request};

pub(crate) trait Api: Request {
    const NAME: &str;
    const USED: RangeInclusive<i16>;
    const LAYOUT: &[Field];
}

/// An API that a command needs, with the versions that it can use.
pub(crate) struct Needed {
    pub(super) name: &'static str,
    pub(super) key: i16,
    pub(super) versions: RangeInclusive<i16>,
}

impl Needed {
    pub(crate) const fn of<R: Api>() -> Self {
        Self { name: R::NAME, key: R::KEY, versions: R::USED }
    }
}

type Decodes = fn(Bytes, i16) -> bool;

macro_rules! apis {
    ($($name:ident($request:ident) $versions:expr => $layout:expr;)+) => {
        $(impl Api for messages::$request {
            const NAME: &str = stringify!($name);
            const USED: RangeInclusive<i16> = $versions;
            const LAYOUT: &[Field] = &$layout;
        })+

        const ALL: &[(RangeInclusive<i16>, Decodes)] =
            &[$(($versions, |bytes, version| decode::<messages::$request>(&bytes, version).is_some())),+];
    };
}

const METADATA_TOPIC: &[Field] = &[
    Fixed(2),
    Text,
    Since(10, &Fixed(16)),
    Fixed(1),
    Structs(&[Fixed(14), Integers, Integers, Integers]),
    Since(8, &Fixed(4)),
];
const SETTING: &[Field] = &[Text, Text, Fixed(3), Structs(&[Text, Text, Fixed(1)])];

apis! {
    ApiVersions(ApiVersionsRequest) 0..=0 => [Fixed(2), Structs(&[Fixed(6)])];
    SaslHandshake(SaslHandshakeRequest) 1..=1 => [Fixed(2), Values(&Text)];
    SaslAuthenticate(SaslAuthenticateRequest) 1..=1 => [Fixed(2), Text, Blob, Fixed(8)];
    Metadata(MetadataRequest) 7..=12 =>
        [Fixed(4), Structs(&[Fixed(4), Text, Fixed(4), Text]), Text, Fixed(4), Structs(METADATA_TOPIC), Since(8, &Until(10, &Fixed(4)))];
    Fetch(FetchRequest) 10..=10 => [Fixed(10), Structs(&[Text, Structs(&[Fixed(30), Structs(&[Fixed(16)]), Blob])])];
    ListOffsets(ListOffsetsRequest) 4..=5 => [Fixed(4), Structs(&[Text, Structs(&[Fixed(26)])])];
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest) 2..=3 => [Fixed(4), Structs(&[Text, Structs(&[Fixed(18)])])];
    ListGroups(ListGroupsRequest) 2..=4 => [Fixed(6), Structs(&[Text, Text, Since(4, &Text)])];
    DescribeGroups(DescribeGroupsRequest) 2..=2 =>
        [Fixed(4), Structs(&[Fixed(2), Text, Text, Text, Text, Structs(&[Text, Text, Text, Blob, Blob])])];
    FindCoordinator(FindCoordinatorRequest) 2..=2 => [Fixed(6), Text, Fixed(4), Text, Fixed(4)];
    OffsetFetch(OffsetFetchRequest) 5..=5 => [Fixed(4), Structs(&[Text, Structs(&[Fixed(16), Text, Fixed(2)])]), Fixed(2)];
    OffsetCommit(OffsetCommitRequest) 6..=6 => [Fixed(4), Structs(&[Text, Structs(&[Fixed(6)])])];
    DescribeConfigs(DescribeConfigsRequest) 2..=2 => [Fixed(4), Structs(&[Fixed(2), Text, Fixed(1), Text, Structs(SETTING)])];
    AlterConfigs(AlterConfigsRequest) 1..=1 => [Fixed(4), Structs(&[Fixed(2), Text, Fixed(1), Text])];
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest) 0..=0 => [Fixed(4), Structs(&[Fixed(2), Text, Fixed(1), Text])];
    DescribeAcls(DescribeAclsRequest) 1..=1 =>
        [Fixed(6), Text, Structs(&[Fixed(1), Text, Fixed(1), Structs(&[Text, Text, Fixed(2)])])];
    CreateAcls(CreateAclsRequest) 1..=1 => [Fixed(4), Structs(&[Fixed(2), Text])];
    DeleteTopics(DeleteTopicsRequest) 3..=3 => [Fixed(4), Structs(&[Text, Fixed(2)])];
    CreateTopics(CreateTopicsRequest) 3..=4 => [Fixed(4), Structs(&[Text, Fixed(2), Text])];
    DeleteRecords(DeleteRecordsRequest) 1..=1 => [Fixed(4), Structs(&[Text, Structs(&[Fixed(14)])])];
    InitProducerId(InitProducerIdRequest) 1..=1 => [Fixed(16)];
    Produce(ProduceRequest) 7..=7 => [Structs(&[Text, Structs(&[Fixed(30)])]), Fixed(4)];
}

/// Decodes a response that starts after its correlation id. Its counts are checked first, so it allocates a bounded amount of memory.
pub(super) fn decode<R: Api>(frame: &Bytes, version: i16) -> Option<R::Response> {
    let mut walker =
        Walker { rest: frame, version, is_flexible: R::Response::header_version(version) >= 1, items: 0 };
    walker.structure(&[])?;
    let mut body = frame.slice_ref(walker.rest);
    walker.structure(R::LAYOUT)?;
    if !walker.rest.is_empty() {
        return None;
    }
    let response = R::Response::decode(&mut body, version).ok()?;
    body.is_empty().then_some(response)
}

/// For fuzzers: decodes the bytes as every response, and as fetched batches. Returns how many of those attempts have succeeded.
#[doc(hidden)]
pub fn decode_any_response(bytes: &[u8]) -> usize {
    let mut bytes = Bytes::copy_from_slice(bytes);
    let mut decoded = 0;
    for (versions, decodes) in ALL {
        decoded += versions.clone().filter(|version| decodes(bytes.clone(), *version)).count();
    }
    while let Ok(Some(batch)) = FetchedBatch::take(&mut bytes) {
        decoded += [batch.offsets.start, batch.offsets.start.next()]
            .iter()
            .filter(|from| batch.to_stored(**from).is_ok())
            .count();
    }
    decoded
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::list_groups_response::ListedGroup;
    use kafka_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
    use kafka_protocol::protocol::Encodable as _;
    use proptest::prelude::*;

    use super::*;

    /// Checks every version, and that a huge count at any position is an error instead of an allocation.
    fn check<R: Api>(response: &R::Response) {
        for version in R::USED {
            let mut bytes = vec![0; usize::from(R::Response::header_version(version) >= 1)];
            response.encode(&mut bytes, version).unwrap();
            assert!(decode::<R>(&bytes.clone().into(), version).is_some(), "{} {version}", R::NAME);
            for at in 0..bytes.len() {
                for count in [&[0x7f, 0xff, 0xff, 0xff][..], &[0xff, 0xff, 0xff, 0xff, 0x07]] {
                    decode::<R>(&[&bytes[..at], count, &bytes[at + 1..]].concat().into(), version);
                }
                assert!(decode::<R>(&bytes[..at].to_vec().into(), version).is_none());
            }
        }
    }

    #[test]
    fn layouts_fit_the_versions_that_only_old_brokers_use() {
        let partition = MetadataResponsePartition::default().with_replica_nodes(vec![1.into(), 2.into()]);
        let topic = MetadataResponseTopic::default().with_partitions(vec![partition]);
        let metadata = messages::MetadataResponse::default()
            .with_brokers(vec![Default::default()])
            .with_topics(vec![topic]);
        check::<messages::MetadataRequest>(&metadata);
        // Redpanda 25.3 has no later version.
        assert!(messages::ListOffsetsRequest::USED.contains(&4));
        let offsets = messages::list_offsets_response::ListOffsetsTopicResponse::default()
            .with_partitions(vec![Default::default()]);
        check::<messages::ListOffsetsRequest>(
            &messages::ListOffsetsResponse::default().with_topics(vec![offsets]),
        );
        check::<messages::ListGroupsRequest>(
            &messages::ListGroupsResponse::default().with_groups(vec![ListedGroup::default()]),
        );
        let group = messages::describe_groups_response::DescribedGroup::default()
            .with_members(vec![Default::default()]);
        check::<messages::DescribeGroupsRequest>(
            &messages::DescribeGroupsResponse::default().with_groups(vec![group]),
        );
    }

    proptest! {
        #[test]
        fn any_response_decodes_without_a_panic(bytes in prop::collection::vec(prop_oneof![8 => Just(0), 2 => 1..3_u8, 1 => any::<u8>()], 0..200)) {
            decode_any_response(&bytes);
        }
    }
}
