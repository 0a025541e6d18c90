//! Finds evidence of a branch whose description is missing, to distinguish a lost branch from a mistyped name.

use duramen_archive::{Branch, ObjectKey, paths};
use futures::TryStreamExt as _;

use super::VerifyContext;
use crate::Result;

/// Describes the evidence that the branch existed, if there is any: one of its objects, a report that lists it, or a descendant.
pub(super) async fn evidence(context: &VerifyContext) -> Result<Option<String>> {
    let store = &context.store;
    let branch = &context.branch;
    let mut own = store.list(&paths::branch_prefix(branch), None);
    while let Some(object) = own.try_next().await? {
        if object.key.as_ref().and_then(ObjectKey::branch) == Some(branch) {
            return Ok(Some(format!("{} belongs to this branch", object.path)));
        }
    }
    let key = ObjectKey::Branch(branch.clone()).to_string();
    if let Some((_, verdict)) = context.newest.missing().into_iter().find(|(missing, _)| *missing == key) {
        return Ok(Some(format!("{verdict} lists it")));
    }
    for name in Branch::list(store).await? {
        let key = ObjectKey::Branch(name.clone());
        let other = context.absorb(&key, Branch::open_if_present(store, &name).await)?.flatten();
        if other.is_some_and(|other| other.ancestry.iter().any(|ancestor| ancestor.branch == *branch)) {
            return Ok(Some(format!("branch {name} descends from it")));
        }
    }
    Ok(None)
}
