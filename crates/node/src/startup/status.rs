//! What a starting node is waiting for.

use tokio::sync::watch;

/// Lets the caller of [`Node::start_with_status`](crate::Node::start_with_status) see why a start takes long. Clones share the status.
#[derive(Debug, Clone, Default)]
pub struct StartupStatus(watch::Sender<Option<String>>);

impl StartupStatus {
    /// Why the node is not serving yet, and what to do; `None` while it waits for nothing but its own disk.
    pub fn reason(&self) -> Option<String> {
        self.0.borrow().clone()
    }

    /// Waits until there is a reason.
    pub async fn blocked(&self) {
        // This holds the sender, so the channel stays open.
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
    }

    /// Waits until there is a reason other than `previous`, and returns it.
    pub async fn next_reason(&self, previous: &str) -> String {
        let _ = self
            .0
            .subscribe()
            .wait_for(|reason| reason.as_deref().is_some_and(|reason| reason != previous))
            .await;
        self.reason().unwrap_or_default()
    }

    /// Sets the reason; returns whether it is a new one.
    pub(super) fn report(&self, reason: &str) -> bool {
        self.0.send_replace(Some(reason.to_owned())).as_deref() != Some(reason)
    }
}
