//! The passes over all branches, and the state that they lead to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_archive::second_archive::{
    BranchState, CopyState, Limit, SourceError, Stall, StallCode, StateLog, check_not_attached, is_copy,
    is_detached,
};
use duramen_archive::{
    Abandonment, Branch, BranchView, Closed, DeletionMarker, Identity, Store, check_not_moved,
};
use duramen_failpoint::Rule;
use duramen_types::{BranchName, HybridTime};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream;

use super::branch::BranchCopy;
use super::context::Context;
use super::fault::{self, Fault};
use super::{ServiceError, admission, limit};

type Result<T> = std::result::Result<T, ServiceError>;

const MAX_BRANCHES_IN_FLIGHT: usize = 4;
/// How many branches a pass examines to find one that it can add.
const MAX_CANDIDATES_PER_PASS: usize = 8;
/// The state lists at most this many branches that can't be copied. Further ones count as waiting.
const MAX_REJECTED_BRANCHES: usize = 64;

/// How many of the source's new branches a full pass adds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admissions {
    None,
    /// This bounds the cost of a flood of forged branches.
    One,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QuickPass {
    Passed,
    /// A full pass has to find the cause.
    Failed,
    /// The source's clients may have moved to it.
    NewBranch,
}

pub(super) struct Passes {
    context: Arc<Context>,
    log: StateLog,
    /// The state to store next.
    state: CopyState,
    /// The copied branches, except those that lapse.
    followed: BTreeMap<BranchName, BranchCopy>,
    /// The last branch that was examined. The next pass continues after it, so that no branch starves the others.
    last_candidate: Option<BranchName>,
}

impl Passes {
    pub(super) fn new(context: Arc<Context>, log: StateLog) -> Result<Self> {
        let state = log.state.clone().ok_or(ServiceError::StateLost)?;
        context.monitor.set_state(&state);
        Ok(Self { context, log, state, followed: BTreeMap::new(), last_candidate: None })
    }

    pub(super) const fn state(&self) -> &CopyState {
        &self.state
    }

    fn now(&self) -> HybridTime {
        self.context.copy.clock().now()
    }

    /// Covers every branch that clients may be using.
    pub(super) fn quick(&mut self) -> BoxFuture<'_, QuickPass> {
        Box::pin(async move {
            let began = self.now();
            let mut passes = Vec::new();
            for (name, branch) in &mut self.followed {
                let is_left_out = |known: &BranchState| {
                    known.stall.is_some()
                        || known.replaced
                        || (known.deleted_in_source && known.deleted_in_copy)
                };
                if !(self.state.branches.get(name).is_some_and(is_left_out) || branch.is_kept()) {
                    passes.push(branch.quick_pass());
                }
            }
            let outcomes = stream::iter(passes).buffer_unordered(MAX_BRANCHES_IN_FLIGHT).collect::<Vec<_>>();
            let (outcomes, names) = futures::join!(outcomes, Branch::list(&self.context.source));
            let is_new =
                |name: &BranchName| !Branch::is_copy(name) && !self.state.branches.contains_key(name);
            let outcome = match names {
                Ok(names) if self.state.waiting == 0 && names.iter().any(is_new) => QuickPass::NewBranch,
                Ok(_) if outcomes.iter().all(fault::Result::is_ok) => QuickPass::Passed,
                _ => QuickPass::Failed,
            };
            self.publish((outcome == QuickPass::Passed).then_some(began));
            outcome
        })
    }

    /// Compares everything with the source. An unreachable source is an error, and is also recorded in the state.
    pub(super) fn full(&mut self, admissions: Admissions) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let began = self.now();
            self.read_copy().await?;
            self.state.source.url = self.context.source.url().to_string();
            let passed = self.compare_and_copy(admissions).await;
            match &passed {
                Ok(()) => self.state.source.error = None,
                Err(ServiceError::Source(error)) => {
                    self.state
                        .source
                        .error
                        .get_or_insert_with(|| SourceError { since: began, message: error.to_string() });
                    // New views read many manifests faster.
                    self.followed.values_mut().for_each(BranchCopy::forget_source);
                }
                Err(_) => {}
            }
            self.publish(passed.is_ok().then_some(began));
            passed
        })
    }

    /// Stores the state if anything but a recovery point has changed, or if the stored one is a day old.
    pub(super) async fn save(&mut self) -> duramen_archive::Result<()> {
        let now = self.now();
        let is_current = self.log.state.as_ref().is_some_and(|stored| {
            now.since(stored.written).max(stored.written.since(now)) < CopyState::MAX_AGE
                && without_times(stored) == without_times(&self.state)
        });
        if !is_current {
            self.state.written = now;
            self.log.append(&self.context.copy, self.state.clone()).await?;
            duramen_failpoint::reached_named("copy.state");
            self.context.monitor.set_state(&self.state);
        }
        Ok(())
    }

    fn publish(&mut self, pass_began: Option<HybridTime>) {
        for (name, branch) in &self.followed {
            if let (Some(known), Some(time)) = (self.state.branches.get_mut(name), branch.recovery_point()) {
                known.recovery_point = time;
            }
        }
        for name in self.followed.values().filter_map(BranchCopy::takes_over) {
            self.state.branches.entry(name.clone()).and_modify(|known| known.replaced = true);
        }
        self.context.monitor.set_state(&self.state);
        if let Some(began) = pass_began
            && self.state.is_complete()
        {
            self.context.monitor.note_complete_pass(began);
        }
    }

    /// Adopts the state of another service, and follows exactly the branches that the state lists and the copy has.
    async fn read_copy(&mut self) -> Result<()> {
        let copy = &self.context.copy;
        if is_detached(copy).await? && Rule::CopyDetached.applies() {
            return Err(ServiceError::Detached);
        }
        if !is_copy(copy).await? {
            return Err(ServiceError::StateLost);
        }
        let log = StateLog::read(copy).await?;
        let names = Branch::list(copy).await?;
        if log != self.log {
            self.state = log.state.clone().ok_or(ServiceError::StateLost)?;
            self.log = log;
        }
        self.followed.retain(|name, copied| names.contains(name) && self.state.has_copied(copied.branch()));
        for name in names {
            let is_listed = self.state.branches.get(&name).is_some_and(|known| known.nonce.is_some());
            if is_listed && !Branch::is_copy(&name) && !self.followed.contains_key(&name) {
                let branch = Branch::open(copy, &name).await?;
                if self.state.has_copied(&branch) {
                    self.followed.insert(name, BranchCopy::new(Arc::clone(&self.context), branch));
                }
            }
        }
        Ok(())
    }

    async fn compare_and_copy(&mut self, admissions: Admissions) -> Result<()> {
        let context = Arc::clone(&self.context);
        if let Err(fault) = check_identity(&context).await {
            return self.stall_all(fault);
        }
        let moved = check_not_moved(&context.source).await;
        let limit =
            limit::offered(&context.source).await.map_err(|error| ServiceError::Source(error.into()))?;
        // Listed before the logs are read, so that these have the history of every listed branch.
        let names =
            Branch::list(&context.source).await.map_err(|error| ServiceError::Source(error.into()))?;
        let stalls_before = self.state.branches.clone();
        self.pass_over_branches().await?;
        self.admit(names, admissions).await?;
        self.copy_abandonments().await?;
        if let Err(error) = moved {
            for (name, known) in &mut self.state.branches {
                known.stall = stalls_before.get(name).and_then(|before| before.stall.clone());
            }
            return self.stall_all(Fault::in_source(error));
        }
        // A branch that the source has deleted is no reason to retain anything for it.
        let holds_back = |known: &BranchState| known.open_stall().is_some() && !known.deleted_in_source;
        let is_complete = self.state.waiting == 0 && !self.state.branches.values().any(holds_back);
        if is_complete || !Rule::CopyLimitComplete.applies() {
            self.state.limit = Limit { time: limit.time.max(self.state.limit.time), cause: limit.cause };
        }
        Ok(())
    }

    async fn pass_over_branches(&mut self) -> Result<()> {
        let names = Vec::from_iter(self.followed.keys().cloned());
        let mut passes = Vec::new();
        for branch in self.followed.values_mut() {
            passes.push(pass_over(&self.context, branch));
        }
        let outcomes: Vec<_> = stream::iter(passes).buffered(MAX_BRANCHES_IN_FLIGHT).collect().await;
        let mut first_error = Ok(());
        for (name, outcome) in names.iter().zip(outcomes) {
            first_error = first_error.and(self.record(name, outcome));
        }
        first_error
    }

    fn record(&mut self, name: &BranchName, outcome: Outcome) -> Result<()> {
        if let Some(deleted) = outcome.deleted {
            let known = self.state.branches.entry(name.clone()).or_default();
            known.deleted_in_source = deleted.in_source;
            known.deleted_in_copy = deleted.in_copy;
        }
        let stall = outcome.copied.err().map(stall_of).transpose()?;
        self.set_stall(name, stall);
        Ok(())
    }

    fn set_stall(&mut self, name: &BranchName, stall: Option<(StallCode, String)>) {
        let now = self.now();
        let known = self.state.branches.entry(name.clone()).or_default();
        let since = known.stall.as_ref().map_or(now, |before| before.since);
        known.stall = stall.map(|(code, message)| Stall { code, since, message });
    }

    fn stall_all(&mut self, fault: Fault) -> Result<()> {
        let stall = stall_of(fault)?;
        for name in Vec::from_iter(self.followed.keys().cloned()) {
            self.set_stall(&name, Some(stall.clone()));
        }
        self.followed.values_mut().for_each(BranchCopy::forget_source);
        Ok(())
    }

    /// Adds branches of the source, and counts those that remain.
    async fn admit(&mut self, names: Vec<BranchName>, admissions: Admissions) -> Result<()> {
        let mut new: BTreeSet<_> = names.into_iter().filter(|name| !Branch::is_copy(name)).collect();
        new.retain(|name| !self.followed.contains_key(name));
        self.state.branches.retain(|name, _| {
            Branch::is_copy(name) || new.contains(name) || self.followed.contains_key(name)
        });
        loop {
            self.count_waiting(&new);
            let (tried, untried): (Vec<_>, Vec<_>) =
                new.iter().cloned().partition(|name| Some(name) <= self.last_candidate.as_ref());
            let limit = match admissions {
                Admissions::None => 0,
                Admissions::One => MAX_CANDIDATES_PER_PASS,
                Admissions::All => usize::MAX,
            };
            let mut added = None;
            for name in untried.into_iter().chain(tried).take(limit) {
                self.last_candidate = Some(name.clone());
                if self.examine(&name).await? {
                    added = Some(name);
                    break;
                }
            }
            let has_added = added.is_some_and(|name| new.remove(&name));
            if !has_added || admissions != Admissions::All {
                self.count_waiting(&new);
                return Ok(());
            }
        }
    }

    fn count_waiting(&mut self, new: &BTreeSet<BranchName>) {
        let is_rejected = |name| self.state.branches.get(name).is_some_and(|known| known.stall.is_some());
        self.state.waiting = new.iter().filter(|name| !is_rejected(*name)).count() as u64;
    }

    /// Returns whether the branch was added. If it can't be, the state says why.
    async fn examine(&mut self, name: &BranchName) -> Result<bool> {
        let stall = match self.add(name).await {
            Ok(None) => return Ok(false),
            Ok(Some(mut branch)) => {
                let outcome = pass_over(&self.context, &mut branch).await;
                self.followed.insert(name.clone(), branch);
                return self.record(name, outcome).map(|()| true);
            }
            Err(fault) => stall_of(fault)?,
        };
        let rejected = self.state.branches.values().filter(|known| known.nonce.is_none()).count();
        if rejected < MAX_REJECTED_BRANCHES || self.state.branches.contains_key(name) {
            let deleted_in_source =
                matches!(DeletionMarker::read(&self.context.source, name).await, Ok(Some(_)));
            let known = self.state.branches.entry(name.clone()).or_default();
            known.nonce = None;
            known.deleted_in_source = deleted_in_source;
            self.set_stall(name, Some(stall));
        }
        Ok(false)
    }

    /// Creates the branch in the copy. Returns `None` if another new branch has to be added first.
    fn add<'a>(&'a mut self, name: &'a BranchName) -> BoxFuture<'a, fault::Result<Option<BranchCopy>>> {
        Box::pin(async move {
            let context = Arc::clone(&self.context);
            let branch = Branch::open(&context.source, name).await.map_err(Fault::in_source)?;
            for needed in admission::prerequisites(&branch) {
                let exists = admission::has_same_file(&context, &needed).await?;
                if Branch::is_copy(&needed) {
                    // A branch that lapses is copied only when another one needs it. The check of the history says whether a stall matters.
                    let ancestor = Branch::open(&context.source, &needed).await.map_err(Fault::in_source)?;
                    match self.create(ancestor).await?.full_pass().await {
                        Ok(()) | Err(Fault::Stall(..)) => {}
                        Err(fault) => return Err(fault),
                    }
                } else if !exists {
                    return Ok(None);
                }
            }
            self.create(branch).await.map(Some)
        })
    }

    async fn create(&mut self, branch: Branch) -> fault::Result<BranchCopy> {
        let context = Arc::clone(&self.context);
        let exists = admission::has_same_file(&context, &branch.name).await?;
        if !exists {
            admission::check_history(&context, &branch).await?;
        }
        if !self.state.has_copied(&branch) {
            // Listed first, so that no node of the second site ever takes the branch for its own.
            let recovery_point = branch.cut.as_ref().map_or(HybridTime::ZERO, |cut| cut.time);
            let known = BranchState { nonce: Some(branch.nonce), recovery_point, ..BranchState::default() };
            self.state.branches.insert(branch.name.clone(), known);
            self.state.restores += u64::from(branch.restore.is_some());
        }
        self.save().await.map_err(Fault::in_copy)?;
        if !exists {
            branch.create(&context.copy).await.map_err(Fault::in_copy)?;
            duramen_failpoint::reached_named("copy.branch");
        }
        Ok(BranchCopy::new(context, branch))
    }

    /// These marks decide which branch the tools take for the clients' one, so they count only between copied branches.
    async fn copy_abandonments(&self) -> Result<()> {
        if self.followed.len() < 2 {
            return Ok(());
        }
        let Context { source, copy, .. } = &*self.context;
        let mut marks =
            Abandonment::list(source).await.map_err(|error| ServiceError::Source(error.into()))?;
        marks.retain(|(branch, successor)| {
            let is_deleted = self.state.branches.get(successor).is_some_and(|known| known.deleted_in_source);
            self.followed.contains_key(branch) && self.followed.contains_key(successor) && !is_deleted
        });
        if marks.is_empty() {
            return Ok(());
        }
        let known = Abandonment::list(copy).await?;
        marks.retain(|mark| !known.contains(mark));
        for (branch, successor) in marks {
            Abandonment::write(copy, &branch, &successor).await?;
        }
        Ok(())
    }
}

/// The result of a full pass over one branch.
struct Outcome {
    copied: fault::Result<()>,
    /// `None` if a marker is unreadable.
    deleted: Option<Deleted>,
}

struct Deleted {
    in_source: bool,
    in_copy: bool,
}

fn pass_over<'a>(context: &'a Context, branch: &'a mut BranchCopy) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let name = branch.branch().name.clone();
        let (in_source, in_copy) =
            futures::join!(is_deleted(&context.source, &name), DeletionMarker::read(&context.copy, &name));
        let is_given_up = matches!((&in_source, &in_copy), (Ok(true), Ok(Some(_))));
        let copied = if is_given_up { Ok(()) } else { branch.full_pass().await };
        match (in_source.map_err(Fault::in_source), in_copy.map_err(Fault::in_copy)) {
            (Ok(in_source), Ok(in_copy)) => {
                Outcome { copied, deleted: Some(Deleted { in_source, in_copy: in_copy.is_some() }) }
            }
            (Err(fault), _) | (_, Err(fault)) => Outcome { copied: copied.and(Err(fault)), deleted: None },
        }
    })
}

/// Whether the branch has a deletion marker that no node has suspended by writing to the branch.
async fn is_deleted(source: &Store, name: &BranchName) -> duramen_archive::Result<bool> {
    let Some(marker) = DeletionMarker::read(source, name).await? else { return Ok(false) };
    // One listing usually saves reading every shard's manifests.
    if Closed::first_since(source, name, marker.deleted).await?.is_none() {
        return Ok(true);
    }
    Ok(!marker.is_suspended(&BranchView::open(source, name).await?).await?)
}

async fn check_identity(context: &Context) -> fault::Result<()> {
    let found = Identity::open(&context.source).await.map_err(Fault::in_source)?;
    if found == context.identity {
        // A copy has that identity too, and would seem complete when it is compared with itself.
        return check_not_attached(&context.source, "name that source with --archive")
            .await
            .map_err(Fault::in_source);
    }
    Err(Fault::contradiction(format!(
        "{} holds the archive {}, but this is a copy of {}",
        context.source.url(),
        found.archive,
        context.identity.archive
    )))
}

/// Any other fault than a stall fails the whole pass.
fn stall_of(fault: Fault) -> Result<(StallCode, String)> {
    match fault {
        Fault::Stall(code, message) => Ok((code, message)),
        Fault::Source(error) => Err(ServiceError::Source(error)),
        Fault::Copy(error) => Err(ServiceError::Copy(error)),
    }
}

fn without_times(state: &CopyState) -> CopyState {
    let mut state = CopyState { written: HybridTime::ZERO, ..state.clone() };
    state.branches.values_mut().for_each(|branch| branch.recovery_point = HybridTime::ZERO);
    state
}
