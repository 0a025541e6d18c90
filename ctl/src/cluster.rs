//! The commands that show or change a cluster's membership, as seen by one node.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::Duration;

use duramen_types::counted;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::admin::{self, Action};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, items, size, text};
use crate::placement;

const PATH: &str = "/cluster";
/// How often `cluster wait-healthy` polls the node.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

async fn fetch_status(to: &Connection) -> Result<Value, CommandError> {
    admin::get(to, PATH).await
}

pub async fn status(to: &Connection, as_json: bool) -> Result<(), CommandError> {
    show(&fetch_status(to).await?, as_json)
}

/// Prints a table of a cluster's nodes.
pub fn show_nodes(nodes: &Value) -> Result<(), CommandError> {
    show_placed_nodes(nodes, &Value::Null)
}

fn show_placed_nodes(nodes: &Value, placement: &Value) -> Result<(), CommandError> {
    let role = |node: &Value| match placement::shards_of(placement, &node["node"]) {
        _ if placement.is_null() => if node["voter"] == true { "voter" } else { "learner" }.to_owned(),
        (0, true) => "drained".to_owned(),
        (count, true) => format!("{count}, draining"),
        (count, false) => count.to_string(),
    };
    let row = |node: &Value| {
        let state = if node["state"] == "away" { "unreachable".to_owned() } else { text(&node["state"]) };
        let silent = if state == "up" { None } else { node["silent_seconds"].as_f64() };
        vec![
            text(&node["node"]),
            text(&node["address"]),
            text(&node["zone"]),
            silent.map(|silent| format!("{state} for {silent:.0} s")).unwrap_or(state),
            role(node),
            text(&node["leads"]),
            text(&node["behind"]),
            size(&node["available_bytes"]),
            text(&node["version"]),
        ]
    };
    let headings = [
        "node",
        "address",
        "zone",
        "state",
        if placement.is_null() { "role" } else { "shards" },
        "leads shards",
        "entries behind",
        "disk free",
        "version",
    ];
    output::table(&headings, items(nodes).map(row).collect())
}

fn show(cluster: &Value, as_json: bool) -> Result<(), CommandError> {
    if as_json {
        return output::json(cluster);
    }
    show_placed_nodes(&cluster["nodes"], &cluster["placement"])?;
    if cluster["placement"].is_object() {
        placement::show(&cluster["placement"])?;
    }
    for line in feature_levels(&cluster["feature_level"]).into_iter().chain(explanation(cluster)) {
        output::line(&line)?;
    }
    let nodes_with_losses: BTreeSet<String> =
        items(&cluster["possibly_lost"]).map(|window| text(&window["node"])).collect();
    for node in nodes_with_losses {
        output::line(&format!(
            "`local` appends that node {node} acknowledged are possibly lost; see `duramenctl cluster rescued`"
        ))?;
    }
    output::line(if cluster["healthy"].as_bool() == Some(true) {
        "the cluster is healthy"
    } else {
        "the cluster is not healthy"
    })
}

/// Describes the feature levels in one line. Release 0.2.0 reports none.
fn feature_levels(levels: &Value) -> Option<String> {
    let active = levels["active"].as_u64()?;
    let available = &levels["available"];
    let nodes =
        || items(&levels["nodes"]).filter_map(|node| Some((&node["node"], node["supported"].as_u64()?)));
    let newest = nodes().map(|(_, supported)| supported).max().unwrap_or_default();
    let outdated: Vec<String> =
        nodes().filter(|(_, supported)| *supported < newest).map(|(node, _)| text(node)).collect();
    let line = format!("feature level: {active} active, {available} available");
    Some(if outdated.is_empty() {
        line
    } else {
        format!("{line}; level {newest} needs an upgrade of these nodes: {}", outdated.join(", "))
    })
}

/// Returns the lines that explain why the cluster is not healthy, followed by the warnings.
fn explanation(cluster: &Value) -> Vec<String> {
    if !cluster["problems"].is_array() {
        // In responses from release 0.2.0 and to `cluster remove`, the only explanations are those of nodes that are ineligible to lead.
        let ineligible = items(&cluster["nodes"]).filter(|node| node["trouble"].is_string());
        return ineligible.map(|node| format!("node {}: {}", node["node"], text(&node["trouble"]))).collect();
    }
    let lines = |list: &str, label: &str| {
        items(&cluster[list])
            .map(|finding| format!("{label}: {}", text(&finding["message"])))
            .collect::<Vec<_>>()
    };
    [lines("problems", "problem"), lines("warnings", "warning")].concat()
}

fn shards(cluster: &Value) -> impl Iterator<Item = &Value> {
    items(&cluster["shards"])
}

pub async fn replicas(to: &Connection, as_json: bool) -> Result<(), CommandError> {
    let cluster = fetch_status(to).await?;
    if as_json {
        return output::json(&cluster["shards"]);
    }
    let mut rows = Vec::new();
    for shard in shards(&cluster) {
        for replica in items(&shard["replicas"]) {
            let role = if replica["node"] == shard["leader"] {
                "leader"
            } else if replica["voter"].as_bool() == Some(true) {
                "follower"
            } else {
                "learner"
            };
            let shard = text(&shard["shard"]);
            let node = text(&replica["node"]);
            let [received, synced, behind] =
                ["received", "synced", "behind"].map(|name| text(&replica[name]));
            let seconds = format!("{:.1}", replica["behind_seconds"].as_f64().unwrap_or_default());
            rows.push(vec![
                shard,
                node,
                role.to_owned(),
                received,
                synced,
                behind,
                size(&replica["behind_bytes"]),
                seconds,
            ]);
        }
    }
    output::table(
        &["shard", "node", "role", "received", "synced", "entries behind", "bytes behind", "seconds behind"],
        rows,
    )
}

/// Polls until the cluster is healthy and has the given number of `nodes`, and prints its status. If `longest` passes first, prints the
/// last status and fails.
pub async fn wait_until_healthy(
    to: &Connection,
    longest: Duration,
    nodes: Option<usize>,
    as_json: bool,
) -> Result<(), CommandError> {
    let begun = Instant::now();
    let until = begun + longest;
    loop {
        let waited = begun.elapsed().as_secs_f64();
        let mut cluster = fetch_status(to).await;
        if let Ok(cluster) = &mut cluster {
            require_responses(cluster, waited);
            if let Some(expected) = nodes {
                require_node_count(cluster, expected);
            }
        }
        let is_permanent = cluster.as_ref().is_err_and(|error| error.is_access_denied() || error.is_usage());
        let is_healthy = cluster.as_ref().is_ok_and(|cluster| cluster["healthy"].as_bool() == Some(true));
        if is_healthy || is_permanent || Instant::now() + POLL_INTERVAL >= until {
            let cluster = cluster?;
            show(&cluster, as_json)?;
            let what = format!(
                "the cluster is still not healthy after {}",
                duramen_client::when::format_duration(longest)
            );
            return if is_healthy {
                Ok(())
            } else {
                Err(CommandError::failed("cluster", what, advice(&cluster, nodes)))
            };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Marks the cluster as unhealthy unless every node was heard from in the last `waited` seconds. A node that died a moment ago still
/// counts as up.
fn require_responses(cluster: &mut Value, waited: f64) {
    if items(&cluster["nodes"]).any(|node| node["silent_seconds"].as_f64() > Some(waited)) {
        cluster["healthy"] = false.into();
        if items(&cluster["problems"]).next().is_none() {
            add_problem(cluster, "node_unreachable", "a node has not responded since this command began");
        }
    }
}

/// Marks the cluster as unhealthy unless it has exactly `expected` nodes. The cluster itself misses only the nodes in `cluster.join`.
fn require_node_count(cluster: &mut Value, expected: usize) {
    let found = items(&cluster["nodes"]).count();
    if found != expected {
        cluster["healthy"] = false.into();
        let message = format!("the cluster has {}, but --nodes is {expected}", counted(found as u64, "node"));
        add_problem(cluster, "node_count", &message);
    }
}

/// Adds a problem to a status. A status from release 0.2.0 has no such list, and stays unchanged.
fn add_problem(cluster: &mut Value, code: &str, message: &str) {
    if let Some(problems) = cluster["problems"].as_array_mut() {
        problems.push(json!({ "code": code, "node": null, "message": message }));
    }
}

/// Returns the advice for a cluster that stays unhealthy. `expected` is the value of `--nodes`.
fn advice(cluster: &Value, expected: Option<usize>) -> &'static str {
    // Nodes exchange their status every second, and count as up for five seconds after the last exchange.
    let is_unreachable = |node: &Value| node["state"] != "up" || node["silent_seconds"].as_f64() > Some(2.0);
    let (unreachable, reachable): (Vec<_>, Vec<_>) =
        items(&cluster["nodes"]).partition(|node| is_unreachable(node));
    if reachable.iter().any(|node| node["trouble"].is_string()) {
        return "fix the problems that `duramenctl cluster status` lists";
    }
    if shards(cluster).all(|shard| shard["leader"].is_null()) {
        return "start the unreachable nodes; see \"Cluster majority lost\" in the runbook";
    }
    if unreachable.is_empty() {
        match expected.map(|expected| reachable.len().cmp(&expected)) {
            Some(Ordering::Less) => {
                return "start the missing nodes; if they are running, check their cluster.join and read their server logs";
            }
            Some(Ordering::Greater) => {
                return "remove the extra nodes with `duramenctl cluster remove`, or correct --nodes";
            }
            Some(Ordering::Equal) | None => {}
        }
    }
    if unreachable.is_empty() && items(&cluster["placement"]["moves"]).next().is_some() {
        return "wait longer if shards are moving; otherwise fix what the moves wait for";
    }
    match (unreachable.is_empty(), reachable.iter().all(|node| node["voter"] == true)) {
        (true, true) => {
            "wait longer; if cluster.join lists nodes that are missing here, start them, or remove them from it and restart every node"
        }
        (true, false) => {
            "wait longer if a learner is catching up; otherwise add another node, or remove the extra one with `duramenctl cluster remove`"
        }
        (false, false) => {
            "start the unreachable nodes; a new node at the same address replaces the old one automatically after 15 s"
        }
        (false, true) => {
            "start the unreachable nodes; if one is permanently lost, see \"Cluster node lost\" in the runbook"
        }
    }
}

pub async fn remove(to: &Connection, number: u64, as_json: bool) -> Result<(), CommandError> {
    // The removal itself reports any error.
    let has_placement = fetch_status(to).await.is_ok_and(|cluster| cluster["placement"].is_object());
    if has_placement {
        placement::drain(to, number).await?;
    }
    let path = format!("/admin/nodes/{number}/leave");
    let cluster = admin::run_action(to, Action::MembershipChange, &path).await?;
    if has_placement && !as_json {
        return output::line(&format!("node {number} has left the cluster, so you can stop it"));
    }
    show(&cluster, as_json)?;
    if !as_json && cluster["healthy"] != true {
        output::line("`duramenctl cluster status` shows the reasons")?;
    }
    Ok(())
}

pub async fn accept_tail_loss(to: &Connection, as_json: bool) -> Result<(), CommandError> {
    if !as_json {
        eprintln!(
            "warning: the lost writes may include a part of a Kafka transaction, whose other records then stay visible"
        );
    }
    let accepted = admin::run_action(to, Action::MembershipChange, "/admin/accept-tail-loss").await?;
    if as_json {
        return output::json(&accepted);
    }
    output::line(&format!("node {} takes part in elections again", accepted["node"]))?;
    for node in items(&accepted["outdated_nodes"]) {
        output::line(&format!(
            "node {node} runs an older release, which reuses offsets without telling consumers: restart all consumers"
        ))?;
    }
    items(&accepted["ignored_nodes"]).try_for_each(|node| {
        output::line(&format!(
            "node {node} was ignored and can't rejoin, so replace it. Keep its disk, which may hold acknowledged records that the \
             other nodes lack. See \"WAL tail cut\" in the runbook"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unhealthy_cluster_advice_matches_the_cause() {
        let node =
            |silent: f64, voter: bool| json!({ "state": "up", "silent_seconds": silent, "voter": voter });
        let dead = json!({ "state": "down", "voter": true, "trouble": "it is stopping" });
        for (others, expected) in [
            (vec![node(0.5, true)], "cluster.join"),
            (vec![node(0.5, false)], "duramenctl cluster remove"),
            (vec![node(3.0, true), node(0.5, false)], "15 s"),
            (vec![dead], "Cluster node lost"),
        ] {
            let nodes = [vec![node(0.0, true)], others].concat();
            let hint = advice(&json!({ "nodes": nodes, "shards": [{ "leader": 1 }] }), None);
            assert!(hint.contains(expected), "{hint}");
        }
    }
}
