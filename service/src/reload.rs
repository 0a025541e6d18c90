//! Reloads the configuration on SIGHUP, and applies the settings that can change at run time.

use crate::Node;
use crate::config::{Loaded, Problems};
use crate::telemetry::LogLevel;

/// The settings that take effect without a restart.
const RELOADABLE: [&str; 3] = ["limits.", "telemetry.log_level", "archive.snapshot_schedule"];

/// Applies new configurations to a running node.
#[derive(Debug)]
pub struct Reloader {
    /// The configuration in effect.
    running: Loaded,
    node: Node,
    level: LogLevel,
}

impl Reloader {
    /// Creates the reloader for a node that was started with `running`.
    pub fn new(running: Loaded, node: Node, level: LogLevel) -> Self {
        Self { running, node, level }
    }

    /// Applies the log level, limits and snapshot schedule of `newer`, and logs the other changed settings, which need a restart. An
    /// invalid configuration changes nothing.
    pub fn apply(&mut self, newer: Result<Loaded, Problems>) {
        let is_adopted = self.adopt(newer);
        self.node.reload(is_adopted.then_some(&self.running.config));
    }

    fn adopt(&mut self, newer: Result<Loaded, Problems>) -> bool {
        let newer = match newer {
            Ok(newer) => newer,
            Err(problems) => {
                tracing::error!(%problems, "the new configuration is invalid; keeping the current one");
                return false;
            }
        };
        newer.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        let differing = self.running.differences(&newer);
        let (changed, waiting): (Vec<_>, Vec<_>) =
            differing.into_iter().partition(|key| RELOADABLE.iter().any(|start| key.starts_with(start)));
        if let Err(error) = self.level.set(&newer.config.telemetry.log_level) {
            tracing::error!(%error, "cannot change the log level; keeping the current configuration");
            return false;
        }
        self.node.reschedule_snapshots(&newer.config.archive.snapshot_schedule);
        let running = &mut self.running.config;
        running.limits = newer.config.limits;
        running.telemetry.log_level = newer.config.telemetry.log_level;
        running.archive.snapshot_schedule = newer.config.archive.snapshot_schedule;
        let changed = if changed.is_empty() { "nothing".to_owned() } else { changed.join(", ") };
        tracing::info!(changed, "the configuration was reloaded");
        if !waiting.is_empty() {
            tracing::warn!(
                settings = waiting.join(", "),
                "these changed settings take effect only after a restart"
            );
        }
        true
    }
}
