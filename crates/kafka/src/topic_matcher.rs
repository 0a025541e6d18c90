//! Finds the topics that a subscription of the consumer protocol selects. If a shard is unavailable, a member keeps the topics that it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_shards::query::ShardQuery as _;
use duramen_shards::query::topic::TopicNames;
use duramen_streams::topics::admin;
use duramen_streams::topics::excerpts::Freshness;
use duramen_streams::topics::lookup::{Directory, OFFSETS_TOPIC};
use duramen_streams::topics::past::View;
use duramen_types::kafka::{SubscribedTopic, Subscription};
use duramen_types::{StreamName, TenantName};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::KafkaResult;
use super::metadata::SYNC_TIMEOUT;
use super::pattern::Pattern;

const NAMES_LIFETIME: Duration = Duration::from_secs(1);

/// All of a tenant's topics, or `None` if some shard is unavailable.
type Names = Option<Arc<[StreamName]>>;

#[derive(Debug)]
pub struct TopicMatcher {
    directory: Arc<Directory>,
    names: Mutex<BTreeMap<TenantName, (Instant, Names)>>,
}

impl TopicMatcher {
    pub(super) fn new(directory: Arc<Directory>) -> Self {
        Self { directory, names: Mutex::default() }
    }

    /// Updates [`Subscription::topics`]. The pattern matches only the topics that the member `may_read`.
    pub async fn resolve(
        &self,
        view: &View,
        tenant: &TenantName,
        subscription: &mut Subscription,
        freshness: Freshness,
        may_read: impl Fn(&StreamName) -> bool,
    ) -> KafkaResult<()> {
        let previous = std::mem::take(&mut subscription.topics);
        let mut names = subscription.names.clone();
        if !subscription.pattern.is_empty() {
            let pattern = Pattern::ascii(&subscription.pattern)?;
            let all = self.all_names(view, tenant).await.unwrap_or_default();
            names.extend(
                all.iter()
                    .chain(previous.keys())
                    .chain(&StreamName::parse(OFFSETS_TOPIC))
                    .filter(|name| pattern.matches(name.as_str()) && may_read(name))
                    .cloned(),
            );
        }
        let topics = Vec::from_iter(names.into_iter().map(|name| StreamRef { tenant: tenant.clone(), name }));
        let mut lookup = self.directory.lookup(view).with_timeout(SYNC_TIMEOUT).with_archived_topics();
        lookup.load(topics.iter().zip(std::iter::repeat(freshness))).await;
        for topic in topics {
            let known = previous.get(&topic.name).copied();
            let found = match lookup.local_topic(&topic) {
                Ok(found) => {
                    let id = admin::uuid(&self.directory, &topic, found.id);
                    // A replica may lag. Only a restore removes partitions, and it drops the members.
                    let partitions = known
                        .filter(|known| known.id == id)
                        .map_or(0, |known| known.partitions)
                        .max(found.partitions);
                    Some(SubscribedTopic { id, partitions })
                }
                Err(error) if error.code.is_transient() => known,
                Err(_) => None,
            };
            subscription.topics.extend(found.map(|found| (topic.name, found)));
        }
        Ok(())
    }

    async fn all_names(&self, view: &View, tenant: &TenantName) -> Names {
        let list =
            |view: &View| view.states().flat_map(|state| TopicNames(tenant).evaluate(&state.get())).collect();
        if !view.is_live() {
            return Some(list(view));
        }
        self.names.lock().retain(|_, (listed, _)| listed.elapsed() < NAMES_LIFETIME);
        if let Some((_, names)) = self.names.lock().get(tenant) {
            return names.clone();
        }
        let names = self.directory.known_view(tenant).await.as_ref().map(list);
        self.names.lock().insert(tenant.clone(), (Instant::now(), names.clone()));
        names
    }
}
