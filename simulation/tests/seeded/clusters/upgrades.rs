//! Rolling upgrades, rollbacks and finalizing: as faults of the random histories, and as scripted cases.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::Code;
use duramen_archive::BranchView;
use duramen_node::Node;
use duramen_restore_core::Target;
use duramen_simulation::StoreFaults;
use duramen_simulation::cluster::{Cluster, End, Machine, RestoreMethod};
use duramen_types::{FeatureLevel, HybridTime};
use rand::Rng as _;
use rand::rngs::StdRng;

use super::cases::{Case, SECOND, WAIT_TIMEOUT, bootstrap, cluster_without_rebalancing, isolate, stop};
use super::harness::{Harness, store};
use super::restores;

/// The level of the last release.
const OLD: FeatureLevel = FeatureLevel::new(NEW.get() - 1);
const NEW: FeatureLevel = FeatureLevel::NEWEST;
/// After the last fault, finalizing must succeed within this time.
const FINALIZE_TIMEOUT: Duration = Duration::from_secs(120);

pub const ALL: [Case; 10] = [
    ("finalizing survives a crash at each step", crash_at_each_step),
    ("a single node survives a power cut at each write of finalizing", power_cut_at_each_write),
    ("finalizing changes nothing unless every node and the archive are ready", blocked),
    ("a node that is rolled back after the check stops finalizing", rolled_back_after_the_check),
    ("an old release can't use a pinned directory or join its cluster", old_release_is_turned_away),
    ("a pinned leader adds a node only once that is pinned too", pinned_leader_admits),
    ("an old release on a disk snapshot from before finalizing fences itself", || snapshot_from_before(OLD)),
    ("a release without levels on such a snapshot fences itself", || {
        snapshot_from_before(FeatureLevel::BASE)
    }),
    ("a single node that loses its node.json is not finalized", node_json_lost),
    ("a restored cluster has the level of its restore position", restored_level),
];

/// Makes the cluster bootstrap at an earlier level, with a random mix of the releases that support it.
pub fn mix_releases(cluster: &mut Cluster, random: &mut StdRng) {
    let level = random.random_range(FeatureLevel::BASE.get()..NEW.get());
    for machine in &mut cluster.machines {
        machine.config.cluster.level = Some(level);
        machine.release = FeatureLevel::new(random.random_range(level..=NEW.get()));
    }
}

/// Restarts a node with a random old release that supports the cluster's first level. See [`restart`].
fn roll_back(harness: &mut Harness, at: usize) -> Result<bool> {
    let level = harness.cluster.machines[at].config.cluster.level.context("the first level is set")?;
    let release = FeatureLevel::new(harness.random.random_range(level..NEW.get()));
    restart(harness, at, release)
}

/// Takes one step of an upgrade, whatever state the cluster is in. Returns the machine and the name of the step.
pub fn step(harness: &mut Harness) -> Result<(usize, &'static str)> {
    let at = harness.random.random_range(0..harness.cluster.machines.len());
    let name = match harness.random.random_range(0..8) {
        0 => {
            restart(harness, at, NEW)?;
            "was upgraded"
        }
        1 | 2 => {
            if roll_back(harness, at)? {
                "was rolled back"
            } else {
                "could not be rolled back"
            }
        }
        3 => finalize_with_crash(harness, at)?,
        _ => {
            upgrade_all(harness)?;
            let pause = Duration::from_millis(harness.random.random_range(0..2000));
            harness.work(pause)?;
            finalize_with_crash(harness, at)?
        }
    };
    Ok((at, name))
}

/// Restarts a node with another release. Returns false if its directory rejects that release, which the operator then leaves out.
fn restart(harness: &mut Harness, at: usize, release: FeatureLevel) -> Result<bool> {
    if harness.random.random() {
        harness.cluster.machines[at].stop();
        let end = harness.cluster.now() + SECOND;
        harness.work_until("it stops", SECOND, |cluster| {
            !cluster.machines[at].is_up() || cluster.now() >= end
        })?;
    }
    harness.cluster.end(at, End::Killed);
    let is_accepted = pin(&harness.cluster.machines[at]) <= release;
    if is_accepted {
        harness.cluster.machines[at].release = release;
    }
    harness.cluster.start(at);
    Ok(is_accepted)
}

pub fn upgrade_all(harness: &mut Harness) -> Result<()> {
    for at in 0..harness.cluster.machines.len() {
        if harness.cluster.machines[at].release < NEW {
            restart(harness, at, NEW)?;
        }
    }
    Ok(())
}

/// Starts finalizing on a node, and interrupts it at a random moment.
fn finalize_with_crash(harness: &mut Harness, driver: usize) -> Result<&'static str> {
    start_finalizing(&harness.cluster.machines[driver]);
    let steps = harness.random.random_range(0..=STEPS);
    let size = harness.cluster.machines.len();
    let end = harness.cluster.now() + 2 * SECOND;
    harness.work_until("a step is reached", 2 * SECOND, |cluster| {
        progress(cluster) >= steps || cluster.now() >= end
    })?;
    let victim = harness.random.random_range(0..size);
    Ok(match harness.random.random_range(0..5) {
        0 => {
            harness.cluster.end(driver, End::Killed);
            "was killed while finalizing"
        }
        1 => {
            let disk = &harness.cluster.machines[victim].disk;
            disk.fail_power_at(disk.operations() + harness.random.random_range(0..12));
            "finalized while a node lost its power"
        }
        2 => {
            isolate(&harness.cluster, victim);
            "finalized while a node was cut off"
        }
        3 => {
            roll_back(harness, victim)?;
            "finalized while a node was rolled back"
        }
        _ => "finalized",
    })
}

fn start_finalizing(machine: &Machine) {
    if let Some(node) = machine.node().filter(|_| machine.release == NEW) {
        machine.spawn(async move { drop(node.finalize().await) });
    }
}

/// The steps that [`progress`] tells apart.
const STEPS: usize = 5;

/// How far finalizing has got: 1 to 3 if one, several or all nodes are pinned, 4 once a shard has the level, and 5 on all nodes.
fn progress(cluster: &Cluster) -> usize {
    let size = cluster.machines.len();
    let levels: Vec<_> =
        cluster.machines.iter().filter_map(|machine| machine.look(Node::feature_levels)).collect();
    let pinned = levels.iter().filter(|levels| levels.pinned == NEW).count();
    match levels.iter().filter(|levels| levels.active == NEW).count() {
        0 if pinned == size => 3,
        0 => pinned.min(2),
        active if active < size => 4,
        _ => 5,
    }
}

fn pin(machine: &Machine) -> FeatureLevel {
    machine.node_file().map_or(FeatureLevel::BASE, |file| file.pin)
}

/// The level of each shard's newest manifest.
fn archived_levels(cluster: &Cluster) -> Result<Vec<FeatureLevel>> {
    let store = store(cluster);
    let branch = cluster.branch();
    tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
        let view = BranchView::open(&store, &branch).await?;
        let mut levels = Vec::new();
        for shard in view.shard_ids() {
            let log = view.log(shard).await?;
            if let Some(newest) = log.next_number().previous() {
                levels.push(log.read(newest).await?.context("the newest manifest is missing")?.level);
            }
        }
        Ok(levels)
    })
}

/// Checks that no manifest has a level that no replica has applied.
pub fn check_archive(cluster: &Cluster) -> Result<()> {
    let archived = archived_levels(cluster)?;
    let active = cluster.active_level();
    ensure!(
        archived.iter().all(|level| *level <= active),
        "level {active} is active, but the archive has {archived:?}"
    );
    Ok(())
}

/// Repeats `finalize` until it succeeds, as an operator would. Every node must have the new release.
pub fn finalize(harness: &mut Harness) -> Result<()> {
    let deadline = harness.cluster.now() + FINALIZE_TIMEOUT;
    loop {
        let size = harness.cluster.machines.len();
        (0..size).for_each(|at| harness.cluster.start(at));
        let at = harness.random.random_range(0..size);
        if harness.cluster.is_healthy() {
            match harness.cluster.ask(at, "finalize", |node| async move { node.finalize().await })? {
                Ok(_) => break,
                Err(error) => eprintln!("    finalize: {error}"),
            }
        }
        ensure!(harness.cluster.now() < deadline, "finalizing keeps failing\n{}", harness.cluster.describe());
        harness.work(SECOND / 4)?;
    }
    let archived = archived_levels(&harness.cluster)?;
    ensure!(archived.iter().all(|level| *level == NEW), "after finalizing, the archive has {archived:?}");
    ensure!(harness.cluster.machines.iter().all(|machine| pin(machine) == NEW), "a node is not pinned");
    Ok(())
}

/// Three nodes of the new release at the old level. The first leads all shards.
fn upgraded_cluster() -> Result<Harness> {
    upgraded_from(OLD)
}

fn upgraded_from(level: FeatureLevel) -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    cluster.machines.iter_mut().for_each(|machine| machine.config.cluster.level = Some(level.get()));
    bootstrap(cluster)
}

fn finalize_error(cluster: &mut Cluster, at: usize) -> Result<duramen_api::Error> {
    cluster
        .ask(at, "finalize", |node| async move { node.finalize().await })?
        .err()
        .context("it was finalized")
}

fn restore_point(cluster: &mut Cluster) -> Result<Option<HybridTime>> {
    let points =
        cluster.ask(0, "the restore points", |node| async move { node.restore_points().await })??;
    let name = format!("before-level-{NEW}");
    Ok(points.iter().find(|point| point.name.as_str() == name).map(|point| point.time))
}

fn warnings(cluster: &Cluster, at: usize) -> Vec<&'static str> {
    cluster.machines[at]
        .look(Node::cluster_report)
        .into_iter()
        .flat_map(|report| report.warnings)
        .map(|found| found.code)
        .collect()
}

fn crash_at_each_step() -> Result<Harness> {
    const DRIVER: usize = 1;
    let mut last: Option<Harness> = None;
    for step in 1..=STEPS {
        for victims in [&[DRIVER][..], &[0], &[0, 1, 2]] {
            last.take().map(Harness::finish).transpose()?;
            let mut harness = upgraded_cluster()?;
            start_finalizing(&harness.cluster.machines[DRIVER]);
            harness.work_until("the step is reached", WAIT_TIMEOUT, |cluster| progress(cluster) >= step)?;
            victims.iter().for_each(|at| harness.cluster.end(*at, End::PowerCut));
            harness.work(SECOND)?;
            victims.iter().for_each(|at| harness.cluster.start(*at));
            if step >= 3 {
                // Once every node is pinned, no operator is needed.
                harness
                    .work_until("the level is active", WAIT_TIMEOUT, |cluster| progress(cluster) == STEPS)?;
            }
            finalize(&mut harness).with_context(|| format!("step {step}, machines {victims:?}"))?;
            last = Some(harness);
        }
    }
    last.context("there are steps")
}

fn power_cut_at_each_write() -> Result<Harness> {
    let mut operations = 0;
    loop {
        let mut cluster = cluster_without_rebalancing(1);
        cluster.machines[0].config.cluster.level = Some(OLD.get());
        let mut harness = bootstrap(cluster)?;
        let disk = harness.cluster.machines[0].disk.clone();
        disk.fail_power_at(disk.operations() + operations);
        start_finalizing(&harness.cluster.machines[0]);
        harness.cluster.until("it is finalized or down", WAIT_TIMEOUT, |cluster| {
            Ok(!cluster.machines[0].is_up() || progress(cluster) == STEPS)
        })?;
        if harness.cluster.machines[0].is_up() {
            ensure!(operations > 5, "finalizing took only {operations} disk operations");
            disk.fail_power_at(u64::MAX);
            return Ok(harness);
        }
        finalize(&mut harness).with_context(|| format!("after {operations} disk operations"))?;
        harness.append()?;
        operations += 1;
    }
}

fn blocked() -> Result<Harness> {
    let mut harness = upgraded_cluster()?;
    ensure!(warnings(&harness.cluster, 0) == ["finalize_available"]);
    let checked =
        harness.cluster.ask(1, "the dry run", |node| async move { node.check_finalize().await })??;
    ensure!(
        (checked.dry_run, checked.previous_level, checked.level) == (true, OLD.get(), NEW.get()),
        "{checked:?}"
    );

    harness.cluster.machines[0].store.set(StoreFaults { down: true, ..StoreFaults::clear() });
    harness.work(3 * SECOND)?;
    ensure!(finalize_error(&mut harness.cluster, 0)?.code == Code::Unavailable);
    harness.cluster.machines[0].store.set(StoreFaults::clear());

    let number = harness.cluster.machines[2].look(Node::number).context("it runs")?;
    stop(&mut harness.cluster, 2)?;
    for code in [Code::Unavailable, Code::InvalidArgument] {
        harness.work(3 * SECOND)?;
        let error = finalize_error(&mut harness.cluster, 1)?;
        ensure!(error.code == code && error.message.contains(&format!("node {number}")), "{error}");
        harness.cluster.machines[2].release = OLD;
        harness.cluster.start(2);
    }
    ensure!(harness.cluster.machines.iter().all(|machine| pin(machine) == OLD));
    ensure!(restore_point(&mut harness.cluster)?.is_none() && warnings(&harness.cluster, 0).is_empty());
    Ok(harness)
}

/// Leaves the first node pinned and the others unpinned. The last one runs the old release.
fn half_finalized() -> Result<Harness> {
    let mut harness = upgraded_cluster()?;
    start_finalizing(&harness.cluster.machines[0]);
    harness.work_until("the first node is pinned", WAIT_TIMEOUT, |cluster| progress(cluster) > 0)?;
    harness.cluster.machines[2].release = OLD;
    for at in [1, 2] {
        harness.cluster.end(at, End::Killed);
    }
    harness.work(11 * SECOND)?;
    (1..3).for_each(|at| harness.cluster.start(at));
    harness.work_until("the cluster is healthy", WAIT_TIMEOUT, Cluster::is_healthy)?;
    harness.work(3 * SECOND)?;
    ensure!(
        harness.cluster.machines.iter().map(pin).eq([NEW, OLD, OLD]) && harness.cluster.active_level() == OLD
    );
    Ok(harness)
}

fn rolled_back_after_the_check() -> Result<Harness> {
    let mut harness = half_finalized()?;
    ensure!(warnings(&harness.cluster, 1) == ["finalize_incomplete"]);
    check_archive(&harness.cluster)?;
    let first = restore_point(&mut harness.cluster)?;
    upgrade_all(&mut harness)?;
    finalize(&mut harness)?;
    let second = restore_point(&mut harness.cluster)?;
    ensure!(first.is_some() && second > first, "the restore point of the failed attempt was not replaced");
    finalize(&mut harness)?;
    ensure!(restore_point(&mut harness.cluster)? == second, "finalizing again has moved the restore point");
    Ok(harness)
}

fn old_release_is_turned_away() -> Result<Harness> {
    let mut harness = bootstrap(cluster_without_rebalancing(3))?;
    ensure!(progress(&harness.cluster) == STEPS, "a new cluster starts at the newest level");
    stop(&mut harness.cluster, 2)?;
    let cluster = &mut harness.cluster;
    cluster.machines[2].release = OLD;
    cluster.spoiled = Some(2);
    cluster.start(2);
    cluster.until("it exits", WAIT_TIMEOUT, |cluster| Ok(cluster.machines[2].failure().is_some()))?;
    cluster.end(2, End::Wiped);
    cluster.start(2);
    harness.work(10 * SECOND)?;
    ensure!(harness.cluster.machines[2].node_file().is_none(), "an old release has joined");
    harness.cluster.spoiled = None;
    upgrade_all(&mut harness)?;
    Ok(harness)
}

/// A node gets its number from an unpinned member, and is then rolled back before it has heard of the leader's pin.
fn pinned_leader_admits() -> Result<Harness> {
    let mut harness = half_finalized()?;
    let leads = |cluster: &Cluster| cluster.machines[0].look(Node::positions).is_some_and(|all| all[0].leads);
    while !leads(&harness.cluster) {
        for at in [1, 2] {
            stop(&mut harness.cluster, at)?;
            harness.cluster.start(at);
            harness.work_until("the cluster is healthy", WAIT_TIMEOUT, Cluster::is_healthy)?;
        }
    }
    // The pinned leader rejects the old release, which enrols through the unpinned member.
    harness.cluster.end(2, End::Wiped);
    harness.cluster.start(2);
    harness.work(20 * SECOND)?;
    let number =
        harness.cluster.machines[2].look(Node::number).context("the old release has got no number")?;
    let is_member = |cluster: &Cluster| {
        cluster.machines[0]
            .look(Node::cluster)
            .is_some_and(|view| view.nodes.iter().any(|node| node.node == number))
    };
    ensure!(leads(&harness.cluster) && !is_member(&harness.cluster), "{}", harness.cluster.describe());
    upgrade_all(&mut harness)?;
    harness.work_until("it is added", WAIT_TIMEOUT, is_member)?;
    ensure!(pin(&harness.cluster.machines[2]) == NEW);
    finalize(&mut harness)?;
    Ok(harness)
}

fn snapshot_from_before(old: FeatureLevel) -> Result<Harness> {
    let mut harness = upgraded_from(old)?;
    let snapshot = harness.cluster.machines[1].disk.fork(1);
    finalize(&mut harness)?;
    harness.work(3 * SECOND)?;
    let cluster = &mut harness.cluster;
    cluster.end(1, End::Killed);
    cluster.machines[1].disk = snapshot;
    cluster.machines[1].release = old;
    cluster.spoiled = Some(1);
    cluster.start(1);
    cluster.until("it fences itself", 5 * SECOND, |cluster| Ok(cluster.machines[1].failure().is_some()))?;
    cluster.end(1, End::Wiped);
    cluster.machines[1].release = NEW;
    cluster.spoiled = None;
    Ok(harness)
}

fn node_json_lost() -> Result<Harness> {
    let mut cluster = Cluster::new(1, 1);
    let config = &mut cluster.machines[0].config;
    config.archive.url = None;
    config.cluster.join = None;
    config.listen.peers = None;
    config.cluster.level = Some(OLD.get());
    for _ in 0..2 {
        cluster.start(0);
        cluster.until("it runs", WAIT_TIMEOUT, |cluster| Ok(cluster.machines[0].node().is_some()))?;
        stop(&mut cluster, 0)?;
        let machine = &mut cluster.machines[0];
        ensure!(machine.node_file().is_some_and(|file| file.pin == OLD));
        duramen_wal::durable::remove_file(&machine.disk, &machine.config.node.data.join("node.json"))?;
        machine.config.cluster.level = None;
    }
    // The final checks need a cluster with an archive.
    upgraded_cluster()
}

fn restored_level() -> Result<Harness> {
    let mut harness = upgraded_cluster()?;
    finalize(&mut harness)?;
    let before = restore_point(&mut harness.cluster)?.context("there is no restore point")?;
    // `cluster.level` doesn't apply to a restored cluster, in either direction.
    restores::restore_to(&mut harness, &Target::Latest, RestoreMethod::Hydrate(1))?;
    ensure!(
        progress(&harness.cluster) == STEPS
            && harness.cluster.machines.iter().all(|machine| pin(machine) == NEW)
    );
    harness.cluster.machines.iter_mut().for_each(|machine| machine.config.cluster.level = None);
    restores::restore_to(&mut harness, &Target::Time(before), RestoreMethod::Branch)?;
    harness.append()?;
    ensure!(harness.cluster.machines.iter().all(|machine| pin(machine) == OLD));
    check_archive(&harness.cluster)?;
    Ok(harness)
}
