//! Telling a service manager such as systemd how the node is: ready, reloading, stopping, and that it is alive.
//!
//! Where none has started the process (`NOTIFY_SOCKET` is not set), nothing happens.

use std::time::Duration;

use sd_notify::NotifyState;

use crate::Node;
use crate::status::{Check, Condition};

/// How many reports fit into the time after which the service manager gives a silent node up.
const REPORTS: u32 = 3;

/// The node takes requests.
pub fn ready() {
    tell(&[NotifyState::Ready, NotifyState::Status("serving")]);
}

/// The configuration is being read again; [`ready`] ends it.
pub fn reloading() {
    let mut states = vec![NotifyState::Reloading];
    states.extend(NotifyState::monotonic_usec_now());
    tell(&states);
}

/// The node is ending, in order.
pub fn stopping() {
    tell(&[NotifyState::Stopping, NotifyState::Status("archiving what is not archived yet")]);
}

/// Reports that the node is alive for as long as none of its checks is unhealthy, if the service manager asks for it.
///
/// A node that can't write to its data directory, or that is alone and has lost a shard's leader, is restarted by the service
/// manager; one that is degraded goes on. So does one of a cluster that has no majority: only the other nodes can mend that.
pub async fn watchdog(node: Node) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    let mut interval = tokio::time::interval((limit / REPORTS).max(Duration::from_millis(1)));
    loop {
        interval.tick().await;
        let health = node.health().await;
        let details = mended_by_a_restart(&health.checks, node.cluster().nodes.len() > 1);
        if !details.is_empty() {
            tracing::error!(
                details = details.join("; "),
                "the node is unhealthy and not reported to the service manager as alive"
            );
        } else {
            tell(&[NotifyState::Watchdog]);
        }
    }
}

fn tell(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "the service manager can't be told");
    }
}

/// What is wrong that a restart may mend.
fn mended_by_a_restart(checks: &[Check], has_others: bool) -> Vec<&str> {
    let depends_on_peers =
        |check: &Check| check.name == "membership" || (has_others && check.name == "shards");
    let is_one = |check: &&Check| check.condition == Condition::Unhealthy && !depends_on_peers(check);
    checks.iter().filter(is_one).map(|check| check.detail.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_waits_for_a_majority_is_not_restarted() {
        let check = |name, condition, detail: &str| Check {
            name,
            condition,
            duration_seconds: 0.0,
            detail: detail.to_owned(),
        };
        let checks = [
            check("shards", Condition::Unhealthy, "no leader"),
            check("archive", Condition::Degraded, "away"),
            check("disk", Condition::Unhealthy, "can't be written"),
        ];
        assert_eq!(mended_by_a_restart(&checks, false), ["no leader", "can't be written"]);
        assert_eq!(mended_by_a_restart(&checks, true), ["can't be written"]);
    }
}
