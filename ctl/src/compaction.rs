//! The compaction status in `stream describe`.

use bytesize::ByteSize;
use duramen_client::{Client, Error, ErrorCode, PartitionCompaction, TopicInfo, when};
use duramen_types::kafka::TopicConfig;
use duramen_types::{HybridTime, Offset, StreamName, counted};
use serde_json::{Value, json};

use crate::catalog::time_json;
use crate::output;

/// The status of each partition.
pub async fn describe(
    client: &Client,
    name: &StreamName,
    as_of: Option<HybridTime>,
) -> Result<Vec<PartitionCompaction>, Error> {
    match client.describe_compaction(name, as_of).await {
        // A node of an earlier release compacts nothing.
        Err(error) if matches!(error, Error::Protocol { .. }) || error.code() == ErrorCode::Unimplemented => {
            Ok(Vec::new())
        }
        partitions => partitions,
    }
}

/// Whether the topic has anything to do with compaction.
pub fn is_relevant(topic: &TopicInfo, partitions: &[PartitionCompaction]) -> bool {
    TopicConfig { partitions: topic.partitions, settings: topic.settings.clone() }.is_compacted()
        || partitions.iter().any(|status| status.is_enabled || status.end > Offset::ZERO)
}

pub fn json(status: &PartitionCompaction) -> Value {
    json!({
        "partition": status.partition,
        "enabled": status.is_enabled,
        "running": status.is_running,
        "last_pass": status.last_pass.map(time_json),
        "end": status.end.get(),
        "kept_records": status.kept_records,
        "removed_records": status.removed_records,
        "kept_bytes": status.kept_bytes,
        "postponed_until": status.postponed_until.map(time_json),
        "error": status.error,
    })
}

/// Sums up the partitions for people.
pub fn fields(partitions: &[PartitionCompaction]) -> Vec<(&'static str, String)> {
    let Some(first) = partitions.first() else { return Vec::new() };
    let sum = |field: fn(&PartitionCompaction) -> u64| partitions.iter().map(field).sum::<u64>();
    let scope = |count: u64| match partitions.len() {
        1 => String::new(),
        all => format!(" in {count} of {all} partitions"),
    };
    let state = match first.is_enabled {
        true if partitions.iter().any(|status| status.is_running) => "on; a pass is running",
        true => "on",
        false => "off; switch it on with `duramenctl stream set --compact`",
    };
    let last_pass = partitions.iter().filter_map(|status| status.last_pass).max().map(|time| {
        format!(
            "{}; kept {} ({}) and removed {}{}",
            when::format(time),
            counted(sum(|status| status.kept_records), "record"),
            ByteSize(sum(|status| status.kept_bytes)),
            sum(|status| status.removed_records),
            scope(sum(|status| status.last_pass.is_some().into())),
        )
    });
    let is_waiting = partitions.iter().all(|status| {
        status.is_enabled && !status.is_running && status.postponed_until.is_none() && status.error.is_none()
    });
    let no_pass = match is_waiting {
        true => {
            "none was due yet; by default the first pass waits for 16 MiB or 7 days, and max.compaction.lag.ms shortens that"
        }
        false => "none",
    };
    let mut fields = vec![
        ("compaction", state.to_owned()),
        ("last compaction", last_pass.unwrap_or_else(|| no_pass.to_owned())),
    ];
    if partitions.len() == 1 && first.end > Offset::ZERO {
        fields.push(("compacted before offset", first.end.to_string()));
    }
    if let Some(time) = partitions.iter().filter_map(|status| status.postponed_until).max() {
        let scope = scope(sum(|status| status.postponed_until.is_some().into()));
        let until = when::format(time);
        fields.push((
            "compaction postponed",
            format!("a pass would remove too little{scope}; it waits for more records, or until {until}"),
        ));
    }
    let errors = partitions
        .iter()
        .filter_map(|status| Some(format!("partition {}: {}", status.partition, status.error.as_ref()?)));
    fields.extend(errors.map(|error| ("compaction stalled", output::escaped(&error).to_string())));
    fields
}
