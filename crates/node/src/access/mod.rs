//! Who may do what, how much of it, and who did. `docs/ACCESS.md` is the manual, ADR 20 has the reasons.
//!
//! A request gets a [`Guard`] at the `gate`, and interfaces reach the node through that alone. The `table` says who may; this node's
//! copy is `known`, and `sync` keeps copy, log and other nodes in step. `meters` count against limits.

mod audit;
mod bucket;
mod gate;
#[cfg(test)]
mod golden;
mod guard;
mod known;
mod manage;
mod meters;
mod restored;
mod sync;
mod table;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use duramen_archive::Random;
use duramen_types::access::ACCESS_STREAM;
use duramen_wal::datadir::{DataDir, NodeDescription};
use parking_lot::RwLock;
use tokio::sync::watch;

pub use self::gate::{Caller, Entrance};
pub use self::guard::{Guard, Session};
use self::known::{Files, Known};
pub use self::manage::{LimitChange, NewToken};
pub(crate) use self::meters::Pace;
pub use self::table::Limit;
use duramen_config::{Config, Tokens};
use duramen_telemetry::Metrics;

use crate::Node;
use crate::node::{WeakNode, reserved};

/// How often expiry is looked at, and what failed is tried again.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Access {
    mode: Tokens,
    /// What the node runs with.
    config: ArcSwap<Config>,
    /// Told on SIGHUP.
    pub(crate) reloads: watch::Sender<()>,
    files: Files,
    known: RwLock<Known>,
    sync: sync::Sync,
    meters: meters::Meters,
    trail: audit::Trail,
}

impl Access {
    /// Reads the directory's files, and makes the first token if one is needed. The error is why the node must not start.
    pub(crate) fn open(
        config: &Config,
        directory: &DataDir,
        node: &NodeDescription,
        random: &Random,
        metrics: &Arc<Metrics>,
    ) -> Result<Self, String> {
        let files = Files::new(config, directory, random);
        let mut known = files.recall(config.access.tokens, node)?;
        known.set_own(files.first_token()?);
        Ok(Self {
            mode: config.access.tokens.unwrap_or_default(),
            config: ArcSwap::from_pointee(config.clone()),
            reloads: watch::Sender::new(()),
            files,
            known: RwLock::new(known),
            sync: sync::Sync::default(),
            meters: meters::Meters::default(),
            trail: audit::Trail::new(Arc::clone(metrics)),
        })
    }

    pub(crate) fn trouble(&self) -> Option<&'static str> {
        self.known.read().trouble(self.config.load().access.tokens)
    }
}

/// Starts what a node does for this by itself. The log, the disk, the archive and other nodes each hold up only one part.
pub(crate) fn start(node: &Node) {
    let node = node.downgrade();
    tokio::spawn(async move {
        futures::join!(
            follow(&node),
            audit::write(&node),
            regularly(&node, async |node| node.sweep()),
            regularly(&node, async |node| _ = node.save().await),
            regularly(&node, async |node| {
                if node.access().known.read().stored.restrictions != table::Restrictions::default() {
                    node.tell_others().await;
                }
            }),
            regularly(&node, async |node| node.complete_table().await),
            regularly(&node, async |node| node.look_at_parent().await),
        );
    });
}

async fn regularly(node: &WeakNode, work: impl AsyncFn(&Node)) {
    while let Some(node) = node.running() {
        work(&node).await;
        drop(node);
        tokio::time::sleep(PERIOD).await;
    }
}

/// Reads each new table as soon as this node's replica has it.
async fn follow(node: &WeakNode) {
    let stream = reserved(ACCESS_STREAM);
    while let Some(node) = node.running() {
        let changes = node.changes_of(&stream).unwrap_or_default();
        let changed = changes.notified();
        let known = node.access().known.read().stored.tail;
        if node.tail_here(&stream).unwrap_or_default() != known {
            // It logs its own failure.
            let _ = node.refresh().await;
        }
        drop(node);
        let _ = tokio::time::timeout(PERIOD, changed).await;
    }
}

impl Node {
    /// Reads the first token and the certificates again, and takes the limits of `running`, which is `None` after a reload that was
    /// refused.
    pub fn reload(&self, running: Option<&Config>) {
        let access = self.access();
        if let Some(config) = running {
            access.config.store(Arc::new(config.clone()));
        }
        match access.files.first_token() {
            Ok(hash) => access.known.write().set_own(hash),
            Err(reason) => tracing::error!(reason, "the first token stays as it is"),
        }
        access.reloads.send_replace(());
        self.sweep();
        self.audit(&audit::Entry::of_node("reload", if running.is_some() { "ok" } else { "refused" }));
    }
}
