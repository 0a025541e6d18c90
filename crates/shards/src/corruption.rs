//! Corruption found in local files: each finding is logged once, counted, and shown by the health check.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_api::status::Condition;
use duramen_api::{Code, Error};
use duramen_replication::shard::{Shard, describe_corruption};
use duramen_wal::datadir::{DataDir, LOST};
use parking_lot::Mutex;

use crate::errors::describe_wal_error;
use crate::local::LocalNode;

/// How many different findings are kept; one file can have many.
const MAX_FINDINGS: usize = 64;

/// The corruption found since the process started.
#[derive(Debug)]
pub struct Corruption {
    local: Arc<LocalNode>,
    /// The node has a peer port, so it repairs itself by rejoining.
    has_peers: bool,
    findings: Mutex<BTreeSet<String>>,
    /// Why the node's former files are in `.lost`, until an operator has moved that folder.
    set_aside: Mutex<Option<String>>,
}

impl Corruption {
    pub fn new(local: Arc<LocalNode>, has_peers: bool) -> Self {
        let set_aside = Mutex::new(local.directory.lock().as_ref().and_then(DataDir::set_aside_reason));
        Self { local, has_peers, findings: Mutex::default(), set_aside }
    }

    /// Keeps a finding. Returns whether it is new.
    fn add(&self, message: &str) -> bool {
        let mut findings = self.findings.lock();
        findings.len() < MAX_FINDINGS && findings.insert(message.to_owned())
    }

    /// The first finding, and how many more there are.
    fn summary(&self) -> Option<String> {
        let findings = self.findings.lock();
        let more =
            if findings.len() > 1 { format!(" (and {} more)", findings.len() - 1) } else { String::new() };
        Some(format!("{}{more}", findings.first()?))
    }

    /// Records that a read found a corrupt local file, which the error names.
    pub fn record(&self, error: &Error) {
        self.local.metrics.observed().local_damage();
        self.log_once(&error.message);
    }

    /// Returns whether the finding is new.
    fn log_once(&self, message: &str) -> bool {
        let is_new = self.add(message);
        if is_new {
            tracing::error!(error = %message, "a local file is corrupt; its archived records are read from \
                the archive, and reads of its other records fail");
        }
        is_new
    }

    /// The corruption found since the start. On a cluster member it includes what replication and archiving have found.
    pub(crate) fn describe(&self) -> Option<String> {
        let shards = self.local.shards.replicas().iter().filter(|shard| shard.has_peers());
        for entry in shards.filter_map(|shard| self.local.wal.unreadable(shard.id)) {
            if self.log_once(&describe_corruption(&entry.error)) {
                self.local.metrics.observed().local_damage();
            }
        }
        let served = self.summary().map(|what| {
            format!("{what}. The affected records are read from the archive if they are archived")
        });
        served.or_else(|| self.former_corruption())
    }

    /// The corruption after which this node has rejoined its cluster.
    fn former_corruption(&self) -> Option<String> {
        let mut reason = self.set_aside.lock();
        reason.as_ref()?;
        *reason = self.local.directory.lock().as_ref().and_then(DataDir::set_aside_reason);
        Some(format!(
            "the node rejoined its cluster after corruption ({}); check its disk, and move `{LOST}` to other storage",
            reason.as_ref()?
        ))
    }

    /// The health check `local_files`.
    pub fn condition(&self) -> (Condition, String) {
        match self.describe() {
            Some(what) => (Condition::Degraded, what),
            None => (
                Condition::Ok,
                "no read has found corruption in local files since the node started".to_owned(),
            ),
        }
    }

    /// The error for a read that neither the local files nor the archive can serve. In a cluster, another node can.
    pub fn unservable(&self, shard: &Shard, corruption: Error) -> Error {
        if shard.voters() <= 1 {
            return corruption;
        }
        Error::new(Code::Unavailable, format!("{}; use another node", corruption.message))
    }

    /// Describes a failed read of the WAL, with the advice that suits this node.
    pub fn describe_read_error(&self, error: &duramen_wal::Error) -> String {
        if self.has_peers { describe_corruption(error) } else { describe_wal_error(error) }
    }
}
