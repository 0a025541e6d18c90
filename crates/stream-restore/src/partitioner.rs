//! Finds out which partitioner a topic's producers have used.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_shards::errors::corrupt;
use duramen_shards::query::stream::{OriginalsOf, StoredTopic};
use duramen_state::Layout;
use duramen_streams::bulk_appends::stored_batch;
use duramen_types::{Offset, Partitioner};

use super::plan::Plan;
use super::sources::Sources;

/// A sample has the keys of the last records of the partitions that were appended to most.
const SAMPLED_PARTITIONS: usize = 16;
const SAMPLED_RECORDS: u64 = 200;
/// The size of the new records that are searched for a key before the restore begins, if the partitioner is unknown.
const SEARCHED_BYTES: usize = 64 << 20;
/// Longer keys are not sampled.
const MAX_KEY_BYTES: usize = 4096;
/// The share of the sampled keys that a partitioner must explain, in percent. Tools such as `duramenctl append` ignore keys.
const MIN_MATCHES_PERCENT: usize = 90;
/// A custom partitioner must be at least this unlikely to give the same matches by chance.
const MIN_ODDS: u64 = 200;

/// Keys, each with a partition in which it was found.
type Sample = BTreeMap<Vec<u8>, u32>;

pub(super) fn unknown(topic: &StreamRef) -> Error {
    let message = format!(
        "topic {topic} has new records with keys, but the deleted topic's records don't show which partitioner its \
         producers use; start the restore with the partitioner `java`, `librdkafka` or `unchanged` (--partitioner)"
    );
    Error::new(Code::InvalidArgument, message)
}

/// Chooses the partitioner for the kept records. Returns `None` if it is unknown, but the new records seem to have no keys.
pub(super) async fn choose(sources: &Sources, plans: &[Plan]) -> Result<Option<Partitioner>> {
    let spec = &plans[0].spec;
    let topic = StreamRef { tenant: spec.tenant.clone(), name: spec.name.clone() };
    let partitions = spec.topic.as_ref().map_or(1, |restore| restore.topic.config.partitions);
    let state = sources.states().known_of(&topic).await?;
    let has_same_partitions = spec.live.is_none_or(|live| {
        // A topic that has grown to this count has older records in the wrong partitions.
        state
            .query(&topic, StoredTopic(live))
            .is_some_and(|live| live.config.partitions == partitions && live.version == live.id.0)
    });
    if partitions == 1 || has_same_partitions {
        return Ok(Some(Partitioner::Unchanged));
    }
    let restored =
        plans.iter().map(|plan| (Layout::of_restore(&plan.spec), plan.spec.first..plan.spec.end)).collect();
    if let Some(found) = infer(&sample(sources, &topic, restored).await?, partitions) {
        return Ok(Some(found));
    }
    if has_new_keys(sources, plans).await? { Err(unknown(&topic)) } else { Ok(None) }
}

async fn has_new_keys(sources: &Sources, plans: &[Plan]) -> Result<bool> {
    let mut searched = 0;
    for plan in plans {
        let name = StreamRef { tenant: plan.spec.tenant.clone(), name: plan.spec.name.clone() };
        let layout = sources.states().query(&name, OriginalsOf).await?;
        let mut session = sources.reads.range(&name, layout, plan.replaced_offsets());
        while searched < SEARCHED_BYTES
            && let Some(read) = session.next().await.transpose()?
        {
            let records = stored_batch(&name, read.batch)?
                .records(read.base)
                .map_err(|error| corrupt(&name, &error))?;
            if records.iter().flatten().any(|record| record.key.is_some_and(|key| !key.is_empty())) {
                return Ok(true);
            }
            searched += records.size();
        }
    }
    Ok(false)
}

async fn sample(
    sources: &Sources,
    topic: &StreamRef,
    partitions: Vec<(Layout, Range<Offset>)>,
) -> Result<Sample> {
    let mut partitions: Vec<(u32, _)> = (0..).zip(partitions).collect();
    partitions.sort_by_key(|(_, (_, offsets))| std::cmp::Reverse(offsets.end.since(offsets.start)));
    partitions.truncate(SAMPLED_PARTITIONS);
    let mut keys = Sample::new();
    for (index, (layout, offsets)) in partitions {
        let name = StreamRef { tenant: topic.tenant.clone(), name: topic.name.partition(index) };
        let start = offsets.start.max(Offset::new(offsets.end.get().saturating_sub(SAMPLED_RECORDS)));
        let mut session = sources.reads.range(&name, layout, start..offsets.end);
        while let Some(read) = session.next().await.transpose()? {
            let records = stored_batch(&name, read.batch)?
                .records(read.base)
                .map_err(|error| corrupt(&name, &error))?;
            for record in &records {
                let record = record.map_err(|error| corrupt(&name, &error))?;
                let key = record
                    .key
                    .filter(|key| record.offset >= start && (1..=MAX_KEY_BYTES).contains(&key.len()));
                keys.extend(key.map(|key| (key.to_vec(), index)));
            }
        }
    }
    Ok(keys)
}

/// The only partitioner that explains the sample.
fn infer(sample: &Sample, partitions: u32) -> Option<Partitioner> {
    let mut fitting = [Partitioner::Java, Partitioner::Librdkafka].into_iter().filter(|partitioner| {
        let matches = sample
            .iter()
            .filter(|(key, index)| partitioner.partition_of(key, partitions) == Some(**index))
            .count();
        let odds = u64::from(partitions).saturating_pow(u32::try_from(matches).unwrap_or(u32::MAX));
        matches * 100 >= sample.len() * MIN_MATCHES_PERCENT && odds >= MIN_ODDS
    });
    let first = fitting.next()?;
    if fitting.next().is_none() { Some(first) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(numbers: Range<u32>, partitioner: Partitioner) -> Sample {
        let placed = |key: Vec<u8>| {
            let index = partitioner.partition_of(&key, 6).unwrap_or(0);
            (key, index)
        };
        numbers.map(|number| placed(format!("key-{number}").into_bytes())).collect()
    }

    #[test]
    fn partitioner_is_inferred_only_from_clear_evidence() {
        use Partitioner::{Java, Librdkafka, Unchanged};
        let mixed =
            |java: u32, other| keys(0..java, Java).into_iter().chain(keys(java..100, other)).collect();
        let samples = [
            mixed(0, Librdkafka),
            mixed(95, Unchanged),
            mixed(50, Librdkafka),
            mixed(0, Unchanged),
            keys(0..2, Java),
            Sample::new(),
        ];
        assert_eq!(
            samples.map(|sample| infer(&sample, 6)),
            [Some(Librdkafka), Some(Java), None, None, None, None]
        );
    }
}
