//! Verifies the archive-wide objects: holds, branch descriptions, deletion markers and verification reports.

use duramen_archive::{Branch, DeletionMarker, Hold, ObjectKey, Verdict, paths};
use futures::TryStreamExt as _;

use super::VerifyContext;
use crate::Result;

/// The hint for a corrupt hold or report.
const FIX_HINT: &str = "no restore needs this object, so either put it back from a copy or delete it";

/// Checks that every hold is readable and stored under its own key.
pub(super) async fn holds(context: &VerifyContext) -> Result<()> {
    for (key, hold) in Hold::each(&context.store).await? {
        context.count_object(0);
        if context.absorb(&key, hold)?.is_none() {
            context.add_finding(&key, FIX_HINT);
        }
    }
    Ok(())
}

/// Checks that every branch description is readable and stored under its own key. Any of them may belong to a descendant of this branch.
pub(super) async fn branches(context: &VerifyContext) -> Result<()> {
    let keys: Vec<ObjectKey> = context
        .store
        .list(paths::BRANCHES, None)
        .try_filter_map(async |object| Ok(object.key.filter(|key| matches!(key, ObjectKey::Branch(_)))))
        .try_collect()
        .await?;
    for key in keys {
        context.newest.see(&key);
        let ObjectKey::Branch(name) = &key else { continue };
        if context.absorb(&key, DeletionMarker::read(&context.store, name).await)?.flatten().is_some() {
            context.count_object(0);
        }
        // The verified branch itself is checked later, with its ancestry.
        if *name != context.branch
            && context.absorb(&key, Branch::open(&context.store, name).await)?.is_some()
        {
            context.count_object(0);
        }
    }
    Ok(())
}

/// Returns the branch's earlier reports, oldest first, and whether every report in the archive was readable.
pub(super) async fn verdicts(context: &VerifyContext) -> Result<(Vec<Verdict>, bool)> {
    let mut verdicts = Vec::new();
    let mut all = true;
    for (key, verdict) in Verdict::each(&context.store).await? {
        context.count_object(0);
        context.newest.see(&key);
        match context.absorb(&key, verdict)? {
            Some(verdict) => {
                context.newest.expect(&verdict, &context.branch);
                if verdict.branch == context.branch {
                    verdicts.push(verdict);
                }
            }
            None => {
                context.add_finding(&key, FIX_HINT);
                all = false;
            }
        }
    }
    Ok((verdicts, all))
}
