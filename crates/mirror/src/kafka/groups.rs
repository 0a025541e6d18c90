//! Consumer groups and their offsets.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Buf as _;
use duramen_types::StreamName;
use duramen_types::kafka::CommittedOffset;
use futures::future::try_join_all;
use futures::{StreamExt as _, stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    DescribeGroupsRequest, FindCoordinatorRequest, GroupId, ListGroupsRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};

use super::metadata::address;
use super::{Kafka, Metadata, Partition, by_topic, check, offset, omitted, text};
use crate::{Error, Result};

const CONCURRENT_GROUPS: usize = 8;

pub(crate) type GroupOffsets = BTreeMap<Partition, CommittedOffset>;

#[derive(Debug)]
pub(crate) struct Group<'a> {
    kafka: &'a Kafka,
    pub(crate) name: String,
    coordinator: String,
    /// The group's state according to the list of groups. It is empty if the group was not listed, or was listed without a state.
    state: String,
    /// Whether this is a share group, whose progress is not stored as offsets. Only the list of groups reports that.
    pub(crate) is_share_group: bool,
}

/// Asks every broker, because each one knows only the groups that it coordinates.
pub(crate) async fn list<'a>(kafka: &'a Kafka, metadata: &Metadata) -> Result<Vec<Group<'a>>> {
    if metadata
        .topics
        .get("__consumer_offsets")
        .is_some_and(|topic| topic.as_ref().is_ok_and(|topic| topic.leaders.contains(&None)))
    {
        return Err(Error::NotReady(
            "some groups have no coordinator, because __consumer_offsets is partly offline".to_owned(),
        ));
    }
    let list_at = async |address: &String| {
        let response = kafka.call(address, &ListGroupsRequest::default()).await?;
        check(response.error_code, None, format_args!("the request for the groups of {address}"))?;
        Ok::<_, Error>(Vec::from_iter(response.groups.iter().map(|listed| Group {
            kafka,
            name: listed.group_id.to_string(),
            coordinator: address.clone(),
            state: listed.group_state.to_string(),
            is_share_group: listed.protocol_type.as_str() == "share",
        })))
    };
    Ok(try_join_all(metadata.brokers.iter().map(list_at)).await?.into_iter().flatten().collect())
}

/// Returns one result for each group, in order.
pub(crate) async fn offsets_of(groups: &[Group<'_>]) -> Vec<Result<GroupOffsets>> {
    stream::iter(groups).map(Group::offsets).buffered(CONCURRENT_GROUPS).collect().await
}

impl<'a> Group<'a> {
    /// Looks up the coordinator of a group. The group need not exist.
    pub(crate) async fn find(kafka: &'a Kafka, metadata: &Metadata, name: &str) -> Result<Self> {
        let found =
            kafka.call(&metadata.origin, &FindCoordinatorRequest::default().with_key(text(name))).await?;
        check(found.error_code, None, format_args!("the request for the coordinator of group {name:?}"))?;
        Ok(Self {
            kafka,
            name: name.to_owned(),
            coordinator: address(&found.host, found.port),
            state: String::new(),
            is_share_group: false,
        })
    }

    fn id(&self) -> GroupId {
        GroupId(text(&self.name))
    }

    fn check(&self, code: i16, what: &str) -> Result {
        check(code, None, format_args!("{what} of group {:?}", self.name))
    }

    pub(crate) async fn offsets(&self) -> Result<GroupOffsets> {
        const WHAT: &str = "the request for the offsets";
        let request = OffsetFetchRequest::default().with_group_id(self.id()).with_topics(None);
        let response = self.kafka.call(&self.coordinator, &request).await?;
        if response.error_code != ResponseError::GroupIdNotFound.code() {
            self.check(response.error_code, WHAT)?;
        }
        let mut offsets = GroupOffsets::new();
        for topic in response.topics {
            for item in topic.partitions {
                self.check(item.error_code, WHAT)?;
                let metadata = item.metadata.as_deref().unwrap_or_default().to_owned();
                let committed =
                    offset(item.committed_offset).map(|offset| CommittedOffset { offset, metadata });
                offsets.extend(Partition::parse(&topic.name, item.partition_index).zip(committed));
            }
        }
        Ok(offsets)
    }

    /// Whether a listed group has members. Only the list has the state of a group that uses the consumer protocol, and old brokers list no
    /// state.
    pub(crate) async fn has_members(&self) -> Result<bool> {
        if !self.state.is_empty() {
            return Ok(!matches!(self.state.as_str(), "Empty" | "Dead"));
        }
        Ok(!self.describe().await?.members.is_empty())
    }

    /// Whether a member has subscribed to one of the topics. That is unknown during a rebalance, and with the consumer protocol.
    pub(crate) async fn reads_any(&self, topics: &BTreeSet<StreamName>) -> Result<Option<bool>> {
        let group = self.describe().await?;
        if !matches!(group.protocol_type.as_str(), "" | "consumer") {
            return Ok(Some(false));
        }
        let found: Option<Vec<_>> =
            group.members.iter().map(|member| subscribes_to_any(&member.member_metadata, topics)).collect();
        Ok(found.filter(|found| !found.is_empty()).map(|found| found.contains(&true)))
    }

    async fn describe(&self) -> Result<DescribedGroup> {
        let request = DescribeGroupsRequest::default().with_groups(vec![self.id()]);
        let group = self
            .kafka
            .call(&self.coordinator, &request)
            .await?
            .groups
            .pop()
            .ok_or_else(|| omitted("the group"))?;
        self.check(group.error_code, "the description").map(|()| group)
    }

    /// Commits the offsets of a group without members, and reads them back.
    pub(crate) async fn commit(&self, offsets: &GroupOffsets) -> Result {
        let items = offsets.iter().map(|(partition, CommittedOffset { offset, metadata })| {
            let item = OffsetCommitRequestPartition::default().with_partition_index(partition.number());
            (
                partition,
                item.with_committed_offset(offset.get().cast_signed())
                    .with_committed_metadata(Some(text(metadata))),
            )
        });
        let topics = by_topic(items)
            .map(|(name, items)| OffsetCommitRequestTopic::default().with_name(name).with_partitions(items));
        let request = OffsetCommitRequest::default().with_group_id(self.id()).with_topics(topics.collect());
        for item in self
            .kafka
            .call(&self.coordinator, &request)
            .await?
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            if item.error_code == ResponseError::UnknownMemberId.code() {
                return Err(Error::rejected(
                    format!("group {:?} has members", self.name),
                    "stop its consumers, and repeat the command",
                ));
            }
            self.check(item.error_code, "the offsets")?;
        }
        let stored = self.offsets().await?;
        match offsets.iter().find(|(partition, committed)| stored.get(*partition) != Some(*committed)) {
            Some((partition, _)) => {
                Err(Error::NotReady(format!("group {:?} has not kept its offset in {partition}", self.name)))
            }
            None => Ok(()),
        }
    }
}

/// Every version of a subscription starts with its version and its topics.
fn subscribes_to_any(mut subscription: &[u8], topics: &BTreeSet<StreamName>) -> Option<bool> {
    subscription.try_get_u16().ok()?;
    for _ in 0..subscription.try_get_u32().ok()? {
        let length = usize::from(subscription.try_get_u16().ok()?);
        if topics.contains(str::from_utf8(subscription.split_off(..length)?).ok()?) {
            return Some(true);
        }
    }
    Some(false)
}
