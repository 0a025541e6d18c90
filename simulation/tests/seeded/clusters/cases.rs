//! Scripted cluster scenarios that random fault injection would rarely produce.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api as api;
use duramen_failpoint::Tuning;
use duramen_node::Node;
use duramen_replication::shard::{Checkpoint, NotProposed};
use duramen_simulation::cluster::{Cluster, DISK_LATENCY, End, FileKind, Machine};
use duramen_simulation::{StoreFaults, observe, stream_ref};
use duramen_types::batch::Record;
use duramen_types::{ShardId, StreamConfig};

use super::harness::Harness;

pub type Case = (&'static str, fn() -> Result<Harness>);

/// Each case ends with the same checks as a random history: all nodes are up and no data is lost.
pub const ALL: [Case; 29] = [
    ("seven nodes survive the loss of three", seven_nodes),
    ("a rolled-back disk loses no acknowledged record", rolled_back),
    ("a node on a copied data directory exits", copied),
    ("a replica with a diverged history exits", diverged),
    ("a member with a corrupt checkpoint rejoins by itself", corrupt_checkpoint),
    ("a node survives a power cut at each step of catching up", power_cut_while_catching_up),
    ("a node restarts at a new address", one_moves),
    ("all nodes restart at new addresses", all_move),
    ("nodes find each other without cluster.join", without_join),
    ("a node wiped during a full outage rejoins", wiped_while_all_are_down),
    ("a node with a skewed clock gives up leadership", clock_skewed),
    ("a node with a full disk steps down and keeps its reserve", disk_full),
    ("a removal that would break the quorum is rejected", needed_node_leaves),
    ("a new node catches up from the archive", history_from_the_archive),
    ("the closed timestamp advances on a leader of idle shards", idle_leader),
    ("flush and snapshot reach every leader, or fail", flush_and_snapshot),
    ("a wiped bootstrap node without an archive starts no new log", wiped_bootstrap_node),
    ("a single node accepts appends while other nodes join", single_node_is_joined),
    ("an isolated leader archives no uncommitted entry", isolated_leader),
    ("a member without entries starts while the store is down", empty_member),
    ("leaders are rebalanced after a node stops and returns", spread),
    ("a tailing read fails when its node is isolated", tailing_read_isolated),
    ("the third node leads when one link is broken", broken_link),
    ("a node that can't open the archive is ineligible to lead", archive_not_opened),
    ("a node at a new address votes once the old one is removed", no_fourth_voter),
    ("a follower that catches up slowly starts no election", no_election_while_catching_up),
    ("a member with a flipped bit in its WAL rejoins by itself", corrupt_wal),
    ("a wiped node regains its vote ahead of a spare learner", wiped_with_spare),
    ("an isolated leader enforces no removed retention limit", isolated_leader_with_old_limit),
];

pub const SECOND: Duration = Duration::from_secs(1);
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const SHARD: ShardId = ShardId::new(1);

/// Starts three nodes and appends some records. The first node leads all shards.
pub fn three_nodes() -> Result<Harness> {
    bootstrap(cluster_without_rebalancing(3))
}

pub fn cluster_without_rebalancing(machines: usize) -> Cluster {
    let mut cluster = Cluster::new(machines, 1);
    cluster.machines.iter_mut().for_each(|machine| machine.config.cluster.spread_leaders = false);
    cluster
}

pub fn isolate(cluster: &Cluster, at: usize) {
    for other in &cluster.machines {
        cluster.wires.cut(&cluster.machines[at].address, &other.address);
        cluster.wires.cut(&other.address, &cluster.machines[at].address);
    }
}

pub fn bootstrap(mut cluster: Cluster) -> Result<Harness> {
    cluster.start(0);
    cluster.until("the founder runs", WAIT_TIMEOUT, |cluster| Ok(cluster.machines[0].node().is_some()))?;
    let mut harness = Harness::bootstrap(cluster, 1)?;
    harness.append()?;
    harness.cluster.wait(2 * SECOND)?;
    ensure!(shards_led(&harness.cluster, 0) == 3, "{}", harness.cluster.describe());
    Ok(harness)
}

pub fn shards_led(cluster: &Cluster, at: usize) -> usize {
    cluster.machines[at].look(Node::positions).iter().flatten().filter(|position| position.leads).count()
}

pub fn stop(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster.machines[at].stop();
    cluster.until("it stops", WAIT_TIMEOUT, |cluster| Ok(!cluster.machines[at].is_up()))
}

/// Starts a node twice and checks that both times it exits with `reason` and with the advice to keep its files. Then wipes its disk, so
/// that it can rejoin as a new node.
pub fn expect_exit_and_wipe(cluster: &mut Cluster, at: usize, reason: &str) -> Result<()> {
    cluster.spoiled = Some(at);
    for _ in 0..2 {
        cluster.start(at);
        cluster
            .until("the node exits", WAIT_TIMEOUT, |cluster| Ok(cluster.machines[at].failure().is_some()))?;
        let failure = cluster.machines[at].failure().unwrap_or_default();
        ensure!(failure.contains(reason) && failure.to_lowercase().contains("keep"), "{failure}");
        cluster.end(at, End::Killed);
    }
    cluster.end(at, End::Wiped);
    cluster.spoiled = None;
    Ok(())
}

/// Whether the machine has moved the files of a former member to `.lost`.
pub fn has_rejoined(machine: &Machine) -> bool {
    machine.disk.content(&machine.config.node.data.join(".lost/node.json")).is_ok()
}

/// Starts a node with corrupt files, and waits until it has rejoined as a new member.
pub fn wait_for_rejoin(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster.start(at);
    cluster.until("it rejoins", WAIT_TIMEOUT, |cluster| {
        Ok(has_rejoined(&cluster.machines[at]) && cluster.is_whole())
    })
}

fn seven_nodes() -> Result<Harness> {
    let mut harness = bootstrap(cluster_without_rebalancing(7))?;
    (0..3).for_each(|at| harness.cluster.end(at, End::PowerCut));
    harness.append()?;
    Ok(harness)
}

fn rolled_back() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let yesterday = harness.cluster.machines[1].disk.fork(1);
    // The third node learns the second node's position, but receives none of these records.
    let [first, third] = [0, 2].map(|at| harness.cluster.machines[at].address.clone());
    harness.cluster.wires.cut(&first, &third);
    harness.work(4 * SECOND)?;
    (0..2).for_each(|at| harness.cluster.end(at, End::Killed));
    harness.cluster.wires.heal();
    harness.cluster.machines[1].disk = yesterday;
    let cluster = &mut harness.cluster;
    cluster.spoiled = Some(1);
    cluster.start(1);
    cluster.until("it exits", 5 * SECOND, |cluster| Ok(cluster.machines[1].failure().is_some()))?;
    cluster.end(1, End::Killed);
    cluster.spoiled = None;
    cluster.start(1);
    cluster.wait(5 * SECOND)?;
    ensure!(shards_led(cluster, 2) == 0 && !has_rejoined(&cluster.machines[1]), "{}", cluster.describe());
    cluster.start(0);
    wait_for_rejoin(cluster, 1)?;
    Ok(harness)
}

fn copied() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    cluster.wait(3 * SECOND)?;
    let join = cluster.machines[1].config.cluster.join.clone().unwrap_or_default();
    let mut copy = Machine::new("10.0.0.9:7701", &join, Arc::clone(&cluster.objects) as _, 9);
    copy.disk = cluster.machines[1].disk.fork(9);
    cluster.machines.push(copy);
    expect_exit_and_wipe(cluster, 3, "copy")?;
    cluster.machines.pop();
    Ok(harness)
}

fn diverged() -> Result<Harness> {
    let mut harness = three_nodes()?;
    stop(&mut harness.cluster, 2)?;
    let Machine { disk, config, .. } = &harness.cluster.machines[2];
    let folder = config.node.data.join("checkpoint");
    let chain = Checkpoint::load(disk, &folder, SHARD)?.context("a stop leaves a checkpoint")?.state.chain();
    let file = Checkpoint::path(&folder, SHARD);
    let at = disk
        .content(&file)?
        .windows(32)
        .position(|bytes| bytes == chain.as_bytes())
        .context("a state has its chain")?;
    // Corruption that matches the CRC-32 polynomial passes the checksum. This simulates corruption in memory.
    for bit in (0..33_u8).filter(|bit| (0x1_db71_0641_u64 >> bit) & 1 == 1) {
        disk.flip_bit(&file, at as u64 + u64::from(bit / 8), bit % 8)?;
    }
    expect_exit_and_wipe(&mut harness.cluster, 2, "salvage --copy")?;
    Ok(harness)
}

/// Returns the first index of each shard's local Raft log on a machine.
pub fn first_indexes(cluster: &mut Cluster, at: usize) -> Result<Vec<u64>> {
    let status = cluster.ask(at, "its status", |node| async move { node.status().await })?;
    Ok(status.shards.iter().map(|shard| shard.local_first).collect())
}

fn corrupt_checkpoint() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.work(3 * SECOND)?;
    ensure!(first_indexes(&mut harness.cluster, 0)?[1] > 0, "the whole log is there");
    stop(&mut harness.cluster, 0)?;
    let Machine { disk, config, .. } = &harness.cluster.machines[0];
    disk.flip_bit(&Checkpoint::path(&config.node.data.join("checkpoint"), SHARD), 40, 0)?;
    wait_for_rejoin(&mut harness.cluster, 0)?;
    Ok(harness)
}

fn corrupt_wal() -> Result<Harness> {
    let mut harness = three_nodes()?;
    // A new segment may have no frame to corrupt, or only one, which would look like a torn write.
    let newest = loop {
        let machine = &harness.cluster.machines[1];
        let newest = machine.files(FileKind::NewestSegment).pop().context("it has a log")?;
        if machine.frames(&newest)?.len() > 2 {
            break newest;
        }
        harness.append()?;
    };
    harness.cluster.end(1, End::Killed);
    // Corrupt the first frame, which follows the segment header.
    harness.cluster.machines[1].disk.flip_bit(&newest, 4096 + 50, 0)?;
    wait_for_rejoin(&mut harness.cluster, 1)?;
    Ok(harness)
}

fn no_fourth_voter() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    let old = cluster.machines[2].look(Node::number).context("it runs")?;
    cluster.end(2, End::Wiped);
    cluster.machines[2].move_to("10.0.1.3:7701");
    cluster.start(2);
    cluster.wait(5 * SECOND)?;
    let nodes = cluster.machines[0].look(Node::cluster).context("it runs")?.nodes;
    ensure!(nodes.iter().map(|node| node.voter).eq([true, true, true, false]), "{nodes:?}");
    cluster.ask(0, "the old node leaves", |node| async move { node.remove_node(old).await })??;
    Ok(harness)
}

fn wiped_with_spare() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    let join = cluster.machines[0].config.cluster.join.clone().context("it names the others")?;
    cluster.machines.push(Machine::new("10.0.0.4:7701", &join, cluster.objects.clone(), 4));
    cluster.start(3);
    cluster.wait(5 * SECOND)?;
    cluster.end(2, End::Wiped);
    cluster.start(2);
    cluster.wait(20 * SECOND)?;
    let spare = cluster.machines[3].look(Node::number).context("it runs")?;
    let nodes = cluster.machines[0].look(Node::cluster).context("it runs")?.nodes;
    let is_right = nodes.iter().all(|node| node.state == "up" && node.voter == (node.node != spare));
    ensure!(nodes.len() == 4 && is_right, "{nodes:?}");
    cluster.ask(0, "the spare leaves", |node| async move { node.remove_node(spare).await })??;
    cluster.end(3, End::Wiped);
    cluster.machines.pop();
    Ok(harness)
}

fn no_election_while_catching_up() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let terms = |cluster: &Cluster| {
        cluster.machines[0]
            .look(|node| node.positions().iter().map(|position| position.term).collect::<Vec<_>>())
    };
    let before = terms(&harness.cluster);
    harness.cluster.end(2, End::Killed);
    harness.work(3 * SECOND)?;
    harness.cluster.machines[2].set_disk_latency(Duration::from_millis(100));
    harness.cluster.start(2);
    harness.work(5 * SECOND)?;
    harness.cluster.machines[2].set_disk_latency(DISK_LATENCY);
    harness.cluster.until("it catches up", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole()))?;
    ensure!(terms(&harness.cluster) == before, "the terms were {before:?}\n{}", harness.cluster.describe());
    Ok(harness)
}

fn power_cut_while_catching_up() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let applied = |cluster: &Cluster, at: usize| {
        cluster.machines[at].look(|node| node.positions()[1].applied).flatten()
    };
    for step in 0.. {
        // Append until the leader has purged past the end of the third node's Raft log.
        let had = applied(&harness.cluster, 0).context("it has a log")?.index.get();
        harness.cluster.end(2, End::Killed);
        let until = harness.cluster.now() + WAIT_TIMEOUT;
        while first_indexes(&mut harness.cluster, 0)?[1] <= had + 2 {
            ensure!(harness.cluster.now() < until, "the leader purges nothing");
            harness.append()?;
            harness.cluster.wait(SECOND / 4)?;
        }
        let cluster = &mut harness.cluster;
        cluster.machines[2]
            .store
            .set(StoreFaults { latency: Duration::from_millis(1), ..StoreFaults::clear() });
        cluster.start(2);
        cluster.until("it runs", WAIT_TIMEOUT, |cluster| Ok(cluster.machines[2].node().is_some()))?;
        let disk = cluster.machines[2].disk.clone();
        disk.fail_power_at(disk.operations() + 2 * step);
        let has_caught_up = |cluster: &Cluster| applied(cluster, 2) == applied(cluster, 0);
        cluster.until("the power fails", WAIT_TIMEOUT, |cluster| {
            Ok(!cluster.machines[2].is_up() || has_caught_up(cluster))
        })?;
        if cluster.machines[2].is_up() {
            ensure!(step > 4, "catching up took only {step} steps");
            disk.fail_power_at(u64::MAX);
            break;
        }
        cluster.start(2);
        cluster.until("it catches up", WAIT_TIMEOUT, |cluster| Ok(has_caught_up(cluster)))?;
    }
    Ok(harness)
}

fn one_moves() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.cluster.end(2, End::Killed);
    harness.cluster.machines[2].move_to("10.0.1.3:7701");
    Ok(harness)
}

fn all_move() -> Result<Harness> {
    let mut harness = three_nodes()?;
    // Two nodes get an address that previously belonged to another node.
    let addresses = ["10.0.0.2:7701", "10.0.0.3:7701", "10.0.0.4:7701"];
    for (at, address) in addresses.iter().enumerate() {
        harness.cluster.end(at, End::PowerCut);
        harness.cluster.machines[at].move_to(address);
        harness.cluster.machines[at].config.cluster.join = Some(addresses.join(","));
    }
    Ok(harness)
}

fn without_join() -> Result<Harness> {
    let mut harness = three_nodes()?;
    for at in 0..3 {
        harness.cluster.end(at, End::PowerCut);
        harness.cluster.machines[at].config.cluster.join = None;
    }
    Ok(harness)
}

fn wiped_while_all_are_down() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.cluster.end(0, End::Wiped);
    (1..3).for_each(|at| harness.cluster.end(at, End::PowerCut));
    Ok(harness)
}

/// Waits until the first node leads no shard and a peer reports `reason` for it.
fn expect_step_down(harness: &mut Harness, reason: &str) -> Result<()> {
    harness.cluster.until("it leads nothing", 5 * SECOND, |cluster| Ok(shards_led(cluster, 0) == 0))?;
    // The peer learns the reason in the next status exchange.
    harness.cluster.until("a peer reports why", 2 * SECOND, |cluster| {
        let Some(status) = cluster.machines[1].look(Node::cluster) else { return Ok(false) };
        let mut errors = status.nodes.iter().filter_map(|node| node.trouble.as_ref());
        Ok(!status.healthy && errors.any(|error| error.contains(reason)))
    })
}

fn clock_skewed() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.cluster.machines[0].clock.jump(200_000);
    harness.cluster.wait(3 * SECOND)?;
    ensure!(shards_led(&harness.cluster, 0) == 3, "200 ms are no reason");
    harness.cluster.machines[0].clock.jump(200_000);
    expect_step_down(&mut harness, "clock")?;
    harness.append()?;
    harness.cluster.machines[0].clock.set_right();
    Ok(harness)
}

fn disk_full() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let disk = harness.cluster.machines[0].disk.clone();
    disk.set_capacity(disk.used() + (1 << 20));
    // Without the store, the node can't purge anything, so its last segment soon fills up.
    harness.cluster.machines[0].store.set(StoreFaults { down: true, ..StoreFaults::clear() });
    harness.work(SECOND)?;
    expect_step_down(&mut harness, "disk")?;
    harness.work(SECOND)?;
    let flushed =
        |node: Node| async move { node.status().await.shards.iter().map(|shard| shard.flushed).sum::<u64>() };
    let before = harness.cluster.ask(0, "its status", flushed)?;
    harness.work(SECOND / 2)?;
    ensure!(harness.cluster.ask(0, "its status", flushed)? <= before, "it takes entries into its reserve");
    let read = harness.cluster.ask(0, "a read", |node| async move { observe::now(&node).await.map(drop) })?;
    let lagging = [0, 1, 2].map(|shard| NotProposed::Behind(ShardId::new(shard)).to_string());
    let is_lagging = |error: &anyhow::Error| lagging.iter().any(|reason| error.to_string().contains(reason));
    let is_served_by_peers = Tuning::RemoteShards.is_on() && read.is_ok();
    ensure!(is_served_by_peers || read.as_ref().is_err_and(is_lagging), "{read:?}");
    disk.set_capacity(u64::MAX);
    harness.cluster.machines[0].store.set(StoreFaults::clear());
    Ok(harness)
}

fn needed_node_leaves() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.cluster.end(2, End::Killed);
    harness.cluster.wait(SECOND)?;
    let number = harness.cluster.machines[1].look(Node::number).context("it runs")?;
    let left =
        harness.cluster.ask(0, "a node leaves", |node| async move { node.remove_node(number).await })?;
    let protects_majority =
        |error: &api::Error| error.code == api::Code::InvalidArgument && error.message.contains("majority");
    ensure!(left.as_ref().is_err_and(protects_majority), "{left:?}");
    harness.append()?;
    Ok(harness)
}

fn history_from_the_archive() -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    for machine in &mut cluster.machines {
        machine.config.local_retention.bytes = bytesize::ByteSize::gib(1);
    }
    let mut harness = bootstrap(cluster)?;
    harness.cluster.end(2, End::Wiped);
    harness.cluster.start(2);
    harness.cluster.wait(5 * SECOND)?;
    let leader = first_indexes(&mut harness.cluster, 0)?;
    let new = first_indexes(&mut harness.cluster, 2)?;
    ensure!(leader[1] == 0 && new[1] > 0, "the leader's logs begin at {leader:?}, the new node's at {new:?}");
    Ok(harness)
}

fn idle_leader() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    for _ in 0..50 {
        let leads_shard_0 = |machine: &Machine| machine.look(|node| node.positions()[0].leads) == Some(true);
        let leader = cluster.machines.iter().position(leads_shard_0).context("nobody leads")?;
        if shards_led(cluster, leader) == 1 {
            cluster.wait(15 * SECOND)?;
            return Ok(harness);
        }
        cluster.end(leader, End::Killed);
        cluster.wait(SECOND)?;
        cluster.start(leader);
        cluster.until("it is whole", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole()))?;
    }
    anyhow::bail!("shard 0 never has a leader of its own")
}

fn flush_and_snapshot() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.append()?;
    let cluster = &mut harness.cluster;
    let flush = |node: Node| async move { node.archive_flush().await };
    let status = cluster.ask(1, "a flush", flush)??;
    ensure!(status.lag_entries == 0 && status.closed_through.is_some(), "{status:?}");
    let taken = cluster.ask(1, "snapshots", |node| async move { node.snapshot().await })??;
    ensure!(taken["snapshots"].as_array().map(Vec::len) == Some(3), "{taken}");
    (0..3).for_each(|at| cluster.end(at, End::Killed));
    cluster.start(0);
    cluster.wait(SECOND)?;
    ensure!(cluster.ask(0, "a flush", flush)?.is_err(), "it flushes without a majority");
    Ok(harness)
}

/// Starts a node, lets it run for `time`, and then sends it a write request.
pub fn start_and_write(cluster: &mut Cluster, at: usize, time: Duration) -> Result<api::Result<()>> {
    cluster.start(at);
    cluster.until("it runs", WAIT_TIMEOUT, |cluster| Ok(cluster.machines[at].node().is_some()))?;
    cluster.wait(time)?;
    cluster.ask(at, "a change", |node| async move { node.allocate_producer().await.map(drop) })
}

fn wiped_bootstrap_node() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    cluster.end(0, End::Wiped);
    let config = cluster.machines[0].config.clone();
    cluster.machines[0].config.cluster.join = None;
    cluster.machines[0].config.archive.url = None;
    cluster.spoiled = Some(0);
    let changed = start_and_write(cluster, 0, Duration::ZERO)?;
    ensure!(changed.as_ref().is_err_and(|error| error.message.contains("--join")), "{changed:?}");
    let read =
        cluster.ask(0, "a look", |node| async move { node.describe_stream(&stream_ref("orders")).await })?;
    ensure!(read.as_ref().is_err_and(|error| error.message.contains("--join")), "{read:?}");
    (1..3).for_each(|at| cluster.end(at, End::Killed));
    ensure!(start_and_write(cluster, 0, 10 * SECOND)?.is_err(), "it forgot that it was missed");
    cluster.end(0, End::Wiped);
    cluster.machines[0].config = config;
    cluster.spoiled = None;
    Ok(harness)
}

fn single_node_is_joined() -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    cluster.machines[0].config.cluster.join = None;
    start_and_write(&mut cluster, 0, Duration::ZERO)??;
    start_and_write(&mut cluster, 1, 3 * SECOND)??;
    bootstrap(cluster)
}

fn isolated_leader() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    cluster.wait(3 * SECOND)?;
    isolate(cluster, 0);
    // The second record seals the first record's segment, and local retention then asks for that segment to be archived.
    for _ in 0..2 {
        let node = cluster.machines[0].node().context("it runs")?;
        let record = Record { value: Some(vec![b'.'; 30 << 10].into()), ..Record::default() };
        let request =
            api::AppendRequest::new(stream_ref("orders"), api::AppendPayload::Records(vec![record]));
        // A conditional append is not rescued.
        let request = api::AppendRequest { match_offset: Some(duramen_types::Offset::ZERO), ..request };
        cluster.machines[0].spawn(async move { drop(node.append_and_wait(request).await) });
        cluster.wait(SECOND / 50)?;
    }
    // Keep the other nodes from archiving in the meantime.
    (1..3).for_each(|at| cluster.machines[at].store.set(StoreFaults { down: true, ..StoreFaults::clear() }));
    cluster.wait(12 * SECOND)?;
    (1..3).for_each(|at| cluster.machines[at].store.set(StoreFaults::clear()));
    cluster.wires.heal();
    Ok(harness)
}

fn isolated_leader_with_old_limit() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    // With this many, the isolated node is always about to trim one.
    let streams = Vec::from_iter((0..16).map(|number| stream_ref(&format!("limited-{number}"))));
    for stream in streams.clone() {
        cluster.ask(0, "create a stream", |node| async move {
            let mut config = StreamConfig::default();
            config.retention.age_seconds = Some(30);
            node.create_stream(&stream, config).await?;
            let payload = api::AppendPayload::Records(vec![Record::default()]);
            node.append_and_wait(api::AppendRequest::new(stream, payload)).await
        })??;
    }
    isolate(cluster, 0);
    cluster.until("the others lead", WAIT_TIMEOUT, |cluster| {
        Ok(shards_led(cluster, 1) + shards_led(cluster, 2) == 3)
    })?;
    for stream in streams.clone() {
        let patch = api::StreamConfigPatch { retention_age_seconds: Some(None), ..Default::default() };
        cluster.ask(1, "remove the limit", |node| async move {
            node.configure_stream(&stream, patch).await
        })??;
    }
    cluster.wait(40 * SECOND)?;
    cluster.wires.heal();
    cluster.wait(10 * SECOND)?;
    for stream in streams {
        let info =
            cluster.ask(1, "describe", |node| async move { node.describe_stream(&stream).await })??;
        ensure!(info.first < info.next, "stream {} was trimmed", info.stream);
    }
    Ok(harness)
}

fn empty_member() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    cluster.end(2, End::Wiped);
    cluster.start(2);
    let described = cluster.machines[2].config.node.data.join("node.json");
    cluster.until("it has a number", WAIT_TIMEOUT, |cluster| {
        Ok(cluster.machines[2].disk.content(&described).is_ok())
    })?;
    cluster.end(2, End::Killed);
    cluster.machines[2].store.set(StoreFaults { down: true, ..StoreFaults::clear() });
    cluster.start(2);
    cluster.until("it runs", WAIT_TIMEOUT, |cluster| Ok(cluster.machines[2].node().is_some()))?;
    cluster.machines[2].store.set(StoreFaults::clear());
    Ok(harness)
}

fn spread() -> Result<Harness> {
    let mut cluster = Cluster::new(3, 1);
    cluster.machines.iter_mut().for_each(|machine| machine.config.cluster.shards = Some(6));
    let mut harness = Harness::bootstrap(cluster, 1)?;
    let loads = |cluster: &Cluster| {
        [0, 1, 2].map(|at| {
            cluster.machines[at].positions().iter().flatten().skip(1).filter(|one| one.leads).count()
        })
    };
    ensure!(loads(&harness.cluster) == [2, 2, 2], "{:?}", loads(&harness.cluster));
    stop(&mut harness.cluster, 0)?;
    ensure!(loads(&harness.cluster) == [0, 3, 3], "{:?}", loads(&harness.cluster));
    harness.cluster.start(0);
    harness.work(7 * SECOND)?;
    ensure!(loads(&harness.cluster) == [2, 2, 2], "{:?}", loads(&harness.cluster));
    for machine in &harness.cluster.machines {
        let leads: Vec<_> = machine.positions().iter().flatten().skip(1).map(|one| one.leads).collect();
        ensure!(leads[..3] == leads[3..], "the nodes don't take the shards in turn: {leads:?}");
    }
    Ok(harness)
}

fn tailing_read_isolated() -> Result<Harness> {
    let mut harness = three_nodes()?;
    for at in [1, 0] {
        let request = api::ReadRequest {
            stream: stream_ref("orders"),
            from: api::ReadFrom::Tail,
            max_records: None,
            max_bytes: None,
            follow: true,
            as_of: None,
            seen: duramen_types::HybridTime::ZERO,
        };
        let mut read =
            harness.cluster.ask(at, "a read", |node| async move { node.read(request).await })??;
        isolate(&harness.cluster, at);
        // A shard call first waits three seconds for a silent peer.
        let limit = if Tuning::RemoteShards.is_on() { 8 * SECOND } else { 3 * SECOND };
        let end = harness
            .cluster
            .ask(at, "its end", move |_| async move { tokio::time::timeout(limit, read.next()).await })??;
        ensure!(matches!(&end, Some(Err(error)) if error.code == api::Code::Unavailable), "{end:?}");
        harness.cluster.wires.heal();
    }
    Ok(harness)
}

pub fn node_errors(cluster: &Cluster, at: usize) -> String {
    let nodes = cluster.machines[at].look(Node::cluster).into_iter().flat_map(|status| status.nodes);
    nodes.filter_map(|node| node.trouble).collect()
}

fn broken_link() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    cluster.wires.cut(&cluster.machines[0].address, &cluster.machines[1].address);
    cluster.wait(10 * SECOND)?;
    ensure!(
        shards_led(cluster, 2) == 3 && node_errors(cluster, 2).contains("network"),
        "{}",
        cluster.describe()
    );
    harness.append()?;
    harness.cluster.wires.heal();
    Ok(harness)
}

fn archive_not_opened() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    stop(cluster, 1)?;
    cluster.machines[1].store.set(StoreFaults { denied: 1000, ..StoreFaults::clear() });
    cluster.start(1);
    cluster.wait(5 * SECOND)?;
    stop(cluster, 0)?;
    ensure!(
        shards_led(cluster, 2) == 3 && node_errors(cluster, 2).contains("archive"),
        "{}",
        cluster.describe()
    );
    cluster.machines[1].store.set(StoreFaults::clear());
    Ok(harness)
}
