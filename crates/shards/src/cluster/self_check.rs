//! Whether this node may take part in its cluster, and whether it should lead, judged by the status of its peers.
//!
//! A node only ever judges itself. It compares with its current state, so a delayed status accuses nobody wrongly. The rules
//! themselves are pure functions in [`rules`].

mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{self as api, Code, Error};
use duramen_replication::peers::{
    Fence, KnownPeer, PeerStatus, Peers, REPLACE_ADVICE, ReplicaId, UNREACHABLE_AFTER,
};
use duramen_replication::shard::{Shard, describe_corruption};
use duramen_types::{ClusterId, HybridTime, Index};
use parking_lot::Mutex;

use self::rules::{Histories, MAX_CLOCK_LEAD};
use super::reachability::Reachability;
use super::rejection::Rejection;
use super::tail_recovery::TailRecovery;
use crate::local::LocalNode;

#[derive(Debug)]
pub(super) struct SelfCheck {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    tail: Arc<TailRecovery>,
    reach: Mutex<Reachability>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By node: see [`rules::clock_lead`].
    clocks: BTreeMap<ReplicaId, f64>,
    histories: Histories,
    /// Another cluster that expects one of its nodes at this node's address, and the uptime until which that counts.
    missed: Option<(ClusterId, Duration)>,
    /// The uptime when an entry had last waited too long for the disk.
    stalled: Option<Duration>,
    /// The leader of shard 0 has said that this node was removed, and no leader has accepted this node since.
    is_removed: bool,
    is_stopping: bool,
}

impl SelfCheck {
    pub(super) fn new(local: Arc<LocalNode>, peers: Arc<Peers>, tail: Arc<TailRecovery>) -> Self {
        Self { local, peers, tail, reach: Mutex::default(), state: Mutex::default() }
    }

    /// Records that another cluster has addressed this node as one of its own.
    ///
    /// If that happens right after the start, the node was wiped, which stays true when those peers go down.
    pub(super) fn record_missed(&self, by: ClusterId) {
        let uptime = self.local.uptime();
        let until = if uptime < UNREACHABLE_AFTER { Duration::MAX } else { uptime + UNREACHABLE_AFTER };
        let missed = &mut self.state.lock().missed;
        *missed = Some((by, missed.map_or(until, |(_, before)| before.max(until))));
    }

    /// Records the wall clock that a peer read at some moment `during` a request.
    pub(super) fn record_clock(&self, node: ReplicaId, during: Range<HybridTime>, theirs: HybridTime) {
        self.state.lock().clocks.insert(node, rules::clock_lead(during, theirs));
    }

    /// Records a status exchange. `responses` has each node that responded, with the nodes that it reaches.
    pub(super) fn record_responses(&self, responses: &BTreeMap<ReplicaId, Vec<ReplicaId>>) {
        let mut others = self.local.shards.replica_holders();
        others.remove(&self.peers.id());
        self.reach.lock().record_exchange(responses, &others, self.local.uptime());
    }

    /// See [`Reachability::broken_links`].
    pub(super) fn broken_links(&self) -> BTreeSet<ReplicaId> {
        self.reach.lock().broken_links(self.local.uptime())
    }

    /// The nodes that responded in the last status exchange.
    pub(super) fn responded(&self) -> Vec<ReplicaId> {
        self.reach.lock().responded.clone()
    }

    /// Records that the disk stalls now. Returns the uptime of the previous stall.
    pub(super) fn record_stall(&self) -> Option<Duration> {
        self.state.lock().stalled.replace(self.local.uptime())
    }

    pub(super) fn set_removed(&self, is_removed: bool) {
        self.state.lock().is_removed = is_removed;
    }

    pub(super) fn set_stopping(&self) {
        self.state.lock().is_stopping = true;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.state.lock().is_stopping
    }

    /// Rejects writes to a shard while a voter has another history, and no majority confirms this node's.
    pub(super) fn check_agreed(&self, shard: &Shard) -> api::Result<()> {
        let Some(other) = self.state.lock().histories.disputed_by(shard.id) else { return Ok(()) };
        let what = format!("node {other} and this node have conflicting histories of shard {}", shard.id);
        Err(Error::new(
            Code::Unavailable,
            format!("{what}; start the unreachable nodes, so that a majority can decide"),
        ))
    }

    /// Rejects requests to a replica that receives no entries, or whose history is not the cluster's.
    pub(super) fn check_takes_part(&self, shard: &Shard) -> api::Result<()> {
        let unavailable = |reason: String| Error::new(Code::Unavailable, reason);
        if let Some(reason) = self.peers.barred.get() {
            return Err(unavailable(reason.clone()));
        }
        self.check_not_missed()?;
        self.check_not_removed()?;
        match shard.tail_guard.is_suspect().then(|| self.tail.problem()).flatten() {
            Some(problem) => Err(unavailable(format!("node {}: {problem}", self.local.number()))),
            None => Ok(()),
        }
    }

    pub(super) fn check_not_removed(&self) -> api::Result<()> {
        if !self.state.lock().is_removed {
            return Ok(());
        }
        let message = format!("node {} was removed from the cluster; use another node", self.local.number());
        Err(Error::new(Code::Unavailable, message))
    }

    /// Fences this node if it lacks entries that it once had: its vote could elect a leader that lacks them too.
    pub(super) fn check_up_to_date(&self, other: &PeerStatus) -> Result<(), Rejection> {
        let of_me = other.known.iter().filter(|known| known.id() == self.peers.id());
        if of_me.clone().any(KnownPeer::is_excluded) {
            return Err(self.fence(Fence::Excluded));
        }
        // A node that was ignored by `accept-tail-loss` still knows of the lost entries. Leaving the cluster would not bring them back.
        if self.tail.has_accepted_loss() {
            return Ok(());
        }
        for (shard, kept) in of_me.flat_map(|known| self.local.shards.paired_with(&known.kept)) {
            let end = self.local.wal.log_state(shard.id).end.max(shard.view.progress().end);
            let leads_alone =
                || self.local.shards.replicas().iter().any(|shard| shard.voters() == 1 && shard.is_leader());
            if let Some(fence) = rules::rollback(shard.id, end, Index::new(*kept), other.id(), leads_alone) {
                return Err(self.fence(fence));
            }
        }
        Ok(())
    }

    /// Handles a node with this node's id. Of a directory and its copy, the one that started later is fenced.
    pub(super) fn check_original(&self, twin: &PeerStatus, at: &str) -> Result<(), Rejection> {
        if twin.process == self.peers.me.process {
            return Ok(());
        }
        let fence = Fence::CopiedDirectory { address: at.to_owned() };
        Err(if twin.uptime > self.local.uptime() {
            self.fence(fence)
        } else {
            Rejection::Copy(at.to_owned())
        })
    }

    fn fence(&self, fence: Fence) -> Rejection {
        Rejection::Fenced(self.peers.fence(fence))
    }

    /// Rejects requests if this node has started a new log at a member's address. A wiped bootstrap node does that if no archive stops it.
    pub(super) fn check_not_missed(&self) -> api::Result<()> {
        let missed = self.state.lock().missed.filter(|(_, until)| self.local.uptime() < *until);
        match missed {
            Some((cluster, _)) if !self.local.has_archive() && self.local.shards.meta().voters() == 1 => {
                Err(Error::new(
                    Code::Unavailable,
                    format!(
                        "cluster {cluster} expects one of its nodes at this node's address. {REPLACE_ADVICE}"
                    ),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Fences this node if a majority has another history of a shard.
    pub(super) fn compare_histories(&self, other: &PeerStatus) {
        for (shard, report) in self.local.shards.paired_with(&other.reports) {
            let agrees = shard.agrees(report);
            let voters = shard.replica_set().voters;
            if let Some(fence) = self.state.lock().histories.record(shard.id, other.id(), agrees, &voters) {
                self.peers.fence(fence);
            }
        }
    }

    /// Seconds by which this node's clock is ahead of those of a majority, or behind if negative, if that exceeds the limit.
    pub(super) fn clock_error(&self) -> Option<f64> {
        let voters = self.local.shards.voting_members();
        let clocks = self.state.lock().clocks.clone();
        // An unreachable voter counts as agreeing, and so does this node.
        let lead = |voter: &ReplicaId| {
            let lead = *clocks.get(voter)?;
            (!self.peers.is_silent_for(*voter, UNREACHABLE_AFTER)).then_some(lead)
        };
        rules::clock_error(voters.iter().map(|voter| lead(voter).unwrap_or_default()).collect())
    }

    /// Describes a voter's clock that differs from this node's, while another voter is unreachable and can't tell which is right.
    pub(super) fn clock_disagreement(&self) -> Option<String> {
        let mut others = self.local.shards.voting_members();
        others.remove(&self.peers.id());
        let (silent, responding): (Vec<ReplicaId>, Vec<ReplicaId>) =
            others.iter().partition(|voter| self.peers.is_silent_for(**voter, UNREACHABLE_AFTER));
        let state = self.state.lock();
        let mut leads = responding.iter().filter_map(|voter| Some((voter, *state.clocks.get(voter)?)));
        let (other, lead) =
            leads.find(|(_, lead)| !silent.is_empty() && lead.abs() > 2.0 * MAX_CLOCK_LEAD)?;
        let (ahead, behind) = if lead > 0.0 {
            (self.local.number(), other.number())
        } else {
            (other.number(), self.local.number())
        };
        Some(format!(
            "the clock of node {ahead} is {:.1} s ahead of the clock of node {behind}, and another node is \
             unreachable. Records may get wrong times; check the time synchronisation of both nodes",
            lead.abs()
        ))
    }

    /// What is wrong with an entry of the shard that this node can't read, and that the archive doesn't have either.
    pub(super) fn unarchived_corruption(&self, shard: &Shard) -> Option<String> {
        let entry = self.local.wal.unreadable(shard.id)?;
        (entry.id.index >= *shard.archived.borrow()).then(|| describe_corruption(&entry.error))
    }

    pub(super) fn is_disk_full(&self) -> bool {
        // Call `shortage` first: it measures the free space again, and `check_space` only reads the last measurement.
        self.local.wal.shortage() > 0 && self.local.wal.check_space().is_err_and(|error| error.is_disk_full())
    }

    /// Why this node should lead no shard, and what to do about it.
    pub(super) fn ineligibility(&self) -> Option<String> {
        if self.state.lock().is_removed {
            return Some("it was removed from the cluster; stop it".to_owned());
        }
        if let Some(problem) = self.tail.problem() {
            return Some(problem);
        }
        if let Some(corruption) =
            self.local.shards.serving_replicas().find_map(|shard| self.unarchived_corruption(shard))
        {
            let remedy = if self.local.has_archive() {
                "It can lead again once another node has archived the entry"
            } else {
                "There is no archive to read the entry from, so replace the node (runbook, \"Cluster node replaced\")"
            };
            return Some(format!("its WAL is corrupt: {corruption}. {remedy}"));
        }
        if let Err(error) = self.check_not_missed() {
            return Some(error.message);
        }
        if let Some(lead) = self.clock_error() {
            let side = if lead > 0.0 { "ahead of" } else { "behind" };
            return Some(format!(
                "its clock is {:.1} s {side} the other nodes; check its time synchronisation",
                lead.abs()
            ));
        }
        // A link to a learner matters only to the leader of shard 0, which hands over just that shard.
        let shares_a_shard = |node: &ReplicaId| {
            self.local.shards.serving_replicas().any(|shard| shard.replica_set().voters.contains(node))
        };
        if let Some(node) = self.broken_links().into_iter().find(shares_a_shard) {
            return Some(format!(
                "it cannot reach node {node}, although other nodes can; check the network between the two nodes"
            ));
        }
        if self.local.archive.as_ref().is_some_and(crate::archiving::ArchiveTask::fails_to_open) {
            return Some(
                "it cannot open the archive; run `duramenctl archive status` against that node".to_owned(),
            );
        }
        let is_full = self.is_disk_full();
        let state = self.state.lock();
        let reasons = [
            (is_full, "its disk is full; free some space"),
            (
                state.stalled.is_some_and(|at| self.local.uptime() < at + UNREACHABLE_AFTER),
                "its disk is stalling; check the volume",
            ),
            (state.is_stopping, "it is shutting down"),
        ];
        reasons.into_iter().find(|(holds, _)| *holds).map(|(_, reason)| reason.to_owned())
    }
}
