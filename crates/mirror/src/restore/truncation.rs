//! Finds the records on Kafka that `--truncate` would delete although no copy has them.

use std::ops::Range;

use duramen_client::Client;
use duramen_types::Offset;
use duramen_types::mirror::TopicCopy;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::job::CONCURRENT_PARTITIONS;
use super::target::Target;
use crate::Result;
use crate::check::records::{Comparison, Extent};

/// An upper bound of their offsets. A stopped mirror has not noticed a divergence, so this compares the last copied records too.
pub(super) async fn count_uncopied(client: &Client, target: &Target, copy: &TopicCopy) -> Result<u64> {
    let bounds = target.bounds().await?;
    let time = client.describe_mirrors(None).await?.time;
    let is_compacted = copy.topic.config.is_or_was_compacted();
    let count = async |(index, offsets): (u32, Range<Offset>)| -> Result<u64> {
        let partition = target.partition(index);
        let all = offsets.end.since(offsets.start);
        let copied = copy.partitions.get(&index).map(|stored| stored.offsets.clone()).unwrap_or_default();
        if !copied.contains(&offsets.start) || copied.end > offsets.end {
            return Ok(all);
        }
        let comparison =
            Comparison { client, kafka: &target.kafka, partition, end: copied.end, time, is_compacted };
        let (_, difference) = Box::pin(comparison.run(Extent::End)).await?;
        Ok(if difference.is_some() { all } else { offsets.end.since(copied.end) })
    };
    let counts: Vec<_> =
        stream::iter(bounds).map(count).buffer_unordered(CONCURRENT_PARTITIONS).try_collect().await?;
    Ok(counts.into_iter().fold(0, u64::saturating_add))
}
