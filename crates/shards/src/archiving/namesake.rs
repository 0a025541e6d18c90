//! Tells a node's branch from another one of the same name.
//!
//! An archive and its copy have the same identity, and after a failover each can have its own `main-restore-001`. A disk from one site must
//! neither claim nor follow the other site's branch.

use std::sync::Arc;

use duramen_archive::{Branch, Error, Owner, Result, Store};
use duramen_failpoint::Rule;
use duramen_types::{BranchName, ClusterId, HybridTime};

/// Fails if `branch` has no owner and no history, and was restored to another time than `cut`, which is from the node's `node.json`.
///
/// A repair raises `cut`, so it decides only if nothing else can.
pub async fn check_not_namesake(store: &Store, branch: &BranchName, cut: Option<HybridTime>) -> Result<()> {
    if !Rule::CopyNamesake.applies() || cut.is_none() || Owner::read(store, branch).await?.is_some() {
        return Ok(());
    }
    let found = Branch::open_if_present(store, branch).await?.and_then(|found| found.cut);
    if found.is_none_or(|found| Some(found.time) == cut) || Branch::is_written(store, branch).await? {
        return Ok(());
    }
    let problem = format!(
        "its branch {branch} was restored to another time than this node's branch of that name, so the node's data comes from another \
         site. To join this archive's cluster, move the node's files aside, and start it empty"
    );
    Err(Error::Config { url: Arc::clone(store.url()), problems: vec![problem] })
}

/// Whether the store's `branch` is the one that this node's data belongs to.
pub async fn is_own_branch(
    store: &Store,
    branch: &BranchName,
    cluster: ClusterId,
    cut: Option<HybridTime>,
) -> Result<bool> {
    match Owner::read(store, branch).await {
        Ok(Some(owner)) => Ok(owner.cluster == cluster),
        // A restore may be the remedy for that corruption.
        Err(error) if error.is_damage() => Ok(true),
        Err(error) => Err(error),
        Ok(None) => match check_not_namesake(store, branch, cut).await {
            Err(Error::Config { .. }) => Ok(false),
            checked => checked.map(|()| true),
        },
    }
}
