//! Consumer groups and their offsets. A token that is limited to some streams may use a group only if it covers all of the group's topics.

use std::collections::{BTreeMap, BTreeSet};

use duramen_kafka::coordinator::{GroupKey, OpenGroup};
use duramen_kafka::offset_fetch::OffsetFetch;
use duramen_kafka::{
    Assigned, Broker, FetchedOffset, GroupState, GroupSummary, Isolation, JoinOutcome, JoinRequest,
    MemberRef, OffsetCommit, SyncRequest, member_requests,
};
use duramen_state::Selection;
use duramen_streams::topics::consumers::subscribed_topics;
use duramen_streams::topics::excerpts::Freshness;
use duramen_streams::topics::past::View;
use duramen_streams::topics::{ErrorCode, KafkaError, KafkaResult};
use duramen_types::kafka::{CommittedOffset, GroupId, Membership};
use duramen_types::{CursorName, HybridTime, StreamName};

use super::{Admin, Client, Entry, Read, Right, TopicPartition};

/// The results by topic and partition. Released signatures use this, so it must not name an alias of an internal crate.
type Offsets<T> = BTreeMap<String, BTreeMap<i32, KafkaResult<Option<T>>>>;

/// Converts an error about the client's rights or its point in time.
fn of_group(error: impl Into<KafkaError>) -> KafkaError {
    match error.into() {
        error if error.code == ErrorCode::TopicAuthorizationFailed => {
            error.recoded(ErrorCode::GroupAuthorizationFailed)
        }
        error => error.retried_as(ErrorCode::CoordinatorLoadInProgress),
    }
}

fn entry(action: &'static str, group: &str) -> Entry {
    Entry { cursor: CursorName::parse(group).ok().map(String::from), ..Entry::of(action) }
}

impl Client<'_> {
    pub(super) fn group_id(&self, rights: &[Right], name: &str) -> KafkaResult<GroupId> {
        self.session.guard.check_tenant(rights, &self.session.tenant).map_err(of_group)?;
        let name = CursorName::parse(name).map_err(|_| {
            ErrorCode::InvalidGroupId.with("a group id must have 1 to 255 bytes, without control characters")
        })?;
        Ok(GroupId { tenant: self.session.tenant.clone(), name })
    }

    fn check_covers(&self, topics: &BTreeSet<StreamName>) -> KafkaResult<()> {
        self.session.guard.check_group_topics(&self.session.tenant, topics).map_err(of_group)
    }

    pub(super) async fn group(&self, rights: &[Right], name: &str) -> KafkaResult<(View, OpenGroup<'_>)> {
        self.open_group(rights, name, false).await
    }

    async fn open_group(
        &self,
        rights: &[Right],
        name: &str,
        on_any_node: bool,
    ) -> KafkaResult<(View, OpenGroup<'_>)> {
        let id = self.group_id(rights, name)?;
        if !on_any_node {
            self.requester().note_request_to_coordinator(self.kafka().coordinator.shard(&id));
        }
        let view = self.view().await.map_err(of_group)?;
        let group = self.kafka().coordinator.open(GroupKey { id, as_of: self.as_of.clone()? });
        if !self.session.guard.is(|token| token.streams.is_none()) {
            match Box::pin(group.subscriptions()).await {
                Ok(subscribed) => self.check_covers(&subscribed)?,
                // Another node only serves offsets, and checks each of their topics.
                Err(_) if on_any_node => {}
                Err(error) => return Err(error),
            }
            group.stored(&view, |stored| self.check_covers(&stored.topics)).transpose()?;
        }
        Ok((view, group))
    }

    pub fn find_coordinators(&self, names: &[&str]) -> Vec<KafkaResult<Broker>> {
        let cluster = self.cluster();
        let find = |name: &&str| {
            let shard = self.kafka().coordinator.shard(&self.group_id(&[Read, Admin], name)?);
            Ok(cluster.leader_of(shard).ok_or(ErrorCode::CoordinatorNotAvailable)?.clone())
        };
        names.iter().map(find).collect()
    }

    /// Waits until the group's next generation begins. The member's client id and host are filled in.
    pub async fn join_group(&self, name: &str, request: JoinRequest) -> KafkaResult<JoinOutcome> {
        let (_, group) = self.group(&[Read], name).await?;
        self.check_covers(&subscribed_topics(&request.protocol_type, [&request.member]))?;
        self.count_operation().await;
        member_requests::join(self.requester(), &group, request).await
    }

    /// Waits until the generation's assignments are stored.
    pub async fn sync_group(
        &self,
        name: &str,
        member: MemberRef<'_>,
        request: SyncRequest,
    ) -> KafkaResult<Assigned> {
        let (_, group) = self.group(&[Read], name).await?;
        member_requests::sync(self.requester(), &group, member, request).await
    }

    pub async fn heartbeat(&self, name: &str, member: MemberRef<'_>) -> KafkaResult<()> {
        self.group(&[Read], name).await?.1.heartbeat(member).await
    }

    /// Removes members, each given by its id and its instance id.
    pub async fn leave_group(
        &self,
        name: &str,
        members: &[(&str, Option<&str>)],
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        let (_, group) = self.group(&[Read, Admin], name).await?;
        group
            .step(|group, now| {
                members.iter().map(|(id, instance)| Ok(group.leave(id, *instance, now)?)).collect()
            })
            .await
    }

    pub async fn commit_offsets(
        &self,
        name: &str,
        member: MemberRef<'_>,
        offsets: Vec<(TopicPartition<'_>, OffsetCommit)>,
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        self.count_operation().await;
        let (view, group) = self.group(&[Read], name).await?;
        let items = self.items(&[Read], offsets);
        member_requests::commit(self.requester(), &view, &group, member, items).await
    }

    /// The group's offsets in the `wanted` partitions, or else all of its offsets.
    pub async fn fetch_offsets(
        &self,
        name: &str,
        wanted: Option<BTreeSet<TopicPartition<'_>>>,
    ) -> KafkaResult<Offsets<CommittedOffset>> {
        let without_epoch = |(index, result): (i32, KafkaResult<Option<FetchedOffset>>)| {
            (index, result.map(|found| found.map(|found| found.committed)))
        };
        let topics =
            self.fetch_offsets_with_epochs(name, wanted, Isolation::ReadUncommitted).await?.into_iter();
        Ok(topics
            .map(|(topic, partitions)| (topic, partitions.into_iter().map(without_epoch).collect()))
            .collect())
    }

    /// Like [`Self::fetch_offsets`], with the leader epochs from which a consumer can detect a later restore.
    ///
    /// With [`Isolation::ReadCommitted`], a partition fails while a transaction is moving its offset.
    pub async fn fetch_offsets_with_epochs(
        &self,
        name: &str,
        wanted: Option<BTreeSet<TopicPartition<'_>>>,
        isolation: Isolation,
    ) -> KafkaResult<Offsets<FetchedOffset>> {
        self.fetch_offsets_as(name, None, wanted, isolation).await
    }

    /// Like [`Self::fetch_offsets_with_epochs`]. From version 9 on, a request has a `member`, whose epoch is negative if it is none.
    #[doc(hidden)]
    pub async fn fetch_offsets_as(
        &self,
        name: &str,
        member: Option<MemberRef<'_>>,
        wanted: Option<BTreeSet<TopicPartition<'_>>>,
        isolation: Isolation,
    ) -> KafkaResult<Offsets<FetchedOffset>> {
        let request = OffsetFetch { requester: self.requester(), member, wanted, isolation };
        let result = self.read_offsets(name, &request).await;
        request.finish(result)
    }

    async fn read_offsets(
        &self,
        name: &str,
        request: &OffsetFetch<'_>,
    ) -> KafkaResult<Offsets<FetchedOffset>> {
        let (view, group) = self.open_group(&[Read, Admin], name, true).await?;
        let authorize = |named: TopicPartition<'_>| self.partition(&[Read, Admin], named);
        let may_list = |topic: &StreamName| self.session.guard.may_list(&self.session.tenant, topic);
        request.read(&view, &group, &authorize, &may_list).await
    }

    /// A group's state and members, or `None` if the group doesn't exist.
    pub async fn describe_group(&self, name: &str) -> KafkaResult<Option<(GroupState, Membership)>> {
        let (view, group) = self.group(&[Read, Admin], name).await?;
        group.describe(&view).await
    }

    /// The groups that this node coordinates. Fails while a shard has no leader, because no node would list that shard's groups.
    pub async fn list_groups(&self) -> KafkaResult<Vec<GroupSummary>> {
        self.session.guard.check_tenant(&[Read, Admin], &self.session.tenant).map_err(of_group)?;
        let view = self.view().await.map_err(of_group)?;
        let directory = &self.kafka().directory;
        for shard in if view.is_live() { directory.local.shards.route_data_shards() } else { Vec::new() } {
            directory.read(&shard, &Selection::Header, Freshness::Latest).await.map_err(of_group)?;
        }
        let mut groups = self.kafka().coordinator.list(&view, self.as_of.clone()?);
        groups.retain(|group| {
            group.id.tenant == self.session.tenant && self.check_covers(&group.topics).is_ok()
        });
        Ok(groups)
    }

    pub async fn delete_group(&self, name: &str) -> KafkaResult<()> {
        self.check_writable().map_err(of_group)?;
        let delete = async {
            self.kafka().offsets.delete_group(&self.group(&[Admin], name).await?.1, HybridTime::MAX).await
        };
        self.audited(entry("delete_group", name), delete, |is_deleted| *is_deleted).await.map(drop)
    }

    pub async fn delete_offsets(
        &self,
        name: &str,
        partitions: Vec<(TopicPartition<'_>, ())>,
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        self.check_writable().map_err(of_group)?;
        let items = self.items(&[Admin], partitions);
        let streams: Vec<_> =
            items.iter().flatten().take(100).map(|(partition, ())| partition.stream.name.as_str()).collect();
        let entry =
            Entry { detail: Some(format!("streams={}", streams.join(","))), ..entry("delete_offsets", name) };
        let delete =
            async { self.kafka().offsets.delete_offsets(&self.group(&[Admin], name).await?.1, items).await };
        self.audited(entry, delete, |_| true).await
    }
}
