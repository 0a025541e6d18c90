//! The requests of the consumer protocol of KIP-848.

use duramen_kafka::{ConsumerGroupDescription, ConsumerHeartbeat, HeartbeatReply};
use duramen_streams::topics::excerpts::Freshness;
use duramen_streams::topics::{ErrorCode, KafkaResult};
use duramen_types::FeatureLevel;

use super::{Admin, Client, Read};

impl Client<'_> {
    pub async fn consumer_heartbeat(
        &self,
        name: &str,
        request: ConsumerHeartbeat,
    ) -> KafkaResult<HeartbeatReply> {
        let level = self.kafka().directory.local.shards.meta().view.level();
        let supported = level.require(FeatureLevel::CONSUMER_PROTOCOL);
        supported.map_err(|error| {
            ErrorCode::UnsupportedVersion.with(format!("{error}; until then, set group.protocol=classic"))
        })?;
        request.validate()?;
        let (view, group) = self.group(&[Read], name).await?;
        let mut subscription = if request.is_joining() {
            self.count_operation().await;
            Default::default()
        } else {
            group.subscription_of(&request.member_id).await?
        };
        if let Some(names) = &request.topics {
            // An invalid name selects nothing, like that of a missing topic.
            let topics = names.iter().map(|name| self.topic(&[Read], name).map(|topic| topic.name));
            let valid = topics
                .filter(|topic| !topic.as_ref().is_err_and(|error| error.code == ErrorCode::InvalidTopic));
            subscription.names = valid.collect::<KafkaResult<_>>()?;
        }
        subscription.pattern = request.pattern.clone().unwrap_or(subscription.pattern);

        let tenant = &self.session.tenant;
        let known = subscription.topics.clone();
        let freshness = if request.topics.is_some() { Freshness::Latest } else { Freshness::Known };
        let may_read = |topic: &_| self.session.guard.may_list(tenant, topic);
        self.kafka().matcher.resolve(&view, tenant, &mut subscription, freshness, may_read).await?;
        let added = subscription.topics.keys().filter(|topic| !known.contains_key(*topic)).cloned().collect();
        group.consumer_heartbeat(request, subscription, added, self.requester().sender()).await
    }

    /// Describes a group of the consumer protocol.
    ///
    /// Fails with [`ErrorCode::GroupIdNotFound`] unless the group has members of this protocol. Clients then ask for a classic group.
    pub async fn describe_consumer_group(&self, name: &str) -> KafkaResult<ConsumerGroupDescription> {
        let (_, group) = self.group(&[Read, Admin], name).await?;
        let found = group.step(|group, _| group.consumer().map(|group| group.describe())).await?;
        found.map_err(|_| {
            ErrorCode::GroupIdNotFound.with("the group has no members that use the consumer protocol")
        })
    }
}
