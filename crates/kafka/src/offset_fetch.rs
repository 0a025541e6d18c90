//! OffsetFetch requests: reading a group's offsets, and choosing the errors after which a client asks again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_streams::topics::past::View;
use duramen_types::StreamName;

use super::connection::{Authorize, Requester};
use super::coordinator::OpenGroup;
use super::{ErrorCode, FetchedOffset, Isolation, Kafka, KafkaResult, MemberRef, Quirk, TopicPartition};

/// The delay of a response that has only postponed offsets, because librdkafka repeats the request at once.
const POSTPONED_OFFSETS_DELAY: Duration = Duration::from_millis(250);

/// A group's offsets by topic and partition.
pub type Offsets<T> = BTreeMap<String, BTreeMap<i32, KafkaResult<Option<T>>>>;

#[derive(Debug)]
pub struct OffsetFetch<'a> {
    pub requester: Requester<'a>,
    /// The member that has sent the request, from version 9 on.
    pub member: Option<MemberRef<'a>>,
    /// The partitions to read, or `None` for all in which the group has an offset.
    pub wanted: Option<BTreeSet<TopicPartition<'a>>>,
    pub isolation: Isolation,
}

impl OffsetFetch<'_> {
    /// Reads the offsets. A wanted partition must pass `authorize`, and a stored offset is omitted unless its topic passes `may_list`.
    pub async fn read(
        &self,
        view: &View,
        group: &OpenGroup<'_>,
        authorize: &Authorize<'_>,
        may_list: &(dyn Fn(&StreamName) -> bool + Sync),
    ) -> KafkaResult<Offsets<FetchedOffset>> {
        let Kafka { directory, offsets: stored, restart_watch, .. } = self.requester.kafka;
        if let Some(member) = self.member {
            group.check_offset_fetch(member).await?;
        }
        let may_postpone = view.is_live()
            && self.member.is_some()
            && self.requester.connection.quirks.has(Quirk::PostponeOffsets);
        let mut offsets = Offsets::new();
        let mut allowed = Vec::new();
        let mut has_postponed = false;
        for named in self.wanted.iter().flatten() {
            let result = match authorize(*named) {
                Ok(partition) if may_postpone && directory.lacks_majority(&partition.stream) => {
                    has_postponed = true;
                    Err(ErrorCode::StaleMemberEpoch.with("the partition's shard has no majority"))
                }
                partition => partition.map(|partition| allowed.push(partition)),
            };
            offsets.entry(named.topic.to_owned()).or_default().insert(named.index, result.map(|()| None));
        }
        if has_postponed && allowed.is_empty() {
            tokio::time::sleep(POSTPONED_OFFSETS_DELAY).await;
        }
        let mut unusable = BTreeSet::from_iter(allowed.iter().map(|partition| partition.stream.clone()));
        let partitions = if self.wanted.is_some() { Some(allowed) } else { None };
        for (partition, offset) in stored.fetch(view, group, partitions, self.isolation).await? {
            if !offset.as_ref().is_ok_and(|offset| offset.is_trimmed) {
                unusable.remove(&partition.stream);
            }
            if may_list(&partition.topic.name) {
                offsets
                    .entry(partition.topic.name.into())
                    .or_default()
                    .insert(partition.index.cast_signed(), offset.map(Some));
            }
        }
        let sender = self.requester.sender();
        restart_watch.resume_points.expect_resets(&group.key.id, &sender, unusable.into_iter());
        Ok(offsets)
    }

    /// Applies [`Quirk::UnstableWhileLoading`] to the result of opening the group and reading its offsets.
    pub fn finish(self, result: KafkaResult<Offsets<FetchedOffset>>) -> KafkaResult<Offsets<FetchedOffset>> {
        let is_loading =
            result.as_ref().is_err_and(|error| error.code == ErrorCode::CoordinatorLoadInProgress);
        let needs_unstable = self.isolation == Isolation::ReadCommitted
            && self.requester.connection.quirks.has(Quirk::UnstableWhileLoading);
        if !is_loading || !needs_unstable {
            return result;
        }
        let Some(wanted) = self.wanted else { return result };
        let mut offsets = Offsets::new();
        for named in wanted {
            let unstable = Err(ErrorCode::UnstableOffsetCommit.into());
            offsets.entry(named.topic.to_owned()).or_default().insert(named.index, unstable);
        }
        Ok(offsets)
    }
}
