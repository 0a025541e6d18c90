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
    /// This other member had the node's address, and is still a voter.
    FormerMember {
        node: u64,
    },
    /// The shard lacks a working replica, which the node is to provide.
    Repair,
    Behind {
        entries: u64,
    },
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
        Some((shard, Obstacle::FormerMember { node })) => {
            format!("shard {shard} still counts on node {node}, which had the same address")
        }
        Some((shard, Obstacle::Repair)) => {
            format!("it has yet to receive shard {shard}, which lacks a replica")
        }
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
    if has_placement {
        if let Some(former) = former_voter(cluster, shard, node) {
            return Some(Obstacle::FormerMember { node: former });
        }
        if shard["shard"] != 0 && replica(node).is_none_or(|own| own["voter"] != true) {
            return awaits_repair(cluster, shard, node).then_some(Obstacle::Repair);
        }
    }
    // A peer's version arrives with its first status. Until then, its position is reported as 0.
    let has_reported = items(&cluster["nodes"]).any(|member| {
        member["node"] == shard["leader"] && member["state"] == "up" && member["version"].is_string()
    });
    if !has_reported {
        return Some(Obstacle::NoLeader);
    }
    let Some(leader) = replica(&shard["leader"]) else {
        return Some(Obstacle::NoLeader);
    };
    let Some(own) = replica(node).filter(|own| has_placement || own["voter"] == true) else {
        return Some(Obstacle::NotVoting);
    };
    let synced = |replica: &Value| replica["synced"].as_u64().unwrap_or_default();
    let entries = synced(leader).saturating_sub(synced(own));
    (entries > 0).then_some(Obstacle::Behind { entries })
}

fn member<'a>(cluster: &'a Value, node: &Value) -> Option<&'a Value> {
    items(&cluster["nodes"]).find(|member| member["node"] == *node)
}

/// Another voter of the shard at the node's address. Its disk is gone, so the shard may not survive the next node's restart.
fn former_voter(cluster: &Value, shard: &Value, node: &Value) -> Option<u64> {
    let address = &member(cluster, node)?["address"];
    let voters = items(&shard["replicas"]).filter(|replica| replica["voter"] == true);
    let mut others = voters.map(|replica| &replica["node"]).filter(|voter| *voter != node);
    others.find(|voter| member(cluster, voter).is_some_and(|member| member["address"] == *address))?.as_u64()
}

/// Whether the shard is to move to the node, and has fewer working voters than the replication factor until then.
fn awaits_repair(cluster: &Value, shard: &Value, node: &Value) -> bool {
    let placement = &cluster["placement"];
    let Some(planned) = items(&placement["moves"]).find(|one| one["shard"] == shard["shard"]) else {
        return false;
    };
    let is_working = |voter: &&Value| {
        member(cluster, voter).is_some_and(|member| member["state"] == "up" && member["trouble"].is_null())
    };
    let working = items(&planned["from"]).filter(is_working).count() as u64;
    items(&planned["to"]).any(|voter| voter == node) && Some(working) < placement["replicas"].as_u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_node_waits_for_repairs_but_not_for_balancing() {
        let former = || Some(Obstacle::FormerMember { node: 2 });
        let cases = [
            (1, "/placement/replicas", json!(3), None),
            (0, "/placement/replicas", json!(3), None),
            (1, "/nodes/1/address", json!(4), former()),
            (0, "/nodes/1/address", json!(4), former()),
            (1, "/nodes/1/state", json!("down"), Some(Obstacle::Repair)),
            (1, "/nodes/1/trouble", json!("its disk is full"), Some(Obstacle::Repair)),
            (1, "/placement/replicas", json!(5), Some(Obstacle::Repair)),
        ];
        for (shard, field, value, expected) in cases {
            let nodes = [1, 2, 3, 4].map(
                |node| json!({ "node": node, "address": node, "state": "up", "version": "0.4.0", "trouble": null }),
            );
            let replicas = [1, 2, 3, 4].map(|node| json!({ "node": node, "voter": node != 4, "synced": 9 }));
            let moves = [json!({ "shard": 1, "from": [1, 2, 3], "to": [1, 3, 4] })];
            let mut cluster = json!({ "nodes": nodes, "placement": { "replicas": 3, "moves": moves } });
            *cluster.pointer_mut(field).unwrap() = value;
            let shard = json!({ "shard": shard, "leader": 1, "replicas": replicas });
            assert_eq!(obstacle(&cluster, &shard, &json!(4)), expected, "{cluster} {shard}");
        }
    }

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
