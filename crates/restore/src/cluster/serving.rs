//! Finds the branch that served the clients at a restore target, before later cluster restores replaced it.

use duramen_archive::cluster_restore::{Founding, is_restore_name};
use duramen_archive::{Abandonment, Branch, BranchView, Store};
use duramen_types::{BranchName, HybridTime, RestorePointName};

use super::{ClusterError, rebuilt};
use crate::continuation::name::has_timestamp;
use crate::{Error, Target, plan};

type Result<T> = std::result::Result<T, ClusterError>;

/// Walks back from `current` through the branches that it continues. A target without a time or a name stays on `current`.
pub async fn serving_at(store: &Store, current: &BranchName, target: &Target) -> Result<BranchName> {
    if *current == BranchName::default() || !matches!(target, Target::Time(_) | Target::Name(_)) {
        return Ok(current.clone());
    }
    let abandonments = Abandonment::list(store).await?;
    if !is_restore_name(current) && !is_rebuilt(current, &abandonments) {
        return Ok(current.clone());
    }
    let current = Branch::open(store, current).await?;
    match target {
        Target::Time(time) => at_time(store, current, *time, &abandonments).await,
        Target::Name(name) => with_restore_point(store, current, name, &abandonments).await,
        Target::Latest | Target::LatestPerShard | Target::Position(_) => Ok(current.name),
    }
}

/// Each abandoned branch with its successor.
type Abandonments = [(BranchName, BranchName)];

/// Whether `hydrate` or `salvage` has named the branch, or has stored that it takes over.
fn is_rebuilt(branch: &BranchName, abandonments: &Abandonments) -> bool {
    has_timestamp(branch) || abandonments.iter().any(|(_, successor)| successor == branch)
}

/// The branch that `branch` continues for the clients: the replaced one, or the parent of a rebuilt cluster.
pub(super) fn predecessor<'a>(branch: &'a Branch, abandonments: &Abandonments) -> Option<&'a BranchName> {
    if branch.restore.is_none() && is_rebuilt(&branch.name, abandonments) {
        return branch.ancestry.last().map(|parent| &parent.branch);
    }
    branch.replaces()
}

async fn at_time(
    store: &Store,
    current: Branch,
    time: HybridTime,
    abandonments: &Abandonments,
) -> Result<BranchName> {
    let mut serving = current.clone();
    let mut is_replaced = false;
    while let Some(earlier) = predecessor(&serving, abandonments) {
        let is_earlier = match &serving.restore {
            Some(_) => match Founding::read(store, &serving.name).await? {
                Some(founding) if (founding.time..=founding.source_end).contains(&time) => {
                    return Err(ClusterError::AmbiguousTime {
                        earlier: founding.source,
                        later: serving.name,
                    });
                }
                founding => founding.is_none_or(|founding| time < founding.time),
            },
            None => serving.cut.as_ref().is_some_and(|cut| time <= cut.time),
        };
        if !is_earlier {
            break;
        }
        is_replaced |= serving.restore.is_some();
        serving = Branch::open(store, earlier).await?;
    }
    // The earlier branch may be deleted, so prefer a descendant with the same history.
    let is_inherited =
        current.ancestry.iter().any(|ancestor| ancestor.branch == serving.name && time <= ancestor.time);
    let chosen = if is_replaced && !is_inherited { &serving } else { &current };
    rebuilt::check_not_skipped(store, chosen, &current.name, time).await?;
    Ok(chosen.name.clone())
}

async fn with_restore_point(
    store: &Store,
    current: Branch,
    name: &RestorePointName,
    abandonments: &Abandonments,
) -> Result<BranchName> {
    // A point is taken only from `current` and from replaced branches. The parent of a rebuilt cluster can only make it ambiguous.
    let mut candidates = vec![(current.name.clone(), true)];
    let mut branch = current.clone();
    while let Some(earlier) = predecessor(&branch, abandonments) {
        candidates.push((earlier.clone(), branch.restore.is_some()));
        branch = Branch::open(store, earlier).await?;
    }
    if candidates.len() == 1 {
        return Ok(current.name);
    }
    let mut points = Vec::new();
    let mut chosen = None;
    for (candidate, is_source) in candidates {
        let point = async { plan::restore_point(&BranchView::open(store, &candidate).await?, name).await };
        match point.await {
            Ok(time) => {
                if is_source && chosen.is_none() {
                    chosen = Some((candidate.clone(), time));
                }
                points.push((candidate, time));
            }
            Err(Error::UnknownRestorePoint { .. }) => {}
            // An earlier branch may have expired.
            Err(error) if !error.is_retryable() && (chosen.is_some() || !is_source) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let Some((branch, time)) = chosen else { return Ok(current.name) };
    match points.into_iter().find(|(_, other)| *other > time) {
        // The name was used again, on a branch that a restore has left since.
        Some((replaced, newer)) => Err(ClusterError::AmbiguousPoint { branch, time, replaced, newer }),
        None => Ok(branch),
    }
}
