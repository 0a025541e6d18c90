//! Notices producers that still write to a promoted topic on Kafka, where nothing copies their records.

use std::collections::BTreeMap;

use super::Session;
use super::discovery::View;
use crate::kafka::offsets::{self, Bound, Offsets};

const REASON: &str = "Kafka has records from after its promotion; move those records and their producers, and then delete the topic there or exclude it";

#[derive(Debug, Default)]
pub(super) struct PromotedTopics {
    /// Where each copy has ended, or where Kafka's partition has ended when this session first saw it.
    ends: Offsets,
}

impl PromotedTopics {
    /// Returns the topics to report as skipped. `tails` are those of the partitions that were being copied until now.
    pub(super) async fn find_written(
        &mut self,
        session: &Session<'_>,
        view: &View,
        tails: &Offsets,
    ) -> BTreeMap<String, String> {
        let View { status, metadata, .. } = view;
        let mut names = status.promoted.clone();
        names.retain(|name| {
            session.config.includes_topic(name.as_str()) && metadata.topics.contains_key(name)
        });
        self.ends.extend(tails.clone());
        self.ends.retain(|partition, _| names.contains(&partition.topic));
        // A promoted topic must not delay the others, and the next refresh tries again.
        let partitions = metadata.partitions(&names).unwrap_or_default();
        let ends = offsets::list(session.kafka, metadata, &partitions, Bound::HighWatermark)
            .await
            .unwrap_or_default();

        names.retain(|name| {
            status.skipped.get(&format!("topic {name}")).is_some_and(|reason| reason == REASON)
        });
        for (partition, end) in ends {
            if end > *self.ends.entry(partition.clone()).or_insert(end) {
                names.insert(partition.topic);
            }
        }
        names.iter().map(|name| (format!("topic {name}"), REASON.to_owned())).collect()
    }
}
