//! The disk fills up during a restore and during a repair.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use duramen_node::{Node, StartError};
use duramen_restore_core::{HydrateOptions, RepairOptions, Target};
use duramen_simulation::{FaultyStore, StoreFaults};
use duramen_types::{BranchName, NodeId};
use duramen_wal::datadir;
use duramen_wal::sim::SimDisk;

use super::harness::{Harness, SHUTDOWN_TIMEOUT};
use super::support;

/// Runs the workload to its end, so that all of its data is archived.
fn played(seed: u64) -> Result<Harness> {
    let mut harness = Harness::new(seed);
    harness.play_undisturbed()?;
    Ok(harness)
}

/// Fills the disk at about `tried` different operations of `hydrate`, and reruns it with free space each time.
pub fn hydrating(tried: u64) -> Result<()> {
    support::seeded(11, || {
        let mut harness = played(11)?;
        let branch = BranchName::parse("restored")?;
        let parent = harness.config.archive.branch.replace(branch.clone()).unwrap_or_default();
        harness.world.disk = SimDisk::new(11);
        let hydrate = |harness: &Harness| {
            let options = HydrateOptions {
                branch: Some(branch.clone()),
                disk: Arc::new(harness.world.disk.clone()),
                ..HydrateOptions::new(NodeId::new(harness.config.node.id))
            };
            let data = &harness.config.node.data;
            let target = Target::LatestPerShard;
            let store = harness.world.store();
            let done =
                harness.world.live(duramen_restore_core::hydrate(&store, &parent, &target, data, &options));
            harness.world.disk.kill();
            done?;
            Ok(())
        };
        let operations = fill_during(&harness, tried, hydrate).context("hydrate")?;
        println!("hydrate: {operations} operations");
        Ok(())
    })
}

/// Fills the disk at about `tried` different operations of a `repair` of a corrupt WAL, and reruns it with free space each time.
pub fn repairing(tried: u64) -> Result<()> {
    support::seeded(12, || {
        let mut harness = played(12)?;
        corrupt_wal(&mut harness)?;
        let operations = fill_during(&harness, tried, repair).context("repair")?;
        println!("repair: {operations} operations");
        Ok(())
    })
}

/// Runs `repair` with increasing amounts of free space. It must never report success if part of the WAL didn't fit.
pub fn repairing_with_little_space() -> Result<()> {
    support::seeded(13, || {
        let mut harness = played(13)?;
        corrupt_wal(&mut harness)?;
        let mut done_with = None;
        for bytes in (0..400).step_by(8).map(|kibibytes| kibibytes * 1024) {
            let mut harness = harness.fork(bytes);
            let what = || format!("repair with {bytes} bytes");
            harness.world.disk.set_capacity(harness.world.disk.used() + bytes);
            match repair(&harness) {
                Ok(()) => done_with = done_with.or(Some(bytes)),
                Err(error) => {
                    check_disk_full_error(&error, &harness.config.node.data).with_context(what)?;
                    harness.world.disk.set_capacity(u64::MAX);
                    repair(&harness).with_context(what)?;
                }
            }
            harness.world.disk.set_capacity(u64::MAX);
            check_node_starts(&mut harness).with_context(what)?;
        }
        println!("repair: done with {done_with:?} bytes");
        ensure!(
            done_with.is_some_and(|bytes| bytes > 0),
            "it was never tried with too little, or with enough"
        );
        Ok(())
    })
}

/// Fills the disk at about `tried` operations of `work`, each time on a copy of the world, and reruns `work` with free space. Returns the
/// number of disk operations that `work` takes.
fn fill_during(harness: &Harness, tried: u64, work: impl Fn(&Harness) -> Result<()>) -> Result<u64> {
    let undisturbed = harness.fork(0);
    let before = undisturbed.world.disk.operations();
    work(&undisturbed).context("undisturbed")?;
    let total = undisturbed.world.disk.operations() - before;
    let step = (total / tried.max(1)).max(1);
    for at in (1..=total).step_by(usize::try_from(step)?) {
        let mut harness = harness.fork(at);
        let what = || format!("full from operation {at} of {total} on");
        harness.world.disk.fail_space_at(before + at);
        let done = work(&harness);
        let full = harness.world.disk.is_full();
        harness.world.disk.give_space();
        match done {
            Ok(()) => {}
            Err(error) if full => {
                check_disk_full_error(&error, &harness.config.node.data).with_context(what)?;
                check_partial_restore_rejected(&harness).with_context(what)?;
                work(&harness).context("again").with_context(what)?;
            }
            Err(error) => return Err(error.context(what())),
        }
        check_node_starts(&mut harness).with_context(what)?;
    }
    Ok(total)
}

fn repair(harness: &Harness) -> Result<()> {
    let options = RepairOptions { disk: Arc::new(harness.world.disk.clone()), ..RepairOptions::default() };
    let store = harness.world.store();
    let done = harness.world.live(duramen_restore_core::repair(&store, &harness.config.node.data, &options));
    harness.world.disk.kill();
    let report = done?;
    ensure!(report.lost_nothing(), "{report:?}");
    Ok(())
}

/// Has the node write unarchived entries, kills it, and flips a bit in its oldest WAL segment.
fn corrupt_wal(harness: &mut Harness) -> Result<()> {
    let store = FaultyStore::new(Arc::clone(&harness.world.objects) as _, 1);
    let mut world = harness.world.fork(1);
    store.set(StoreFaults { down: true, ..StoreFaults::clear() });
    world.reach_store_through(Arc::new(store));
    let Harness { players, config, .. } = &mut *harness;
    world.live(async {
        let node = Node::start_in(world.environment(), config).await?;
        for (player, random) in &mut *players {
            player.play(&node, random).await?;
        }
        anyhow::Ok(())
    })?;
    world.disk.kill();
    harness.world = world.fork(2);
    let disk = &harness.world.disk;
    let wal = harness.config.node.data.join("wal");
    let files = disk.files();
    let log = files.iter().find(|file| file.extension().is_some_and(|extension| extension == "wal"));
    let log = log.context("there is no log")?;
    for byte in (0..disk.content(log)?.len() as u64).step_by(64).skip(70) {
        disk.flip_bit(log, byte, 3)?;
        if !duramen_wal::inspect(disk, &wal)?.is_sound() {
            return Ok(());
        }
        disk.flip_bit(log, byte, 3)?;
    }
    anyhow::bail!("no flipped bit corrupts the WAL")
}

/// Checks that a node starts on the directory, has all data and accepts operations.
fn check_node_starts(harness: &mut Harness) -> Result<()> {
    let Harness { world, players, config, .. } = harness;
    world.live(async {
        let node = Node::start_in(world.environment(), config).await.context("starting")?;
        for (player, random) in &mut *players {
            player.check(&node).await?;
            player.play(&node, random).await?;
            player.check(&node).await?;
        }
        node.shutdown(SHUTDOWN_TIMEOUT).await.context("shutting down")
    })
}

/// Checks that a node won't start on a partly restored directory.
fn check_partial_restore_rejected(harness: &Harness) -> Result<()> {
    let Harness { world, config, .. } = harness;
    let has = |name: &str| world.disk.files().iter().any(|file| file.ends_with(name));
    if !has("restore.json") || has("activated.json") {
        return Ok(());
    }
    world.live(async {
        match Node::start_in(world.environment(), config).await {
            Err(StartError::Directory(datadir::Error::HalfRestored { .. })) => Ok(()),
            Err(error) => Err(anyhow::Error::from(error).context("it is half restored, and does not say so")),
            Ok(_) => anyhow::bail!("a node starts on what is half restored"),
        }
    })?;
    world.disk.kill();
    Ok(())
}

/// Checks that the error reports a full disk and names a file in the data directory.
fn check_disk_full_error(error: &anyhow::Error, data: &Path) -> Result<()> {
    let message = format!("{error:#}");
    let below = format!("{}/", data.display());
    let mut io_errors = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    // The WAL's errors hide their I/O error from a downcast, so look for the standard library's text too.
    let full = io_errors.any(|cause| cause.kind() == io::ErrorKind::StorageFull)
        || message.contains(&io::ErrorKind::StorageFull.to_string())
        || message.contains("full");
    let is_about_data = matches!(
        error.downcast_ref::<duramen_restore_core::Error>(),
        Some(duramen_restore_core::Error::NoDirectory { path, .. }) if path.as_path() == data
    );
    let names = message.contains(&below) || (is_about_data && message.contains(&data.display().to_string()));
    ensure!(full && names, "it says: {message}");
    Ok(())
}
