//! Notices producers that still write to a promoted topic on Kafka, where nothing copies their records.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::mirror::TopicCopy;
use duramen_types::{HybridTime, Offset};
use futures::{StreamExt as _, stream};
use tokio::time::timeout;

use super::Session;
use super::discovery::View;
use crate::Result;
use crate::check::records::{Comparison, Extent};
use crate::kafka::Partition;
use crate::kafka::offsets::{self, Bound, Offsets};

const CONCURRENT_PARTITIONS: usize = 16;
const REASON: &str = "Kafka has records from after its promotion; move those records and their producers, and then delete the topic there or exclude it";

#[derive(Debug, Default)]
pub(super) struct PromotedTopics {
    /// Where each copy has ended. Kafka must have no record from there on.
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
        let _ = timeout(session.config.sync_interval, Box::pin(self.find_missing_ends(session, &ends))).await;

        names.retain(|name| {
            status.skipped.get(&format!("topic {name}")).is_some_and(|reason| reason == REASON)
        });
        for (partition, end) in ends {
            if self.ends.get(&partition).is_some_and(|copied| end > *copied) {
                names.insert(partition.topic);
            }
        }
        names.iter().map(|name| (format!("topic {name}"), REASON.to_owned())).collect()
    }

    /// Compares the partitions that were promoted before this session, because producers may have written to them since.
    async fn find_missing_ends(&mut self, session: &Session<'_>, source_ends: &Offsets) -> Result {
        let missing =
            Vec::from_iter(source_ends.iter().filter(|(partition, _)| !self.ends.contains_key(*partition)));
        for name in BTreeSet::from_iter(missing.iter().map(|(partition, _)| &partition.topic)) {
            let time = session.mirror.status(None).await?.time;
            let copy = session.mirror.client.topic_copy(name, Some(time)).await?;
            let partitions = missing.iter().filter(|(partition, _)| partition.topic == *name);
            let mut found = stream::iter(partitions)
                .map(|&(partition, &end)| shared_end(session, copy.as_ref(), time, partition, end))
                .buffer_unordered(CONCURRENT_PARTITIONS);
            while let Some(end) = found.next().await {
                self.ends.extend(end);
            }
        }
        Ok(())
    }
}

/// Returns Kafka's end, or an earlier offset if Duramen lacks Kafka's last records. It is `None` after a transient error.
async fn shared_end(
    session: &Session<'_>,
    copy: Option<&TopicCopy>,
    time: HybridTime,
    partition: &Partition,
    end: Offset,
) -> Option<(Partition, Offset)> {
    let Some(copy) = copy else { return Some((partition.clone(), end)) };
    let tail = copy.partitions.get(&partition.index).map_or(Offset::ZERO, |stored| stored.offsets.end);
    if tail < end {
        return Some((partition.clone(), tail));
    }
    let comparison = Comparison {
        client: &session.mirror.client,
        kafka: session.kafka,
        partition: partition.clone(),
        end,
        time,
        is_compacted: copy.topic.config.is_or_was_compacted(),
    };
    match Box::pin(comparison.run(Extent::End)).await {
        Ok((_, Some(_))) => Some((comparison.partition, Offset::ZERO)),
        Err(error) if error.is_transient() => None,
        // Duramen may have trimmed those records.
        Ok((_, None)) | Err(_) => Some((comparison.partition, end)),
    }
}
