//! The commands for access tokens, tenant limits and the audit trail.

mod audit;
mod limits;
mod tokens;

use duramen_client::ErrorCode;
use serde_json::Value;

pub use self::audit::{AuditArgs, audit};
pub use self::limits::{LimitArgs, limit};
pub use self::tokens::{TokenCommand, token};
use crate::cluster::{items, text};
use crate::failure::Failure;
use crate::output;

/// Fails with an unknown outcome and the message `doubt` if a revocation or a limit might not take effect on some node.
fn check_spread(answer: &Value, doubt: &str) -> Result<(), Failure> {
    let could_miss = |node: &Value| {
        node["state"] == "first_token" || (node["state"] == "unreachable" && answer["committed"] == false)
    };
    if !items(&answer["nodes"]).any(could_miss) {
        return Ok(());
    }
    let (retryable, may_have_had_effect) = (true, true);
    let failure = Failure::failed("admin", doubt, "see to the nodes that are listed");
    Err(failure.of_node(ErrorCode::UnknownOutcome, retryable, may_have_had_effect))
}

/// Prints, for each node, whether a revocation or a limit is in force.
fn show_spread(answer: &Value) -> Result<(), Failure> {
    for node in items(&answer["nodes"]) {
        let state = match text(&node["state"]).as_str() {
            "saved" => "in force",
            "in_memory" => "in force, but not on its disk yet: repeat this if it restarts",
            "first_token" => "NOT in force: this is its first token. Replace that file, and reload the node",
            _ => {
                "NOT reached; it follows once it meets a node that knows. If clients reach it, repeat this there"
            }
        };
        output::line(&format!("node {}: {state}", node["node"]))?;
    }
    if answer["committed"] == false || answer["archived"] == false {
        let place = if answer["committed"] == false { "log" } else { "archive" };
        output::line(&format!(
            "not in the {place} yet; the nodes keep trying. If you restore before that, repeat this afterwards"
        ))?;
    }
    Ok(())
}
