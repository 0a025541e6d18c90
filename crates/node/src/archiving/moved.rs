//! Notices that `copy --finish` has fenced the archive, from which nothing can be restored then. An idle node never meets the fence itself.

use duramen_archive::{AccessProblem, check_not_moved};

use super::Shared;
use super::errors::Activity;

impl Shared {
    /// Sets or clears the archive's error about a move. Costs one request.
    pub(super) async fn refresh_fence(&self) {
        match check_not_moved(&self.store).await {
            Ok(()) => self.errors.clear(Activity::Fence),
            Err(error) if error.access_problem() == Some(AccessProblem::Moved) => {
                self.errors.set(Activity::Fence, error.to_string());
            }
            Err(error) => tracing::warn!(%error, "failed to check whether the archive has moved"),
        }
    }
}
