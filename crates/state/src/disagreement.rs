//! Finds the topics whose shards disagree, because a restore has ended each shard at a different time (ADR 36).
//!
//! Every version of a topic is the time of an entry in the shard of partition 0, and the other partitions copy it afterwards. So a
//! partition proves that this shard has lost entries if it has a version that the shard has never issued.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_types::kafka::Topic;
use duramen_types::{HybridTime, ShardId, StreamConfig, StreamId, StreamName, TenantName, shard_of};

use crate::{Change, Event, Restore, ShardState, Stream};

/// Partitions of one topic that disagree with the shard of its partition 0 in the same way.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disagreement {
    pub tenant: TenantName,
    pub topic: StreamName,
    pub kind: DisagreementKind,
    /// In ascending order.
    pub partitions: Vec<u32>,
    /// The number of records that these partitions have, or had when they were deleted.
    pub records: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DisagreementKind {
    /// The partitions have this description, and partition 0 lacks the creation or change that it comes from.
    NewerDescription(Topic, StreamConfig),
    /// The partitions were restored as of this time, but partition 0 was not.
    RestoredAlone(HybridTime),
    /// Partition 0 was restored as of this time, but the partitions were not.
    NotRestored(HybridTime),
    /// The partitions were deleted, the first of them at this time, but partition 0 was not.
    DeletedAlone(HybridTime),
    /// Partition 0 was deleted at this time, but the partitions were not.
    NotDeleted(HybridTime),
    /// The shards of the partitions end before their creation.
    NotCreated,
    /// Partition 0 was deleted, restored or changed, but the partitions were not. Its shard's journal has evicted that event.
    Outdated,
}

impl DisagreementKind {
    /// A stable code, and the start of a sentence that ends with the partitions.
    pub const fn describe(&self) -> (&'static str, &'static str) {
        match self {
            Self::NewerDescription(..) => (
                "description_lost",
                "the creation or last change of the topic is missing in partition 0, but not in",
            ),
            Self::RestoredAlone(_) => {
                ("restored_alone", "a stream restore is missing in partition 0, but not in")
            }
            Self::NotRestored(_) => ("not_restored", "a stream restore is missing in"),
            Self::DeletedAlone(_) => {
                ("deleted_alone", "the topic's deletion is missing in partition 0, but not in")
            }
            Self::NotDeleted(_) => ("not_deleted", "the topic's deletion is missing in"),
            Self::NotCreated => ("not_created", "the log ends before the creation of"),
            Self::Outdated => ("outdated", "a deletion, restore or change of the topic is missing in"),
        }
    }
}

/// Compares the partitions of all topics. `states` must have every data shard, in order.
pub fn find_disagreements(states: &[&ShardState]) -> Vec<Disagreement> {
    let shards = u16::try_from(states.len()).expect("shard ids have 16 bits");
    assert!(states.iter().map(|state| state.shard).eq((1..=shards).map(ShardId::new)));
    let state_of = |tenant: &TenantName, name: &StreamName| {
        states[usize::from(shard_of(tenant, name, shards).get()) - 1]
    };
    let mut findings = Findings::default();
    for state in states {
        for (id, topic) in state.kafka.topics.stored() {
            let Some(stream) = state.stream(*id) else { continue };
            let tenant = &stream.tenant;
            if let Some((name, index)) = stream.name.as_partition() {
                if let Some(kind) = check_partition(state_of(tenant, &name), state, *id, stream, topic) {
                    findings.add(tenant, &name, index, kind, stream.next.since(stream.trimmed));
                }
            } else if state.restores.of_live(*id).is_none() {
                let restore = state.journal.restore_of(*id);
                for index in 1..topic.config.partitions {
                    let name = stream.name.partition(index);
                    if let Some((kind, records)) =
                        check_expected(state_of(tenant, &name), tenant, &name, topic, restore)
                    {
                        findings.add(tenant, &stream.name, index, kind, records);
                    }
                }
            }
        }
        // A decided restore starts no more jobs, so it would finish without a partition that has none.
        for job in state.restores.jobs.values() {
            let Some(decided) = job.spec.topic.as_ref().filter(|topic| topic.decided.is_some()) else {
                continue;
            };
            let tenant = &job.spec.tenant;
            for index in 1..decided.topic.config.partitions {
                let name = job.spec.name.partition(index);
                let other = state_of(tenant, &name);
                if other.restores.of_name(tenant, &name).is_none()
                    && let Some((kind, records)) =
                        check_expected(other, tenant, &name, &decided.topic, Some(job))
                {
                    findings.add(tenant, &job.spec.name, index, kind, records);
                }
            }
        }
    }
    findings.0.into_values().flatten().collect()
}

/// Checks an existing partition against `first`, the shard of partition 0.
fn check_partition(
    first: &ShardState,
    own: &ShardState,
    id: StreamId,
    stream: &Stream,
    topic: &Topic,
) -> Option<DisagreementKind> {
    let tenant = &stream.tenant;
    let name = stream.name.topic();
    let found = first.find(tenant, &name);
    let live = found.map(|(id, live)| first.kafka.topics.of(id, live));
    if live.as_ref().is_some_and(|live| live.version == topic.version) {
        return None;
    }
    let job = first.restores.of_name(tenant, &name).and_then(|copy| first.restores.jobs.get(&copy));
    let is_decided = job
        .and_then(|job| job.spec.topic.as_ref())
        .is_some_and(|job| job.decided.is_some() && job.topic.version == topic.version);
    let is_forgotten = first.journal.evicted() >= Some(topic.version);
    let is_deleted = first.journal.has_deleted_version(tenant, &name, topic.version);
    if is_decided || is_forgotten || is_deleted || first.journal.has_version(tenant, &name, topic.version) {
        if job.is_some() || first.kafka.topics.tombstones().contains_key(&(tenant.clone(), name.clone())) {
            return None;
        }
        let is_same_topic = live.as_ref().is_some_and(|live| live.id == topic.id);
        if let Some(deletion) =
            first.journal.last_deletion(tenant, &name).filter(|event| event.time > topic.version)
        {
            return (!is_same_topic).then_some(DisagreementKind::NotDeleted(deletion.time));
        }
        // `check_expected` reports a restore that the journal still has, and the reconciler applies a change.
        let is_explained = found.is_some_and(|(id, _)| first.journal.restore_of(id).is_some())
            || (is_same_topic && live.is_some_and(|live| first.journal.evicted() < Some(live.version)));
        return (is_forgotten && !is_explained).then_some(DisagreementKind::Outdated);
    }
    let restore = own.journal.restore_of(id).filter(|job| job.spec.source_name == job.spec.name);
    let is_lost = |job: &&Restore| {
        job.spec.topic.as_ref().is_some_and(|restored| {
            restored.topic.version > first.journal.evicted().unwrap_or_default()
                && !first.journal.has_version(tenant, &name, restored.topic.version)
        })
    };
    Some(match restore.filter(is_lost) {
        Some(job) => DisagreementKind::RestoredAlone(time_of_topic(first, job)),
        None => DisagreementKind::NewerDescription(topic.clone(), stream.config.clone()),
    })
}

/// The time to which a partition's job has restored its topic. The job's own time may follow the deletion of partition 0.
fn time_of_topic(first: &ShardState, job: &Restore) -> HybridTime {
    let Restore { spec, .. } = job;
    let name = spec.source_name.topic();
    let period = spec.topic.as_ref().map_or(spec.as_of, |restored| restored.topic.id.0)..=spec.as_of;
    let is_own =
        |event: &&Event| event.name == name && event.tenant == spec.tenant && period.contains(&event.time);
    let since_restore = first.journal.events().filter(is_own).take_while(|event| event.restored().is_none());
    let deletion = since_restore.filter(|event| event.change == Change::Deleted).last();
    deletion.map_or(spec.as_of, |event| event.time.before(Duration::from_micros(1)))
}

/// Checks a partition that `topic` should have. `restore` is the job that partition 0 comes from.
fn check_expected(
    state: &ShardState,
    tenant: &TenantName,
    name: &StreamName,
    topic: &Topic,
    restore: Option<&Restore>,
) -> Option<(DisagreementKind, u64)> {
    let found = state.find(tenant, name);
    let version = found.map(|(id, stream)| state.kafka.topics.of(id, stream).version);
    if version == Some(topic.version) {
        return None;
    }
    if let Some(deletion) =
        state.journal.last_deletion(tenant, name).filter(|event| event.time > topic.version)
    {
        return Some((DisagreementKind::DeletedAlone(deletion.time), deletion.tail.since(deletion.first)));
    }
    // A restore can't be missing in a partition that was added after it.
    let index = name.partition_index();
    let has_covered = |job: &&Restore| {
        let count = job.spec.topic.as_ref().map_or(1, |restored| restored.topic.config.partitions);
        index < count || found.is_some()
    };
    if let Some(job) = restore.filter(has_covered).filter(|job| version < Some(job.started)) {
        let records = found.map_or(0, |(_, stream)| stream.next.since(stream.trimmed));
        return Some((DisagreementKind::NotRestored(job.spec.as_of), records));
    }
    (version < Some(topic.id.0)).then_some((DisagreementKind::NotCreated, 0))
}

/// The disagreements by topic, with at most one of each kind.
#[derive(Default)]
struct Findings(BTreeMap<(TenantName, StreamName), Vec<Disagreement>>);

impl Findings {
    fn add(
        &mut self,
        tenant: &TenantName,
        topic: &StreamName,
        index: u32,
        kind: DisagreementKind,
        records: u64,
    ) {
        use DisagreementKind::{DeletedAlone, NewerDescription, RestoredAlone};
        let all = self.0.entry((tenant.clone(), topic.clone())).or_default();
        let same =
            all.iter_mut().find(|found| std::mem::discriminant(&found.kind) == std::mem::discriminant(&kind));
        let Some(found) = same else {
            return all.push(Disagreement {
                tenant: tenant.clone(),
                topic: topic.clone(),
                kind,
                partitions: vec![index],
                records,
            });
        };
        found.partitions.insert(found.partitions.partition_point(|other| *other < index), index);
        found.records = found.records.saturating_add(records);
        let is_better = match (&found.kind, &kind) {
            (NewerDescription(known, _), NewerDescription(new, _)) => new.version > known.version,
            (DeletedAlone(known) | RestoredAlone(known), DeletedAlone(new) | RestoredAlone(new)) => {
                new < known
            }
            _ => false,
        };
        if is_better {
            found.kind = kind;
        }
    }
}
