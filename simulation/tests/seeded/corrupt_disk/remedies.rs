//! Applies the remedies that a node recommends for corrupt files.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use duramen_archive::Depth;
use duramen_node::Node;
use duramen_restore_core::{HydrateOptions, RepairOptions, Target, VerifyOptions};
use duramen_simulation::observe;
use duramen_types::{BranchName, NodeId};
use duramen_wal::Disk;
use duramen_wal::sim::SimDisk;

use super::{DiskFault, Harness, Outcome, SHUTDOWN_TIMEOUT};

/// Whether `report` is the error of a node whose checkpoint is ahead of its WAL. No other error suggests both of these commands.
pub fn reports_lost_entries(report: &str) -> bool {
    ["checkpoint", "duramen-restore repair", "duramen-archiver run"].iter().all(|fact| report.contains(fact))
}

impl Harness {
    /// Checks that a node with an archive rewrites `file` if it is unreadable or invalid.
    pub fn check_rewritten(&self, file: &Path, wrong: Option<&[u8]>) -> Result<()> {
        let Self { world, config, .. } = self;
        world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            node.archive_flush().await?;
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            anyhow::Ok(())
        })?;
        let now = duramen_wal::durable::read_file(&world.disk, file, 1 << 20);
        let now = now.context("the file was not rewritten")?;
        let same = wrong == Some(&*now);
        let text = String::from_utf8(now)?;
        ensure!(!same && text.contains("\"format_version\": 1"), "the file was not rewritten: {text}");
        Ok(())
    }

    /// Applies the remedy for this kind of file.
    pub fn apply_remedy(mut self, file: &Path, kind: &str, fault: DiskFault) -> Result<Outcome> {
        if let DiskFault::Unreadable = fault {
            let mut moved = self.fork(self.seed);
            // The file may have been renamed by now.
            for file in moved.world.disk.files() {
                moved.world.disk.set_unreadable(&file, false)?;
            }
            let reported = moved.live(None)?;
            ensure!(reported.is_none(), "once the disk reads again it says {reported:?}");
        }
        match kind {
            "index" => {
                self.world.disk.remove(file)?;
                // Entries that only this index file located become readable once they are archived.
                let Self { world, config, .. } = &self;
                world.live(async {
                    let node = Node::start_in(world.environment(), config).await?;
                    node.archive_flush().await?;
                    anyhow::Ok(())
                })?;
                world.disk.kill();
                let reported = self.live(None)?;
                ensure!(reported.is_none(), "without the file it says {reported:?}");
                Ok(Outcome::Recovered)
            }
            "log" => self.repaired(),
            _ => self.rebuilt(),
        }
    }

    /// Repairs the directory from the archive, starts the node, and reads everything.
    pub fn repaired(mut self) -> Result<Outcome> {
        let Self { world, config, .. } = &self;
        let options = RepairOptions { disk: Arc::new(world.disk.clone()), ..RepairOptions::default() };
        let repaired = world
            .live(async { duramen_restore_core::repair(&world.store(), &config.node.data, &options).await });
        let repaired = repaired.context("repairing")?;
        world.disk.kill();
        if repaired.lost_nothing() {
            return match self.live(None)? {
                None => Ok(Outcome::Recovered),
                Some(reported) if reports_lost_entries(&reported) => self.rebuilt(),
                reported => bail!("after the repair ({repaired:?}) it says {reported:?}"),
            };
        }
        for gone in &repaired.gone {
            let shard = repaired.shards.iter().find(|shard| shard.shard == gone.shard);
            let archived = shard.is_none_or(|shard| gone.first < shard.archived);
            ensure!(!archived, "what is archived is called gone: {repaired:?}");
        }
        let Self { world, config, players, archived, .. } = &self;
        world.live(async {
            let node = Node::start_in(world.environment(), config).await?;
            for player in players {
                player.check_as_of(&node, *archived).await.context("what is archived is not what it was")?;
            }
            node.archive_flush().await?;
            let options = VerifyOptions { record: false, ..VerifyOptions::new(Depth::Full) };
            let branch = config.archive.branch.clone().unwrap_or_default();
            let verified = duramen_restore_core::verify(&world.store(), &branch, &options).await?;
            ensure!(verified.is_clean(), "{:?}", verified.verdict);
            node.shutdown(SHUTDOWN_TIMEOUT).await?;
            Ok(Outcome::DataLost)
        })
    }

    /// Rebuilds the node on a new disk and checks that all archived data is there. This is the remedy if a repair finds nothing to fix or a
    /// metadata file is corrupt.
    pub fn rebuilt(self) -> Result<Outcome> {
        let Self { seed, world, players, mut config, archived } = self;
        let disk = SimDisk::new(seed);
        let options = HydrateOptions {
            branch: Some(BranchName::parse("rebuilt")?),
            disk: Arc::new(disk.clone()),
            ..HydrateOptions::new(NodeId::new(config.node.id))
        };
        let parent = config.archive.branch.take().unwrap_or_default();
        world.live(async {
            let store = world.store();
            let data = &config.node.data;
            let restored =
                duramen_restore_core::hydrate(&store, &parent, &Target::Latest, data, &options).await?;
            let time = restored.plan.time;
            ensure!(time >= archived, "archived through {archived}, and restored to {time}");
            let node = Node::start_in(world.beside(disk), &config).await?;
            let log = observe::now(&node).await?;
            players.iter().try_for_each(|player| player.check_restored(&log, time))?;
            Ok(Outcome::Rebuilt)
        })
    }
}
