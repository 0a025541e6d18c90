//! The costs of replication alone, on three nodes without an archive.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use duramen_client::AppenderOptions;
use duramen_tests::free_addresses;
use duramen_types::{Clock as _, SystemClock};

use super::cluster::{NODES, all, leader, until_healthy, with_pauses};
use super::{Bench, Workload};
use crate::content::record;
use crate::node::{ManagedNode, Target};
use crate::produce::{self, Batches};
use crate::relay::Relays;
use crate::report::{Measurement, Meter, Totals};
use crate::turns::{compare_rate, merge_turns, turns};

const ROUND_TRIP: Duration = Duration::from_millis(2);
const TURN: Duration = Duration::from_secs(1);
/// With the default lease, a shard is quiet after one second without requests.
const IDLE_TIME: Duration = Duration::from_millis(1700);

/// Measures pipelined batches, and the CPU time that all nodes spend on them.
pub async fn batches(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let peers = free_addresses::<NODES>()?;
    let nodes = start(bench, &peers, &peers).await?;
    let targets = nodes.iter().map(ManagedNode::target).collect::<Result<Vec<_>>>()?;
    let cpu = || targets.iter().filter_map(Target::cpu).sum::<Duration>();
    let before = cpu();
    let measured = produce::batches(&all(&nodes)?, &workload.name(), bench.batches()).await?;
    let per_mib =
        cpu().saturating_sub(before).as_secs_f64() * 1e3 / (measured.mib_per_second * measured.seconds);
    Ok(vec![measured.with("cpu ms per mib of all nodes", per_mib)])
}

/// Measures one producer in alternating turns, with and without a delay between the nodes.
pub async fn network_delay(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let peers = free_addresses::<NODES>()?;
    let relays = Relays::start(&peers)?;
    let nodes = start(bench, &peers, &relays.addresses).await?;
    let mut direct = Vec::new();
    let mut delayed = Vec::new();
    for seconds in turns(bench.seconds, TURN) {
        for (delay, results) in [(Duration::ZERO, &mut direct), (ROUND_TRIP, &mut delayed)] {
            relays.set_round_trip(delay);
            let how = Batches { producers: 1, seconds, ..bench.batches() };
            let mut measured = produce::batches(&all(&nodes)?, &workload.name(), how).await?;
            measured.setting =
                format!("{} ms added to each round trip; {}", delay.as_millis(), measured.setting);
            results.push(measured);
        }
    }
    Ok(vec![merge_turns(&direct)?, compare_rate(&delayed, &direct)?])
}

/// Kills the leader of a quiet shard, and measures the time until the next append is acknowledged.
pub async fn quiet_failover(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let peers = free_addresses::<NODES>()?;
    let mut nodes = start(bench, &peers, &peers).await?;
    let stream = produce::stream(&workload.name(), 0)?;
    let record = record(vec![b'.'; bench.record_bytes], 0);
    let running = Meter::begin(None);
    let mut pauses = Vec::new();
    for _ in 0..bench.kills {
        let appender = all(&nodes)?.connect().await?.appender(&stream, AppenderOptions::default());
        appender.append(&record).await?.await?;
        tokio::time::sleep(IDLE_TIME).await;
        let killed = leader(&nodes, &stream)?;
        let clock = SystemClock::new();
        nodes[killed].kill()?;
        appender.append(&record).await?.await?;
        pauses.push(clock.monotonic().as_secs_f64() * 1e3);
        nodes[killed].start()?;
        until_healthy(&nodes).await?;
    }
    let setting = format!("{NODES} nodes, the leader of a quiet shard killed {} times", pauses.len());
    Ok(vec![with_pauses(running.end(&workload.name(), setting, Totals::default()), pauses)])
}

/// Starts nodes that listen on `peers` and reach each other at `advertised`. The first one bootstraps the cluster.
async fn start(bench: &Bench, peers: &[SocketAddr], advertised: &[SocketAddr]) -> Result<Vec<ManagedNode>> {
    let join: Vec<_> = advertised.iter().map(ToString::to_string).collect();
    let mut nodes = Vec::new();
    for (peer, advertised) in peers.iter().zip(advertised) {
        let mut node = bench.factory.prepare()?;
        node.set(format!("listen.peers={peer}"));
        node.set(format!("listen.advertise_peers={advertised}"));
        if !nodes.is_empty() {
            node.set(format!("cluster.join={}", join.join(",")));
        }
        node.start()?;
        nodes.push(node);
    }
    until_healthy(&nodes).await?;
    Ok(nodes)
}
