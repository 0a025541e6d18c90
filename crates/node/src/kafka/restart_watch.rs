//! Notices group members that have read records which a single node lost by starting on a disk snapshot (ADR 37).
//!
//! A member that outlasts a restart continues at or before the tail that its partition had at the start. One that first appears beyond that
//! tail has its position from a lost history, so its group must rejoin. This needs no leader epochs.
//!
//! A fetch names no member, so it is attributed by its client id and host. A needless rebalance can skip records too, so a partition is
//! watched only until as many connections have continued validly as it had owners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_api::StreamRef;
use duramen_types::Offset;
use parking_lot::Mutex;

use super::KafkaResult;
use super::restart_members::{Member, Ownership, RestartMembers};
use crate::topics::lookup::Directory;

/// What a member and its fetches have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sender {
    pub(crate) client_id: String,
    pub(crate) host: String,
}

/// A partition, and the offset in a fetch or a commit.
pub(crate) type Claim<'a> = (&'a StreamRef, i64);

/// The watched partitions in which one connection has fetched a valid position.
#[derive(Debug, Default)]
pub(crate) struct Checked(Mutex<BTreeSet<StreamRef>>);

/// The members with one [`Sender`] that owned a partition at the start.
#[derive(Debug, Clone, Default)]
struct Owners {
    members: Vec<Member>,
    tail: Offset,
    /// How many connections have continued at or before `tail`.
    continued: usize,
    /// The offset that ListOffsets has last returned to the sender. A new consumer may start there.
    listed: Option<Offset>,
}

#[derive(Debug)]
pub(crate) struct RestartWatch {
    members: Arc<RestartMembers>,
    watched: Mutex<BTreeMap<Sender, BTreeMap<StreamRef, Owners>>>,
}

impl RestartWatch {
    pub(super) fn new(members: Arc<RestartMembers>) -> Self {
        Self { members, watched: Mutex::default() }
    }

    /// Notes the stored members and the tails of their partitions. Call it before a restarted single node serves clients.
    pub(crate) fn begin(&self, directory: &Directory) {
        let mut watched = self.watched.lock();
        for Ownership { member, sender, partition, tail } in self.members.begin(directory) {
            let owners = watched.entry(sender).or_default().entry(partition).or_default();
            owners.tail = tail;
            owners.members.push(member);
        }
    }

    /// Whether any partition is still watched.
    pub(crate) fn is_active(&self) -> bool {
        !self.watched.lock().is_empty()
    }

    pub(crate) fn note_listed(&self, sender: &Sender, partition: &StreamRef, offset: Offset) {
        if let Some(owners) =
            self.watched.lock().get_mut(sender).and_then(|partitions| partitions.get_mut(partition))
        {
            owners.listed = Some(offset);
        }
    }

    /// Drops the groups whose members may have sent a fetch with a position from a lost history.
    pub(crate) async fn check_fetch(
        &self,
        sender: &Sender,
        connection: &Checked,
        claims: &[Claim<'_>],
    ) -> KafkaResult<()> {
        let mut suspicious = Vec::new();
        let mut settled = Vec::new();
        if let Some(partitions) = self.watched.lock().get_mut(sender) {
            let mut checked = connection.0.lock();
            for &(partition, offset) in claims {
                let Some(owners) = partitions.get_mut(partition).filter(|_| !checked.contains(partition))
                else {
                    continue;
                };
                if owners.is_suspicious(offset) {
                    suspicious.push(owners.clone());
                    settled.push(partition);
                    continue;
                }
                checked.insert(partition.clone());
                owners.continued += usize::from(offset <= owners.tail.get().cast_signed());
                settled.extend((owners.continued >= owners.members.len()).then_some(partition));
            }
        }
        for owners in suspicious {
            let mut remaining = Vec::new();
            for member in &owners.members {
                remaining.extend(self.members.is_member(member).await?.then_some(member));
            }
            if remaining.len() > owners.continued {
                for member in remaining {
                    self.drop_group_of(member).await?;
                }
            }
        }
        self.end(sender, &settled);
        Ok(())
    }

    /// Drops the group of a member that commits a position in a partition from which its sender has fetched nothing.
    pub(crate) async fn check_commit(
        &self,
        sender: &Sender,
        member: Member,
        claims: &[Claim<'_>],
    ) -> KafkaResult<()> {
        let is_suspicious = self.watched.lock().get(sender).is_some_and(|partitions| {
            let mut owned =
                claims.iter().filter_map(|(partition, offset)| Some((partitions.get(*partition)?, *offset)));
            owned.any(|(owners, offset)| {
                owners.continued == 0
                    && owners.listed.is_none()
                    && owners.is_suspicious(offset)
                    && owners.members.contains(&member)
            })
        });
        if is_suspicious { self.drop_group_of(&member).await } else { Ok(()) }
    }

    async fn drop_group_of(&self, member: &Member) -> KafkaResult<()> {
        if self.members.drop_group_of(member).await? {
            let (id, _) = member;
            tracing::warn!(
                tenant = %id.tenant, group = id.name.as_str(),
                "a consumer appeared beyond the records that this node had at its start, so the group's members must rejoin. \
                 If the disk was restored from a snapshot, the later records are lost"
            );
        }
        Ok(())
    }

    fn end(&self, sender: &Sender, settled: &[&StreamRef]) {
        let mut watched = self.watched.lock();
        let Some(partitions) = watched.get_mut(sender) else { return };
        settled.iter().for_each(|partition| drop(partitions.remove(*partition)));
        if partitions.is_empty() {
            watched.remove(sender);
        }
    }
}

impl Owners {
    fn is_suspicious(&self, offset: i64) -> bool {
        u64::try_from(offset)
            .map(Offset::new)
            .is_ok_and(|offset| offset > self.tail && Some(offset) != self.listed)
    }
}
