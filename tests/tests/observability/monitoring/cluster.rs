//! Checks that the loss of one node after another fires the cluster alerts and shows on the cluster panels.

use anyhow::{Context, Result, bail, ensure};
use duramen_tests::{Deadline, tool};

use super::fixture::accelerated_rules;
use super::load::{Load, agent};
use super::prometheus::Prometheus;
use super::{dashboards, expand_variables, is_cluster_query, panels};
use crate::cluster::Cluster;

/// Waits until the query returns data.
fn wait_for_data(prometheus: &mut Prometheus, query: &str) -> Result<()> {
    let client = prometheus.client();
    prometheus.wait_until(Deadline::after_secs(180), || {
        if client.query(query)?.is_empty() { bail!("no data: {query}") } else { Ok(()) }
    })
}

fn wait_for_alert(prometheus: &mut Prometheus, alert: &str) -> Result<()> {
    wait_for_data(prometheus, &format!("ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}}"))
}

/// Waits until the alert fires exactly once, with `machine` in its summary.
fn wait_for_alert_naming(prometheus: &mut Prometheus, alert: &str, machine: &str) -> Result<()> {
    let client = prometheus.client();
    prometheus.wait_until(Deadline::after_secs(180), || {
        let rules = client.alerts()?;
        let active = &rules.iter().find(|rule| rule["name"] == alert).context("no such rule")?["alerts"];
        let summary = active[0]["annotations"]["summary"].as_str().unwrap_or_default();
        ensure!(active[0]["state"] == "firing" && active[1].is_null(), "{alert}: {active}");
        ensure!(summary.contains(machine), "{alert} doesn't name {machine}: {summary}");
        Ok(())
    })
}

#[test]
fn cluster_alerts_fire_only_after_nodes_are_lost() -> Result<()> {
    let Some(program) = tool("prometheus")? else { return Ok(()) };
    let mut cluster = Cluster::of_three()?;
    let directory = tempfile::tempdir()?;
    let rules = directory.path().join("hurried.yaml");
    std::fs::write(&rules, accelerated_rules())?;
    let targets: Vec<_> = cluster.nodes.iter().map(|node| ("three", node.admin_url())).collect();
    let mut prometheus = Prometheus::start(&program, &targets, &rules)?;
    let client = prometheus.client();
    let alerts: Vec<String> = client
        .alerts()?
        .iter()
        .filter(|rule| rule["query"].as_str().is_some_and(is_cluster_query))
        .filter_map(|rule| rule["name"].as_str().map(str::to_owned))
        .collect();
    ensure!(alerts.len() == 5, "{alerts:?}");

    // Once all three nodes report a healthy cluster, no alert fires.
    wait_for_data(&mut prometheus, "count(duramen_cluster_voters == 3) == 3")?;
    wait_for_data(&mut prometheus, "count(duramen_cluster_peer_silent_seconds < 5) == 6")?;
    wait_for_data(&mut prometheus, "sum(duramen_cluster_shard_leaderless) == 0")?;
    let firing = format!("ALERTS{{alertname=~\"{}\"}}", alerts.join("|"));
    wait_for_data(&mut prometheus, &format!("absent({firing})"))?;

    let first = cluster.leader()?;
    let status = cluster.nodes[first].admin_page("/status")?;
    let number = status["node"].as_u64().context("it has a number")?;
    let member = status["nodes"].as_array().into_iter().flatten().find(|node| node["node"] == number);
    let address = member.and_then(|node| node["address"].as_str()).context("it has an address")?;
    // The second append is committed after the provisional window has opened.
    for _ in 0..2 {
        cluster.nodes[first].append("readings", "ack=local", "a record")?;
    }
    cluster.nodes[first].kill_9()?;
    let second = (first + 1) % 3;
    let third = (first + 2) % 3;
    let load = Load::of_small_appends(&cluster.nodes[third]);
    wait_for_alert_naming(&mut prometheus, "DuramenNodeAway", address)?;
    wait_for_alert_naming(&mut prometheus, "DuramenFollowerBehind", address)?;
    wait_for_alert(&mut prometheus, "DuramenRecordsPossiblyLost")?;
    load.stop()?;
    for act in ["give-up", "leave"] {
        let url = format!("{}/admin/nodes/{number}/{act}", cluster.nodes[third].admin_url());
        prometheus.wait_until(Deadline::after_secs(60), || {
            let status = agent().post(&url).send_empty()?.status();
            ensure!(status == 200, "{url}: {status}");
            Ok(())
        })?;
    }
    wait_for_alert(&mut prometheus, "DuramenVotersMissing")?;
    let seen =
        format!("{firing} and ALERTS{{alertname=\"DuramenShardWithoutLeader\",alertstate=\"firing\"}}");
    ensure!(client.query(&seen)?.is_empty(), "two of three have a majority");
    cluster.nodes[second].kill_9()?;
    let survivor = cluster.nodes[third].admin_url().replace("http://", "");
    wait_for_alert_naming(&mut prometheus, "DuramenShardWithoutLeader", &survivor)?;

    for (path, dashboard) in dashboards() {
        for panel in panels(&dashboard) {
            for target in panel["targets"].as_array().context("a panel has queries")? {
                let query = expand_variables(target["expr"].as_str().context("a query is text")?);
                let ever = format!("max_over_time(abs({query})[10m:1s]) > 0");
                if is_cluster_query(&query) && client.query(&ever)?.is_empty() {
                    bail!("{}: {} was always zero: {query}", path.display(), panel["title"]);
                }
            }
        }
    }
    Ok(())
}
