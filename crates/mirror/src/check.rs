//! Compares a mirror with its source, while both keep running.

pub(crate) mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::Client;
use duramen_types::mirror::{Lag, TopicCopy};
use duramen_types::{HybridTime, StreamName};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use self::records::{Comparison, Extent};
use crate::error::{RETRY_DELAY, retry};
use crate::kafka::offsets::{self, Bound, Offsets};
use crate::kafka::{Kafka, Metadata, Partition, is_same_id, topics};
use crate::run::SourceGroups;
use crate::settings::{self, Settings};
use crate::{Config, Error, Mirror, Result, Status, archived};

const CONCURRENT_PARTITIONS: usize = 16;
const SYNC_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct CheckReport {
    pub topics: usize,
    pub partitions: usize,
    pub cursors: usize,
    pub records: u64,
    /// A description of each difference between the copy and Kafka. At most one concerns the records of each partition.
    pub differences: Vec<String>,
    /// The source's settings that Duramen doesn't support.
    pub unsupported_settings: BTreeSet<String>,
    /// What the check could not show.
    #[doc(hidden)]
    pub warnings: Vec<String>,
}

/// The source at one moment.
struct Snapshot {
    metadata: Metadata,
    settings: BTreeMap<StreamName, Settings>,
    groups: SourceGroups,
    ends: Offsets,
}

impl Snapshot {
    async fn take(kafka: &Kafka, config: &Config, status: &Status) -> Result<Self> {
        let metadata = kafka.metadata(None).await?;
        let mut names = Vec::from_iter(metadata.topics.keys().cloned());
        names.retain(|name| config.includes_topic(name.as_str()) && !status.stored.promoted.contains(name));
        let settings = topics::settings(kafka, &metadata.origin, &names, settings::is_copied).await?;
        let settings = settings.into_iter().map(|(name, found)| Ok((name, found?))).collect::<Result<_>>()?;
        let groups = SourceGroups::read(kafka, config, &metadata, &BTreeMap::new()).await?;
        let ends =
            offsets::list(kafka, &metadata, &metadata.partitions(&names)?, Bound::HighWatermark).await?;
        Ok(Self { metadata, settings, groups, ends })
    }
}

/// Checks that the copy has what the source had when the check began, and is archived. Without `is_full`, it compares three samples of each
/// partition.
///
/// `progress` gets the number of compared partitions, and their total.
pub async fn check(
    client: &Client,
    config: &Config,
    is_full: bool,
    progress: &dyn Fn(usize, usize),
) -> Result<CheckReport> {
    let mirror = Mirror::new(client, config.name()?);
    let status = mirror.status(None).await?;
    let kafka = Kafka::connect(&config.kafka).await?;
    status.check_cluster(kafka.cluster_id())?;
    let before = retry(async || Snapshot::take(&kafka, config, &status).await).await?;
    let (status, is_synced) = wait_for_sync_point(&mirror).await?;
    let copies = mirror.topics(None).await?;
    let time = mirror.status(None).await?.time;
    let after = retry(async || Snapshot::take(&kafka, config, &status).await).await?;

    let mut report = CheckReport::default();
    let pending =
        status.stored.pending.iter().map(|((topic, _), change)| format!("topic {topic}: {}", change.detail));
    let skipped = BTreeMap::from_iter(status.stored.skipped.iter().chain(&before.groups.skipped));
    report
        .differences
        .extend(pending.chain(skipped.iter().map(|(what, reason)| format!("{what}: {reason}"))));
    for (name, topic) in status.stored.cycles.counting() {
        if status.stored.freeze_of(name).is_none() && !is_synced {
            report.differences.push(format!("topic {name}: it is behind: {}", topic.reason));
        }
    }
    match status.stored.cycles.acls.as_ref() {
        Some(acls) if !acls.problem.is_empty() && acls.bindings > 0 => {
            report.warnings.push(format!("the copy of the ACLs may be outdated: {}", acls.problem));
        }
        _ => {}
    }
    for name in copies
        .keys()
        .filter(|name| !after.settings.contains_key(*name) && status.stored.freeze_of(name).is_none())
    {
        report.differences.push(format!("topic {name}: only the copy has it"));
    }
    let mut comparisons = Vec::new();
    for name in before
        .settings
        .keys()
        .filter(|name| after.settings.contains_key(*name) && status.stored.freeze_of(name).is_none())
    {
        if skipped.contains_key(&format!("topic {name}")) {
            continue;
        }
        let source = before.metadata.topic(name)?;
        let Some(copy) =
            copies.get(name).filter(|copy| is_same_id(settings::source_id(&copy.topic.config), source.id))
        else {
            report.differences.push(format!("topic {name}: only Kafka has it"));
            continue;
        };
        report.topics += 1;
        report.compare_settings(name, copy, [&before, &after], is_synced);
        for index in 0..source.partitions() {
            let partition = Partition::new(name, index);
            let Some(stored) = copy.partitions.get(&index) else {
                report.differences.push(format!("{partition}: only Kafka has it"));
                continue;
            };
            let tail = stored.offsets.end;
            let earlier = before.ends[&partition];
            let later = after.ends.get(&partition).copied().unwrap_or_default();
            if !(earlier..=later).contains(&tail) {
                report
                    .differences
                    .push(format!("{partition}: the copy ends at offset {tail}, but Kafka at {later}"));
            }
            let is_compacted = copy.topic.config.is_or_was_compacted();
            comparisons.push(Comparison {
                client,
                kafka: &kafka,
                partition,
                end: tail.min(later),
                time,
                is_compacted,
            });
        }
    }
    report.compare_cursors(&copies, &status, [&before, &after]);

    progress(0, comparisons.len());
    let mut results = stream::iter(&comparisons)
        .map(|comparison| comparison.run(if is_full { Extent::Whole } else { Extent::Samples }))
        .buffer_unordered(CONCURRENT_PARTITIONS);
    while let Some((records, difference)) = results.try_next().await? {
        report.partitions += 1;
        report.records += records;
        report.differences.extend(difference);
        progress(report.partitions, comparisons.len());
    }
    if let Some(sync_point) = status.stored.sync_point {
        match archived::wait(&mirror, sync_point).await {
            Ok(warning) => report.warnings.extend(warning.map(str::to_owned)),
            Err(Error::Rejected { what, .. }) => report.differences.push(what),
            Err(error) => return Err(error),
        }
    }
    Ok(report)
}

/// Returns whether the mirror has reached a sync point that is after the call.
async fn wait_for_sync_point(mirror: &Mirror) -> Result<(Status, bool)> {
    let start = Instant::now();
    let mut called = None::<HybridTime>;
    loop {
        let status = mirror.status(None).await?;
        let called = Some(*called.get_or_insert(status.time));
        let stored = &status.stored;
        let is_synced = stored.sync_point > called;
        let needs_operator = if stored.cycles.last.is_some() {
            stored.cycles.last > called
                && stored.cycles.counting().any(|(_, topic)| topic.lag == Lag::Stalled)
        } else {
            stored.pending.keys().any(|(_, kind)| kind.freezes()) && !stored.delay.is_empty()
        };
        if is_synced || needs_operator || !status.is_running() || start.elapsed() > SYNC_TIMEOUT {
            return Ok((status, is_synced));
        }
        sleep(RETRY_DELAY).await;
    }
}

impl CheckReport {
    fn compare_settings(
        &mut self,
        topic: &StreamName,
        copy: &TopicCopy,
        snapshots: [&Snapshot; 2],
        is_synced: bool,
    ) {
        let ours = settings::of_kafka(&copy.topic.config);
        let [before, after] = snapshots.map(|snapshot| &snapshot.settings[topic]);
        for name in BTreeSet::from_iter(ours.keys().chain(before.keys())) {
            let [ours, before, after] =
                [&ours, before, after].map(|settings| settings.get(name).map(String::as_str));
            if ours == before || ours == after {
                continue;
            } else if ours.is_none() && is_synced {
                self.unsupported_settings.insert(name.clone());
            } else {
                let [ours, theirs] = [ours, after].map(|value| value.unwrap_or("unset"));
                self.differences
                    .push(format!("topic {topic}: {name} is {ours} in the copy, but {theirs} on Kafka"));
            }
        }
    }

    /// Compares the copies' cursors with the groups' offsets on Kafka, and records the differences. A cursor must be between its group's
    /// offsets in the two snapshots.
    fn compare_cursors(
        &mut self,
        copies: &BTreeMap<StreamName, TopicCopy>,
        status: &Status,
        [before, after]: [&Snapshot; 2],
    ) {
        for (group, offsets) in &before.groups.offsets {
            for (partition, earlier) in
                offsets.iter().filter(|(partition, _)| status.stored.freeze_of(&partition.topic).is_none())
            {
                let stored =
                    copies.get(&partition.topic).and_then(|copy| copy.partitions.get(&partition.index));
                let later = after.groups.offsets.get(group).and_then(|offsets| offsets.get(partition));
                let (Some(stored), Some(later), Some(end)) = (stored, later, before.ends.get(partition))
                else {
                    continue;
                };
                // The mirror ignores an offset beyond the end.
                if earlier.offset > *end {
                    continue;
                }
                self.cursors += 1;
                let valid = earlier.offset.min(later.offset)..=earlier.offset.max(later.offset);
                let problem = match stored.cursors.get(group).map(|cursor| &cursor.committed) {
                    None => "the copy has no offset".to_owned(),
                    Some(ours) if !valid.contains(&ours.offset) => {
                        format!("the copy has offset {}", ours.offset)
                    }
                    Some(ours) if earlier == later && ours.metadata != later.metadata => {
                        "the copy has other metadata".to_owned()
                    }
                    Some(_) => continue,
                };
                self.differences.push(format!(
                    "group {group}: it is at offset {} in {partition}, but {problem}",
                    later.offset
                ));
            }
        }
    }
}
