//! The commands that change the placement of shards, and its part of `cluster status`.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_client::ErrorCode;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::admin::{self, Action};
use crate::cli::PlacementCommand;
use crate::confirm::confirm;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, items, text};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A drain fails if no shard has left the node for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// A drain fails if it has needed an operator for this long. An election, or a lagging node behind a load balancer, can look like that for
/// a moment.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LISTED_MOVES: usize = 20;

pub async fn run(to: &Connection, command: &PlacementCommand) -> Result<(), CommandError> {
    let (path, body) = match command {
        PlacementCommand::SetReplicas { replicas, plan } => {
            ("placement/replicas".to_owned(), json!({ "replicas": replicas, "dry_run": plan.dry_run }))
        }
        PlacementCommand::Drain { node, whole_zone: true, plan, .. } if plan.dry_run => {
            (format!("nodes/{}/drain", node.number), json!({ "whole_zone": true, "dry_run": true }))
        }
        PlacementCommand::Drain { node, whole_zone: true, .. } => return drain_zone(to, node.number).await,
        PlacementCommand::Drain { node, cancel: false, plan, .. } if !plan.dry_run => {
            let placement = drain(to, node.number).await?;
            return if to.as_json {
                output::json(&placement)
            } else {
                output::line(&format!("node {} has no shards left", node.number))
            };
        }
        PlacementCommand::Drain { node, cancel, plan, .. } => {
            (format!("nodes/{}/drain", node.number), json!({ "cancel": cancel, "dry_run": plan.dry_run }))
        }
        PlacementCommand::PauseMoves { duration } => {
            ("placement/pause".to_owned(), json!({ "seconds": duration.as_secs().max(1) }))
        }
        PlacementCommand::ResumeMoves => ("placement/pause".to_owned(), json!({ "seconds": 0 })),
        PlacementCommand::Rebalance { plan, .. } => {
            ("placement/rebalance".to_owned(), json!({ "dry_run": plan.dry_run }))
        }
        PlacementCommand::Recover { lost, yes, plan } => return recover(to, lost, *yes, plan.dry_run).await,
    };
    let lowers_factor = match command {
        PlacementCommand::SetReplicas { replicas, .. } => lowers_factor(to, *replicas).await,
        _ => false,
    };
    let placement = post(to, &path, &body).await?;
    if lowers_factor {
        eprintln!(
            "warning: a Kafka topic that was created with a higher replication factor will report {0}. Terraform would then \
             replace it, and delete its records, so set prevent_destroy, and change its replication_factor to {0}",
            placement["replicas"]
        );
    }
    if to.as_json {
        return output::json(&placement);
    }
    show(&placement)?;
    let has_moves = items(&placement["moves"]).next().is_some();
    if !has_moves {
        output::line("no shard needs to move")?;
    }
    if body["dry_run"] == true {
        output::line("this was a dry run, so nothing has changed")?;
    } else if has_moves && placement["paused_until"].is_null() {
        output::line("`duramenctl cluster wait-healthy` waits for these moves")?;
    }
    Ok(())
}

/// Whether the shards have more than `factor` voters now. The change itself reports any error.
async fn lowers_factor(to: &Connection, factor: u8) -> bool {
    let Ok(cluster) = admin::get(to, "/cluster").await else { return false };
    let voters = items(&cluster["nodes"]).filter(|node| node["voter"] == true).count() as u64;
    cluster["placement"]["replicas"].as_u64().unwrap_or(voters) > factor.into()
}

async fn post(to: &Connection, path: &str, body: &Value) -> Result<Value, CommandError> {
    admin::post(to, Action::MembershipChange, &format!("/admin/{path}"), body).await
}

fn list(numbers: &Value) -> String {
    items(numbers).map(text).collect::<Vec<_>>().join(", ")
}

/// The number of a node's data shards, and whether it is draining.
pub fn shards_of(placement: &Value, number: &Value) -> (usize, bool) {
    let node = items(&placement["nodes"]).find(|node| node["node"] == *number);
    node.map_or((0, false), |node| (items(&node["shards"]).count(), node["draining"] == true))
}

/// Prints the replication factor and the moves.
pub fn show(placement: &Value) -> Result<(), CommandError> {
    let zones = match placement["zone_limit"].as_u64() {
        Some(limit) => format!("at most {limit} in each zone"),
        None => "regardless of zones".to_owned(),
    };
    output::line(&format!("replicas of each shard: {}, {zones}", placement["replicas"]))?;
    if !placement["paused_until"].is_null() {
        output::line(&format!("moves are paused until {}", output::time(&placement["paused_until"])))?;
    }
    let mut moves: Vec<_> = items(&placement["moves"]).collect();
    if moves.is_empty() {
        return Ok(());
    }
    moves.sort_by_key(|one| one["state"] == "queued");
    let row = |one: &&Value| {
        vec![text(&one["shard"]), list(&one["from"]), list(&one["to"]), text(&one["state"]).replace('_', " ")]
    };
    output::table(
        &["shard", "from nodes", "to nodes", "move"],
        moves.iter().take(MAX_LISTED_MOVES).map(row).collect(),
    )?;
    match moves.len().saturating_sub(MAX_LISTED_MOVES) {
        0 => Ok(()),
        more => output::line(&format!("and {more} more, which --json lists")),
    }
}

/// Starts a drain, reports its progress on standard error, and returns the placement after it. `--timeout` limits the whole wait.
pub async fn drain(to: &Connection, number: u64) -> Result<Value, CommandError> {
    let begun = Instant::now();
    let placement = post(to, &format!("nodes/{number}/drain"), &json!({})).await?;
    wait_for_drain(to, number, placement, begun).await
}

async fn wait_for_drain(
    to: &Connection,
    number: u64,
    mut placement: Value,
    begun: Instant,
) -> Result<Value, CommandError> {
    let node = Value::from(number);
    let (total, _) = shards_of(&placement, &node);
    let mut fewest = usize::MAX;
    let mut last_progress = Instant::now();
    let mut shown_reasons = BTreeSet::new();
    let mut last_unblocked = last_progress;
    loop {
        let (left, is_draining) = shards_of(&placement, &node);
        if left == 0 {
            return Ok(placement);
        }
        if left < fewest {
            fewest = left;
            last_progress = Instant::now();
            if !to.as_json {
                eprintln!("draining node {number}: {left} of {total} shards left");
            }
        }
        let own = items(&placement["moves"]).filter(|one| items(&one["from"]).any(|from| *from == node));
        let obstacle = own.filter(|one| one["state"] != "queued").find(|one| one["reason"].is_string());
        let reason = obstacle.map(|one| text(&one["reason"]));
        if let Some(reason) = reason.filter(|reason| !to.as_json && shown_reasons.insert(reason.clone())) {
            eprintln!("waiting: {reason}");
        }
        let patience = match obstacle.and_then(|one| one["state"].as_str()) {
            Some("paused") => Duration::ZERO,
            Some("no_majority" | "no_target") => BLOCKED_TIMEOUT,
            _ if !is_draining => BLOCKED_TIMEOUT,
            _ => {
                last_unblocked = Instant::now();
                STALL_TIMEOUT
            }
        };
        let is_overdue = to.timeout.is_some_and(|timeout| begun.elapsed() >= timeout);
        if is_overdue || last_progress.elapsed() >= STALL_TIMEOUT || last_unblocked.elapsed() >= patience {
            let reason = match obstacle {
                _ if !is_draining => "the drain was cancelled".to_owned(),
                Some(one) => text(&one["reason"]),
                None => "the new replicas are still catching up, which needs the archive".to_owned(),
            };
            let advice = format!(
                "leave the node running, and repeat the command; `duramenctl cluster drain {number} --cancel` ends the drain"
            );
            return Err(CommandError::failed(
                "cluster",
                format!("node {number} still has {left} of its {total} shards: {reason}"),
                advice,
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        // Behind a load balancer, a node that has just joined may respond.
        let latest = admin::get(to, "/cluster").await?["placement"].take();
        if latest.is_object() {
            placement = latest;
        }
    }
}

/// Drains the zone of a node, and waits for each node in it.
async fn drain_zone(to: &Connection, number: u64) -> Result<(), CommandError> {
    let begun = Instant::now();
    let mut placement = post(to, &format!("nodes/{number}/drain"), &json!({ "whole_zone": true })).await?;
    let cluster = admin::get(to, "/cluster").await?;
    let zone = items(&cluster["nodes"]).find(|node| node["node"] == number).map(|node| &node["zone"]);
    let in_zone = items(&cluster["nodes"]).filter(|node| Some(&node["zone"]) == zone);
    let numbers = Vec::from_iter(in_zone.filter_map(|node| node["node"].as_u64()));
    for number in &numbers {
        placement = wait_for_drain(to, *number, placement, begun).await?;
    }
    if to.as_json {
        return output::json(&placement);
    }
    show(&placement)?;
    output::line(&format!("these nodes have no shards left: {}", list(&json!(numbers))))
}

async fn recover(
    to: &Connection,
    lost: &[u64],
    is_confirmed: bool,
    dry_run: bool,
) -> Result<(), CommandError> {
    let request = async |dry_run: bool| {
        post(to, "placement/recover", &json!({ "lost": lost, "dry_run": dry_run })).await.map_err(|error| {
            error
                .with_advice_for(
                    ErrorCode::UnknownOutcome,
                    "repeating the command is safe, and resumes the recovery",
                )
                .with_advice_for(
                    ErrorCode::Unavailable,
                    "see `duramenctl cluster status`, and \"Shard majority lost\" in the runbook",
                )
        })
    };
    if !dry_run && !is_confirmed {
        show_recovery(&request(true).await?, to.as_json)?;
        confirm("recovery", "Give up those writes and these nodes forever?")?;
    }
    show_recovery(&request(dry_run).await?, to.as_json)
}

fn show_recovery(report: &Value, as_json: bool) -> Result<(), CommandError> {
    if as_json {
        return output::json(report);
    }
    if report["complete_through"].is_null() {
        return output::line("these nodes are excluded already, and no shard is left to recover");
    }
    let row = |shard: &Value| {
        vec![text(&shard["shard"]), text(&shard["node"]), output::time(&shard["complete_through"])]
    };
    output::table(
        &["shard", "continues on node", "complete through"],
        items(&report["shards"]).map(row).collect(),
    )?;
    output::line(&format!(
        "Writes that these shards acknowledged after those times may be lost, and their offsets will be reused.\n\
         The other shards keep all committed writes, so a change that spans shards, such as a topic restore, may stay incomplete.\n\
         A Kafka transaction may keep only a part of its records. `duramen-restore salvage` keeps transactions whole.\n\
         The last time at which all shards are known to agree is {}.\n\
         Every consumer group rejoins once. These nodes can never return: {}.\n\
         Keep their disks: the runbook's \"Shard majority lost\" shows how to read the lost writes from them.",
        output::time(&report["complete_through"]),
        list(&report["lost_nodes"])
    ))?;
    for window in items(&report["given_up"]) {
        output::line(&format!(
            "warning: `local` appends that node {} acknowledged in shard {} after {} may be lost",
            window["node"],
            window["shard"],
            output::time(&window["time"])
        ))?;
    }
    for topic in items(&report["topic_disagreements"]) {
        output::line(&format!("warning: {}; check its records", text(&topic["message"])))?;
    }
    output::line(if report["dry_run"] == true {
        "nothing has changed yet"
    } else {
        "the shards accept appends again"
    })
}
