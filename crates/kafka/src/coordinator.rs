//! Runs the groups of the shards that this node leads: loads them, stores their generations, and lets requests wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use duramen_config::Config;
use duramen_replication::shard::Shard;
use duramen_state::StoredGroup;
use duramen_streams::topics::consumers::subscribed_topics;
use duramen_streams::topics::lookup::{Directory, Lookup};
use duramen_streams::topics::past::View;
use duramen_types::kafka::{GroupChange, GroupId, KafkaOp, Membership, Subscription};
use duramen_types::{HybridTime, StreamName, Term};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, RwLock, oneshot};

use super::any_group::AnyGroup;
use super::consumer_group::GroupSettings;
use super::group::{CommitClaim, Reply};
use super::restart_watch::Sender;
use super::subscriptions::{Subscriptions, check_may_join, check_not_rolled_back};
use super::{
    Assigned, ConsumerHeartbeat, ErrorCode, GroupState, HeartbeatReply, JoinOutcome, JoinRequest, KafkaError,
    KafkaResult, MemberRef, SyncRequest,
};

/// The maximum size of a group's members, unless `log.batch_limit` is lower. A generation is stored in one entry.
const MAX_GROUP_BYTES: usize = 8 << 20;
/// The total size of the loaded groups, above which no new member may join.
const MAX_LOADED_BYTES: usize = 256 << 20;
/// The memory that a loaded group is assumed to take in addition to its members.
const SLOT_BYTES: usize = 2048;

type Waiter = oneshot::Sender<Result<Reply, ErrorCode>>;

/// A group of the present, or one that reads the past. The latter exists only in memory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupKey {
    pub id: GroupId,
    pub as_of: Option<HybridTime>,
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct GroupSummary {
    pub id: GroupId,
    pub state: GroupState,
    pub protocol_type: String,
    pub members: usize,
    /// The group's members use the consumer protocol of KIP-848.
    pub has_consumer_protocol: bool,
    /// The topics in which it has committed offsets, or to which its members subscribe.
    pub topics: BTreeSet<StreamName>,
}

#[derive(Debug)]
pub(crate) struct Slot {
    loaded: tokio::sync::Mutex<Loaded>,
    /// Commits hold it for reading while they are in flight. A new owner of a partition waits for them before it fetches its offset.
    pub(super) commits: RwLock<()>,
}

#[derive(Debug)]
struct Loaded {
    /// The term in which the group was loaded. `None` if it must be loaded again.
    term: Option<Term>,
    group: AnyGroup<Waiter>,
    subscriptions: Subscriptions,
}

impl Default for Loaded {
    fn default() -> Self {
        Self {
            term: None,
            group: AnyGroup::load(Membership::default(), GroupSettings::default(), Duration::ZERO),
            subscriptions: Subscriptions::default(),
        }
    }
}

#[derive(Debug)]
pub struct Coordinator {
    directory: Arc<Directory>,
    settings: GroupSettings,
    slots: Mutex<BTreeMap<GroupKey, Arc<Slot>>>,
    /// The size of all groups at the last sweep, plus that of the members that have joined since.
    loaded_bytes: AtomicUsize,
}

impl Coordinator {
    pub(super) fn new(directory: Arc<Directory>, config: &Config) -> Self {
        let settings = GroupSettings {
            max_bytes: MAX_GROUP_BYTES.min(directory.local.settings.limits.max_batch_bytes),
            session_timeout: config.kafka.consumer_session_timeout,
            heartbeat_interval: config.kafka.consumer_heartbeat_interval,
            min_epoch: 0,
        };
        Self { directory, settings, slots: Mutex::default(), loaded_bytes: AtomicUsize::new(0) }
    }

    pub fn shard(&self, id: &GroupId) -> &Arc<Shard> {
        self.directory.local.shards.of_group(id)
    }

    pub fn open(&self, key: GroupKey) -> OpenGroup<'_> {
        let new = || Arc::new(Slot { loaded: Default::default(), commits: RwLock::new(()) });
        let slot = Arc::clone(self.slots.lock().entry(key.clone()).or_insert_with(new));
        OpenGroup { coordinator: self, shard: self.shard(&key.id), key, slot }
    }

    /// The groups in the shards that this node leads.
    pub fn list(&self, view: &View, as_of: Option<HybridTime>) -> Vec<GroupSummary> {
        let mut groups = BTreeMap::new();
        let summary = |id: &GroupId, state, membership: &Membership, topics: BTreeSet<_>| GroupSummary {
            id: id.clone(),
            state,
            protocol_type: membership.protocol_type.clone(),
            has_consumer_protocol: membership.has_consumer_protocol(),
            members: if state == GroupState::Empty { 0 } else { membership.members.len() },
            topics: &topics | &subscribed_topics(&membership.protocol_type, membership.members.values()),
        };
        for shard in
            self.directory.local.shards.data_replicas().iter().filter(|shard| self.directory.leads(shard))
        {
            view.read_replica(shard, |state| {
                for (id, StoredGroup { membership, topics, .. }) in state.kafka().groups.iter() {
                    let state = if membership.members.is_empty() || !view.is_live() {
                        GroupState::Empty
                    } else {
                        GroupState::Stable
                    };
                    groups.insert(id.clone(), summary(id, state, membership, topics.clone()));
                }
            });
        }
        for (GroupKey { id, .. }, slot) in self.slots.lock().iter().filter(|(key, _)| key.as_of == as_of) {
            // A group that is busy is listed as it is stored.
            if let Ok(loaded) = slot.loaded.try_lock()
                && loaded.group.state() != GroupState::Empty
            {
                let topics = groups.remove(id).map(|stored| stored.topics).unwrap_or_default();
                groups
                    .insert(id.clone(), summary(id, loaded.group.state(), loaded.group.membership(), topics));
            }
        }
        groups.into_values().collect()
    }

    /// Expires members, and unloads the groups that have another coordinator now. It also loads the stored groups that have members,
    /// whose sessions would otherwise never expire. Returns whether any group is active.
    pub(super) async fn sweep(&self) -> bool {
        let mut keys: BTreeSet<_> = self.slots.lock().keys().cloned().collect();
        // A restored shard drops its members as soon as it is used, and must not be written to before that.
        for shard in self
            .directory
            .local
            .shards
            .data_replicas()
            .iter()
            .filter(|shard| shard.is_leader() && shard.view.pending_epoch().is_none())
        {
            let state = shard.local_state();
            let active =
                state.kafka().groups.iter().filter(|(_, group)| !group.membership.members.is_empty());
            keys.extend(active.map(|(id, _)| GroupKey { id: id.clone(), as_of: None }));
        }
        let sweeps: Vec<_> = keys.into_iter().map(|key| self.open(key).sweep()).collect();
        let bytes = join_all(sweeps).await.into_iter().sum();
        self.loaded_bytes.store(bytes, Ordering::Relaxed);
        bytes > 0
    }
}

/// A group that a request uses. Every step fails unless this node leads the group's shard and holds its lease.
#[derive(Debug)]
pub struct OpenGroup<'a> {
    coordinator: &'a Coordinator,
    shard: &'a Shard,
    pub(crate) key: GroupKey,
    pub(super) slot: Arc<Slot>,
}

impl Drop for OpenGroup<'_> {
    fn drop(&mut self) {
        let mut slots = self.coordinator.slots.lock();
        if Arc::strong_count(&self.slot) == 2
            && self.slot.loaded.try_lock().is_ok_and(|loaded| loaded.group.is_idle())
        {
            slots.remove(&self.key);
        }
    }
}

impl OpenGroup<'_> {
    pub(crate) async fn join(&self, request: JoinRequest) -> KafkaResult<JoinOutcome> {
        self.admit(&subscribed_topics(&request.protocol_type, [&request.member]), request.member.size())
            .await?;
        // Some clients expect the id of a static member to start with its instance id.
        let id = self.new_member_id(request.member.instance.as_ref().unwrap_or(&request.member.client_id));
        match self
            .wait(|group, waiter, now| {
                group.admit_classic(self.settings(), now)?.join(request, id, waiter, now)
            })
            .await?
        {
            Reply::Join(outcome) => Ok(outcome),
            Reply::Sync(_) => unreachable!("a request is answered in the phase in which it waits"),
        }
    }

    /// Fails if a member of about `bytes` must wait before it subscribes to these topics.
    async fn admit(&self, topics: &BTreeSet<StreamName>, bytes: usize) -> KafkaResult<()> {
        let Coordinator { directory, loaded_bytes, .. } = self.coordinator;
        if self.key.as_of.is_none() {
            check_may_join(directory, &self.key.id, topics).await?;
            check_not_rolled_back(directory, &self.key).await?;
        }
        if loaded_bytes.fetch_add(SLOT_BYTES + bytes, Ordering::Relaxed) > MAX_LOADED_BYTES {
            return Err(ErrorCode::CoordinatorLoadInProgress
                .with("the node's consumer groups have used up their memory"));
        }
        Ok(())
    }

    fn new_member_id(&self, prefix: &str) -> String {
        let random = self.coordinator.directory.local.random.bytes16();
        format!("{prefix:.250}-{}", uuid::Builder::from_random_bytes(random).into_uuid())
    }

    fn settings(&self) -> GroupSettings {
        let history = self.coordinator.directory.local.history.id();
        let min_epoch = self.shard.local_state().kafka().epochs.first_of(history).unwrap_or_default();
        GroupSettings { min_epoch, ..self.coordinator.settings }
    }

    /// The subscription of a member of the consumer protocol. It is empty if there is no such member.
    pub async fn subscription_of(&self, member: &str) -> KafkaResult<Subscription> {
        let loaded = self.lock_for_heartbeat().await?;
        let found = loaded.group.membership().members.get(member).and_then(|member| member.consumer.as_ref());
        Ok(found.map(|member| member.subscription.clone()).unwrap_or_default())
    }

    /// `added` has the topics of the subscription that are new to the member.
    pub async fn consumer_heartbeat(
        &self,
        mut request: ConsumerHeartbeat,
        subscription: Subscription,
        added: BTreeSet<StreamName>,
        sender: Sender,
    ) -> KafkaResult<HeartbeatReply> {
        if request.is_joining() || !added.is_empty() {
            self.admit(&added, subscription.names.iter().map(|name| name.as_str().len()).sum()).await?;
        }
        if request.is_joining() && request.member_id.is_empty() {
            request.member_id = self.new_member_id(&sender.client_id);
        }
        self.step_for_heartbeat(|group, now| {
            let group = if request.is_joining() {
                group.admit_consumer(self.settings(), now)
            } else {
                group.consumer()
            };
            group?.heartbeat(&request, subscription, sender, now)
        })
        .await
    }

    pub(crate) async fn sync(&self, member: MemberRef<'_>, request: SyncRequest) -> KafkaResult<Assigned> {
        match self.wait(|group, waiter, now| group.classic()?.sync(member, request, waiter, now)).await? {
            Reply::Sync(assigned) => Ok(assigned),
            Reply::Join(_) => unreachable!("a request is answered in the phase in which it waits"),
        }
    }

    async fn wait(
        &self,
        start: impl FnOnce(&mut AnyGroup<Waiter>, Waiter, Duration) -> Result<(), ErrorCode>,
    ) -> KafkaResult<Reply> {
        let (waiter, reply) = oneshot::channel();
        self.step(|group, now| start(group, waiter, now)).await??;
        // The waiter is dropped if the group is unloaded.
        Ok(reply.await.map_err(|_| ErrorCode::NotCoordinator)??)
    }

    /// Calls the state machine, stores what it has changed, and sends its replies. If this is cancelled, the next step finishes it.
    pub async fn step<T>(&self, call: impl FnOnce(&mut AnyGroup<Waiter>, Duration) -> T) -> KafkaResult<T> {
        let mut loaded = self.lock().await?;
        let topics = loaded.subscriptions.look_up(&self.coordinator.directory).await;
        self.step_locked(loaded, &topics, call).await
    }

    /// Fails unless the member may commit to the topics as the lookup has found them.
    pub(super) async fn check_commit(&self, claim: CommitClaim<'_>, topics: &Lookup<'_>) -> KafkaResult<()> {
        Ok(self
            .step_locked(self.lock().await?, topics, |group, now| group.check_commit(claim, now))
            .await??)
    }

    /// Rejects a member of the consumer protocol that asks for offsets with an outdated epoch. Other nodes serve offsets without this check.
    pub(crate) async fn check_offset_fetch(&self, member: MemberRef<'_>) -> KafkaResult<()> {
        if member.generation <= 0 || !self.coordinator.directory.leads(self.shard) {
            return Ok(());
        }
        let check = |group: &mut AnyGroup<Waiter>, _| match group {
            AnyGroup::Consumer(group) => group.check_current_member(member),
            AnyGroup::Classic(_) => Ok(()),
        };
        // If the coordinator has just moved, this node is like any other.
        Ok(self.step(check).await.unwrap_or(Ok(()))?)
    }

    pub async fn heartbeat(&self, member: MemberRef<'_>) -> KafkaResult<()> {
        self.step_for_heartbeat(|group, now| group.classic()?.heartbeat(member, now)).await
    }

    async fn step_for_heartbeat<T>(
        &self,
        call: impl FnOnce(&mut AnyGroup<Waiter>, Duration) -> Result<T, ErrorCode>,
    ) -> KafkaResult<T> {
        let mut loaded = self.lock_for_heartbeat().await?;
        let topics = loaded.subscriptions.look_up(&self.coordinator.directory).await;
        Ok(self.step_locked(loaded, &topics, call).await??)
    }

    /// A loaded group needs no lease for this, so that idle groups let their shard stay quiet. A deposed coordinator stops within two leases
    /// or a second, and the member's commits still need the lease.
    async fn lock_for_heartbeat(&self) -> KafkaResult<MutexGuard<'_, Loaded>> {
        match self.try_lock_without_lease() {
            Some(loaded) => Ok(loaded),
            None => self.lock().await,
        }
    }

    /// `None` if the group is busy or not loaded, or if this node may have lost its shard.
    fn try_lock_without_lease(&self) -> Option<MutexGuard<'_, Loaded>> {
        let loaded = self.slot.loaded.try_lock().ok()?;
        (loaded.term == Some(Term::new(self.shard.term())) && self.coordinator.directory.leads(self.shard))
            .then_some(loaded)
    }

    async fn step_locked<T>(
        &self,
        mut loaded: MutexGuard<'_, Loaded>,
        topics: &Lookup<'_>,
        call: impl FnOnce(&mut AnyGroup<Waiter>, Duration) -> T,
    ) -> KafkaResult<T> {
        let directory = &self.coordinator.directory;
        let GroupId { tenant, name } = &self.key.id;
        if let Some(topic) = loaded.subscriptions.take_replaced(topics) {
            tracing::info!(
                %tenant, group = name.as_str(), %topic,
                "a topic was restored or created again, so the group's members must rejoin"
            );
            loaded.group.drop_members();
        }
        let result = call(&mut loaded.group, directory.local.uptime());
        let Loaded { group, subscriptions, .. } = &mut *loaded;
        if let Some((change, membership)) = group.unsaved()
            && self.key.as_of.is_none()
        {
            Box::pin(subscriptions.follow(directory, tenant, membership)).await;
            let generation = membership.generation;
            let members = membership.members.len();
            let is_new = self.stored(&View::Live, |stored| stored.membership.generation) != Some(generation);
            if let Err(error) = self.store(&loaded, change).await {
                *loaded = Loaded::default();
                return Err(error);
            }
            if is_new {
                tracing::info!(%tenant, group = name.as_str(), generation, members, "a consumer group has rebalanced");
                directory.local.metrics.kafka().rebalanced();
            }
        }
        for (waiter, reply) in loaded.group.take_replies() {
            // The client may have disconnected.
            let _ = waiter.send(reply);
        }
        Ok(result)
    }

    /// Commits the change that `decide` returns, if any. No member can join in between.
    pub(super) async fn change_stored(
        &self,
        decide: impl FnOnce(GroupState) -> KafkaResult<Option<GroupChange>>,
    ) -> KafkaResult<()> {
        let loaded = self.lock().await?;
        match decide(loaded.group.state())? {
            Some(change) => self.store(&loaded, change).await,
            None => Ok(()),
        }
    }

    /// Looks at the stored group in this node's replica.
    pub fn stored<T>(&self, view: &View, look: impl FnOnce(&StoredGroup) -> T) -> Option<T> {
        view.read_replica(self.shard, |state| state.kafka().groups.get(&self.key.id).map(look))
    }

    /// The group's state and members, or `None` if it doesn't exist.
    pub async fn describe(&self, view: &View) -> KafkaResult<Option<(GroupState, Membership)>> {
        let (state, membership) = self.step(|group, _| (group.state(), group.membership().clone())).await?;
        Ok((state != GroupState::Empty || self.stored(view, |_| ()).is_some()).then_some((state, membership)))
    }

    /// The topics that the members subscribe to.
    pub async fn subscriptions(&self) -> KafkaResult<BTreeSet<StreamName>> {
        self.step(|group, _| {
            subscribed_topics(&group.membership().protocol_type, group.membership().members.values())
        })
        .await
    }

    /// Returns the group's size.
    async fn sweep(self) -> usize {
        let directory = &self.coordinator.directory;
        // Usually nothing has expired, and finding that out needs no lease.
        if let Some(mut loaded) = self.try_lock_without_lease() {
            loaded.group.expire(directory.local.uptime());
            if !loaded.group.has_output() {
                return SLOT_BYTES + loaded.group.size();
            }
        }
        let step = self.step(|group, now| {
            group.expire(now);
            SLOT_BYTES + group.size()
        });
        Box::pin(step).await.unwrap_or_default()
    }

    async fn lock(&self) -> KafkaResult<MutexGuard<'_, Loaded>> {
        let mut loaded = self.slot.loaded.lock().await;
        let directory = &self.coordinator.directory;
        let term = Term::new(self.shard.term());
        // The read barrier also waits for a lease that has lapsed briefly.
        let is_confirmed =
            self.shard.is_leader() && self.shard.read_barrier().await.is_ok() && self.shard.is_leader();
        if !is_confirmed || self.shard.term() != term.get() {
            // After a short loss of the lease, the group continues. Otherwise the waiting members must look for another coordinator.
            if directory.leads(self.shard) {
                loaded.group.restart_sessions(directory.local.uptime());
            } else {
                *loaded = Loaded::default();
            }
            return Err(ErrorCode::NotCoordinator.into());
        }
        if loaded.term != Some(term) {
            let mut membership = Membership::default();
            let mut subscriptions = Subscriptions::default();
            if self.key.as_of.is_none() {
                directory
                    .sync(self.shard)
                    .await
                    .map_err(|error| error.retried_as(ErrorCode::NotCoordinator))?;
                if let Some(stored) = self.stored(&View::Live, StoredGroup::clone) {
                    subscriptions = Subscriptions::load(&self.key.id.tenant, &stored);
                    membership = stored.membership;
                }
            }
            *loaded = Loaded {
                term: Some(term),
                group: AnyGroup::load(membership, self.settings(), directory.local.uptime()),
                subscriptions,
            };
        }
        Ok(loaded)
    }

    async fn store(&self, loaded: &Loaded, change: GroupChange) -> KafkaResult<()> {
        let op = KafkaOp::ChangeGroup {
            group: self.key.id.clone(),
            term: loaded.term.unwrap_or_default(),
            change,
        };
        let stored = Box::pin(self.coordinator.directory.catalog.control_shard(
            self.shard,
            op.into(),
            "consumer group",
        ))
        .await;
        stored.map(drop).map_err(|error| {
            let GroupId { tenant, name } = &self.key.id;
            tracing::warn!(%tenant, group = name.as_str(), %error, "failed to store a consumer group");
            KafkaError::from(error).retried_as(ErrorCode::NotCoordinator)
        })
    }
}
