//! Notices that the node's branch was deleted. `duramen-restore` can't rule that out, because an idle node writes nothing.
//!
//! The node keeps archiving, since a new manifest suspends the deletion. It reports an error and purges nothing, since its WAL may become
//! the only copy.

use duramen_archive::DeletionMarker;
use futures::future::BoxFuture;

use super::context::Context;
use super::errors::Activity;

/// Returns whether the branch has a deletion marker, and sets or clears the archive's error about it. Costs one request.
pub(super) fn is_branch_deleted(context: &Context) -> BoxFuture<'_, duramen_archive::Result<bool>> {
    Box::pin(async move {
        let branch = &context.settings.branch;
        let is_deleted = DeletionMarker::read(&context.store, branch).await?.is_some();
        if is_deleted {
            let message = format!(
                "branch {branch} is marked as deleted, so expiry may delete this node's history, and the node no longer purges its \
                     WAL; run `duramen-restore branch undelete {branch}`, or stop the node"
            );
            context.errors.failed(Activity::Branch, message);
        } else {
            context.errors.recovered(Activity::Branch);
        }
        Ok(is_deleted)
    })
}
