//! Topics in the commands for streams. An ordinary stream is a topic with one partition.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;
use duramen_client::{Client, Error, ErrorCode, PartitionCompaction, StreamInfo, TopicInfo, when};
use duramen_types::{HybridTime, StreamName};

use crate::error::CommandError;
use crate::output;

/// Describes a topic. A system stream, such as a single partition, is described by itself.
pub async fn describe(
    client: &Client,
    name: &StreamName,
    as_of: Option<HybridTime>,
) -> Result<TopicInfo, Error> {
    if !name.is_system() {
        let topic = match as_of {
            Some(time) => client.as_of(time).describe_topic(name).await,
            None => client.describe_topic(name).await,
        };
        match topic {
            // A node of an earlier release has no topics.
            Err(error)
                if matches!(error, Error::Protocol { .. }) || error.code() == ErrorCode::Unimplemented => {}
            topic => return topic,
        }
    }
    Ok(TopicInfo::from(match as_of {
        Some(time) => client.as_of(time).describe_stream(name).await?,
        None => client.describe_stream(name).await?,
    }))
}

/// Rejects a single partition or another system stream.
pub fn require_topic(option: &str, name: &StreamName) -> Result<(), CommandError> {
    if name.is_system() {
        let what = format!("{option} needs a topic, and {name} is not one");
        return Err(CommandError::usage(what, format!("use the name before the '~', or remove {option}")));
    }
    Ok(())
}

/// The note for a command that covers only partition 0 of `name`, unless `name` is known to have no other partition.
pub async fn partition_note(
    client: &Client,
    name: &StreamName,
    as_of: Option<HybridTime>,
    timeout: Duration,
) -> Option<String> {
    if name.is_system() {
        return None;
    }
    match tokio::time::timeout(timeout, describe(client, name, as_of)).await {
        Ok(Ok(topic)) => only_first_partition(name, &topic),
        _ => Some(format!(
            "note: failed to check whether {name} has several partitions; this command covers only partition 0"
        )),
    }
}

/// Like [`partition_note`], for a topic that is described already.
pub fn only_first_partition(name: &StreamName, topic: &TopicInfo) -> Option<String> {
    let count = topic.partitions;
    (count > 1).then(|| format!("note: topic {name} has {count} partitions, and this command covers only partition 0; partition N is the stream {name}~N"))
}

/// The topic and the partition number of a stream.
pub fn partition_of(stream: &StreamInfo) -> (String, u32) {
    let partition = StreamName::parse(&stream.name).ok().and_then(|name| name.as_partition());
    partition.map_or_else(|| (stream.name.clone(), 0), |(topic, index)| (topic.into(), index))
}

/// The sums over the partitions of a topic.
#[derive(Debug, Default)]
pub struct Totals {
    pub first: u64,
    pub tail: u64,
    pub bytes: u64,
    pub cursors: u64,
    pub last_append: HybridTime,
}

impl Totals {
    pub fn of(partitions: &[StreamInfo]) -> Self {
        partitions.iter().fold(Self::default(), |sum, stream| Self {
            first: sum.first + stream.first_readable.get(),
            tail: sum.tail + stream.tail.get(),
            bytes: sum.bytes + stream.appended_bytes,
            cursors: sum.cursors + stream.cursors,
            last_append: sum.last_append.max(stream.last_append),
        })
    }

    /// The number of readable offsets outside the gaps of reverts.
    pub fn records(&self, statuses: &[PartitionCompaction]) -> u64 {
        let reverted = statuses.iter().map(|status| status.reverted_offsets).sum();
        self.tail.saturating_sub(self.first).saturating_sub(reverted)
    }
}

const HEADINGS: [&str; 7] = ["stream", "first", "tail", "appended", "cursors", "shard", "last append"];

fn row(name: &str, partitions: &[StreamInfo]) -> Vec<String> {
    let totals = Totals::of(partitions);
    vec![
        output::visible(name),
        totals.first.to_string(),
        totals.tail.to_string(),
        ByteSize(totals.bytes).to_string(),
        totals.cursors.to_string(),
        if let [only] = partitions { only.shard.to_string() } else { "-".to_owned() },
        when::format(totals.last_append),
    ]
}

/// Prints streams that are sorted by name, with one row for each topic. A partition whose topic is not listed has a row of its own.
pub fn print_list(streams: Vec<StreamInfo>) -> Result<(), CommandError> {
    let mut topics: BTreeMap<String, Vec<StreamInfo>> = BTreeMap::new();
    for stream in streams {
        let (topic, _) = partition_of(&stream);
        let name = if topics.contains_key(&topic) { topic } else { stream.name.clone() };
        topics.entry(name).or_default().push(stream);
    }
    let has_partitions = topics.values().any(|partitions| partitions.len() > 1);
    let headings: Vec<_> = HEADINGS.into_iter().chain(has_partitions.then_some("partitions")).collect();
    let rows = topics.iter().map(|(name, partitions)| {
        row(name, partitions)
            .into_iter()
            .chain(has_partitions.then(|| partitions.len().to_string()))
            .collect()
    });
    output::table(&headings, rows.collect())
}

/// Prints one row for each partition.
pub fn print_partitions(topic: &TopicInfo) -> Result<(), CommandError> {
    let rows = topic.streams.iter().map(|stream| {
        [vec![partition_of(stream).1.to_string()], row(&stream.name, std::slice::from_ref(stream))].concat()
    });
    output::table(&[&["partition"][..], &HEADINGS[..]].concat(), rows.collect())
}
