//! Finds the values that a tombstone has missed, because they are in another partition. That happens after a topic has grown, and if
//! producers use different partitioners.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher as _};

use duramen_archive::{History, ShardView};
use duramen_state::ShardState;
use duramen_types::{HybridTime, Offset, Partitioner, StreamName, TenantName};

use super::deletions::deletes_keys;
use super::records::Records;
use super::{ErasureCause, ErasureReport, ErasureRequest};
use crate::maintenance::Result;

/// It bounds the memory. A topic with more tombstones is read several times.
const MAX_TOMBSTONES: usize = 1 << 21;

/// The topics that delete keys and have several partitions.
#[derive(Default)]
pub(super) struct KeyedTopics(BTreeMap<(TenantName, StreamName), Topic>);

#[derive(Default)]
struct Topic {
    partition_count: u32,
    /// The compacted view of each partition.
    partitions: BTreeMap<u32, Records>,
}

impl KeyedTopics {
    /// `state` must not precede the retention horizon.
    pub(super) fn add_shard(&mut self, rows: &ShardView, state: &ShardState, request: &ErasureRequest) {
        for (id, stream) in state.streams() {
            let count = state.kafka().topics.get(id).map_or(1, |topic| topic.config.partitions);
            if count == 1 || stream.name.is_hidden() || !deletes_keys(state, id) || request.ignores(stream) {
                continue;
            }
            let topic = self.0.entry((stream.tenant.clone(), stream.name.topic())).or_default();
            let records = Records {
                rows: rows.clone(),
                layout: state.compaction().layout(id),
                offsets: stream.trimmed..stream.next,
                until: HybridTime::MAX,
            };
            topic.partition_count = topic.partition_count.max(count);
            topic.partitions.insert(stream.name.as_partition().map_or(0, |(_, index)| index), records);
        }
    }

    pub(super) async fn check(&self, history: &History, report: &mut ErasureReport) -> Result<()> {
        for ((tenant, name), topic) in &self.0 {
            if topic.follows_one_partitioner(history).await? {
                continue;
            }
            report.topics_with_scattered_keys.push(format!("{tenant}/{name}"));
            for (index, offset) in topic.missed_values(history).await? {
                let stream = format!("{tenant}/{}", name.partition(index));
                report.add(ErasureCause::OtherPartition { stream, offset: offset.get() }, None);
            }
        }
        Ok(())
    }
}

impl Topic {
    /// If so, no key is in two partitions.
    async fn follows_one_partitioner(&self, history: &History) -> Result<bool> {
        let mut candidates = vec![Partitioner::Java, Partitioner::Librdkafka];
        for (&index, records) in &self.partitions {
            let scan = records.for_each(history, |record| {
                if let Some(key) = record.key {
                    candidates.retain(|rule| rule.partition_of(key, self.partition_count) == Some(index));
                }
            });
            scan.await?;
            if candidates.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// For each partition that has any, the offset of a key's latest value, although another partition has a tombstone for that key.
    async fn missed_values(&self, history: &History) -> Result<BTreeMap<u32, Offset>> {
        let mut missed = BTreeMap::new();
        let mut round = Some(Tombstones::new(0, MAX_TOMBSTONES));
        while let Some(mut tombstones) = round {
            for (&index, records) in &self.partitions {
                let scan = records.for_each(history, |record| {
                    if let Some(key) = record.key.filter(|_| record.is_tombstone()) {
                        tombstones.add(hash(key), index);
                    }
                });
                scan.await?;
            }
            if tombstones.found.is_empty() {
                break;
            }
            for (&index, records) in &self.partitions {
                let mut values = BTreeMap::new();
                let scan = records.for_each(history, |record| {
                    match record.key.map(hash).filter(|key| tombstones.has_outside(*key, index)) {
                        Some(key) if record.is_tombstone() => _ = values.remove(&key),
                        Some(key) => _ = values.insert(key, record.offset),
                        None => {}
                    }
                });
                scan.await?;
                missed.extend(values.into_values().min().map(|offset| (index, offset)));
            }
            round = tombstones.next_round();
        }
        Ok(missed)
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

/// The tombstones with the lowest key hashes from `first` on, each with its partition.
struct Tombstones {
    found: BTreeSet<(u64, u32)>,
    first: u64,
    /// It must exceed the number of partitions, so that each round completes a key.
    capacity: usize,
    /// The lowest hash that didn't fit.
    omitted: Option<u64>,
}

impl Tombstones {
    const fn new(first: u64, capacity: usize) -> Self {
        Self { found: BTreeSet::new(), first, capacity, omitted: None }
    }

    fn add(&mut self, key: u64, partition: u32) {
        if key >= self.first && self.omitted.is_none_or(|omitted| key < omitted) {
            self.found.insert((key, partition));
        }
        if self.found.len() > self.capacity {
            self.omitted = self.found.pop_last().map(|(key, _)| key);
        }
    }

    fn has_outside(&self, key: u64, partition: u32) -> bool {
        self.found.range((key, 0)..=(key, u32::MAX)).any(|(_, other)| *other != partition)
    }

    fn next_round(self) -> Option<Self> {
        self.omitted.map(|first| Self::new(first, self.capacity))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_cover_every_tombstone_within_their_capacity() {
        let all =
            Vec::from_iter((0..3).flat_map(|partition| (0..50).map(move |key| (hash(&[key]), partition))));
        let mut covered = BTreeSet::new();
        let mut round = Some(Tombstones::new(0, 7));
        while let Some(mut tombstones) = round {
            all.iter().for_each(|&(key, partition)| tombstones.add(key, partition));
            assert!(tombstones.found.len() <= 7);
            covered.extend(tombstones.found.clone());
            round = tombstones.next_round();
        }
        assert_eq!(covered, BTreeSet::from_iter(all));
    }
}
