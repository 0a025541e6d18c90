//! The `cluster wait-caught-up` command, which waits for one node whatever the state of the others.

use std::time::Duration;

use duramen_client::when::format_duration;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::admin;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, items};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Why a node's replica of a shard has not caught up.
#[derive(Debug, PartialEq, Eq)]
enum Obstacle {
    NoLeader,
    NotVoting,
    Behind { entries: u64 },
}

/// Polls until the contacted node has caught up on every shard. Fails if `longest` passes first.
pub async fn wait(to: &Connection, longest: Duration) -> Result<(), CommandError> {
    let until = Instant::now() + longest;
    loop {
        match check(to, longest).await {
            Ok(node) if to.as_json => return output::json(&json!({ "node": node, "caught_up": true })),
            Ok(node) => return output::line(&format!("node {node} has caught up")),
            Err(error) if error.is_access_denied() || error.is_usage() => return Err(error),
            Err(error) if Instant::now() + POLL_INTERVAL >= until => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the node's number if it has caught up, and otherwise the error to report after waiting for `longest`.
async fn check(to: &Connection, longest: Duration) -> Result<Value, CommandError> {
    // Fetched every time, because a node that rejoins gets a new number.
    let node = admin::get(to, "/status").await?["node"].clone();
    let cluster = admin::get(to, "/cluster").await?;
    let first = items(&cluster["shards"])
        .find_map(|shard| Some((&shard["shard"], obstacle(&cluster, shard, &node)?)));
    let reason = match first {
        None => return Ok(node),
        Some((shard, Obstacle::NoLeader)) => format!("it has no contact with a leader of shard {shard}"),
        Some((shard, Obstacle::NotVoting)) => format!("it is not a voter of shard {shard}"),
        Some((shard, Obstacle::Behind { entries })) => {
            format!("it is {entries} entries behind on shard {shard}")
        }
    };
    let what = format!("node {node} has not caught up after {}: {reason}", format_duration(longest));
    Err(CommandError::failed("cluster", what, "wait longer, or see `duramenctl cluster status`"))
}

/// Compares the node with the shard's leader only, because an unreachable node may have entries that will never be committed.
///
/// The leader's position is up to a second old, so a follower that keeps up passes even under load.
fn obstacle(cluster: &Value, shard: &Value, node: &Value) -> Option<Obstacle> {
    let replica = |node: &Value| items(&shard["replicas"]).find(|replica| replica["node"] == *node);
    // With a replication factor, a node needs only the shards that list it, and shard 0, in which it may be a learner.
    let has_placement = cluster["placement"].is_object();
    if has_placement && shard["shard"] != 0 && replica(node).is_none_or(|own| own["voter"] != true) {
        return None;
    }
    // A peer's version arrives with its first status. Until then, its position is reported as 0.
    let has_reported = items(&cluster["nodes"]).any(|member| {
        member["node"] == shard["leader"] && member["state"] == "up" && member["version"].is_string()
    });
    let Some(leader) = replica(&shard["leader"]).filter(|_| has_reported) else {
        return Some(Obstacle::NoLeader);
    };
    let Some(own) = replica(node).filter(|own| has_placement || own["voter"] == true) else {
        return Some(Obstacle::NotVoting);
    };
    let synced = |replica: &Value| replica["synced"].as_u64().unwrap_or_default();
    let entries = synced(leader).saturating_sub(synced(own));
    (entries > 0).then_some(Obstacle::Behind { entries })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_node_and_its_leader_decide() {
        let cases = [
            ("/shard/leader", json!(1), None),
            ("/shard/leader", json!(2), None),
            ("/shard/leader", json!(null), Some(Obstacle::NoLeader)),
            ("/nodes/0/version", json!(null), Some(Obstacle::NoLeader)),
            ("/nodes/0/state", json!("away"), Some(Obstacle::NoLeader)),
            ("/nodes/2/state", json!("down"), None),
            ("/shard/replicas/1/voter", json!(false), Some(Obstacle::NotVoting)),
            ("/shard/replicas/1/node", json!(4), Some(Obstacle::NotVoting)),
            ("/shard/replicas/1/synced", json!(8), Some(Obstacle::Behind { entries: 1 })),
            ("/shard/replicas/1/synced", json!(12), None),
            ("/shard/replicas/2/synced", json!(12), None),
        ];
        for (field, value, expected) in cases {
            let nodes = [1, 2, 3].map(|node| json!({ "node": node, "state": "up", "version": "0.3.0" }));
            let replicas = [1, 2, 3].map(|node| json!({ "node": node, "voter": true, "synced": 9 }));
            let mut cluster = json!({ "nodes": nodes, "shard": { "leader": 1, "replicas": replicas } });
            *cluster.pointer_mut(field).unwrap() = value;
            assert_eq!(obstacle(&cluster, &cluster["shard"], &json!(2)), expected, "{cluster}");
        }
    }
}
