//! Whether this node may take part in its cluster, and whether it should lead, by what the others say.
//!
//! A node only ever judges itself. It compares with what it has now, so a greeting that comes late accuses nobody wrongly.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use duramen_api::{self as api, Code, Error};
use duramen_replication::peers::{AWAY_AFTER, Fence, Greeting, Known, REPLACE_ADVICE, shown};
use duramen_replication::shard::{Shard, describe_corruption};
use duramen_types::{ClusterId, HybridTime, ShardId};

use super::{Membership, Node};

/// Seconds by which a clock may differ from those of a majority.
const LARGEST_LEAD: f64 = 0.25;

#[derive(Debug, Default)]
pub(super) struct Standing {
    /// By node: see [`lead_of_clock`].
    pub(super) clocks: BTreeMap<u64, f64>,
    /// Whether a node had the same history of a shard when that could last be compared.
    agrees: BTreeMap<(ShardId, u64), bool>,
    /// Shards whose history here no majority confirms, each with a voter that has another one.
    disputed: BTreeMap<ShardId, u64>,
    /// Another cluster that looks for one of its nodes at this one's address, and until which uptime that counts.
    missed: Option<(ClusterId, Duration)>,
    /// The uptime when an entry had last waited for the disk for too long.
    pub(super) stalled: Option<Duration>,
    /// In the last round of greetings, the leader of shard 0 said that this node was removed.
    pub(super) is_removed: bool,
    pub(super) is_stopping: bool,
    pub(super) was_unfit: bool,
}

impl Standing {
    /// A node that is missed from its start on was wiped: that stays true when those who miss it go down.
    pub(super) fn note_missed(&mut self, by: ClusterId, uptime: Duration) {
        let until = if uptime < AWAY_AFTER { Duration::MAX } else { uptime + AWAY_AFTER };
        self.missed = Some((by, self.missed.map_or(until, |(_, before)| before.max(until))));
    }

    pub(super) fn check_agreed(&self, shard: &Shard) -> api::Result<()> {
        let Some(other) = self.disputed.get(&shard.id) else { return Ok(()) };
        let what = format!("node {} has another history of shard {} than this one", shown(*other), shard.id);
        Err(Error::new(
            Code::Unavailable,
            format!("{what}: start the nodes that are away, so that a majority decides"),
        ))
    }
}

/// Seconds by which this clock is ahead at least, or behind if negative: another one showed `theirs` at some moment `during`.
pub(super) fn lead_of_clock(during: Range<HybridTime>, theirs: HybridTime) -> f64 {
    during.start.since(theirs).as_secs_f64() - theirs.since(during.end).as_secs_f64()
}

impl Node {
    /// Bars this node if it lacks entries that it once had: its vote could elect a leader that lacks them too.
    pub(super) fn check_up_to_date(&self, membership: &Membership, other: &Greeting) -> Result<(), String> {
        let of_me = other.known.iter().filter(|known| known.replica == membership.peers.me.replica);
        if of_me.clone().any(Known::is_excluded) {
            return Err(membership.peers.fence(Fence::Excluded));
        }
        // A node that was ignored then knows of the lost entries when it returns. Leaving the cluster would not bring them back.
        if membership.tail.has_accepted_loss() {
            return Ok(());
        }
        for (shard, kept) in self.shards().iter().zip(of_me.flat_map(|known| &known.kept)) {
            let end = self.wal().log_state(shard.id).end.max(shard.view.progress().end).get();
            if end < *kept {
                // A sole voter commits alone, so it may have acknowledged records that its former peers never saw.
                if self.shards().iter().any(|shard| shard.voters() == 1 && shard.is_leader()) {
                    return Err(membership.peers.fence(Fence::Contradicted { shard: shard.id }));
                }
                let fence = Fence::MissingEntries {
                    shard: shard.id,
                    end,
                    reached: *kept,
                    witness: shown(other.replica),
                };
                return Err(membership.peers.fence(fence));
            }
        }
        Ok(())
    }

    /// A node with this one's number has answered: of a directory and its copy, the one that started later is barred.
    pub(super) fn check_original(
        &self,
        membership: &Membership,
        twin: &Greeting,
        at: &str,
    ) -> Result<(), String> {
        if twin.process == membership.peers.me.process {
            return Ok(());
        }
        let fence = Fence::CopiedDirectory { address: at.to_owned() };
        Err(if twin.uptime > self.uptime() {
            membership.peers.fence(fence)
        } else {
            format!(
                "the node at {at} has the same number, so its data directory is a copy of this one: stop it"
            )
        })
    }

    /// Refuses a second log where a cluster's node was: a wiped founder starts one, if it has no archive to stop it.
    pub(super) fn check_not_missed(&self, membership: &Membership) -> Result<(), String> {
        let missed = membership.standing.lock().missed.filter(|(_, until)| self.uptime() < *until);
        match missed.filter(|_| !self.has_archive() && self.shard(ShardId::META).voters() == 1) {
            Some((cluster, _)) => Err(format!(
                "cluster {cluster} expects one of its nodes at this node's address. {REPLACE_ADVICE}"
            )),
            None => Ok(()),
        }
    }

    /// Bars this node if a majority has another history of a shard.
    pub(super) fn compare_histories(&self, membership: &Membership, other: &Greeting) {
        for (shard, report) in self.shards().iter().zip(&other.reports) {
            let (agrees, voters) = (shard.agrees(report), shard.members().voters);
            let mut standing = membership.standing.lock();
            standing.agrees.extend(agrees.map(|agrees| ((shard.id, other.replica), agrees)));
            let [same, different] = [true, false].map(|verdict| {
                let says = |voter: &u64| standing.agrees.get(&(shard.id, *voter)) == Some(&verdict);
                voters.iter().copied().filter(says).collect::<Vec<_>>()
            });
            if different.len() > voters.len() / 2 {
                membership.peers.fence(Fence::Contradicted { shard: shard.id });
            }
            match different.first().filter(|_| same.len() < voters.len() / 2) {
                Some(other) => standing.disputed.insert(shard.id, *other),
                None => standing.disputed.remove(&shard.id),
            };
        }
    }

    /// Seconds by which this node's clock is ahead of those of a majority, or behind if negative, where that is too far.
    pub(in crate::node) fn clock_error(&self) -> Option<f64> {
        let membership = self.0.membership.as_ref()?;
        let voters = self.shard(ShardId::META).members().voters;
        let clocks = membership.standing.lock().clocks.clone();
        // A voter that is away counts as agreeing, as this node does.
        let lead = |voter: &u64| {
            clocks.get(voter).copied().filter(|_| !membership.peers.is_silent(*voter, AWAY_AFTER))
        };
        let mut leads: Vec<f64> = voters.iter().map(|voter| lead(voter).unwrap_or_default()).collect();
        leads.sort_by(f64::total_cmp);
        let (low, high) = (*leads.get(leads.len().checked_sub(1)? / 2)?, *leads.get(leads.len() / 2)?);
        (low > LARGEST_LEAD).then_some(low).or((high < -LARGEST_LEAD).then_some(high))
    }

    /// Describes a voter's clock that differs from this node's, while another voter is unreachable and can't tell which is right.
    pub(in crate::node) fn clock_disagreement(&self) -> Option<String> {
        let membership = self.0.membership.as_ref()?;
        let mut others = self.shard(ShardId::META).members().voters;
        others.remove(&membership.peers.me.replica);
        let (silent, responding): (Vec<u64>, Vec<u64>) =
            others.iter().partition(|voter| membership.peers.is_silent(**voter, AWAY_AFTER));
        let standing = membership.standing.lock();
        let mut leads = responding.iter().filter_map(|voter| Some((voter, *standing.clocks.get(voter)?)));
        let (other, lead) = leads.find(|(_, lead)| !silent.is_empty() && lead.abs() > 2.0 * LARGEST_LEAD)?;
        let (ahead, behind) =
            if lead > 0.0 { (self.number(), shown(*other)) } else { (shown(*other), self.number()) };
        Some(format!(
            "the clock of node {ahead} is {:.1} s ahead of that of node {behind}, and another node is unreachable. Records may get \
             wrong times: check the time synchronisation of both nodes",
            lead.abs()
        ))
    }

    /// What is wrong with an entry of the shard that this node can't read, and that the archive doesn't have either.
    pub(super) fn unarchived_corruption(&self, shard: &Shard) -> Option<String> {
        let entry = self.wal().unreadable(shard.id)?;
        (entry.id.index >= *shard.archived.borrow()).then(|| describe_corruption(&entry.error))
    }

    /// Why this node should leave the leading to others, and what to do about it.
    pub(in crate::node) fn unfit(&self) -> Option<String> {
        let membership = self.0.membership.as_ref()?;
        if membership.standing.lock().is_removed {
            return Some("it was taken off the cluster: stop it".to_owned());
        }
        if let Some(trouble) = membership.tail.trouble() {
            return Some(trouble);
        }
        if let Some(corruption) = self.shards().iter().find_map(|shard| self.unarchived_corruption(shard)) {
            let remedy = if self.has_archive() {
                "It leads again once another node has archived the entry"
            } else {
                "There is no archive: replace the node (runbook, \"Cluster node replaced\")"
            };
            return Some(format!("its WAL is corrupt: {corruption}. {remedy}"));
        }
        if let Err(reason) = self.check_not_missed(membership) {
            return Some(reason);
        }
        if let Some(lead) = self.clock_error() {
            let side = if lead > 0.0 { "ahead of" } else { "behind" };
            return Some(format!(
                "its clock is {:.1} s {side} the others: check its time synchronisation",
                lead.abs()
            ));
        }
        if let Some(node) = membership.reach.lock().broken_link(self.uptime()) {
            return Some(format!(
                "it doesn't reach node {node}, and others do: check the network between the two"
            ));
        }
        if self.0.archive.as_ref().is_some_and(crate::archive::ArchiveTask::fails_to_open) {
            return Some("it can't open the archive: see `duramenctl archive status` there".to_owned());
        }
        // The first takes a fresh look at the disk.
        let is_full =
            self.wal().shortage() > 0 && self.wal().check_space().is_err_and(|error| error.is_disk_full());
        let standing = membership.standing.lock();
        let reasons = [
            (is_full, "its disk is full: free some space"),
            (
                standing.stalled.is_some_and(|at| self.uptime() < at + AWAY_AFTER),
                "its disk stalls: check the volume",
            ),
            (standing.is_stopping, "it is stopping"),
        ];
        reasons.into_iter().find(|(holds, _)| *holds).map(|(_, reason)| reason.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_makes_no_clock_look_wrong() {
        let at = |seconds: u64| HybridTime::from_micros(seconds * 1_000_000);
        let leads = [8, 10, 13, 15, 16].map(|theirs| lead_of_clock(at(10)..at(15), at(theirs)));
        assert_eq!(leads, [2.0, 0.0, 0.0, 0.0, -1.0]);
    }
}
