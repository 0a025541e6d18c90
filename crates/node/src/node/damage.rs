//! Damage that reads meet in local files: told once each, counted, and shown by the node's health.

use std::collections::BTreeSet;

use duramen_api::status::Condition;
use duramen_api::{Code, Error};
use duramen_replication::shard::{Shard, describe_corruption};
use duramen_wal::datadir::{DataDir, LOST};
use parking_lot::Mutex;

use super::Node;

/// How many different damages are remembered; one file can have many.
const REMEMBERED: usize = 64;

/// The damages met since the process started.
#[derive(Debug)]
pub(super) struct Damages {
    met: Mutex<BTreeSet<String>>,
    /// Why the node's former files are in `.lost`, until an operator has moved that folder.
    set_aside: Mutex<Option<String>>,
}

impl Damages {
    pub(super) fn new(directory: &DataDir) -> Self {
        Self { met: Mutex::default(), set_aside: Mutex::new(directory.set_aside_reason()) }
    }

    /// Remembers a damage; whether it is a new one.
    fn add(&self, message: &str) -> bool {
        let mut met = self.met.lock();
        met.len() < REMEMBERED && met.insert(message.to_owned())
    }

    /// The first damage, and how many more there are.
    fn summary(&self) -> Option<String> {
        let met = self.met.lock();
        let more = if met.len() > 1 { format!(" (and {} more)", met.len() - 1) } else { String::new() };
        Some(format!("{}{more}", met.first()?))
    }
}

impl Node {
    /// A read met damage in a local file; the error names it.
    pub(super) fn met_damage(&self, error: &Error) {
        self.metrics().observed().local_damage();
        self.log_damage(&error.message);
    }

    /// Whether the damage is new.
    fn log_damage(&self, message: &str) -> bool {
        let is_new = self.damages().add(message);
        if is_new {
            tracing::error!(error = %message, "a local file is damaged; what the archive has of it is read from there, the rest fails");
        }
        is_new
    }

    /// The corruption found since the start. On a cluster member it includes what replication and archiving have found.
    pub(super) fn known_corruption(&self) -> Option<String> {
        let shards = self.shards().iter().filter(|shard| shard.has_others());
        for entry in shards.filter_map(|shard| self.wal().unreadable(shard.id)) {
            if self.log_damage(&describe_corruption(&entry.error)) {
                self.metrics().observed().local_damage();
            }
        }
        let served = self
            .damages()
            .summary()
            .map(|what| format!("{what}. What the archive has of it is read from there meanwhile"));
        served.or_else(|| self.former_corruption())
    }

    /// The corruption after which this node has rejoined its cluster.
    fn former_corruption(&self) -> Option<String> {
        let mut reason = self.damages().set_aside.lock();
        reason.as_ref()?;
        *reason = self.0.directory.lock().as_ref().and_then(DataDir::set_aside_reason);
        Some(format!(
            "it has rejoined after corruption ({}): check its disk, and move `{LOST}` to other storage",
            reason.as_ref()?
        ))
    }

    /// The health check `local_files`.
    pub(super) fn local_files_condition(&self) -> (Condition, String) {
        match self.known_corruption() {
            Some(what) => (Condition::Degraded, what),
            None => (Condition::Ok, "no read has met damage in local files".to_owned()),
        }
    }

    /// The error for a read that neither the local files nor the archive can serve. In a cluster, another node can.
    pub(super) fn unservable(&self, shard: &Shard, corruption: Error) -> Error {
        if shard.voters() <= 1 {
            return corruption;
        }
        Error::new(Code::Unavailable, format!("{}; ask another node", corruption.message))
    }

    /// Describes a failed read of the WAL, with the advice that suits this node.
    pub(super) fn describe_read_error(&self, error: &duramen_wal::Error) -> String {
        if self.0.membership.is_some() { describe_corruption(error) } else { super::unread(error) }
    }
}
