//! Notices group members that have read records which a single node lost by starting on a disk snapshot (ADR 37).
//!
//! A member that outlasts a restart continues at or before the tail that its partition had at the start. One that first appears beyond that
//! tail has its position from a lost history, so its group must rejoin. This needs no leader epochs.
//!
//! A fetch names no member, so it is attributed by its client id and host. A needless rebalance disturbs applications, so a partition is
//! watched only until as many connections have continued validly as it had owners.

mod resume_points;
mod tails_file;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_api::StreamRef;
use duramen_shards::local::LocalNode;
use duramen_shards::query::stream::CursorOffsets;
use duramen_state::StoredGroup;
use duramen_streams::topics::consumers::assigned_partitions;
use duramen_streams::topics::lookup::{Directory, Partition};
use duramen_streams::topics::past::View;
use duramen_types::Offset;
use duramen_types::kafka::{GroupId, GroupMember};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::resume_points::{ResumePoints, resume_time};
pub use self::tails_file::count_start;
use self::tails_file::{Content, Tails, TailsFile};
use super::KafkaResult;
use super::coordinator::{Coordinator, GroupKey, OpenGroup};

/// What a member and its fetches have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sender {
    pub(crate) client_id: String,
    pub(crate) host: String,
}

impl Sender {
    fn of(member: &GroupMember) -> Self {
        Self { client_id: member.client_id.clone(), host: member.host.clone() }
    }
}

/// A partition, and the offset in a fetch or a commit.
pub(crate) type Claim<'a> = (&'a StreamRef, i64);

/// The watched partitions in which one connection has fetched a valid position.
#[derive(Debug, Default)]
pub(crate) struct Checked(Mutex<BTreeSet<StreamRef>>);

/// A group, and a member's id in it.
type Member = (GroupId, String);

/// The members with one [`Sender`] that owned a partition at the start.
#[derive(Debug, Clone, Default)]
struct Owners {
    members: Vec<Member>,
    tail: Offset,
    /// How many connections have continued at or before `tail`.
    continued: usize,
    /// The offset that ListOffsets has last returned to the sender. A new consumer may start there.
    listed: Option<Offset>,
    /// The sender has fetched from `listed`, so an owner may have moved there.
    has_used_listed: bool,
}

#[derive(Debug)]
pub struct RestartWatch {
    local: Arc<LocalNode>,
    coordinator: Arc<Coordinator>,
    watched: Mutex<BTreeMap<Sender, BTreeMap<StreamRef, Owners>>>,
    file: TailsFile,
    pub(crate) resume_points: ResumePoints,
}

impl RestartWatch {
    pub(super) fn new(local: Arc<LocalNode>, coordinator: Arc<Coordinator>) -> Self {
        Self {
            coordinator,
            watched: Mutex::default(),
            file: TailsFile::new(Arc::clone(&local)),
            local,
            resume_points: ResumePoints::default(),
        }
    }

    /// Notes the stored members and the tails of their partitions. Call it before a single node serves clients.
    pub async fn begin(&self, directory: &Directory) {
        let mut earlier = Content::load(&*self.local.disk, &self.local.root);
        let had_content = !earlier.is_empty();
        // Release 0.3.0 has run in between, and may have served the members.
        if earlier.term.saturating_add(earlier.starts.max(1)) < self.local.shards.meta().term() {
            earlier.tails.clear();
        }
        self.resume_points.load(earlier.dropped);
        self.note_members(directory, &earlier.tails);
        if had_content || !self.content().is_empty() {
            self.save().await;
        }
    }

    /// Forgets the dropped groups that have returned.
    pub(super) async fn sweep(&self) {
        let exists = |id: &GroupId| self.coordinator.shard(id).local_state().kafka().groups.get(id).is_some();
        if self.resume_points.sweep(exists) {
            self.save().await;
        }
    }

    fn content(&self) -> Content {
        Content {
            term: self.local.shards.meta().term(),
            starts: 0,
            tails: self.tails_of_absent(),
            dropped: self.resume_points.stored(),
        }
    }

    async fn save(&self) {
        self.file.save(|| self.content()).await;
    }

    fn note_members(&self, directory: &Directory, earlier: &Tails) {
        let lookup = directory.lookup(&View::Live);
        let mut watched = self.watched.lock();
        for shard in directory.local.shards.data_replicas() {
            let groups: Vec<_> = (shard.local_state().kafka().groups.iter())
                .filter(|(_, group)| group.membership.protocol_type == "consumer")
                .map(|(id, group)| (id.clone(), group.clone()))
                .collect();
            // A restored or copied shard drops its members as soon as it is used.
            let is_restored = shard.view.pending_epoch().is_some();
            for (group, stored) in groups {
                if is_restored {
                    let senders = stored.membership.members.values().map(Sender::of).collect();
                    let since = resume_time(&self.local.shards, &group, &stored);
                    self.resume_points.add(group, senders, since);
                    continue;
                }
                for (id, member) in stored.membership.members {
                    let sender = Sender::of(&member);
                    for (name, index) in assigned_partitions(&member) {
                        let partition =
                            Partition::new(&StreamRef { tenant: group.tenant.clone(), name }, index);
                        let tail = lookup.local(&partition).map_or(Offset::ZERO, |found| found.tail);
                        let kept =
                            earlier.get(&id).and_then(|tails| tails.get(partition.stream.name.as_str()));
                        let tail = kept.map_or(tail, |kept| tail.min(Offset::new(*kept)));
                        let owners =
                            watched.entry(sender.clone()).or_default().entry(partition.stream).or_default();
                        owners.tail = owners.tail.max(tail);
                        owners.members.push((group.clone(), id.clone()));
                    }
                }
            }
        }
    }

    /// The watched partitions from which their owners' sender has fetched nothing.
    fn tails_of_absent(&self) -> Tails {
        let mut tails = Tails::new();
        let watched = self.watched.lock();
        for (partition, owners) in watched.values().flatten().filter(|(_, owners)| owners.are_absent()) {
            for (_, member) in &owners.members {
                tails
                    .entry(member.clone())
                    .or_default()
                    .insert(partition.name.to_string(), owners.tail.get());
            }
        }
        tails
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
        let mut has_returned = false;
        if let Some(partitions) = self.watched.lock().get_mut(sender) {
            let mut checked = connection.0.lock();
            for &(partition, offset) in claims {
                if checked.contains(partition) {
                    continue;
                }
                let Some(owners) = partitions.get_mut(partition) else { continue };
                has_returned |= owners.are_absent();
                if owners.is_suspicious(offset) {
                    suspicious.push((partition, offset, owners.clone()));
                    settled.push(partition);
                    continue;
                }
                checked.insert(partition.clone());
                // A connection that starts at a listed offset is probably a new consumer, and must not hide an owner.
                let is_listed = owners
                    .listed
                    .is_some_and(|listed| listed.get().cast_signed() == offset && listed != owners.tail);
                owners.has_used_listed |= is_listed;
                owners.continued += usize::from(!is_listed);
                if owners.continued >= owners.members.len() {
                    settled.push(partition);
                }
            }
        }
        for (partition, offset, owners) in suspicious {
            // A member that gets its partition back from another one continues at that member's commit.
            let commits = self.local.shards.query(partition, CursorOffsets).unwrap_or_default();
            let may_skip = |(group, _): &&Member| {
                commits.get(&group.name).is_none_or(|commit| commit.get().cast_signed() < offset)
            };
            let mut remaining = Vec::new();
            for member in &owners.members {
                let is_member = self
                    .open(member)
                    .step(|group, _| group.membership().members.contains_key(&member.1))
                    .await?;
                if is_member {
                    remaining.push(member);
                }
            }
            if remaining.len() > owners.continued {
                for member in remaining.into_iter().filter(may_skip) {
                    self.drop_group_of(member).await?;
                }
            }
        }
        self.end(sender, &settled);
        // This precedes the response, or the next start would take the member's progress for a lost history.
        if has_returned {
            self.save().await;
        }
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

    fn open(&self, (id, _): &Member) -> OpenGroup<'_> {
        self.coordinator.open(GroupKey { id: id.clone(), as_of: None })
    }

    async fn drop_group_of(&self, member: &Member) -> KafkaResult<()> {
        let (id, name) = member;
        let group = self.open(member);
        let since = group.stored(&View::Live, StoredGroup::active_since).unwrap_or_default();
        let drop_members = group.step(|group, _| {
            if group.membership().members.contains_key(name) {
                tracing::warn!(
                    tenant = %id.tenant, group = id.name.as_str(),
                    "a consumer appeared beyond the records that this node had at its start, so the group's members must rejoin. \
                     If the disk was restored from a snapshot, the later records are lost"
                );
                let senders = group.membership().members.values().map(Sender::of).collect();
                self.resume_points.add(id.clone(), senders, since);
                group.drop_members();
            }
        });
        let dropped = drop_members.await;
        self.save().await;
        dropped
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
    const fn are_absent(&self) -> bool {
        self.continued == 0 && !self.has_used_listed
    }

    fn is_suspicious(&self, offset: i64) -> bool {
        u64::try_from(offset)
            .map(Offset::new)
            .is_ok_and(|offset| offset > self.tail && Some(offset) != self.listed)
    }
}
