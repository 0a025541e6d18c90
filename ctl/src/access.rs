//! The commands for access tokens, tenant limits and the audit trail.

mod audit;
mod limits;
mod tokens;

use duramen_client::ErrorCode;
use serde_json::Value;

pub use self::audit::{AuditArgs, audit};
pub use self::limits::{LimitArgs, limit};
pub use self::tokens::{TokenCommand, generate_secret, token};
use crate::error::CommandError;
use crate::output::{self, items, text};

/// Fails with an unknown outcome and the message `message` if a revocation or a limit might not take effect on some node.
fn check_propagation(response: &Value, message: &str) -> Result<(), CommandError> {
    let could_miss = |node: &Value| {
        node["state"] == "first_token" || (node["state"] == "unreachable" && response["committed"] == false)
    };
    if !items(&response["nodes"]).any(could_miss) {
        return Ok(());
    }
    let retryable = true;
    let may_have_had_effect = true;
    let failure = CommandError::failed("admin", message, "check the nodes that are listed");
    Err(failure.with_node_error(ErrorCode::UnknownOutcome, retryable, may_have_had_effect))
}

/// Prints, for each node, whether a revocation or a limit is in force.
fn show_propagation(response: &Value) -> Result<(), CommandError> {
    for node in items(&response["nodes"]) {
        let state = match text(&node["state"]).as_str() {
            "saved" => "in force",
            "in_memory" => "in force, but not yet saved to disk; repeat this command if the node restarts",
            "first_token" => {
                "NOT in force, because this is the node's bootstrap token; replace the token file and reload the node"
            }
            _ => {
                "NOT reached; the node gets the change when it reconnects to the cluster. If clients can still reach it, repeat \
                 this command on that node"
            }
        };
        output::line(&format!("node {}: {state}", node["node"]))?;
    }
    if response["committed"] == false || response["archived"] == false {
        let place = if response["committed"] == false { "Raft log" } else { "archive" };
        output::line(&format!(
            "the change is not in the {place} yet, and the nodes will keep retrying. If you restore before they succeed, repeat this \
             command after the restore"
        ))?;
    }
    Ok(())
}
