//! Records don't age between a restore's target and the restored node's first start, whatever the method and the feature level.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::Blocking;
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::{HydrateOptions, SalvageOptions, Target};
use duramen_simulation::{World, local_append, stream_ref};
use duramen_types::{BranchName, FeatureLevel, NodeId, RetentionPolicy, StreamConfig};
use duramen_wal::{Disk as _, durable};

use self::Step::{ArchiveCopy, Finalize, Hydrate, Salvage, StartOnCopy};
use crate::stack::on_large_stack;

const AGE_LIMIT: Duration = Duration::from_secs(600);
/// The age of the records before the first restore.
const FIRST_UPTIME: Duration = Duration::from_secs(400);
/// Long enough for two retention checks.
const UPTIME: Duration = Duration::from_secs(25);
const DOWNTIME_MICROS: i64 = 3_600_000_000;
const RECORDS: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Hydrate,
    Salvage,
    /// Starts the node on a file-by-file copy of its directory.
    StartOnCopy,
    /// Gives the node an archive, and starts it on a copy.
    ArchiveCopy,
    Finalize,
}

/// What happens to the age that the records had before the restores.
#[derive(Debug, Clone, Copy)]
enum Age {
    Continues,
    StartsAgain,
}

struct Machine {
    world: World,
    config: Config,
    restores: usize,
}

impl Machine {
    /// Starts the node, does `work`, waits for `uptime` and stops the node. Returns how many records are left.
    fn run(&self, uptime: Duration, work: impl AsyncFnOnce(&Node) -> Result<()>) -> Result<u64> {
        self.world.live(async {
            let node = Node::start_in(self.world.environment(), &self.config).await?;
            work(&node).await?;
            tokio::time::sleep(uptime).await;
            // The log then ends at the present, which makes it the target of the next restore.
            node.append_and_wait(local_append("other", "record")).await?;
            let orders = node.describe_stream(&stream_ref("orders")).await?;
            if self.config.archive.url.is_some() {
                node.archive_flush().await?;
            }
            node.shutdown(Duration::from_secs(20)).await?;
            Ok(orders.next.since(orders.first))
        })
    }

    fn idle(&self, uptime: Duration) -> Result<u64> {
        self.run(uptime, async |_| Ok(()))
    }

    /// Builds a new data directory. An hour passes before that, and another one after it.
    fn restore(&mut self, step: Step) -> Result<()> {
        self.restores += 1;
        let name = format!("restored-{}", self.restores);
        let from = std::mem::replace(&mut self.config.node.data, Path::new("/simulated").join(&name));
        let to = &self.config.node.data;
        let world = &self.world;
        let mut options = HydrateOptions {
            disk: Arc::new(world.disk.clone()),
            blocking: Blocking::Inline,
            ..HydrateOptions::new(NodeId::new(self.config.node.id))
        };
        world.clock.jump(DOWNTIME_MICROS);
        match step {
            Hydrate => {
                options.branch = Some(BranchName::parse(&name)?);
                let parent = std::mem::replace(&mut self.config.archive.branch, options.branch.clone());
                let parent = parent.unwrap_or_default();
                let store = world.store();
                world.live(duramen_restore_core::hydrate(&store, &parent, &Target::Latest, to, &options))?;
            }
            Salvage => {
                let options =
                    SalvageOptions::new(options, Arc::clone(&world.clock) as _, world.random.clone());
                world.live(duramen_restore_core::salvage(None, &[from], to, &options))?;
            }
            ArchiveCopy => {
                self.config.archive.url = duramen_simulation::config().archive.url;
                copy_directory(world, &from, to)?;
            }
            StartOnCopy | Finalize => copy_directory(world, &from, to)?,
        }
        world.clock.jump(DOWNTIME_MICROS);
        Ok(())
    }
}

fn copy_directory(world: &World, from: &Path, to: &Path) -> Result<()> {
    for file in world.disk.files() {
        let Ok(name) = file.strip_prefix(from) else { continue };
        let copy: PathBuf = to.join(name);
        world.disk.create_dir(copy.parent().context("a file has a directory")?)?;
        durable::write_file(&world.disk, &copy, &world.disk.content(&file)?)?;
    }
    Ok(())
}

fn check(level: u16, steps: &'static [Step], age: Age) -> Result<()> {
    on_large_stack(move || {
        let mut config = duramen_simulation::config();
        config.cluster.level = Some(level);
        config.archive.segment_age = Duration::from_secs(5);
        if !steps.contains(&Hydrate) || steps.contains(&ArchiveCopy) {
            config.archive.url = None;
        }
        let mut machine = Machine { world: World::new(1), config, restores: 0 };
        machine.run(FIRST_UPTIME, async |node| {
            let retention = RetentionPolicy { age_seconds: Some(AGE_LIMIT.as_secs()), bytes: None };
            node.create_stream(&stream_ref("orders"), StreamConfig { retention, ..Default::default() })
                .await?;
            for _ in 0..RECORDS {
                node.append_and_wait(local_append("orders", "record")).await?;
            }
            Ok(())
        })?;
        for (number, &step) in steps.iter().enumerate() {
            let first_start = if step == Finalize {
                machine.config.cluster.level = None;
                machine.run(UPTIME, async |node| {
                    node.finalize().await?;
                    ensure!(node.feature_levels().active == FeatureLevel::NEWEST);
                    Ok(())
                })?
            } else {
                machine.restore(step)?;
                machine.idle(UPTIME)?
            };
            let restart = machine.idle(UPTIME)?;
            ensure!(
                [first_start, restart] == [RECORDS; 2],
                "step {number} left {first_start}, then {restart}"
            );
        }
        let remaining = match age {
            Age::Continues => AGE_LIMIT - FIRST_UPTIME,
            Age::StartsAgain => AGE_LIMIT,
        };
        let left = machine.idle(remaining)?;
        ensure!(left == 0, "{left} records have outlived their age limit");
        Ok(())
    })
    .with_context(|| format!("level {level}, {steps:?}"))
}

#[test]
fn age_continues_after_restores_from_the_archive() -> Result<()> {
    for level in 1..=3 {
        check(level, &[Hydrate, Hydrate], Age::Continues)?;
    }
    check(2, &[Hydrate, Hydrate, Finalize], Age::Continues)
}

#[test]
fn age_continues_without_an_archive_at_level_3() -> Result<()> {
    check(3, &[Salvage, Salvage], Age::Continues)
}

#[test]
fn age_starts_again_without_an_archive_below_level_3() -> Result<()> {
    for level in 1..=2 {
        check(level, &[Salvage, Salvage], Age::StartsAgain)?;
    }
    Ok(())
}

#[test]
fn finalizing_does_not_forget_the_downtime_of_earlier_salvages() -> Result<()> {
    for level in 1..=2 {
        check(level, &[Salvage, Salvage, Finalize], Age::StartsAgain)?;
        check(level, &[Salvage, Salvage, Finalize, Salvage], Age::StartsAgain)?;
    }
    Ok(())
}

#[test]
fn records_do_not_age_in_a_copy_of_the_directory() -> Result<()> {
    check(1, &[StartOnCopy], Age::StartsAgain)?;
    check(3, &[StartOnCopy, StartOnCopy], Age::Continues)
}

#[test]
fn adding_an_archive_does_not_forget_earlier_downtime() -> Result<()> {
    for level in 1..=2 {
        check(level, &[Salvage, ArchiveCopy, Hydrate], Age::StartsAgain)?;
    }
    check(3, &[Salvage, ArchiveCopy, Hydrate], Age::Continues)
}
