//! Notices that `copy --finish` has fenced the archive, from which nothing can be restored then. An idle node never meets the fence itself.

use duramen_archive::{AccessProblem, check_not_moved};

use super::context::Context;
use super::errors::Activity;

/// Sets or clears the archive's error about a move. Costs one request.
pub(super) async fn refresh_fence(context: &Context) {
    match check_not_moved(&context.store).await {
        Ok(()) => context.errors.clear(Activity::Fence),
        Err(error) if error.access_problem() == Some(AccessProblem::Moved) => {
            context.errors.set(Activity::Fence, error.to_string());
        }
        Err(error) => tracing::warn!(%error, "failed to check whether the archive has moved"),
    }
}
