//! Notices producers that still write to a promoted topic on Kafka, where nothing copies their records.

use std::collections::BTreeMap;

use super::Session;
use super::discovery::View;
use crate::baseline;
use crate::kafka::offsets::{self, Bound};

const REASON: &str = "Kafka has records from after its promotion; move those records and their producers, and then delete the topic there or exclude it";

/// Returns the topics to report as skipped.
pub(super) async fn find_written(session: &Session<'_>, view: &View) -> BTreeMap<String, String> {
    let View { status, metadata, .. } = view;
    let mut names = status.promoted.clone();
    names.retain(|name| session.config.includes_topic(name.as_str()) && metadata.topics.contains_key(name));
    // A promoted topic must not delay the others, and the next refresh tries again.
    let partitions = metadata.partitions(&names).unwrap_or_default();
    let ends =
        offsets::list(session.kafka, metadata, &partitions, Bound::HighWatermark).await.unwrap_or_default();

    names.retain(|name| status.skip_of(name).is_some_and(|reason| reason == REASON));
    for (partition, end) in ends {
        if let Some(stored) = status.baselines.get(&partition.topic)
            && let Ok(source) = metadata.topic(&partition.topic)
            && end > baseline::first_uncopied(stored, source.id, partition.index)
        {
            names.insert(partition.topic);
        }
    }
    names.iter().map(|name| (format!("topic {name}"), REASON.to_owned())).collect()
}
