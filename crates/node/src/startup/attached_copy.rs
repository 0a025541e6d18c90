//! Keeps an empty node waiting while its archive is a second archive that still follows its source.

use std::time::Duration;

use duramen_archive::second_archive::{CopyPhase, check_may_write};
use duramen_archive::{AccessProblem, Limits, Store};

use super::StartError;
use super::binding::branch_of_new_node;
use super::storage::Opener;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_LOOK_TIMEOUT: Duration = Duration::from_secs(2);

impl Opener<'_> {
    /// Returns once the node's branch is not one that the copy service writes. The rest of the start reports any other problem.
    pub(super) async fn wait_for_failover(&self) -> Result<(), StartError> {
        if self.directory.node()?.is_some() {
            return Ok(());
        }
        let Some(store) = self.open_store().await? else { return Ok(()) };
        let mut has_waited = false;
        loop {
            let reason = match self.reason_to_wait(&store).await {
                Ok(Some(reason)) => reason,
                Err(error) if has_waited && error.is_retryable() => error.to_string(),
                Ok(None) | Err(_) => return Ok(()),
            };
            if self.status.report(&format!("it is waiting for a failover: {reason}")) {
                tracing::warn!(reason, "waiting for a failover");
            }
            has_waited = true;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn reason_to_wait(&self, store: &Store) -> duramen_archive::Result<Option<String>> {
        // One attempt suffices, because an ordinary start must not wait twice for a failing store.
        let impatient = store.with_limits(Limits {
            attempts: 1,
            request_timeout: FIRST_LOOK_TIMEOUT,
            ..Limits::default()
        });
        match CopyPhase::of(&impatient).await? {
            CopyPhase::NoCopy | CopyPhase::Detached => Ok(None),
            CopyPhase::Seeding => {
                Ok(Some(format!("{} is a second archive in its initial transfer", store.url())))
            }
            CopyPhase::Attached(_) => {
                let branch = branch_of_new_node(store, &self.config.archive, self.directory).await?;
                match check_may_write(store, &branch).await {
                    Err(error) if error.access_problem() == Some(AccessProblem::CopyAttached) => {
                        Ok(Some(error.to_string()))
                    }
                    checked => checked.map(|()| None),
                }
            }
        }
    }
}
