//! Metadata, and the administration of topics.

use std::collections::{BTreeMap, BTreeSet};

use duramen_api::StreamRef;
use duramen_kafka::metadata::{SYNC_TIMEOUT, broker_id};
use duramen_kafka::{ClusterMetadata, LogDirectory, TopicMetadata, sizes};
use duramen_shards::query::ShardQuery as _;
use duramen_shards::query::topic::TopicNames;
use duramen_streams::topics::admin;
use duramen_streams::topics::lookup::{OFFSETS_TOPIC, Partition};
use duramen_streams::topics::past::View;
use duramen_streams::topics::{ErrorCode, KafkaResult, NewTopic, TopicChange, TopicInfo};
use duramen_types::{Offset, StreamName};
use uuid::Uuid;

use super::{ANY_RIGHT, Admin, Append, Client, Entry, Right, TopicPartition};

/// The most topics that one metadata request creates. The client asks again for the others.
const MAX_AUTO_CREATIONS: usize = 100;

fn entry(action: &'static str, topic: &str, details: impl IntoIterator<Item = String>) -> Entry {
    let detail = details.into_iter().take(50).reduce(|all, next| format!("{all} {next}"));
    Entry { stream: StreamName::parse(topic).ok().map(String::from), detail, ..Entry::of(action) }
}

impl Client<'_> {
    pub fn cluster(&self) -> ClusterMetadata {
        ClusterMetadata::new(&self.kafka().directory, &self.session.listener)
    }

    /// The client's view, with all of its tenant's topics loaded.
    async fn whole_view(&self) -> KafkaResult<View> {
        match self.view().await? {
            View::Live => self.kafka().directory.tenant_view(&self.session.tenant, Some(SYNC_TIMEOUT)).await,
            loaded => Ok(loaded),
        }
    }

    /// The topics that the client may see, by id. It fails if some shard is unavailable.
    pub async fn list_topics(&self) -> KafkaResult<BTreeMap<Uuid, StreamName>> {
        Ok(self.topics_in(&self.whole_view().await?))
    }

    /// A possibly outdated list, for when [`Self::list_topics`] has failed. It is `None` if nothing is known of some shard.
    pub async fn list_known_topics(&self) -> Option<BTreeMap<Uuid, StreamName>> {
        self.view().await.ok().filter(View::is_live)?;
        Some(self.topics_in(&self.kafka().directory.known_view(&self.session.tenant).await?))
    }

    /// An incomplete list, for when [`Self::list_topics`] has failed and the client can't use any topic without one. The response must
    /// say that the list is incomplete. It is `None` for all other clients.
    #[doc(hidden)]
    pub async fn list_some_topics(&self) -> Option<BTreeMap<Uuid, StreamName>> {
        if !self.requester().accepts_incomplete_topic_list() {
            return None;
        }
        self.view().await.ok().filter(View::is_live)?;
        Some(self.topics_in(&self.kafka().directory.partial_view(&self.session.tenant).await))
    }

    fn topics_in(&self, view: &View) -> BTreeMap<Uuid, StreamName> {
        let directory = &self.kafka().directory;
        let tenant = &self.session.tenant;
        let lookup = directory.lookup(view);
        let with_id = |name| {
            let topic = StreamRef { tenant: tenant.clone(), name };
            let id = lookup.local_topic(&topic).ok()?.id;
            Some((admin::uuid(directory, &topic, id), topic.name))
        };
        let stored = view.states().flat_map(|state| TopicNames(tenant).evaluate(&state.get()));
        let names = stored.chain(StreamName::parse(OFFSETS_TOPIC));
        names.filter(|name| self.session.guard.may_list(tenant, name)).filter_map(with_id).collect()
    }

    /// Describes the cluster and the topics. With `may_create`, missing topics are created if the node and the token allow that.
    pub async fn metadata(
        &self,
        names: &[&str],
        may_create: bool,
    ) -> (ClusterMetadata, Vec<KafkaResult<TopicMetadata>>) {
        let view = self.view().await;
        let directory = &self.kafka().directory;
        let is_usable = || view.as_ref().map_err(Clone::clone);
        let topics: Vec<_> =
            names.iter().map(|name| is_usable().and_then(|_| self.topic(ANY_RIGHT, name))).collect();
        let mut lookup = directory
            .lookup(view.as_ref().unwrap_or(&View::Live))
            .with_timeout(SYNC_TIMEOUT)
            .with_archived_topics();
        let allowed = Vec::from_iter(topics.iter().flatten().cloned());
        lookup.load_latest(&allowed).await;
        lookup.load_whole_topics(&allowed).await;
        let may_create = may_create
            && lookup.view.is_live()
            && directory.local.settings.auto_create_streams
            && self.session.guard.is(|token| token.has_any(&[Append, Admin]));
        let mut creations = 0..if may_create { MAX_AUTO_CREATIONS } else { 0 };
        let cluster = self.cluster();
        let mut results = Vec::new();
        for topic in topics {
            let describe = async {
                let topic = topic?;
                match cluster.topic(&mut lookup, &topic).await {
                    Err(error)
                        if error.code == ErrorCode::UnknownTopicOrPartition
                            && !crate::mirror::expects_topic(&directory.local, &topic)
                            && creations.next().is_some() => {}
                    result => return result,
                }
                lookup.forget_excerpts();
                match self.create(&[Append, Admin], topic.name.as_str(), &NewTopic::default()).await {
                    Err(error) if error.code != ErrorCode::TopicAlreadyExists => Err(error),
                    _ => cluster.topic(&mut lookup, &topic).await,
                }
            };
            results.push(describe.await.map_err(|error| error.retried_as(ErrorCode::LeaderNotAvailable)));
            tokio::task::consume_budget().await;
        }
        (cluster, results)
    }

    pub async fn describe_topics(&self, names: &[&str]) -> KafkaResult<Vec<KafkaResult<TopicInfo>>> {
        let view = self.view().await?;
        let mut lookup = self.kafka().directory.lookup(&view);
        let mut results = Vec::new();
        for name in names {
            results.push(
                async { self.kafka().topics.describe(&mut lookup, &self.topic(ANY_RIGHT, name)?).await }
                    .await,
            );
        }
        Ok(results)
    }

    /// Describes the `wanted` partitions, or else all, as far as the client may see them and this node is listed as their replica.
    pub async fn describe_log_directory(
        &self,
        wanted: Option<BTreeSet<TopicPartition<'_>>>,
    ) -> KafkaResult<LogDirectory> {
        self.count_operation().await;
        let view = self.whole_view().await?;
        let directory = &self.kafka().directory;
        let names: BTreeSet<String> = match &wanted {
            Some(wanted) => wanted.iter().map(|partition| partition.topic.to_owned()).collect(),
            None => self.list_topics().await?.into_values().map(String::from).collect(),
        };
        let mut lookup = directory.lookup(&view);
        let cluster = self.cluster();
        let own = broker_id(directory.local.id());
        let mut found = Vec::new();
        for name in &names {
            let Ok(topic) = self.topic(ANY_RIGHT, name) else { continue };
            let Ok(described) = cluster.topic(&mut lookup, &topic).await else { continue };
            for (index, partition) in (0..).zip(described.partitions) {
                let named = TopicPartition { topic: name, index };
                if partition.replicas.contains(&own)
                    && wanted.as_ref().is_none_or(|wanted| wanted.contains(&named))
                    && let Ok(located) = lookup.local(&Partition::new(&topic, index.cast_unsigned()))
                    && directory.local.shards.serving(located.shard.id).is_some()
                {
                    found.push((name.clone(), index, located));
                }
            }
            tokio::task::consume_budget().await;
        }
        let is_admin = self.session.guard.is(|token| token.is_full_admin());
        let mut listed = LogDirectory::default();
        listed.path = is_admin.then(|| directory.local.root.clone());
        let measure = move || {
            for (topic, index, located) in found {
                listed.sizes.entry(topic).or_default().insert(index, sizes::retained_bytes(&located));
            }
            listed
        };
        Ok(directory.local.blocking.run(measure).await.map_err(|_| ErrorCode::KafkaStorageError)?)
    }

    pub async fn create_topic(&self, name: &str, new: &NewTopic) -> KafkaResult<TopicInfo> {
        self.create(&[Admin], name, new).await
    }

    async fn create(&self, rights: &[Right], name: &str, new: &NewTopic) -> KafkaResult<TopicInfo> {
        let entry = entry("create_stream", name, new.partitions.map(|count| format!("partitions={count}")));
        self.audited(
            entry,
            async { self.kafka().topics.create(&self.topic(rights, name)?, new).await },
            |_| !new.dry_run,
        )
        .await
    }

    pub async fn alter_topic(&self, name: &str, change: &TopicChange) -> KafkaResult<()> {
        let settings = change.settings.iter().map(|(name, change)| change.describe(name));
        let entry = entry(
            "configure_stream",
            name,
            change.partitions.map(|count| format!("partitions={count}")).into_iter().chain(settings),
        );
        let alter = async { self.kafka().topics.alter(&self.topic(&[Admin], name)?, change).await };
        self.audited(entry, alter, |has_changed| *has_changed).await.map(drop)
    }

    /// Deletes a topic. With `id`, another topic of the same name is not deleted.
    pub async fn delete_topic(&self, name: &str, id: Option<Uuid>) -> KafkaResult<()> {
        let delete = async { self.kafka().topics.delete(&self.topic(&[Admin], name)?, id).await.map(drop) };
        self.audited(entry("delete_stream", name, None), delete, |()| true).await
    }

    /// Trims a partition to an offset, or else to its tail. Returns its first readable offset.
    pub async fn delete_records(
        &self,
        partition: TopicPartition<'_>,
        to: Option<Offset>,
    ) -> KafkaResult<Offset> {
        let entry = Entry {
            to: to.map(Offset::get),
            ..entry("trim_stream", partition.topic, [format!("partition={}", partition.index)])
        };
        let trim =
            async { self.kafka().topics.delete_records(&self.partition(&[Admin], partition)?, to).await };
        Ok(self.audited(entry, trim, |(before, after)| before != after).await?.1)
    }
}
