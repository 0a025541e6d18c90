//! Restores of a cluster that has moved to another branch without a cluster restore, by `hydrate` or `salvage`.
//!
//! An [`Abandonment`] stores such a move. Earlier releases and a plain `hydrate` store none, so a child with a default name may be one too.

use std::collections::BTreeSet;

use duramen_archive::{Abandonment, Branch, BranchView, ClosedTimes, DeletionMarker, Owner, Store};
use duramen_types::{BranchName, HybridTime};

use super::ClusterError;
use super::serving::predecessor;
use crate::continuation::name::has_timestamp;
use crate::{Result, content};

/// Fails if the branch is abandoned, or has been continued since its last entry.
pub(super) async fn check_not_rebuilt(view: &BranchView) -> Result<(), ClusterError> {
    let (store, branch) = (view.store(), &view.branch().name);
    let rebuilt = |successor| Err(ClusterError::Rebuilt { branch: branch.clone(), successor });
    if let Some(successor) = successor_of(store, branch).await? {
        return rebuilt(successor.name);
    }
    for name in
        Branch::list(store).await?.into_iter().filter(|name| has_timestamp(name) && !Branch::is_copy(name))
    {
        let child = Branch::open(store, &name).await?;
        if child.ancestry.last().is_some_and(|parent| parent.branch == *branch)
            && may_have_node(store, &name).await?
            && ClosedTimes::of(view).await?.latest() <= child.created
        {
            return rebuilt(name);
        }
    }
    Ok(())
}

/// The newest branch for which `branch` was abandoned, and that a node may be using.
pub(crate) async fn successor_of(store: &Store, branch: &BranchName) -> Result<Option<Branch>> {
    let mut successors = Vec::new();
    for (_, name) in Abandonment::list(store).await?.iter().filter(|(abandoned, _)| abandoned == branch) {
        if may_have_node(store, name).await? {
            successors.push(Branch::open(store, name).await?);
        }
    }
    Ok(successors.into_iter().max_by_key(|successor| successor.created))
}

async fn may_have_node(store: &Store, branch: &BranchName) -> Result<bool> {
    Ok(Owner::read(store, branch).await?.is_some_and(|owner| owner.cluster != Owner::KEPT)
        && DeletionMarker::read(store, branch).await?.is_none())
}

/// The successor of an abandoned `branch`, if the two differ at `time`. It may have no writes yet.
pub(crate) async fn differing_successor(
    store: &Store,
    branch: &BranchName,
    time: HybridTime,
) -> Result<Option<BranchName>> {
    let Some(Branch { name, created, cut: Some(cut), .. }) = successor_of(store, branch).await? else {
        return Ok(None);
    };
    let differs = created <= time && has_writes_between(store, branch, cut.time, time).await?;
    Ok(differs.then_some(name))
}

/// The branches from which the clients have come to `branch`, by way of abandonments and cluster restores.
pub(super) async fn predecessors(store: &Store, branch: &BranchName) -> Result<BTreeSet<BranchName>> {
    let abandonments = Abandonment::list(store).await?;
    let mut found = BTreeSet::new();
    let mut pending = vec![branch.clone()];
    while let Some(name) = pending.pop() {
        let replaced = Branch::open(store, &name).await?.replaces().cloned();
        let abandoned =
            abandonments.iter().filter(|(_, successor)| *successor == name).map(|(old, _)| old.clone());
        for earlier in abandoned.chain(replaced) {
            if found.insert(earlier.clone()) {
                pending.push(earlier);
            }
        }
    }
    Ok(found)
}

/// Fails if the history of `branch` skips `time`, and a related branch has writes from the skipped period.
///
/// A history skips the period between each fork's position and its creation. The last restore branches are exempt, because their foundings
/// say exactly who has served when.
pub(super) async fn check_not_skipped(
    store: &Store,
    branch: &Branch,
    current: &BranchName,
    time: HybridTime,
) -> Result<(), ClusterError> {
    let mut line = Vec::new();
    for ancestor in &branch.ancestry {
        line.push(Branch::open(store, &ancestor.branch).await?);
    }
    line.push(branch.clone());
    for fork in line.iter().rev().skip_while(|fork| fork.restore.is_some()) {
        let Some(start) = fork.cut.as_ref().map(|cut| cut.time) else { continue };
        if time <= start || fork.created <= time {
            continue;
        }
        let mut related = related(store, &line).await?;
        related.remove(&fork.name);
        let others = written_between(store, related, start, time).await?;
        if !others.is_empty() {
            return Err(ClusterError::Skipped {
                fork: fork.name.clone(),
                start,
                others,
                current: current.clone(),
            });
        }
    }
    Ok(())
}

/// `line`, and every branch to which the clients of one of its branches may have moved. That leaves out a staging branch beside it.
async fn related(store: &Store, line: &[Branch]) -> Result<BTreeSet<BranchName>> {
    let abandonments = Abandonment::list(store).await?;
    let mut moves = abandonments.clone();
    for name in Branch::list(store).await?.into_iter().filter(|name| !Branch::is_copy(name)) {
        match Branch::open(store, &name).await {
            Ok(branch) => {
                moves.extend(predecessor(&branch, &abandonments).map(|earlier| (earlier.clone(), name)))
            }
            Err(error) if error.is_retryable() => return Err(error.into()),
            Err(_) => {}
        }
    }
    let mut related: BTreeSet<_> = line.iter().map(|branch| branch.name.clone()).collect();
    while let Some(at) = moves.iter().position(|(from, _)| related.contains(from)) {
        related.insert(moves.swap_remove(at).1);
    }
    Ok(related)
}

/// Those of `branches` that have restorable writes of their own after `start` and no later than `end`.
async fn written_between(
    store: &Store,
    branches: BTreeSet<BranchName>,
    start: HybridTime,
    end: HybridTime,
) -> Result<Vec<BranchName>> {
    let mut written = Vec::new();
    for name in branches {
        match has_writes_between(store, &name, start, end).await {
            Ok(true) => written.push(name),
            Err(error) if error.is_retryable() => return Err(error),
            // A branch that has expired or is corrupt offers no other choice.
            Ok(false) | Err(_) => {}
        }
    }
    Ok(written)
}

async fn has_writes_between(
    store: &Store,
    name: &BranchName,
    start: HybridTime,
    end: HybridTime,
) -> Result<bool> {
    if !Branch::is_written(store, name).await? {
        return Ok(false);
    }
    let view = BranchView::open(store, name).await?;
    // The entries after a lost node's recovery point can't be restored by time.
    let end = end.min(ClosedTimes::of_own_branch(&view).await?.latest());
    content::has_own_writes(&view, start, end).await
}
