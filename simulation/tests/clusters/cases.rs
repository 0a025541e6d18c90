//! Scripted cluster scenarios that random fault injection would rarely produce.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api as api;
use duramen_node::Node;
use duramen_replication::shard::Checkpoint;
use duramen_simulation::cluster::{Cluster, DISK_LATENCY, End, Machine};
use duramen_simulation::{Weather, observe, stream_ref};
use duramen_types::ShardId;
use duramen_types::batch::Record;

use crate::game::Game;

pub type Case = (&'static str, fn() -> Result<Game>);

/// Each case ends with the same checks as a random history: all nodes are up and no data is lost.
pub const ALL: [Case; 28] = [
    ("seven nodes go on without three", seven_nodes),
    ("a disk that was rolled back doesn't vote acknowledged records away", rolled_back),
    ("a copied directory ends beside its original", copied),
    ("a replica with another history ends", diverged),
    ("a member with a corrupt checkpoint rejoins by itself", damaged_checkpoint),
    ("a power cut at each step of going on from the archive", power_cut_while_catching_up),
    ("a node comes back at another address", one_moves),
    ("all nodes come back at other addresses", all_move),
    ("nodes find each other without cluster.join", without_join),
    ("a node that was wiped while all were down takes its old place", wiped_while_all_are_down),
    ("a node whose clock is off leads nothing", clock_off),
    ("a node whose disk is full leads nothing and keeps its reserve", disk_full),
    ("a node that the majority needs can't leave", needed_node_leaves),
    ("a new node takes what is archived from the archive", history_from_the_archive),
    ("a node that leads only idle shards closes them too", idle_leader),
    ("flush and snapshot reach every leader, or fail", flush_and_snapshot),
    ("a wiped founder without an archive begins no second log", wiped_founder),
    ("a lone node takes appends while it gets company", gets_company),
    ("a leader that is cut off archives nothing uncommitted", cut_off_leader),
    ("a member without entries starts while the store is away", empty_member),
    ("leaders are spread, also after a node comes back", spread),
    ("a reader that follows is told that its node is cut off", follow_cut_off),
    ("with one broken link the third node leads", broken_link),
    ("a node that can't open the archive says so and is given no shard", archive_not_opened),
    ("a new node at another address gets its vote once the old one is taken off", no_fourth_voter),
    ("a follower that catches up slowly calls no election", no_election_while_catching_up),
    ("a member with a flipped bit in its WAL rejoins by itself", damaged_log),
    ("a wiped node gets its vote back beside a node that has none", wiped_beside_a_spare),
];

pub const SECOND: Duration = Duration::from_secs(1);
pub const PATIENCE: Duration = Duration::from_secs(30);
const SHARD: ShardId = ShardId::new(1);

/// Starts three nodes and appends some records. The first node leads all shards.
pub fn three() -> Result<Game> {
    found(unspread(3))
}

pub fn unspread(machines: usize) -> Cluster {
    let mut cluster = Cluster::new(machines, 1);
    cluster.machines.iter_mut().for_each(|machine| machine.config.cluster.spread_leaders = false);
    cluster
}

pub fn cut_off(cluster: &Cluster, at: usize) {
    for other in &cluster.machines {
        cluster.wires.cut(&cluster.machines[at].address, &other.address);
        cluster.wires.cut(&other.address, &cluster.machines[at].address);
    }
}

pub fn found(mut cluster: Cluster) -> Result<Game> {
    cluster.start(0);
    cluster.until("the founder runs", PATIENCE, |cluster| Ok(cluster.machines[0].node().is_some()))?;
    let mut game = Game::found(cluster, 1)?;
    game.append()?;
    game.cluster.wait(2 * SECOND)?;
    ensure!(led(&game.cluster, 0) == 3, "{}", game.cluster.describe());
    Ok(game)
}

pub fn led(cluster: &Cluster, at: usize) -> usize {
    cluster.machines[at].look(Node::positions).iter().flatten().filter(|position| position.leads).count()
}

pub fn stop(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster.machines[at].stop();
    cluster.until("it stops", PATIENCE, |cluster| Ok(!cluster.machines[at].is_up()))
}

/// Starts a node twice and checks that it exits with `reason` both times. Then wipes its disk, so that it can rejoin as a new node.
pub fn is_refused(cluster: &mut Cluster, at: usize, reason: &str) -> Result<()> {
    cluster.spoiled = Some(at);
    for _ in 0..2 {
        cluster.start(at);
        cluster.until("the node ends", PATIENCE, |cluster| Ok(cluster.machines[at].failure().is_some()))?;
        let said = cluster.machines[at].failure().unwrap_or_default();
        ensure!(said.contains(reason) && said.contains("Keep it"), "{said}");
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
pub fn rejoins(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster.start(at);
    cluster.until("it rejoins", PATIENCE, |cluster| {
        Ok(has_rejoined(&cluster.machines[at]) && cluster.is_whole())
    })
}

fn seven_nodes() -> Result<Game> {
    let mut game = found(unspread(7))?;
    (0..3).for_each(|at| game.cluster.end(at, End::PowerCut));
    game.append()?;
    Ok(game)
}

fn rolled_back() -> Result<Game> {
    let mut game = three()?;
    let yesterday = game.cluster.machines[1].disk.fork(1);
    // The third node learns the second node's position, but receives none of these records.
    let [first, third] = [0, 2].map(|at| game.cluster.machines[at].address.clone());
    game.cluster.wires.cut(&first, &third);
    game.work(4 * SECOND)?;
    (0..2).for_each(|at| game.cluster.end(at, End::Killed));
    game.cluster.wires.heal();
    game.cluster.machines[1].disk = yesterday;
    let cluster = &mut game.cluster;
    cluster.spoiled = Some(1);
    cluster.start(1);
    cluster.until("it exits", 5 * SECOND, |cluster| Ok(cluster.machines[1].failure().is_some()))?;
    cluster.end(1, End::Killed);
    cluster.spoiled = None;
    cluster.start(1);
    cluster.wait(5 * SECOND)?;
    ensure!(led(cluster, 2) == 0 && !has_rejoined(&cluster.machines[1]), "{}", cluster.describe());
    cluster.start(0);
    rejoins(cluster, 1)?;
    Ok(game)
}

fn copied() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
    cluster.wait(3 * SECOND)?;
    let join = cluster.machines[1].config.cluster.join.clone().unwrap_or_default();
    let mut copy = Machine::new("10.0.0.9:7701", &join, Arc::clone(&cluster.objects) as _, 9);
    copy.disk = cluster.machines[1].disk.fork(9);
    cluster.machines.push(copy);
    is_refused(cluster, 3, "copy")?;
    cluster.machines.pop();
    Ok(game)
}

fn diverged() -> Result<Game> {
    let mut game = three()?;
    stop(&mut game.cluster, 2)?;
    let Machine { disk, config, .. } = &game.cluster.machines[2];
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
    is_refused(&mut game.cluster, 2, "salvage --copy")?;
    Ok(game)
}

/// Returns the first index of each shard's local Raft log on a machine.
pub fn firsts(cluster: &mut Cluster, at: usize) -> Result<Vec<u64>> {
    let status = cluster.ask(at, "its status", |node| async move { node.status().await })?;
    Ok(status.shards.iter().map(|shard| shard.local_first).collect())
}

fn damaged_checkpoint() -> Result<Game> {
    let mut game = three()?;
    game.work(3 * SECOND)?;
    ensure!(firsts(&mut game.cluster, 0)?[1] > 0, "the whole log is there");
    stop(&mut game.cluster, 0)?;
    let Machine { disk, config, .. } = &game.cluster.machines[0];
    disk.flip_bit(&Checkpoint::path(&config.node.data.join("checkpoint"), SHARD), 40, 0)?;
    rejoins(&mut game.cluster, 0)?;
    Ok(game)
}

fn damaged_log() -> Result<Game> {
    let mut game = three()?;
    game.cluster.end(1, End::Killed);
    let disk = &game.cluster.machines[1].disk;
    let newest =
        disk.files().into_iter().filter(|file| file.extension().is_some_and(|end| end == "wal")).max();
    // Corrupt the first frame, which follows the segment header.
    disk.flip_bit(&newest.context("it has a log")?, 4096 + 50, 0)?;
    rejoins(&mut game.cluster, 1)?;
    Ok(game)
}

fn no_fourth_voter() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
    let old = cluster.machines[2].look(Node::number).context("it runs")?;
    cluster.end(2, End::Wiped);
    cluster.machines[2].move_to("10.0.1.3:7701");
    cluster.start(2);
    cluster.wait(5 * SECOND)?;
    let nodes = cluster.machines[0].look(Node::cluster).context("it runs")?.nodes;
    ensure!(nodes.iter().map(|node| node.voter).eq([true, true, true, false]), "{nodes:?}");
    cluster.ask(0, "the old node leaves", |node| async move { node.remove_node(old).await })??;
    Ok(game)
}

fn wiped_beside_a_spare() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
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
    Ok(game)
}

fn no_election_while_catching_up() -> Result<Game> {
    let mut game = three()?;
    let terms = |cluster: &Cluster| {
        cluster.machines[0]
            .look(|node| node.positions().iter().map(|position| position.term).collect::<Vec<_>>())
    };
    let before = terms(&game.cluster);
    game.cluster.end(2, End::Killed);
    game.work(3 * SECOND)?;
    game.cluster.machines[2].set_disk_latency(Duration::from_millis(100));
    game.cluster.start(2);
    game.work(5 * SECOND)?;
    game.cluster.machines[2].set_disk_latency(DISK_LATENCY);
    game.cluster.until("it catches up", PATIENCE, |cluster| Ok(cluster.is_whole()))?;
    ensure!(terms(&game.cluster) == before, "the terms were {before:?}\n{}", game.cluster.describe());
    Ok(game)
}

fn power_cut_while_catching_up() -> Result<Game> {
    let mut game = three()?;
    let applied = |cluster: &Cluster, at: usize| {
        cluster.machines[at].look(|node| node.positions()[1].applied).flatten()
    };
    for step in 0.. {
        // Append until the leader has purged past the end of the third node's Raft log.
        let had = applied(&game.cluster, 0).context("it has a log")?.index.get();
        game.cluster.end(2, End::Killed);
        let until = game.cluster.now() + PATIENCE;
        while firsts(&mut game.cluster, 0)?[1] <= had + 2 {
            ensure!(game.cluster.now() < until, "the leader purges nothing");
            game.append()?;
            game.cluster.wait(SECOND / 4)?;
        }
        let cluster = &mut game.cluster;
        cluster.machines[2].store.set(Weather { latency: Duration::from_millis(1), ..Weather::clear() });
        cluster.start(2);
        cluster.until("it runs", PATIENCE, |cluster| Ok(cluster.machines[2].node().is_some()))?;
        let disk = cluster.machines[2].disk.clone();
        disk.fail_power_at(disk.operations() + 2 * step);
        let has_caught_up = |cluster: &Cluster| applied(cluster, 2) == applied(cluster, 0);
        cluster.until("the power fails", PATIENCE, |cluster| {
            Ok(!cluster.machines[2].is_up() || has_caught_up(cluster))
        })?;
        if cluster.machines[2].is_up() {
            ensure!(step > 4, "catching up took only {step} steps");
            disk.fail_power_at(u64::MAX);
            break;
        }
        cluster.start(2);
        cluster.until("it catches up", PATIENCE, |cluster| Ok(has_caught_up(cluster)))?;
    }
    Ok(game)
}

fn one_moves() -> Result<Game> {
    let mut game = three()?;
    game.cluster.end(2, End::Killed);
    game.cluster.machines[2].move_to("10.0.1.3:7701");
    Ok(game)
}

fn all_move() -> Result<Game> {
    let mut game = three()?;
    // Two nodes get an address that previously belonged to another node.
    let addresses = ["10.0.0.2:7701", "10.0.0.3:7701", "10.0.0.4:7701"];
    for (at, address) in addresses.iter().enumerate() {
        game.cluster.end(at, End::PowerCut);
        game.cluster.machines[at].move_to(address);
        game.cluster.machines[at].config.cluster.join = Some(addresses.join(","));
    }
    Ok(game)
}

fn without_join() -> Result<Game> {
    let mut game = three()?;
    for at in 0..3 {
        game.cluster.end(at, End::PowerCut);
        game.cluster.machines[at].config.cluster.join = None;
    }
    Ok(game)
}

fn wiped_while_all_are_down() -> Result<Game> {
    let mut game = three()?;
    game.cluster.end(0, End::Wiped);
    (1..3).for_each(|at| game.cluster.end(at, End::PowerCut));
    Ok(game)
}

/// Waits until the first node leads no shard and a peer reports `reason` for it.
fn steps_back(game: &mut Game, reason: &str) -> Result<()> {
    game.cluster.until("it leads nothing", 5 * SECOND, |cluster| Ok(led(cluster, 0) == 0))?;
    // The peer learns the reason in the next status exchange.
    game.cluster.until("a peer reports why", 2 * SECOND, |cluster| {
        let status = format!("{:?}", cluster.machines[1].look(Node::cluster));
        Ok(status.contains(reason) && status.contains("healthy: false"))
    })
}

fn clock_off() -> Result<Game> {
    let mut game = three()?;
    game.cluster.machines[0].clock.jump(200_000);
    game.cluster.wait(3 * SECOND)?;
    ensure!(led(&game.cluster, 0) == 3, "200 ms are no reason");
    game.cluster.machines[0].clock.jump(200_000);
    steps_back(&mut game, "clock")?;
    game.append()?;
    game.cluster.machines[0].clock.set_right();
    Ok(game)
}

fn disk_full() -> Result<Game> {
    let mut game = three()?;
    let disk = game.cluster.machines[0].disk.clone();
    disk.set_capacity(disk.used() + (1 << 20));
    // Without the store, the node can't purge anything, so its last segment soon fills up.
    game.cluster.machines[0].store.set(Weather { down: true, ..Weather::clear() });
    game.work(SECOND)?;
    steps_back(&mut game, "disk")?;
    game.work(SECOND)?;
    let flushed =
        |node: Node| async move { node.status().await.shards.iter().map(|shard| shard.flushed).sum::<u64>() };
    let before = game.cluster.ask(0, "its status", flushed)?;
    game.work(SECOND / 2)?;
    ensure!(game.cluster.ask(0, "its status", flushed)? <= before, "it takes entries into its reserve");
    let read = game.cluster.ask(0, "a read", |node| async move { observe::now(&node).await.map(drop) })?;
    ensure!(read.as_ref().is_err_and(|error| error.to_string().contains("behind the leader")), "{read:?}");
    disk.set_capacity(u64::MAX);
    game.cluster.machines[0].store.set(Weather::clear());
    Ok(game)
}

fn needed_node_leaves() -> Result<Game> {
    let mut game = three()?;
    game.cluster.end(2, End::Killed);
    game.cluster.wait(SECOND)?;
    let number = game.cluster.machines[1].look(Node::number).context("it runs")?;
    let left = game.cluster.ask(0, "a node leaves", |node| async move { node.remove_node(number).await })?;
    ensure!(left.as_ref().is_err_and(|error| error.message.contains("no majority")), "{left:?}");
    game.append()?;
    Ok(game)
}

fn history_from_the_archive() -> Result<Game> {
    let mut cluster = unspread(3);
    for machine in &mut cluster.machines {
        machine.config.local_retention.bytes = bytesize::ByteSize::gib(1);
    }
    let mut game = found(cluster)?;
    game.cluster.end(2, End::Wiped);
    game.cluster.start(2);
    game.cluster.wait(5 * SECOND)?;
    let (leader, new) = (firsts(&mut game.cluster, 0)?, firsts(&mut game.cluster, 2)?);
    ensure!(leader[1] == 0 && new[1] > 0, "the leader's logs begin at {leader:?}, the new node's at {new:?}");
    Ok(game)
}

fn idle_leader() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
    for _ in 0..50 {
        let leads_shard_0 = |machine: &Machine| machine.look(|node| node.positions()[0].leads) == Some(true);
        let leader = cluster.machines.iter().position(leads_shard_0).context("nobody leads")?;
        if led(cluster, leader) == 1 {
            cluster.wait(15 * SECOND)?;
            return Ok(game);
        }
        cluster.end(leader, End::Killed);
        cluster.wait(SECOND)?;
        cluster.start(leader);
        cluster.until("it is whole", PATIENCE, |cluster| Ok(cluster.is_whole()))?;
    }
    anyhow::bail!("shard 0 never has a leader of its own")
}

fn flush_and_snapshot() -> Result<Game> {
    let mut game = three()?;
    game.append()?;
    let cluster = &mut game.cluster;
    let flush = |node: Node| async move { node.archive_flush().await };
    let status = cluster.ask(1, "a flush", flush)??;
    ensure!(status.lag_entries == 0 && status.closed_through.is_some(), "{status:?}");
    let taken = cluster.ask(1, "snapshots", |node| async move { node.snapshot().await })??;
    ensure!(taken["snapshots"].as_array().map(Vec::len) == Some(3), "{taken}");
    (0..3).for_each(|at| cluster.end(at, End::Killed));
    cluster.start(0);
    cluster.wait(SECOND)?;
    ensure!(cluster.ask(0, "a flush", flush)?.is_err(), "it flushes without a majority");
    Ok(game)
}

/// Starts a node, lets it run for `time`, and then sends it a write request.
pub fn first_change(cluster: &mut Cluster, at: usize, time: Duration) -> Result<api::Result<()>> {
    cluster.start(at);
    cluster.until("it runs", PATIENCE, |cluster| Ok(cluster.machines[at].node().is_some()))?;
    cluster.wait(time)?;
    cluster.ask(at, "a change", |node| async move { node.allocate_producer().await.map(drop) })
}

fn wiped_founder() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
    cluster.end(0, End::Wiped);
    let config = cluster.machines[0].config.clone();
    cluster.machines[0].config.cluster.join = None;
    cluster.machines[0].config.archive.url = None;
    cluster.spoiled = Some(0);
    let changed = first_change(cluster, 0, Duration::ZERO)?;
    ensure!(changed.as_ref().is_err_and(|error| error.message.contains("--join")), "{changed:?}");
    let read =
        cluster.ask(0, "a look", |node| async move { node.describe_stream(&stream_ref("orders")).await })?;
    ensure!(read.as_ref().is_err_and(|error| error.message.contains("--join")), "{read:?}");
    (1..3).for_each(|at| cluster.end(at, End::Killed));
    ensure!(first_change(cluster, 0, 10 * SECOND)?.is_err(), "it forgot that it was missed");
    cluster.end(0, End::Wiped);
    (cluster.machines[0].config, cluster.spoiled) = (config, None);
    Ok(game)
}

fn gets_company() -> Result<Game> {
    let mut cluster = unspread(3);
    cluster.machines[0].config.cluster.join = None;
    first_change(&mut cluster, 0, Duration::ZERO)??;
    first_change(&mut cluster, 1, 3 * SECOND)??;
    found(cluster)
}

fn cut_off_leader() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
    cluster.wait(3 * SECOND)?;
    cut_off(cluster, 0);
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
    (1..3).for_each(|at| cluster.machines[at].store.set(Weather { down: true, ..Weather::clear() }));
    cluster.wait(12 * SECOND)?;
    (1..3).for_each(|at| cluster.machines[at].store.set(Weather::clear()));
    cluster.wires.heal();
    Ok(game)
}

fn empty_member() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
    cluster.end(2, End::Wiped);
    cluster.start(2);
    let described = cluster.machines[2].config.node.data.join("node.json");
    cluster.until("it has a number", PATIENCE, |cluster| {
        Ok(cluster.machines[2].disk.content(&described).is_ok())
    })?;
    cluster.end(2, End::Killed);
    cluster.machines[2].store.set(Weather { down: true, ..Weather::clear() });
    cluster.start(2);
    cluster.until("it runs", PATIENCE, |cluster| Ok(cluster.machines[2].node().is_some()))?;
    cluster.machines[2].store.set(Weather::clear());
    Ok(game)
}

fn spread() -> Result<Game> {
    let mut cluster = Cluster::new(3, 1);
    cluster.machines.iter_mut().for_each(|machine| machine.config.cluster.shards = Some(6));
    let mut game = Game::found(cluster, 1)?;
    let loads = |cluster: &Cluster| {
        [0, 1, 2].map(|at| {
            cluster.machines[at].positions().iter().flatten().skip(1).filter(|one| one.leads).count()
        })
    };
    ensure!(loads(&game.cluster) == [2, 2, 2], "{:?}", loads(&game.cluster));
    stop(&mut game.cluster, 0)?;
    ensure!(loads(&game.cluster) == [0, 3, 3], "{:?}", loads(&game.cluster));
    game.cluster.start(0);
    game.work(7 * SECOND)?;
    ensure!(loads(&game.cluster) == [2, 2, 2], "{:?}", loads(&game.cluster));
    Ok(game)
}

fn follow_cut_off() -> Result<Game> {
    let mut game = three()?;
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
        let mut read = game.cluster.ask(at, "a read", |node| async move { node.read(request).await })??;
        cut_off(&game.cluster, at);
        let end = game
            .cluster
            .ask(at, "its end", |_| async move { tokio::time::timeout(3 * SECOND, read.next()).await })??;
        ensure!(matches!(&end, Some(Err(error)) if error.code == api::Code::Unavailable), "{end:?}");
        game.cluster.wires.heal();
    }
    Ok(game)
}

pub fn troubles(cluster: &Cluster, at: usize) -> String {
    let nodes = cluster.machines[at].look(Node::cluster).into_iter().flat_map(|status| status.nodes);
    nodes.filter_map(|node| node.trouble).collect()
}

fn broken_link() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
    cluster.wires.cut(&cluster.machines[0].address, &cluster.machines[1].address);
    cluster.wait(10 * SECOND)?;
    ensure!(led(cluster, 2) == 3 && troubles(cluster, 2).contains("doesn't reach"), "{}", cluster.describe());
    game.append()?;
    game.cluster.wires.heal();
    Ok(game)
}

fn archive_not_opened() -> Result<Game> {
    let mut game = three()?;
    let cluster = &mut game.cluster;
    stop(cluster, 1)?;
    cluster.machines[1].store.set(Weather { denied: 1000, ..Weather::clear() });
    cluster.start(1);
    cluster.wait(5 * SECOND)?;
    stop(cluster, 0)?;
    ensure!(led(cluster, 2) == 3 && troubles(cluster, 2).contains("archive"), "{}", cluster.describe());
    cluster.machines[1].store.set(Weather::clear());
    Ok(game)
}
