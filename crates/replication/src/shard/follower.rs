//! The follower's side of a replica: it accepts entries and snapshots from the leader, and notices when the leader is silent.

use std::time::Duration;

use bytes::Bytes;
use duramen_state::ShardState;
use duramen_types::{Index, Reader, Writer};
use duramen_wal::Keep;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::storage::{Snapshot, SnapshotMeta};
use tokio::time::Instant;

use super::network::{InstallSnapshot, read_append, write_append_response};
use super::raft::{ShardRaft, encode_vote, entry_id, log_id, stored_term, to_log};
use super::rejection::Rejection;
use super::sequencer::{has_lease, hold_time};
use super::{BEATS, Shard};
use crate::peers::Fence;

/// The shortest silence that counts as a lost leader or quorum in health checks, so that a short lease doesn't make them flap.
const MIN_CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

/// When a replica last had contact with its leader or its majority.
#[derive(Debug, Default)]
pub struct Contact {
    heard: Option<Instant>,
    /// Whether the Raft library's timer is enabled; `None` until it is first set.
    ticks: Option<bool>,
    /// When this replica last led with a lease.
    led: Option<Instant>,
    /// This and the next field hold the state at the previous heartbeat.
    was_leader: bool,
    was_cut_off: bool,
    /// The end of the synced entries, and the number of heartbeats for which it hasn't advanced although entries were waiting.
    stuck: (Index, u32),
}

impl Shard {
    /// Sends heartbeats if this replica leads, and otherwise enables the election timer if the leader is silent. Also tracks whether the
    /// replica is partitioned and whether its disk has stalled.
    ///
    /// The node calls this for all shards at once. The library's own timers would wake each shard a hundred times a second, so they run
    /// only while an election may be needed.
    pub async fn beat(&self) {
        let leads = self.is_leader();
        if leads {
            // If the group has stopped, the node exits anyway.
            let _ = self.raft.trigger().heartbeat().await;
        }
        let mut contact = self.contact.lock();
        let ticks = !leads && contact.heard.is_none_or(|heard| heard.elapsed() > self.lease);
        if contact.ticks.replace(ticks) != Some(ticks) {
            self.raft.runtime_config().tick(ticks);
        }
        if has_lease(&self.raft, self.lease) {
            contact.led = Some(Instant::now());
        }
        let is_cut_off = self.is_silent(&contact);
        if !std::mem::replace(&mut contact.was_cut_off, is_cut_off) && is_cut_off {
            // Fail waiting requests, so that their clients try another node.
            if let Some(unapplied) = self.unapplied.upgrade() {
                unapplied.abandon();
            }
            self.view.wake_all();
        }
        if !std::mem::replace(&mut contact.was_leader, leads) && leads {
            tracing::info!(shard = %self.id, term = self.term(), "this node leads the shard");
        }
        let log = self.wal.log_state(self.id);
        let is_stuck = log.flushed < log.end && log.flushed == contact.stuck.0;
        contact.stuck = (log.flushed, if is_stuck { contact.stuck.1.saturating_add(1) } else { 0 });
    }

    fn is_silent(&self, contact: &Contact) -> bool {
        contact.led.max(contact.heard).is_some_and(|last| last.elapsed() > hold_time(self.lease))
    }

    /// Whether this replica has neither led nor heard a leader for longer than an election takes.
    pub fn is_cut_off(&self) -> bool {
        self.has_others() && self.is_silent(&self.contact.lock()) && !has_lease(&self.raft, self.lease)
    }

    /// Whether this replica has heard from a majority as the leader, or from a leader as a follower, within two leases.
    pub fn has_recent_contact(&self) -> bool {
        let timeout = MIN_CONTACT_TIMEOUT.max(2 * self.lease);
        let contact = self.contact.lock();
        let is_within = |at: Option<Instant>, limit| at.is_some_and(|at: Instant| at.elapsed() < limit);
        // A leader that has just handed over has not heard from its successor yet.
        has_lease(&self.raft, timeout)
            || is_within(contact.heard, timeout)
            || is_within(contact.led, self.lease)
    }

    /// Whether a leader names an entry that differs from one that this replica has applied.
    ///
    /// A leader of an older term may do so with uncommitted entries. Any other leader must have every committed entry.
    fn is_contradicted_by(&self, request: &AppendEntriesRequest<ShardRaft>) -> bool {
        let named = request.prev_log_id.iter().chain(&request.leader_commit);
        let mut ids = named.chain(request.entries.iter().map(|entry| &entry.log_id)).map(entry_id);
        let state = self.view.state.read();
        let differs = ids.any(|id| state.term_at(id.index).is_some_and(|term| term != id.term));
        drop(state);
        differs && request.vote.leader_id.term >= stored_term(&self.wal, self.id)
    }

    /// Whether an entry has waited for the disk for two leases.
    pub fn is_stalled(&self) -> bool {
        self.contact.lock().stuck.1 >= 2 * BEATS
    }

    /// Handles `AppendEntries`. Rejects the request if the disk has no space for its entries.
    pub(super) async fn handle_append_entries(&self, body: &Bytes) -> Result<Bytes, Rejection> {
        let request = read_append(&mut Reader::new("entries of a leader", body), body)?;
        if self.tail_guard.is_suspect() {
            return Err(Rejection::SuspectTail);
        }
        if let Some(peers) = self.peers.as_ref().filter(|_| self.is_contradicted_by(&request)) {
            return Err(Rejection::Fenced(peers.fence(Fence::Contradicted { shard: self.id })));
        }
        // A leader's appends leave its whole reserve free. A follower with an equally full disk must be able to accept them.
        let has_batches = request.entries.iter().any(|entry| !to_log(entry).body().batches().is_empty());
        let keep = if has_batches { Keep::Half } else { Keep::Eighth };
        let _reservation = if request.entries.is_empty() {
            None
        } else {
            Some(self.room.reserve(&self.wal, body.len(), keep).await?)
        };
        let answer = self.raft.append_entries(request).await?;
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            self.contact.lock().heard = Some(Instant::now());
        }
        let mut out = Writer::new();
        write_append_response(&answer, &mut out);
        Ok(out.into_bytes().into())
    }

    /// Installs the leader's snapshot. `state` loads the snapshot's state from the archive.
    pub async fn go_on_from<F>(&self, body: &[u8], state: impl FnOnce(Index) -> F) -> Result<Bytes, String>
    where
        F: Future<Output = Result<ShardState, String>>,
    {
        if self.tail_guard.is_suspect() {
            return Err(Rejection::SuspectTail.to_string());
        }
        let mut reader = Reader::new("reference of a leader", body);
        let InstallSnapshot { vote, last, membership } =
            InstallSnapshot::read(&mut reader).map_err(|error| error.to_string())?;
        let state = state(last.index.next()).await?;
        if state.applied() != Some(last) {
            return Err(format!(
                "shard {}: the archive has another entry than the leader's log before {last}",
                self.id
            ));
        }
        // The archived state would replace the applied one, and with it the evidence.
        let applied = self.view.state.read().applied();
        let is_contradicted =
            applied.is_some_and(|own| state.term_at(own.index).is_some_and(|term| term != own.term));
        if let Some(peers) = self.peers.as_ref().filter(|_| is_contradicted) {
            return Err(peers.fence(Fence::Contradicted { shard: self.id }));
        }
        // A checkpoint that fails would stop the shard.
        let _reservation = self
            .room
            .reserve(&self.wal, state.encode().len(), Keep::Eighth)
            .await
            .map_err(|error| error.to_string())?;
        let meta = SnapshotMeta { last_log_id: Some(log_id(last)), last_membership: membership };
        let done =
            self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: Some(Box::new(state)) }).await;
        let vote = done.map_err(|error| error.to_string())?.vote;
        let mut out = Writer::new();
        out.short_bytes(&encode_vote(&vote));
        Ok(out.into_bytes().into())
    }
}
