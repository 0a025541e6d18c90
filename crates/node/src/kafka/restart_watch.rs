//! Notices group members that have read records which a single node lost by starting on a disk snapshot (ADR 37).
//!
//! A member that outlasts a restart continues at or before the tail that its partition had at the start. One that first appears beyond that
//! tail has its position from a lost history, so its group must rejoin. This needs no leader epochs.
//!
//! A fetch names no member, so it is attributed by its client id and host. In doubt, a group rebalances once without need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_types::Offset;
use duramen_types::kafka::GroupId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::coordinator::{Coordinator, GroupKey};
use super::{ErrorCode, KafkaResult};
use crate::topics::consumers::assigned_partitions;
use crate::topics::lookup::{Directory, Partition};
use crate::topics::past::View;

/// How long after the start a commit waits for the fetches that would explain it. Clients reconnect with a backoff of up to 10 seconds.
const RECONNECT_TIME: Duration = Duration::from_secs(30);

/// What a member and its fetches have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sender {
    pub(crate) client_id: String,
    pub(crate) host: String,
}

/// A position in a fetch or a commit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claim<'a> {
    pub(crate) partition: &'a StreamRef,
    pub(crate) offset: i64,
    /// The client checks its positions against leader epochs.
    pub(crate) checks_epochs: bool,
}

/// The partitions in which one connection has continued at a valid position.
#[derive(Debug, Default)]
pub(crate) struct Continued(Mutex<BTreeSet<StreamRef>>);

type Member = (GroupId, String);

/// The members with one [`Sender`] that owned a partition at the start.
#[derive(Debug, Default)]
struct Owners {
    tail: Offset,
    /// Those that have not committed beyond the tail yet.
    members: Vec<Member>,
    /// How many more connections must continue at a valid position before each member is accounted for.
    missing: usize,
}

#[derive(Debug)]
struct Watch {
    started: Instant,
    /// The restart has begun a leader epoch in every shard.
    has_epochs: bool,
    owners: BTreeMap<Sender, BTreeMap<StreamRef, Owners>>,
}

impl Watch {
    fn is_plausible(has_epochs: bool, owners: &Owners, claim: Claim<'_>) -> bool {
        (has_epochs && claim.checks_epochs) || claim.offset <= owners.tail.get().cast_signed()
    }

    fn remove_unwatched(&mut self) {
        for partitions in self.owners.values_mut() {
            partitions.retain(|_, owners| !owners.members.is_empty());
        }
        self.owners.retain(|_, partitions| !partitions.is_empty());
    }
}

#[derive(Debug)]
pub(crate) struct RestartWatch {
    coordinator: Arc<Coordinator>,
    /// `None` unless this is a single node that has restarted.
    watch: Mutex<Option<Watch>>,
}

impl RestartWatch {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator, watch: Mutex::default() }
    }

    /// Notes the stored members and the tails of their partitions. Call it before the node serves clients.
    pub(crate) fn begin(&self, directory: &Directory, has_epochs: bool) {
        let lookup = directory.lookup(&View::Live);
        let mut watch = Watch { started: Instant::now(), has_epochs, owners: BTreeMap::new() };
        for shard in directory.local.shards.data_replicas() {
            let groups: Vec<_> = (shard.local_state().kafka().groups.iter())
                .filter(|(_, group)| group.membership.protocol_type == "consumer")
                .map(|(id, group)| (id.clone(), group.membership.members.clone()))
                .collect();
            for (group, members) in groups {
                for (id, member) in members {
                    let assigned = assigned_partitions(&member.assignment);
                    let sender = Sender { client_id: member.client_id, host: member.host };
                    let partitions = watch.owners.entry(sender).or_default();
                    for (name, index) in assigned {
                        let topic = StreamRef { tenant: group.tenant.clone(), name };
                        let partition = Partition::new(&topic, index);
                        // The lost history may have created the partition.
                        let tail = lookup.local(&partition).map_or(Offset::ZERO, |found| found.tail);
                        let owners = partitions.entry(partition.stream).or_default();
                        owners.tail = tail;
                        owners.members.push((group.clone(), id.clone()));
                        owners.missing += 1;
                    }
                }
            }
        }
        watch.remove_unwatched();
        *self.watch.lock() = Some(watch);
    }

    /// Whether any member is still watched.
    pub(crate) fn is_active(&self) -> bool {
        self.watch.lock().as_ref().is_some_and(|watch| !watch.owners.is_empty())
    }

    /// Drops the members that may have sent a fetch with a position from a lost history.
    pub(crate) async fn check_fetch(
        &self,
        sender: &Sender,
        connection: &Continued,
        claims: &[Claim<'_>],
    ) -> KafkaResult<()> {
        let mut suspects = BTreeSet::new();
        if let Some(Watch { has_epochs, owners, .. }) = self.watch.lock().as_mut()
            && let Some(partitions) = owners.get_mut(sender)
        {
            let mut continued = connection.0.lock();
            for claim in claims {
                match partitions.get_mut(claim.partition) {
                    None => {}
                    Some(_) if continued.contains(claim.partition) => {}
                    Some(owners) if Watch::is_plausible(*has_epochs, owners, *claim) => {
                        continued.insert(claim.partition.clone());
                        owners.missing = owners.missing.saturating_sub(1);
                    }
                    Some(owners) => suspects.extend(owners.members.iter().cloned()),
                }
            }
        }
        for member in suspects {
            self.drop_group_of(&member).await?;
        }
        Ok(())
    }

    /// Delays or drops a member that commits a position which no fetch explains.
    pub(crate) async fn check_commit(
        &self,
        sender: &Sender,
        member: Member,
        claims: &[Claim<'_>],
    ) -> KafkaResult<()> {
        let mut is_explained = true;
        if let Some(watch) = self.watch.lock().as_mut()
            && let Some(partitions) = watch.owners.get_mut(sender)
        {
            for claim in claims {
                let Some(owners) = partitions.get_mut(claim.partition) else { continue };
                if claim.offset <= owners.tail.get().cast_signed() || !owners.members.contains(&member) {
                    continue;
                }
                if owners.missing == 0 || Watch::is_plausible(watch.has_epochs, owners, *claim) {
                    owners.members.retain(|other| *other != member);
                } else {
                    is_explained = false;
                }
            }
            watch.remove_unwatched();
            if !is_explained && watch.started.elapsed() < RECONNECT_TIME {
                return Err(ErrorCode::CoordinatorLoadInProgress.into());
            }
        }
        if is_explained { Ok(()) } else { self.drop_group_of(&member).await }
    }

    async fn drop_group_of(&self, member: &Member) -> KafkaResult<()> {
        let (id, name) = member;
        let group = self.coordinator.open(GroupKey { id: id.clone(), as_of: None });
        let drop_members = group.step(|group, _| {
            if group.membership().members.contains_key(name) {
                tracing::warn!(
                    tenant = %id.tenant, group = id.name.as_str(),
                    "a consumer appeared beyond the records that this node had at its start, so the group's members must rejoin. \
                     If the disk was restored from a snapshot, the later records are lost"
                );
                group.drop_members();
            }
        });
        drop_members.await?;
        if let Some(watch) = self.watch.lock().as_mut() {
            let all = watch.owners.values_mut().flat_map(BTreeMap::values_mut);
            all.for_each(|owners| owners.members.retain(|other| other != member));
            watch.remove_unwatched();
        }
        Ok(())
    }
}
