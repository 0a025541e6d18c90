//! Scripted histories.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::status::WindowFate;
use duramen_config::Replicas;
use duramen_node::{Node, PlacementChange};
use duramen_simulation::cluster::End;
use duramen_simulation::{StoreFaults, stream_ref};
use duramen_types::Acknowledgement;
use futures::FutureExt as _;
use parking_lot::Mutex;

use super::faulty_nodes;
use super::site::{REPLACE_AFTER, Shape, Site, shards_by_node};
use super::steps::recover;
use super::workload::{append_request, partition, read_all, read_request, values_of};

type Case = (&'static str, fn() -> Result<String>);

pub const ALL: [Case; 10] = [
    ("sessions keep their order while their shard leaves and returns", sessions_follow_a_shard),
    ("a replaced node rescues its provisional records", replaced_node_rescues),
    ("a move waits for the store, and says so", move_waits_for_the_store),
    ("an interrupted recovery fences partitioned nodes", interrupted_recovery),
    ("a removed node in cluster.join is no problem", outdated_join_list),
    ("shard 0 moves to a leader that reaches its learner", faulty_nodes::learner_is_cut_off),
    ("the WAL is purged while a follower is frozen", faulty_nodes::follower_is_frozen),
    ("a move to a full disk stops no node", faulty_nodes::receiver_has_a_full_disk),
    ("a recovery waits until the lost nodes have stopped archiving", faulty_nodes::lost_nodes_still_archive),
    ("fifty nodes survive the loss of a zone", fifty_nodes),
];

const FOUR_NODES: Shape =
    Shape { machines: 4, nodes: 4, shards: 4, replicas: Replicas::Three, has_zones: false };

/// The machine that leads partition 0, and its node.
fn leader(site: &Site) -> Result<(usize, Node)> {
    let machines = &site.cluster.machines;
    let at = machines
        .iter()
        .position(|machine| machine.look(|node| node.leads(&partition(0))) == Some(true))
        .context("no leader")?;
    Ok((at, machines[at].node().context("the node has stopped")?))
}

pub fn finish(site: &mut Site) -> Result<String> {
    Ok(format!("{} records", site.check_end()?))
}

fn sessions_follow_a_shard() -> Result<String> {
    const RECORDS: usize = 3000;
    let site = &mut Site::start(1, Shape { shards: 2, ..FOUR_NODES })?;
    let (at, node) = leader(site)?;
    let number = node.number();
    let received = Arc::new(Mutex::new(Vec::new()));
    for stream in (0..2).map(partition) {
        let writer = node.clone();
        let reader = node.clone();
        let inbox = received.clone();
        let request = read_request(stream.clone(), true);
        site.cluster.machines[at].spawn(async move {
            for value in 0..RECORDS {
                drop(
                    writer
                        .admit(append_request(stream.clone(), value.to_string()))
                        .await
                        .expect("no append fails"),
                );
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        site.cluster.machines[at].spawn(async move {
            let mut session = reader.read(request).await.expect("the stream exists");
            let mut values = Vec::<usize>::new();
            while values.len() < RECORDS {
                let read = session.next().await.expect("it follows the tail").expect("no read fails");
                values.extend(values_of(read).iter().flat_map(|value| value.parse::<usize>()));
            }
            inbox.lock().push(values);
        });
    }
    for change in [PlacementChange::Drain(number), PlacementChange::CancelDrain(number)] {
        ensure!(received.lock().is_empty(), "the sessions have ended too early");
        site.change(change)?;
        site.run(Duration::from_millis(100))?;
        site.settle()?;
    }
    site.until("the readers have every record", |_| Ok(received.lock().len() == 2))?;
    ensure!(
        received.lock().iter().all(|values| values.iter().copied().eq(0..RECORDS)),
        "the order has changed"
    );
    finish(site)
}

fn replaced_node_rescues() -> Result<String> {
    let site = &mut Site::start(2, FOUR_NODES)?;
    let (at, _) = leader(site)?;
    let append = |site: &mut Site, value: &str| {
        let mut request = append_request(partition(0), value.to_owned());
        request.acknowledgement = Some(Acknowledgement::Local);
        site.cluster.ask(at, "an append", async |node| node.append_and_wait(request).await)
    };
    append(site, "opens the window")??;
    site.run(Duration::from_millis(50))?;
    site.isolate(&[at]);
    ensure!(append(site, "displaced")??.provisional);
    site.cluster.end(at, End::PowerCut);
    site.run(2 * REPLACE_AFTER)?;
    ensure!(
        site.report()?
            .placement
            .is_some_and(|placement| placement.nodes.iter().any(|node| node.shards.is_empty()))
    );
    ensure!(!site.report()?.status.possibly_lost.is_empty());
    site.change(PlacementChange::PauseMoves(Duration::from_secs(3600)))?;
    site.cluster.wires.heal();
    site.start_members();
    site.until("the records are rescued", |site| {
        let windows = site.retry("a list", &|node| async move { node.rescued().await }.boxed())?;
        Ok(windows.iter().all(|window| window.fate == WindowFate::Rescued))
    })?;
    let mut values = Vec::new();
    for name in ["orders", "orders~rescued"] {
        values.extend(site.retry("a read", &|node| read_all(node, stream_ref(name)).boxed())?);
    }
    ensure!(values.contains(&"displaced".to_owned()));
    site.settle()?;
    site.change(PlacementChange::PauseMoves(Duration::ZERO))?;
    finish(site)
}

fn move_waits_for_the_store() -> Result<String> {
    let site = &mut Site::start(3, FOUR_NODES)?;
    site.retry("a flush", &|node| async move { node.archive_flush().await }.boxed())?;
    site.cluster
        .machines
        .iter()
        .for_each(|machine| machine.store.set(StoreFaults { denied: 1000, ..StoreFaults::clear() }));
    site.change(PlacementChange::Drain(leader(site)?.1.number()))?;
    site.until("a move is failing", |site| {
        Ok(site
            .report()?
            .placement
            .is_some_and(|placement| placement.moves.iter().any(|one| one.state == "failing")))
    })?;
    site.cluster.machines.iter().for_each(|machine| machine.store.set(StoreFaults::clear()));
    finish(site)
}

fn interrupted_recovery() -> Result<String> {
    let site = &mut Site::start(4, Shape { machines: 6, nodes: 6, has_zones: true, ..FOUR_NODES })?;
    let shard = site.report()?.status.shards.remove(1);
    recover(site, shard.replicas[..2].iter().map(|replica| replica.node).collect(), true, true)?;
    finish(site)
}

fn outdated_join_list() -> Result<String> {
    let site = &mut Site::start(6, Shape { machines: 5, nodes: 5, replicas: Replicas::All, ..FOUR_NODES })?;
    site.change(PlacementChange::SetReplicas(3))?;
    site.change(PlacementChange::Drain(site.number_of(4).context("the node has stopped")?))?;
    site.remove(4)?;
    site.settle()?;
    // The new node must not make the others miss the removed one.
    site.cluster.end(3, End::Wiped);
    site.workload.has_lost_disks = true;
    site.cluster.start(3);
    finish(site)
}

fn fifty_nodes() -> Result<String> {
    let site = &mut Site::start(
        5,
        Shape { machines: 50, nodes: 3, shards: 48, replicas: Replicas::Three, has_zones: true },
    )?;
    let begun = site.cluster.now();
    for count in [12, 50] {
        site.members.extend(0..count);
        site.settle()?;
        site.cluster.log(format_args!("{count} nodes are balanced"));
    }
    let growth = site.cluster.now() - begun;
    let before = shards_by_node(&site.report()?);
    (0..50).step_by(3).for_each(|at| site.cluster.end(at, End::PowerCut));
    site.run(Duration::from_secs(2))?;
    for stream in (0..48).map(partition) {
        let request = append_request(stream, "without a zone".to_owned());
        site.ask("an append", &|node| {
            let request = request.clone();
            async move { node.append_and_wait(request).await }.boxed()
        })??;
    }
    site.run(2 * REPLACE_AFTER)?;
    ensure!(shards_by_node(&site.report()?) == before, "shards have moved into the other zones");
    Ok(format!("grew in {growth:?}, {}", finish(site)?))
}
