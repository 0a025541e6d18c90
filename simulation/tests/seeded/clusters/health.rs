//! Scripted clock jumps and membership changes, and how health checks and errors report them.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::status::Condition;
use duramen_api::{Code, ReadFrom, ReadRequest, StreamConfigPatch};
use duramen_node::Node;
use duramen_replication::peers::RequestKind;
use duramen_simulation::cluster::{Cluster, End};
use duramen_simulation::{StoreFaults, stream_ref};
use duramen_types::{CursorName, HybridTime, Offset, StreamConfig};

use super::cases::{
    Case, SECOND, WAIT_TIMEOUT, bootstrap, cluster_without_rebalancing, expect_exit_and_wipe, isolate,
    shards_led, start_and_write, stop, three_nodes,
};
use super::harness::{Harness, closed};

pub const ALL: [Case; 17] = [
    ("one wrong clock does not move the log's time", minority_clock_ahead),
    ("as_of rejects a time inside a jump of all clocks", as_of_inside_jump),
    ("a single node accepts appends throughout its growth", single_node_grows),
    ("a snapshot of the former single node serves nothing", single_node_snapshot),
    ("a bootstrapping node rejects appends while it is alone", bootstrap_node_waits),
    ("status reports dead nodes within three seconds", dead_nodes_are_reported),
    ("a removal leaves the cluster healthy and the node unhealthy", shrinks),
    ("a stalled removal has an unknown outcome", stalled_removal),
    ("a follower gives a definite error for an invalid removal", impossible_removal),
    ("a former leader takes snapshots through the new one", snapshot_after_handover),
    ("a slow clock with a node down doesn't delay the log's time", slow_clock_with_node_down),
    ("a cluster that shrinks to one node keeps accepting appends", shrinks_to_one),
    ("no shard is handed to a node that has just exited", exited_node_gets_no_shard),
    ("a committed change never gets a definite error", partition_after_commit),
    ("a flush succeeds while leaders are rebalanced", flush_during_rebalancing),
    ("a closed timestamp never refers to unarchived entries", write_during_slow_cycle),
    ("followers learn of an upload that ended during a partition", upload_during_partition),
];

const HOUR: i64 = 3_600_000_000;

/// The node's overall condition, and the checks that are not `ok`.
fn health(cluster: &mut Cluster, at: usize) -> Result<(Condition, Vec<&'static str>)> {
    let health = cluster.ask(at, "its health", |node| async move { node.health().await })?;
    let failing = health.checks.iter().filter(|check| check.condition != Condition::Ok);
    Ok((health.condition, failing.map(|check| check.name).collect()))
}

/// The codes of the problems and of the warnings that a node reports.
fn findings(cluster: &Cluster, at: usize) -> Result<[Vec<&'static str>; 2]> {
    let report = cluster.machines[at].look(Node::cluster_report).context("it runs")?;
    Ok([report.problems, report.warnings].map(|all| all.iter().map(|finding| finding.code).collect()))
}

fn minority_clock_ahead() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.cluster.max_time_ahead = Some(Duration::from_millis(300));
    harness.cluster.machines[0].clock.jump(HOUR);
    harness.work(3 * SECOND)?;
    // Each node in turn boots with the wrong clock while only one other node is up.
    for wrong in 0..3 {
        (0..3).for_each(|at| harness.cluster.end(at, End::Killed));
        harness.cluster.machines.iter().for_each(|machine| machine.clock.set_right());
        harness.cluster.machines[wrong].clock.jump(365 * 24 * HOUR);
        [wrong, (wrong + 1) % 3].into_iter().for_each(|at| harness.cluster.start(at));
        harness.work(3 * SECOND)?;
    }
    harness.cluster.machines[2].clock.set_right();
    Ok(harness)
}

fn slow_clock_with_node_down() -> Result<Harness> {
    let mut harness = three_nodes()?;
    for slow in 0..2 {
        let cluster = &mut harness.cluster;
        (0..3).for_each(|at| cluster.end(at, End::Killed));
        cluster.machines[slow].clock.jump(-8 * HOUR);
        (0..2).for_each(|at| cluster.start(at));
        harness.work(7 * SECOND)?;
        let earliest = harness.cluster.true_time().before(SECOND);
        harness.append()?;
        ensure!(harness.clients[0].time > earliest, "a record was stamped too early");
        for at in 0..2 {
            ensure!(
                findings(&harness.cluster, at)?[1] == ["clocks_disagree"],
                "{:?}",
                findings(&harness.cluster, at)?
            );
            ensure!(health(&mut harness.cluster, at)? == (Condition::Degraded, vec!["clock"]));
        }
        harness.cluster.machines[slow].clock.set_right();
    }
    Ok(harness)
}

fn as_of_inside_jump() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let before = harness.cluster.true_time();
    harness.append()?;
    harness.cluster.machines.iter().for_each(|machine| machine.clock.jump(HOUR));
    harness.work(3 * SECOND)?;
    harness.cluster.machines.iter().for_each(|machine| machine.clock.set_right());
    harness.work(3 * SECOND)?;
    let cluster = &mut harness.cluster;
    ensure!(health(cluster, 1)? == (Condition::Degraded, vec!["clock"]), "{:?}", health(cluster, 1)?);
    ensure!(findings(cluster, 1)? == [vec![], vec!["log_time_ahead"]], "{:?}", findings(cluster, 1)?);
    let inside = cluster.true_time().before(SECOND);
    let mut read = |time: HybridTime| {
        let from = ReadFrom::Tail;
        let as_of = Some(time);
        let request = ReadRequest {
            stream: stream_ref("orders"),
            from,
            max_records: None,
            max_bytes: None,
            follow: false,
            as_of,
            seen: HybridTime::ZERO,
        };
        cluster.ask(1, "a read", |node| async move { node.read(request).await.map(drop) })
    };
    let error = read(inside)?.err().context("a time inside the jump was read")?;
    let last_good = error.more.as_ref().and_then(|more| more.time).context("the error names a time")?;
    ensure!(error.code == Code::FutureTime && (before..inside).contains(&last_good), "{error}");
    read(last_good)??;
    read(before)??;
    Ok(harness)
}

fn single_node_grows() -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    let join = cluster.machines[0].config.cluster.join.take();
    let peers = cluster.machines[0].config.listen.peers.take();
    start_and_write(&mut cluster, 0, Duration::ZERO)??;
    stop(&mut cluster, 0)?;
    cluster.machines[0].config.cluster.join = join;
    cluster.machines[0].config.listen.peers = peers;
    start_and_write(&mut cluster, 0, Duration::ZERO)??;
    start_and_write(&mut cluster, 1, 5 * SECOND)??;
    ensure!(health(&mut cluster, 0)? == (Condition::Degraded, vec!["membership"]));
    ensure!(findings(&cluster, 0)?[1] == ["one_copy"]);
    // The learner dies, and the first node restarts as a member.
    (0..2).for_each(|at| cluster.end(at, End::Killed));
    start_and_write(&mut cluster, 0, SECOND)??;
    let harness = bootstrap(cluster)?;
    let first = &harness.cluster.machines[0];
    ensure!(
        first.disk.content(&first.config.node.data.join("single-node")).is_err(),
        "it may still serve alone"
    );
    Ok(harness)
}

fn single_node_snapshot() -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    let join = cluster.machines[0].config.cluster.join.take();
    start_and_write(&mut cluster, 0, Duration::ZERO)??;
    stop(&mut cluster, 0)?;
    cluster.machines[0].config.cluster.join = join;
    let snapshot = cluster.machines[0].disk.fork(1);
    let mut harness = bootstrap(cluster)?;
    let cluster = &mut harness.cluster;
    cluster.end(0, End::Killed);
    cluster.machines[0].disk = snapshot;
    cluster.spoiled = Some(0);
    // The archive would show the rollback too.
    cluster.machines[0].store.set(StoreFaults { down: true, ..StoreFaults::clear() });
    let change = start_and_write(cluster, 0, Duration::ZERO);
    ensure!(!matches!(change, Ok(Ok(()))), "the snapshot acknowledged a change");
    cluster.end(0, End::Killed);
    expect_exit_and_wipe(cluster, 0, "salvage --copy")?;
    cluster.machines[0].store.set(StoreFaults::clear());
    Ok(harness)
}

fn bootstrap_node_waits() -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    for _ in 0..2 {
        cluster.end(0, End::PowerCut);
        let change = start_and_write(&mut cluster, 0, SECOND)?;
        ensure!(change.is_err_and(|error| error.code == Code::Unavailable));
        ensure!(health(&mut cluster, 0)? == (Condition::Unhealthy, vec!["membership"]));
    }
    bootstrap(cluster)
}

fn dead_nodes_are_reported() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    cluster.end(2, End::Killed);
    cluster.wait(3 * SECOND)?;
    ensure!(findings(cluster, 1)?[0] == ["node_unreachable"], "{:?}", findings(cluster, 1)?);
    ensure!(health(cluster, 0)?.0 == Condition::Ok);
    cluster.end(1, End::Killed);
    cluster.wait(SECOND * 3 / 2)?;
    ensure!(findings(cluster, 0)?[0].contains(&"no_leader") && health(cluster, 0)?.0 == Condition::Unhealthy);
    Ok(harness)
}

fn shrinks() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    let number = cluster.machines[2].look(Node::number).context("it runs")?;
    cluster.ask(2, "its removal", |node| async move { node.remove_node(number).await })??;
    ensure!(health(cluster, 2)?.0 == Condition::Unhealthy);
    cluster.end(2, End::Wiped);
    for _ in 0..2 {
        cluster.wait(3 * SECOND)?;
        ensure!(findings(cluster, 1)? == [vec![], vec!["stale_join"]], "{:?}", findings(cluster, 1)?);
        cluster.end(1, End::Killed);
        cluster.start(1);
    }
    Ok(harness)
}

fn shrinks_to_one() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.cluster.invariants.majority = 1;
    for at in [2, 1] {
        let number = harness.cluster.machines[at].look(Node::number).context("it runs")?;
        harness.cluster.ask(0, "a removal", |node| async move { node.remove_node(number).await })??;
        harness.cluster.end(at, End::Wiped);
    }
    for _ in 0..2 {
        harness.append()?;
        let found = findings(&harness.cluster, 0)?;
        ensure!(found == [vec![], vec!["one_copy", "stale_join"]], "{found:?}");
        harness.cluster.wait(2 * SECOND)?;
        harness.cluster.end(0, End::Killed);
        start_and_write(&mut harness.cluster, 0, SECOND)??;
    }
    // Without `cluster.join` it forgets the removed nodes, and then it grows again.
    let join = harness.cluster.machines[0].config.cluster.join.take();
    for join in [None, join] {
        stop(&mut harness.cluster, 0)?;
        harness.cluster.machines[0].config.cluster.join = join;
        start_and_write(&mut harness.cluster, 0, 2 * SECOND)??;
    }
    Ok(harness)
}

fn stalled_removal() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    let number = cluster.machines[2].look(Node::number).context("it runs")?;
    // Node 1 still responds to status exchanges and heartbeats at first, but can't persist the new membership.
    cluster.machines[1].set_disk_latency(25 * SECOND);
    let removal = cluster.ask(2, "its removal", |node| async move { node.remove_node(number).await })?;
    ensure!(removal.as_ref().is_err_and(|error| error.code == Code::UnknownOutcome), "{removal:?}");
    cluster.machines[1].set_disk_latency(duramen_simulation::cluster::DISK_LATENCY);
    let members = |cluster: &Cluster| {
        cluster.machines[0].look(Node::cluster).map(|status| (status.healthy, status.nodes.len()))
    };
    cluster.until(
        "the removal completes",
        WAIT_TIMEOUT,
        |cluster| Ok(members(cluster) == Some((true, 2))),
    )?;
    cluster.end(2, End::Wiped);
    Ok(harness)
}

fn impossible_removal() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    cluster.end(2, End::Killed);
    for number in [4711, cluster.machines[1].look(Node::number).context("it runs")?] {
        let removal = cluster.ask(1, "a removal", |node| async move { node.remove_node(number).await })?;
        ensure!(removal.as_ref().is_err_and(|error| error.code == Code::InvalidArgument), "{removal:?}");
    }
    Ok(harness)
}

/// A change whose response describes the result.
#[derive(Debug, Clone, Copy)]
enum Change {
    CreateStream,
    ConfigureStream,
    CommitCursor,
}

impl Change {
    async fn make(self, node: Node, cursor: CursorName) -> duramen_api::Result<()> {
        let stream = stream_ref("changed");
        let patch =
            StreamConfigPatch { retention_bytes: Some(Some(1 << 30)), ..StreamConfigPatch::default() };
        match self {
            Self::CreateStream => node.create_stream(&stream, StreamConfig::default()).await.map(drop),
            Self::ConfigureStream => node.configure_stream(&stream, patch).await.map(drop),
            Self::CommitCursor => node.commit_cursor(&stream, &cursor, Offset::new(0)).await.map(drop),
        }
    }

    async fn is_visible(self, node: &Node) -> bool {
        node.describe_stream(&stream_ref("changed")).await.is_ok_and(|info| match self {
            Self::CreateStream => true,
            Self::ConfigureStream => info.config.retention.bytes.is_some(),
            Self::CommitCursor => info.cursors > 0,
        })
    }
}

/// A follower learns that its change is committed, and can't reach the leader from then on.
fn partition_after_commit() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    let mut definite_errors = Vec::new();
    for change in [Change::CreateStream, Change::ConfigureStream, Change::CommitCursor] {
        let leads =
            |at: &usize| cluster.machines[*at].look(|node| node.leads(&stream_ref("changed"))) == Some(true);
        let leader_at = (0..3).find(leads).context("a node leads the stream's shard")?;
        let follower_at = (leader_at + 1) % 3;
        let leader = cluster.machines[leader_at].node().context("it runs")?;
        let wires = cluster.wires.clone();
        let [to, from] = [leader_at, follower_at].map(|at| cluster.machines[at].address.clone());
        cluster.machines[leader_at].spawn(async move {
            while !change.is_visible(&leader).await {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            wires.cut(&from, &to);
        });
        let cursor = CursorName::parse("billing")?;
        let result = cluster.ask(follower_at, "a change", |node| change.make(node, cursor))?;
        definite_errors.extend(
            result.err().filter(|error| error.code != Code::UnknownOutcome).map(|error| (change, error)),
        );
        cluster.wait(Duration::from_millis(10))?;
        cluster.wires.heal();
        cluster.until("all nodes agree", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole()))?;
        ensure!(
            cluster.ask(2, "the result", |node| async move { change.is_visible(&node).await })?,
            "{change:?}"
        );
    }
    ensure!(definite_errors.is_empty(), "{definite_errors:?}");
    Ok(harness)
}

fn snapshot_after_handover() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.cluster.machines[0].clock.jump(400_000);
    harness.cluster.until("it hands over", WAIT_TIMEOUT, |cluster| Ok(shards_led(cluster, 0) == 0))?;
    harness.cluster.machines[0].clock.set_right();
    harness.append()?;
    harness.cluster.ask(0, "a flush", |node| async move { node.archive_flush().await })??;
    let taken = harness.cluster.ask(0, "snapshots", |node| async move { node.snapshot().await })??;
    ensure!(taken["snapshots"].as_array().map(Vec::len) == Some(3), "{taken}");
    Ok(harness)
}

/// The node exits between two status exchanges, so its last status says that it is eligible, and it leads the fewest shards.
fn exited_node_gets_no_shard() -> Result<Harness> {
    let mut cluster = Cluster::new(3, 1);
    for machine in &mut cluster.machines {
        // Raft counts a follower as responding for one lease.
        machine.config.cluster.shards = Some(6);
        machine.config.cluster.lease = 2 * SECOND;
    }
    let mut harness = Harness::bootstrap(cluster, 1)?;
    for at in 0..3 {
        let cluster = &mut harness.cluster;
        let terms = |cluster: &Cluster| -> Vec<u64> {
            cluster.machines[(at + 1) % 3]
                .positions()
                .iter()
                .flatten()
                .map(|position| position.term)
                .collect()
        };
        stop(cluster, at)?;
        let after_handover = terms(cluster);
        cluster.wait(8 * SECOND)?;
        ensure!(
            terms(cluster) == after_handover,
            "elections after the exit: {after_handover:?}, then {:?}",
            terms(cluster)
        );
        cluster.start(at);
        cluster.wait(7 * SECOND + SECOND / 3)?;
    }
    Ok(harness)
}

fn flush_during_rebalancing() -> Result<Harness> {
    let mut cluster = Cluster::new(3, 1);
    cluster.machines.iter_mut().for_each(|machine| machine.config.cluster.shards = Some(3));
    let mut harness = Harness::bootstrap(cluster, 1)?;
    let cluster = &mut harness.cluster;
    stop(cluster, 2)?;
    cluster.start(2);
    let deadline = cluster.now() + WAIT_TIMEOUT;
    while shards_led(cluster, 2) == 0 {
        ensure!(cluster.now() < deadline, "the leaders are not rebalanced");
        cluster.ask(0, "a flush", |node| async move { node.archive_flush().await })??;
    }
    Ok(harness)
}

/// An idle shard may get its first new entry while a cycle still waits for the upload of another shard.
fn write_during_slow_cycle() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.append()?;
    let cluster = &mut harness.cluster;
    cluster.machines[0].store.set(StoreFaults { latency: SECOND / 10, ..StoreFaults::clear() });
    let meta_end = |cluster: &Cluster| cluster.machines[0].look(|node| node.positions()[0].applied);
    let before = meta_end(cluster);
    cluster.until("a cycle commits its ticks", WAIT_TIMEOUT, |cluster| Ok(meta_end(cluster) != before))?;
    cluster.wait(SECOND / 100)?;
    cluster.ask(0, "a write to shard 0", |node| async move { node.allocate_producer().await })??;
    for _ in 0..30 {
        cluster.wait(SECOND / 10)?;
        closed(cluster)?;
    }
    harness.cluster.machines[0].store.set(StoreFaults::clear());
    Ok(harness)
}

fn upload_during_partition() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.append()?;
    let cluster = &mut harness.cluster;
    let archived = |cluster: &Cluster, at: usize| -> Vec<_> {
        cluster.machines[at]
            .look(Node::positions)
            .iter()
            .flatten()
            .map(|position| position.archived)
            .collect()
    };
    (0..3).for_each(|at| isolate(cluster, at));
    cluster.wait(10 * SECOND)?;
    ensure!(archived(cluster, 0) != archived(cluster, 1), "the leader has uploaded nothing");
    // Its heartbeats arrive before the next election, so the leader keeps its term.
    let deadline = cluster.now() + WAIT_TIMEOUT;
    while !cluster.wires.take_recorded().contains(&RequestKind::Heartbeats.into()) {
        ensure!(cluster.now() < deadline, "the leader sends no heartbeats");
        cluster.wires.record();
        cluster.turn()?;
    }
    cluster.wires.heal();
    cluster.until("the followers know", 5 * SECOND, |cluster| {
        Ok(archived(cluster, 0) == archived(cluster, 1))
    })?;
    Ok(harness)
}
