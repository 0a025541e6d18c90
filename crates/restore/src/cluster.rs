//! Restores a whole cluster (ADR 65). [`ClusterPlan`] makes every check and then commits the restore with one PUT. The nodes do the rest,
//! and [`CommittedRestore`] follows their reports.

mod carried;
mod committed;
mod failover;
mod liveness;
mod position;
mod rebuilt;
mod serving;
mod staying;

use std::collections::{BTreeMap, BTreeSet};

use duramen_archive::cluster_restore::{
    ClusterRestore, Replacement, SchemaError, current_branch, last_serving,
};
use duramen_archive::{
    Branch, BranchView, ClosedTimes, DrillKind, DrillStatus, Floor, Owner, Store, Verdict,
};
use duramen_text::when;
use duramen_types::{BranchName, FeatureLevel, HybridTime, ShardId, StreamName, listed};
use serde::Serialize;

pub use self::committed::{ClusterOutcome, CommittedRestore};
pub use self::failover::failover_from;
use self::liveness::LastSign;
pub use self::liveness::QUIET_PERIOD;
use self::position::Unfinished;
pub(crate) use self::rebuilt::{differing_successor, successor_of};
pub use self::serving::serving_at;
pub use self::staying::StayingWrites;
use crate::expiry::{self, HoldGuard};
use crate::{Error, Plan, Target, branch, meant_without_last_record, plan};

/// The topic in which a schema registry stores its schemas by default.
pub const DEFAULT_SCHEMA_TOPIC: &str = "_schemas";

/// Why a cluster restore was not committed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("the confirmation doesn't name the current branch, which is {0}")]
    NotConfirmed(BranchName),
    #[error(
        "branch {branch} continues on {current}, so its latest state is outdated; leave out --branch, or choose a point in time of \
         {branch}. To go back to all of its archived records, use --latest-per-shard"
    )]
    LatestOfReplaced { branch: BranchName, current: BranchName },
    #[error(
        "the cluster on {branch} seems to have been rebuilt on {successor}, whose nodes would not follow. Use --branch {successor}. To \
         restore from another branch, such as {branch}, name that with --branch and add --replacing {successor}. If {successor} was only a test, stop its node and delete it"
    )]
    Rebuilt { branch: BranchName, successor: BranchName },
    #[error(
        "{fork} was created after that time, from the state of {start}, and lacks later writes to {}. For those, name the branch that had your \
         clients with --branch, to which `cluster` must add --replacing {current}. For the state without them, use --as-of {start}",
        listed(.others, 10).unwrap_or_default(),
        start = when::format(*.start)
    )]
    Skipped { fork: BranchName, start: HybridTime, others: Vec<BranchName>, current: BranchName },
    #[error(
        "branch {0} only keeps a point in time, and has no cluster; name the branch of your cluster with --replacing"
    )]
    Kept(BranchName),
    #[error(
        "both {earlier} and {later} have that time, because their clocks disagreed; choose one with --branch"
    )]
    AmbiguousTime { earlier: BranchName, later: BranchName },
    #[error(
        "that restore point is at {} on {branch}, but the earlier branch {replaced} has a newer one of that name, at {}; choose one with \
         --branch",
        when::format(*.time),
        when::format(*.newer)
    )]
    AmbiguousPoint { branch: BranchName, time: HybridTime, replaced: BranchName, newer: HybridTime },
    #[error(
        "a stream restore of {stream} is running at that time, and the records that it copies have expired since. Choose a time \
         after its end, which `duramenctl stream history` shows, or before {} if that is still retained. If it never ended, use --latest",
        when::format(*.started)
    )]
    CopySourceExpired { stream: String, started: HybridTime },
    #[error("a cluster can't be restored from the copy branch {0}, because it expires")]
    Copy(BranchName),
    #[error(
        "the cluster on {0} is running below feature level 4, where only empty nodes follow a restore. Run `duramenctl cluster finalize` \
         first. Or stop its nodes, run this command again 15 seconds after the last upload, and start them with empty data directories"
    )]
    AliveBelowLevel(BranchName),
    #[error(
        "the cluster on {0} is still writing to the archive, so its latest state is not final. Stop its nodes first, or choose a point in \
         time with --as-of"
    )]
    StillWriting(BranchName),
    #[error("another restore has just replaced {replaced} with {by}; see `duramen-restore list`")]
    LostRace { replaced: BranchName, by: BranchName },
    #[error(
        "all names for a restore of {0} are used up; continue on a branch with another name, with `duramen-restore branch`"
    )]
    NoName(BranchName),
    #[error(
        "{cause}. So the newest {what} of branch {branch} are unknown. Put the object back, or restore without them by adding {options}"
    )]
    EndUnreadable { cause: Box<Error>, branch: BranchName, what: &'static str, options: &'static str },
    #[error("no tenant has the topic {0}; check --schemas")]
    NoSchemaTopic(StreamName),
    #[error(
        "the restore {current} to {time} has not finished, and this command is not a repeat of it. To keep waiting for it, use its \
         options, with --as-of {time} for a relative time. To replace it with another restore, confirm {current}",
        time = when::format(*.time)
    )]
    OtherUnfinished { current: BranchName, time: HybridTime },
    #[error(
        "these credentials are denied the creation of the restore branch {0}. Use those for cluster restores, and never grant that right to the nodes"
    )]
    Denied(BranchName),
    #[error("{cause}. The latest restorable time is {}", when::format(*.latest))]
    Future { cause: Box<Error>, latest: HybridTime },
    #[error(transparent)]
    Schemas(SchemaError),
    #[error(transparent)]
    Restore(Error),
}

impl<E: Into<Error>> From<E> for ClusterError {
    fn from(error: E) -> Self {
        Self::Restore(error.into())
    }
}

#[derive(Debug, Clone)]
pub struct ClusterOptions {
    pub target: Target,
    /// The branch to restore from. By default, it is the one that served the clients at the target.
    pub parent: Option<BranchName>,
    /// The branch at which the search for the current branch began.
    pub origin: BranchName,
    /// The name of the branch to replace. Without it, the caller must ask for that name before it commits the plan.
    pub confirmation: Option<String>,
    pub schemas: Option<StreamName>,
    pub tokens: bool,
    pub creator: String,
    pub dry_run: bool,
}

impl ClusterOptions {
    /// Returns the default options, without a confirmation.
    pub fn new(target: Target, creator: String) -> Self {
        Self {
            target,
            parent: None,
            origin: BranchName::default(),
            confirmation: None,
            schemas: Some(StreamName::parse(DEFAULT_SCHEMA_TOPIC).expect("that name keeps the rules")),
            tokens: true,
            creator,
            dry_run: false,
        }
    }

    fn may_replace(&self, branch: &BranchName) -> bool {
        self.confirmation.as_deref().is_none_or(|given| given == branch.as_str())
    }

    fn stored_target(&self) -> serde_json::Value {
        serde_json::json!({ "at": self.target, "branch": self.parent })
    }

    /// Whether these options have created `branch`, or would create the same restore.
    fn matches(&self, branch: &Branch) -> bool {
        branch.restore.as_ref().is_some_and(|restore| {
            (&restore.target, &restore.schemas, restore.tokens)
                == (&self.stored_target(), &self.schemas, self.tokens)
        })
    }
}

/// What a cluster restore will do.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterSummary {
    /// The new branch.
    pub branch: BranchName,
    pub replaces: BranchName,
    /// Whether `replaces` is itself a restore that no node has founded, and which is now given up.
    pub replaces_unfinished: bool,
    /// Whether the replaced cluster has written to the archive within [`QUIET_PERIOD`]. An idle cluster writes nothing.
    pub is_alive: bool,
    pub last_write_seconds_ago: Option<u64>,
    /// Whether the replaced cluster has a feature level at which nodes with data follow.
    pub running_nodes_follow: bool,
    /// Whether the last verification or drill of the restored history has failed.
    pub has_failed_checks: bool,
    pub leaves: StayingWrites,
    /// The number of transactions that are open at the target. Their records stay hidden, even if the old cluster has committed them.
    pub aborted_transactions: u64,
    /// The streams whose running restores can't finish, because their sources have expired. Only a latest target has any.
    pub stalled_streams: Vec<String>,
    pub keeps_tokens: bool,
    /// The schema topic, and the number of its later records that the restored cluster gets.
    pub schemas: Option<StreamName>,
    pub later_schema_records: u64,
    pub plan: Plan,
}

/// A restore that has passed every check.
pub struct ClusterPlan {
    pub summary: ClusterSummary,
    options: ClusterOptions,
    parent: BranchView,
    /// The last branch that has served clients.
    source: BranchView,
    last_sign: LastSign,
}

impl std::fmt::Debug for ClusterPlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterPlan").field("summary", &self.summary).finish_non_exhaustive()
    }
}

/// The hold that protects a restore from expiry between its plan and its commit.
#[derive(Default)]
pub struct ClusterHold(Option<HoldGuard>);

impl std::fmt::Debug for ClusterHold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ClusterHold").field(&self.0.as_ref().map(HoldGuard::id)).finish()
    }
}

impl ClusterHold {
    /// A hold that the credentials can't remove lapses by itself.
    pub async fn release(self) {
        if let Some(guard) = self.0 {
            guard.release().await;
        }
    }
}

impl ClusterPlan {
    /// Plans a restore that replaces `current`. Except in a dry run, it places `hold`, and writes nothing else.
    pub async fn new(
        store: &Store,
        current: &BranchName,
        options: ClusterOptions,
        hold: &mut ClusterHold,
    ) -> Result<Self, ClusterError> {
        if is_kept(store, current).await? {
            return Err(ClusterError::Kept(current.clone()));
        }
        let serving = last_serving(store, current).await?;
        let is_unfinished = serving != *current;
        if !options.may_replace(current) {
            let branch = Branch::open(store, current).await?;
            return Err(match branch.cut {
                Some(cut) if is_unfinished => {
                    ClusterError::OtherUnfinished { current: branch.name, time: cut.time }
                }
                _ => ClusterError::NotConfirmed(branch.name),
            });
        }
        let parent = match options.parent.clone() {
            // Only this target reaches the records that a replaced branch has after its recovery point.
            Some(branch)
                if options.target == Target::LatestPerShard
                    && last_serving(store, &branch).await? == branch =>
            {
                branch
            }
            // A restore branch that was never founded has no latest state of its own.
            Some(branch) if options.target.is_latest() && branch != *current && branch != serving => {
                return Err(ClusterError::LatestOfReplaced { branch, current: current.clone() });
            }
            _ if options.target.is_latest() => serving.clone(),
            Some(branch) => branch,
            None => serving_at(store, current, &options.target).await?,
        };
        if Branch::is_copy(&parent) {
            return Err(ClusterError::Copy(parent));
        }
        if !options.dry_run {
            hold.0 = Some(HoldGuard::place(store, &parent, "a cluster is being restored").await?);
        }
        let parent = BranchView::open(store, &parent).await?;
        let source = match serving {
            name if name == parent.branch().name => parent.clone(),
            name => BranchView::open(store, &name).await?,
        };
        let last_sign = LastSign::read(&source, hold.0.as_ref()).await?;
        rebuilt::check_not_rebuilt(&source).await?;
        if let Target::Time(time) = &options.target {
            rebuilt::check_not_skipped(store, parent.branch(), current, *time).await?;
        }
        let plan = match plan(&parent, &options.target).await {
            Err(cause @ Error::FutureTarget { .. }) => {
                return Err(ClusterError::Future {
                    cause: cause.into(),
                    latest: ClosedTimes::of(&parent).await?.latest(),
                });
            }
            plan => branch::check_not_torn(&parent, plan?).await?,
        };
        let horizon = expiry::check_plan(store, parent.branch(), &plan).await?;
        let running_nodes_follow = running_nodes_follow(&source).await?;
        if last_sign.is_recent() && !running_nodes_follow {
            return Err(ClusterError::AliveBelowLevel(source.branch().name.clone()));
        }
        let unfinished = check_position(&parent, &plan, horizon.as_ref()).await?;
        let closed = ClosedTimes::of(&source).await?;
        let schemas = options.schemas.as_ref();
        let carried = carried::check(&source, &closed, &parent, &plan, options.tokens, schemas).await;
        if options.target.is_latest() && matches!(carried, Err(ClusterError::EndUnreadable { .. })) {
            // Leaving out the tokens or schemas helps only if the target itself is readable.
            check_replay(&parent, &plan).await?;
        }
        let later_schema_records = carried?;
        let branch = match Replacement::of(store, current).await? {
            Replacement::Open(name) => name.ok_or_else(|| ClusterError::NoName(current.clone()))?,
            Replacement::By(other) => {
                return Err(ClusterError::LostRace { replaced: current.clone(), by: other.name });
            }
        };
        let restored = Branch::child(store, parent.branch(), branch.clone(), plan.cut(), &options.creator)?;
        let leaves = StayingWrites::count(&source, &closed, &restored, &options.target).await?;
        let unfinished = match unfinished {
            Some(unfinished) => unfinished,
            None if leaves.ends_transaction => Unfinished::at(&parent, &plan).await?,
            // No open transaction was committed later, so counting them isn't worth a replay.
            None => Unfinished::default(),
        };
        let summary = ClusterSummary {
            branch,
            replaces: current.clone(),
            replaces_unfinished: is_unfinished,
            is_alive: last_sign.is_recent(),
            last_write_seconds_ago: last_sign.age().map(|age| age.as_secs()),
            leaves,
            aborted_transactions: unfinished.aborted_transactions(),
            stalled_streams: unfinished.stalled_streams(&parent, horizon.as_ref()),
            running_nodes_follow,
            has_failed_checks: has_failed_checks(store, &parent.branch().name).await?,
            keeps_tokens: options.tokens,
            schemas: options.schemas.clone(),
            later_schema_records,
            plan,
        };
        Ok(Self { summary, options, parent, source, last_sign })
    }

    /// Whether [`Self::commit`] first waits for the rest of the [`QUIET_PERIOD`].
    pub fn must_wait(&self) -> bool {
        self.options.target.is_latest() && self.last_sign.is_recent()
    }

    /// Commits the restore, which can't be cancelled afterwards. If the same restore has been committed meanwhile, returns that one.
    pub async fn commit(&self) -> Result<CommittedRestore, ClusterError> {
        let store = self.parent.store();
        let ClusterSummary { replaces, plan, .. } = &self.summary;
        if self.options.target.is_latest() && !self.last_sign.stays_last(&self.source).await? {
            return Err(ClusterError::StillWriting(self.source.branch().name.clone()));
        }
        let restore = ClusterRestore {
            replaces: replaces.clone(),
            origins: self.origins().await?,
            target: self.options.stored_target(),
            schemas: self.options.schemas.clone(),
            tokens: self.options.tokens,
            leaves: self.summary.leaves.total(),
            aborts: self.summary.aborted_transactions,
            stalls: self.summary.stalled_streams.clone(),
        };
        duramen_failpoint::reached_named("restore.planned");
        loop {
            let name = match Replacement::of(store, replaces).await? {
                Replacement::Open(name) => name.ok_or_else(|| ClusterError::NoName(replaces.clone()))?,
                Replacement::By(branch) if self.options.matches(&branch) => {
                    duramen_failpoint::reached_named("restore.committed");
                    return Ok(CommittedRestore::new(store, *branch, Some(self.source.clone())));
                }
                Replacement::By(other) => {
                    return Err(ClusterError::LostRace { replaced: replaces.clone(), by: other.name });
                }
            };
            let branch = Branch::child(store, self.parent.branch(), name, plan.cut(), &self.options.creator)?;
            // The next round sees who has won the name.
            let branch = Branch { restore: Some(restore.clone()), ..branch };
            match branch.create(store).await {
                Ok(()) | Err(duramen_archive::Error::BranchExists { .. }) => {}
                Err(duramen_archive::Error::Denied { .. }) => return Err(ClusterError::Denied(branch.name)),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The branches that empty nodes may be configured with: those that the cluster has left, and those from which the tools reach it.
    async fn origins(&self) -> Result<BTreeSet<BranchName>, Error> {
        let mut origins = rebuilt::predecessors(self.parent.store(), &self.summary.replaces).await?;
        for origin in BTreeSet::from([BranchName::default(), self.options.origin.clone()]) {
            let successor = meant_without_last_record(self.parent.store(), &origin).await?;
            if successor.branch == self.summary.replaces {
                origins.insert(origin);
            }
        }
        Ok(origins)
    }
}

/// A restore reads no records, so only these reports can show that some are corrupt.
async fn has_failed_checks(store: &Store, branch: &BranchName) -> Result<bool, Error> {
    let has_failed = async |kind| {
        let own = DrillStatus::read_of(kind, store, branch, &mut BTreeMap::new()).await?;
        own.or_inherited_failure(store, branch).await.map(|status| status.has_failed())
    };
    let mut known = BTreeMap::new();
    let (drill, sample, verification) = futures::try_join!(
        has_failed(DrillKind::Full),
        has_failed(DrillKind::Sample),
        Verdict::standing_with_ancestors(store, branch, &mut known),
    )?;
    Ok(drill || sample || !verification.findings.is_empty())
}

/// Checks the states at the target. The old cluster may be healthy, and must not stop for a founder that meets a corrupt object.
///
/// A latest target is never rejected for a stream restore, because there may be no other. It usually isn't even replayed, and the result is
/// then `None`: its cluster is lost anyway, and has renewed its jobs' holds until then.
async fn check_position(
    view: &BranchView,
    plan: &Plan,
    horizon: Option<&Floor>,
) -> Result<Option<Unfinished>, ClusterError> {
    if plan.target.is_latest() && horizon.is_none_or(|horizon| horizon.written <= plan.time) {
        return Ok(None);
    }
    let unfinished = Unfinished::at(view, plan).await?;
    if !plan.target.is_latest() {
        unfinished.check_copies(view, horizon)?;
    }
    Ok(Some(unfinished))
}

/// The target that means the latest state of `branch`, if that is a kept branch. It is a point in time like any other, and no disaster.
pub async fn kept_time(store: &Store, branch: &BranchName) -> Result<Option<Target>, Error> {
    if !is_kept(store, branch).await? {
        return Ok(None);
    }
    Ok(Branch::open(store, branch).await?.cut.map(|cut| Target::Time(cut.time)))
}

async fn is_kept(store: &Store, branch: &BranchName) -> Result<bool, Error> {
    Ok(Owner::read(store, branch).await?.is_some_and(|owner| owner.cluster == Owner::KEPT))
}

/// Fails if a shard's state at the plan's position can't be loaded.
pub(crate) async fn check_replay(view: &BranchView, plan: &Plan) -> Result<(), Error> {
    Unfinished::at(view, plan).await.map(drop)
}

/// Makes those checks of [`ClusterPlan::new`] that depend on the archive's contents, for a sample drill.
pub(crate) async fn check_rehearsal(
    view: &BranchView,
    plan: &Plan,
    schemas: Option<&StreamName>,
) -> Result<(), ClusterError> {
    let store = view.store();
    let horizon = Floor::look(store).await?;
    if let Some(unfinished) = check_position(view, plan, horizon.as_ref()).await? {
        unfinished.check_copies(view, horizon.as_ref())?;
    }
    let source = match last_serving(store, &current_branch(store, &plan.branch).await?).await? {
        name if name == plan.branch => view.clone(),
        name => BranchView::open(store, &name).await?,
    };
    carried::check(&source, &ClosedTimes::of(&source).await?, view, plan, true, schemas).await.map(drop)
}

/// Whether the branch has a feature level at which nodes with data follow a restore.
pub(crate) async fn running_nodes_follow(view: &BranchView) -> Result<bool, Error> {
    Ok(view.highest_level(ShardId::META).await? >= FeatureLevel::CLUSTER_RESTORES)
}
