//! Damage that reads meet in local files: told once each, counted, and shown by the node's health.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::Node;
use crate::api::{Code, Error};
use crate::shard::{Shard, describe_corruption};
use crate::status::Condition;

/// How many different damages are remembered; one file can have many.
const REMEMBERED: usize = 64;

/// The damages met since the process started.
#[derive(Debug, Default)]
pub(super) struct Damages(Mutex<BTreeSet<String>>);

impl Damages {
    /// Remembers a damage; whether it is a new one.
    fn add(&self, message: &str) -> bool {
        let mut met = self.0.lock();
        met.len() < REMEMBERED && met.insert(message.to_owned())
    }

    /// The first damage, and how many more there are.
    fn summary(&self) -> Option<String> {
        let met = self.0.lock();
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
        self.damages().summary()
    }

    /// The health check `local_files`.
    pub(super) fn local_files_condition(&self) -> (Condition, String) {
        match self.known_corruption() {
            Some(what) => (
                Condition::Degraded,
                format!("{what}. What the archive has of it is read from there meanwhile"),
            ),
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
