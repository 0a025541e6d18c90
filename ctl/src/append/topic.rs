//! Recreates an exported topic.

use duramen_client::jsonl::TopicDefinition;
use duramen_client::{Client, ConfigChange, Error, ErrorCode, NewTopic, TopicInfo};
use duramen_types::StreamName;
use duramen_types::kafka::TopicConfig;
use duramen_types::kafka::settings::RETENTION_BYTES;

use crate::error::CommandError;

/// Creates the topic unless it exists. An existing topic keeps its settings, and must have enough partitions.
pub async fn ensure_topic(
    client: &Client,
    name: &StreamName,
    wanted: TopicDefinition,
) -> Result<TopicInfo, CommandError> {
    let needed = wanted.partitions;
    // Unlike a creation, a description needs no right beyond `append`.
    match client.describe_topic(name).await {
        Ok(found) if found.partitions >= needed => Ok(found),
        Ok(found) => Err(CommandError::failed(
            ErrorCode::StreamExists.as_str(),
            format!(
                "the exported topic has {needed} partitions, but {name} exists with {}",
                found.partitions
            ),
            format!(
                "import it under another name, or add partitions with `duramenctl stream set {name} --partitions {needed}`"
            ),
        )),
        Err(error) if error.code() == ErrorCode::UnknownStream => create(client, name, wanted).await,
        Err(error) => Err(error.into()),
    }
}

async fn create(
    client: &Client,
    name: &StreamName,
    mut wanted: TopicDefinition,
) -> Result<TopicInfo, CommandError> {
    let size_option = take_size_limit(&mut wanted);
    let mut new = NewTopic::default();
    new.partitions = Some(wanted.partitions);
    new.settings = wanted.settings;
    new.config = wanted.config.clone().unwrap_or_default();
    let mut created = create_without_opting_in(client, name, &new).await?;
    if let Some(option) = size_option {
        eprintln!(
            "warning: topic {name} was created without its size limit, which could trim the latest record of a key before the import is \
             compacted. After the first pass, set it with `duramenctl stream set` and {option}"
        );
    }
    // The Kafka settings take precedence in a creation, but a later native change may have overridden them in the exported topic.
    if let Some(config) = wanted.config.filter(|config| *config != created.streams[0].config) {
        let change = ConfigChange {
            retention_age_seconds: Some(config.retention.age_seconds),
            retention_bytes: Some(config.retention.bytes),
            timestamps: Some(config.timestamps),
            ..ConfigChange::default()
        };
        client.configure_stream(name, change).await?;
        created = client.describe_topic(name).await?;
    }
    Ok(created)
}

/// Removes the size limit of a compacted topic, and returns the option that sets it again.
///
/// An export has the overwritten records too. They had stopped counting against the limit, and count again until the first pass.
fn take_size_limit(definition: &mut TopicDefinition) -> Option<String> {
    let topic = TopicConfig { settings: definition.settings.clone(), ..TopicConfig::default() };
    if !(topic.has_compaction() && topic.allows_deletion()) {
        return None;
    }
    let setting = topic.settings.get(RETENTION_BYTES).and_then(|value| value.parse::<u64>().ok());
    let bytes = definition.config.as_mut().map_or(setting, |config| config.retention.bytes.take())?;
    definition.settings.remove(RETENTION_BYTES);
    Some(match setting == Some(bytes) {
        true => format!("--setting {RETENTION_BYTES}={bytes}"),
        false => format!("--retention-bytes {bytes}"),
    })
}

/// Creates a topic without switching compaction on by accident. The policy `compact` alone would do that, although the exported topic kept
/// every record.
async fn create_without_opting_in(
    client: &Client,
    name: &StreamName,
    new: &NewTopic,
) -> Result<TopicInfo, Error> {
    let topic = TopicConfig { settings: new.settings.clone(), ..TopicConfig::default() };
    if topic.is_compacted() && !topic.has_compaction() {
        let mut explicit = new.clone();
        explicit.settings.insert(TopicConfig::COMPACTION.to_owned(), false.to_string());
        match client.create_topic(name, &explicit).await {
            // A node of an earlier release doesn't know that setting, and compacts nothing.
            Err(error) if error.code() == ErrorCode::InvalidArgument => {}
            created => return created,
        }
    }
    client.create_topic(name, new).await
}
