//! Creates, changes and deletes topics. Each of these is one entry in the shard of partition 0, which the other partitions follow.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::sync::Arc;

use duramen_api::{Code, Error, Result, StreamConfigPatch, StreamInfo, StreamRef};
use duramen_failpoint::Tuning;
use duramen_shards::catalog::CONFIGURE_ATTEMPTS;
use duramen_shards::errors::reject_system_stream;
use duramen_shards::query::stream::{LiveId, StoredTopic, TopicOf};
use duramen_shards::query::topic::TopicDefinition;
use duramen_types::kafka::settings::RETENTION_BYTES;
use duramen_types::kafka::{KafkaOp, MAX_PARTITIONS, Topic, TopicConfig, TopicId};
use duramen_types::{ControlOp, HybridTime, Offset, StreamConfig};
use uuid::Uuid;

use super::lookup::{Directory, Lookup, Partition};
use super::past::View;
use super::reconciler::{finish_deletion, reconcile};
use super::settings::is_size_limit_a_minimum;
use super::{ErrorCode, KafkaResult, Setting, SettingChange, settings};
use crate::access_control::Access;

/// The first bytes of every topic id. They keep it apart from the ids that Kafka reserves.
const TOPIC_ID_PREFIX: u64 = u64::from_be_bytes(*b"topic\0\0\0");

/// The description of a topic.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TopicInfo {
    /// The topic's id, which is nil after a dry run of a creation.
    pub id: Uuid,
    pub partitions: u32,
    /// All Kafka settings, including those that have their default.
    pub settings: Vec<Setting>,
}

#[derive(Debug, Clone, Default)]
pub struct NewTopic {
    /// `None` selects `kafka.default_partitions`.
    pub partitions: Option<u32>,
    /// Kafka settings. They take precedence over `config`.
    pub settings: BTreeMap<String, String>,
    pub config: StreamConfig,
    /// The number of replicas that Kafka clients see. It doesn't change where the records are stored.
    pub replication_factor: Option<NonZeroU16>,
    pub dry_run: bool,
}

#[derive(Debug, Clone, Default)]
pub struct TopicChange {
    /// The new partition count, which must be higher than the current one.
    pub partitions: Option<u32>,
    /// Resets the Kafka settings that are not in `settings`.
    pub resets_others: bool,
    pub settings: Vec<(String, SettingChange)>,
    pub dry_run: bool,
}

/// The id of a topic in the Kafka protocol.
pub fn uuid(directory: &Directory, name: &StreamRef, id: TopicId) -> Uuid {
    Uuid::from_u64_pair(
        TOPIC_ID_PREFIX | u64::from(directory.local.shards.id_of_stream(name).get()),
        id.0.as_micros(),
    )
}

#[derive(Debug)]
pub struct Topics {
    pub directory: Arc<Directory>,
    access: Arc<Access>,
    default_partitions: u32,
}

impl Topics {
    pub const fn new(directory: Arc<Directory>, access: Arc<Access>, default_partitions: u32) -> Self {
        Self { directory, access, default_partitions }
    }

    pub async fn describe(&self, lookup: &mut Lookup<'_>, name: &StreamRef) -> KafkaResult<TopicInfo> {
        lookup.require(name).await?;
        Ok(self.describe_definition(name, &lookup.local_definition(name)?))
    }

    pub fn describe_definition(&self, name: &StreamRef, found: &TopicDefinition) -> TopicInfo {
        self.info(uuid(&self.directory, name, found.topic.id), &found.topic.config, &found.config)
    }

    fn info(&self, id: Uuid, topic: &TopicConfig, config: &StreamConfig) -> TopicInfo {
        let settings = settings::describe(
            &settings::explicit(topic, config),
            self.directory.local.settings.limits.max_batch_bytes,
        );
        TopicInfo { id, partitions: topic.partitions, settings }
    }

    pub async fn create(&self, name: &StreamRef, new: &NewTopic) -> KafkaResult<TopicInfo> {
        reject_system_stream(name)?;
        let partitions = new.partitions.unwrap_or(self.default_partitions);
        check_partitions(name, 0, partitions)?;
        let mut topic =
            TopicConfig { partitions, settings: settings::explicit(&TopicConfig::default(), &new.config) };
        for (setting, value) in &new.settings {
            settings::change(&mut topic.settings, setting, &SettingChange::Set(value.clone()))?;
        }
        let config = settings::stream_config(&topic.settings, &new.config);
        if !new.settings.contains_key(RETENTION_BYTES) {
            topic.settings.remove(RETENTION_BYTES);
        }
        self.directory.catalog.check_tenant(&name.tenant).await?;
        let state = self.directory.states().latest_of(name).await?;
        if state.query(name, LiveId).is_some() {
            return Err(ErrorCode::TopicAlreadyExists.with(format!("topic {name} already exists")));
        }
        let is_requested = new.settings.contains_key(TopicConfig::COMPACTION);
        settings::settle_compaction(&mut topic, &TopicConfig::default(), is_requested, state.get().level())?;
        if partitions > 1 && !new.dry_run {
            finish_deletion(&self.directory, name).await?;
        }
        let _reservation = self.access.quotas.reserve_streams(&name.tenant, partitions).await?;
        let mut info = self.info(Uuid::nil(), &topic, &config);
        if !new.dry_run {
            settings::warn_of_ignored(name, &Default::default(), &topic.settings);
            let factor = new
                .replication_factor
                .map(|factor| (TopicConfig::REPLICATION_FACTOR.to_owned(), factor.to_string()));
            topic.settings.extend(factor);
            let op =
                KafkaOp::CreateTopic { tenant: name.tenant.clone(), name: name.name.clone(), config, topic };
            let created = self.directory.catalog.change(name, op.into()).await?;
            info.id = uuid(&self.directory, name, TopicId(created.time()));
            self.propagate(name).await;
        }
        Ok(info)
    }

    /// Returns whether the topic was changed. A change without an effect writes nothing.
    pub async fn alter(&self, name: &StreamRef, change: &TopicChange) -> KafkaResult<bool> {
        self.reject_partition(name).await?;
        reject_system_stream(name)?;
        let mut attempt = 1;
        loop {
            match self.try_alter(name, change).await {
                Err(error) if error.cause.code == Code::ConfigChanged && attempt < CONFIGURE_ATTEMPTS => {
                    attempt += 1
                }
                result => return result,
            }
        }
    }

    async fn try_alter(&self, name: &StreamRef, change: &TopicChange) -> KafkaResult<bool> {
        let (TopicDefinition { stream, config: expected, topic }, level) =
            self.directory.definition(name).await?;
        let Topic { version, config: stored, .. } = topic;
        let has_native_size_limit =
            expected.retention.bytes.is_some() && !is_size_limit_a_minimum(&stored, &expected);
        let mut current = TopicConfig { settings: settings::explicit(&stored, &expected), ..stored };
        let mut topic = current.clone();
        if let Some(partitions) = change.partitions {
            check_partitions(name, current.partitions, partitions)?;
            topic.partitions = partitions;
        }
        if change.resets_others {
            topic.settings.retain(|name, _| TopicConfig::is_internal(name));
        }
        for (setting, change) in &change.settings {
            settings::change(&mut topic.settings, setting, change)?;
        }
        let is_requested = change
            .settings
            .iter()
            .any(|(setting, change)| setting == TopicConfig::COMPACTION && *change != SettingChange::Delete);
        settings::settle_compaction(&mut topic, &current, is_requested, level)?;
        let _reservation =
            self.access.quotas.reserve_streams(&name.tenant, topic.partitions - current.partitions).await?;
        let config = settings::stream_config(&topic.settings, &expected);
        if has_native_size_limit {
            current.settings.remove(RETENTION_BYTES);
            if change.settings.iter().all(|(setting, _)| setting != RETENTION_BYTES) {
                topic.settings.remove(RETENTION_BYTES);
            }
        }
        if change.dry_run || (topic == current && config == expected) {
            return Ok(false);
        }
        if topic.partitions > current.partitions {
            finish_deletion(&self.directory, name).await?;
        }
        settings::warn_of_ignored(name, &current.settings, &topic.settings);
        let op = KafkaOp::ConfigureTopic { stream, version, config, expected, topic };
        self.directory.catalog.change(name, op.into()).await?;
        self.propagate(name).await;
        Ok(true)
    }

    /// Changes the native configuration of a stream and of all its partitions.
    pub async fn configure(&self, name: &StreamRef, patch: StreamConfigPatch) -> Result<StreamInfo> {
        self.reject_partition(name).await?;
        if let Some(Some(bytes)) = patch.retention_bytes {
            self.forget_size_setting(name, bytes).await?;
        }
        let sets_acknowledgement = patch.acknowledgement.is_some();
        let info = self.directory.catalog.configure_stream(name, patch).await?;
        if !sets_acknowledgement {
            self.propagate(name).await;
        } else if let Err(error) = reconcile(&self.directory, name).await {
            // Appends go by their own partition's level, so the caller must not rely on the new one yet.
            let message = format!(
                "topic {name} has the new settings, but some of its partitions keep their old acknowledgement level until shortly \
                 after their shard returns ({}). Repeat the change until it succeeds",
                error.cause.message
            );
            return Err(Error::new(Code::UnknownOutcome, message));
        }
        Ok(info)
    }

    /// Removes a stored `retention.bytes` with this value, which would turn the same native limit into a minimum.
    async fn forget_size_setting(&self, name: &StreamRef, bytes: u64) -> Result<()> {
        let (state, stream, config) =
            self.directory.catalog.locate(name, |found| found.config.clone()).await?;
        let stored = state.query(name, StoredTopic(stream));
        if let Some(Topic { version, config: mut topic, .. }) = stored
            && !name.name.is_system()
            && topic.settings.remove(RETENTION_BYTES).is_some_and(|value| value.parse() == Ok(bytes))
        {
            let op = KafkaOp::ConfigureTopic { stream, version, expected: config.clone(), config, topic };
            self.directory.catalog.change(name, op.into()).await?;
        }
        Ok(())
    }

    /// Deletes a stream with all its partitions. With `id`, another topic of the same name is not deleted.
    pub async fn delete(&self, name: &StreamRef, id: Option<Uuid>) -> KafkaResult<HybridTime> {
        self.reject_partition(name).await?;
        let (state, stream, ()) = self.directory.catalog.locate(name, |_| ()).await?;
        let found = || state.query(name, TopicOf).map(|topic| uuid(&self.directory, name, topic.id));
        if id.is_some() && id != found() {
            return Err(ErrorCode::UnknownTopicId.into());
        }
        let deleted = self.directory.catalog.change(name, ControlOp::DeleteStream { stream }).await?;
        self.propagate(name).await;
        Ok(deleted.time())
    }

    /// Trims a partition to an offset, or else to its tail. Returns its first offset before and after that.
    pub async fn delete_records(
        &self,
        partition: &Partition,
        to: Option<Offset>,
    ) -> KafkaResult<(Offset, Offset)> {
        let mut lookup = self.directory.lookup(&View::Live);
        let found = lookup.latest_led(partition).await?;
        lookup.load_known([&partition.topic]).await;
        if !lookup.local_definition(&partition.topic)?.topic.config.allows_deletion() {
            return Err(ErrorCode::PolicyViolation
                .with(format!("the cleanup.policy of topic {} doesn't include `delete`", partition.topic)));
        }
        let to = to.unwrap_or(found.tail);
        if to > found.first {
            self.directory.catalog.prepare_trim(&found.state, found.id).await?;
            self.directory
                .catalog
                .control(&found.shard, ControlOp::TrimStream { stream: found.id, to }, &partition.stream)
                .await?;
        }
        Ok((found.first, to.max(found.first)))
    }

    /// Rejects a change to a single partition. A leftover of a deleted topic belongs to no topic, and may be changed.
    async fn reject_partition(&self, stream: &StreamRef) -> Result<()> {
        let Some((name, index)) = stream.name.as_partition() else { return Ok(()) };
        let topic = StreamRef { tenant: stream.tenant.clone(), name };
        let state = self.directory.states().latest_of(stream).await?;
        let owner = state
            .query(stream, LiveId)
            .and_then(|id| state.query(stream, StoredTopic(id)))
            .map(|topic| topic.id);
        let is_member =
            |topic: &Topic| index < topic.config.partitions && owner.is_none_or(|owner| owner == topic.id);
        match self.directory.definition(&topic).await.map(|(found, _)| is_member(&found.topic)) {
            Ok(true) => Err(Error::new(
                Code::InvalidArgument,
                format!(
                    "stream {stream} is a partition of topic {}; configure or delete the whole topic instead",
                    topic.name
                ),
            )),
            Err(error) if error.code != ErrorCode::UnknownTopicOrPartition => Err(error.cause),
            _ => Ok(()),
        }
    }

    /// The change is committed, so a failure here must not fail the request. The shard's leader retries.
    async fn propagate(&self, name: &StreamRef) {
        if !Tuning::DeferredPropagation.is_on()
            && let Err(error) = reconcile(&self.directory, name).await
        {
            tracing::warn!(topic = %name, %error, "failed to update the partitions of a topic; retrying in the background");
        }
    }
}

fn check_partitions(name: &StreamRef, current: u32, wanted: u32) -> KafkaResult<()> {
    let message = if !(1..=MAX_PARTITIONS).contains(&wanted) {
        format!("a topic must have from 1 to {MAX_PARTITIONS} partitions")
    } else if wanted <= current {
        // MirrorMaker and Connect expect this error for an unchanged count too.
        format!("topic {name} already has {current} partitions, and the count can only be raised")
    } else {
        return Ok(());
    };
    Err(ErrorCode::InvalidPartitions.with(message))
}
