//! Checks a branch of the source before its file is created in the copy. That file can't be taken back, and may change the current branch.

use duramen_archive::second_archive::StallCode;
use duramen_archive::{Branch, BranchView, Cut, ObjectKey};
use duramen_failpoint::Rule;
use duramen_types::BranchName;

use super::context::Context;
use super::fault::{Fault, Result, is_unavailable};
use crate::{Position, PositionShard, Target, plan};

/// The branches that must be in the copy before `branch`: its ancestors, oldest first, and the one that it replaces.
pub(super) fn prerequisites(branch: &Branch) -> Vec<BranchName> {
    let ancestors = branch.ancestry.iter().map(|ancestor| &ancestor.branch);
    ancestors.chain(branch.replaces()).cloned().collect()
}

/// Returns whether the copy has the source's branch of this name. Fails if the second site has given the name to another branch.
pub(super) async fn has_same_file(context: &Context, name: &BranchName) -> Result<bool> {
    let original = Branch::open(&context.source, name).await.map_err(Fault::in_source)?;
    match Branch::open_if_present(&context.copy, name).await.map_err(Fault::in_copy)? {
        Some(found) if found != original && Rule::CopyOwnTarget.applies() => Err(Fault::contradiction(
            format!("{} differs between the source and the copy", ObjectKey::Branch(name.clone())),
        )),
        found => Ok(found.is_some()),
    }
}

/// Checks that the copy has the history with which the branch begins, and every object that it needs.
pub(super) async fn check_history(context: &Context, branch: &Branch) -> Result<()> {
    let (Some(cut), Some(parent)) = (&branch.cut, branch.ancestry.last()) else { return Ok(()) };
    if !Rule::CopyParentFirst.applies() {
        return Ok(());
    }
    let store = context.copy.ignoring_floor();
    let view = BranchView::open(&store, &parent.branch).await.map_err(Fault::in_copy)?;
    let file = ObjectKey::Branch(branch.name.clone());
    let expected = Branch::child(&store, view.branch(), branch.name.clone(), cut.clone(), "");
    if !expected.is_ok_and(|expected| expected.ancestry == branch.ancestry)
        || cut.shards.len() != view.shard_ids().count()
    {
        return Err(Fault::corruption(format!("{file} doesn't fit its parent {}", parent.branch)));
    }
    match Box::pin(plan(&view, &Target::Position(position(&view, cut)))).await {
        Ok(plan) if plan.cut() == *cut => Ok(()),
        Ok(_) => Err(Fault::contradiction(format!(
            "the restore position in {file} doesn't match the history of its parent"
        ))),
        Err(error) if is_unavailable(&error) => Err(Fault::Copy(error)),
        Err(error) => Err(Fault::Stall(
            StallCode::NotCovered,
            format!("the copy lacks the history at which it begins: {error}"),
        )),
    }
}

fn position(view: &BranchView, cut: &Cut) -> Position {
    let shards = cut.shards.iter().map(|point| PositionShard { end: point.end, chain: None });
    Position { shards: view.shard_ids().zip(shards).collect(), time: Some(cut.time) }
}
