//! Rescues displaced entries. The WAL keeps an entry that is truncated from the Raft log, until its plain batches are committed again.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use duramen_state::{BatchOutcome, WindowState};
use duramen_types::{
    AppendItem, ControlOp, Entry, EntryBody, EntryId, Index, RescueOrigin, ShardId, StreamId, Term, WindowOp,
};
use duramen_wal::{Record, Wal};
use tokio::sync::oneshot;

use super::raft::io_error;
use super::{Job, Outcome, Shard, Waiter};

/// A step is retried after this time. Each step is idempotent.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The WAL records that mark the entries from `from` onwards as displaced, except those that stay in the history. They are written before
/// the truncation, so after a crash each entry is either in the Raft log or displaced.
pub fn displace(wal: &Wal, shard: ShardId, from: Index, stays: impl Fn(EntryId) -> bool) -> Vec<Record> {
    let log = wal.log_state(shard);
    let indexes = (from.max(log.first).get()..log.end.get()).map(Index::new);
    let ids = indexes.filter_map(|index| Some(EntryId { index, term: wal.term_of(shard, index)? }));
    ids.filter(|id| !stays(*id)).map(|id| Record::Displaced { shard, id }).collect()
}

impl Shard {
    /// Rescues this node's displaced entries, and then settles its provisional windows. The next call retries a failed step.
    pub async fn rescue(&self) -> io::Result<()> {
        // A replica outside the group would never apply what it commits. The leader makes it a learner first.
        if self.window.is_none() || (!self.is_member() && self.needs_rescue()) {
            return Ok(());
        }
        // Read the term first. Once a later term is applied, each entry of an earlier term is permanently either in the history or
        // displaced.
        let now = self.view.progress().term;
        let mut displaced = self.wal.displaced(self.id);
        displaced.sort_by_key(|id| (id.term, id.index));
        for id in displaced.into_iter().filter(|id| id.term < now) {
            if self.may_be_missed(id) {
                self.rescue_entry(id).await?;
            }
            // If a crash loses this, the next rescue is a duplicate.
            self.wal.note(vec![Record::Released { shard: self.id, id }]).map_err(io_error)?;
        }
        for term in self.unconcluded_windows(now) {
            if self.wal.is_incomplete(self.id, term) {
                self.conclude_window(WindowOp::GiveUp(term)).await?;
                tracing::warn!(
                    shard = %self.id, %term,
                    "the WAL may have lost `local` records of this term, and the remaining records \
                     were rescued; see `duramenctl cluster rescued`"
                );
                continue;
            }
            self.conclude_window(WindowOp::Settle(term)).await?;
            tracing::info!(shard = %self.id, %term, "all records that this node acknowledged provisionally \
                are accounted for; see `duramenctl cluster rescued`");
        }
        Ok(())
    }

    /// Whether [`Self::rescue`] has something to commit.
    pub fn needs_rescue(&self) -> bool {
        let now = self.view.progress().term;
        !self.unconcluded_windows(now).is_empty()
            || self.wal.displaced(self.id).into_iter().any(|id| id.term < now && self.may_be_missed(id))
    }

    /// The terms before `now` whose window this node must still settle or give up.
    fn unconcluded_windows(&self, now: Term) -> Vec<Term> {
        let Some(own) = self.window.as_ref().map(|window| window.scope) else { return Vec::new() };
        let state = self.view.state.read();
        let unconcluded = state.windows().range(..now).filter(|(term, window)| {
            let is_own = window.scope.cluster == own.cluster && window.scope.node == own.node;
            is_own
                && match window.state {
                    WindowState::Open => true,
                    WindowState::GivenUp => !self.wal.is_incomplete(self.id, **term),
                    WindowState::Settled => false,
                }
        });
        unconcluded.map(|(term, _)| *term).collect()
    }

    /// Settles or gives up the provisional window of an earlier term.
    pub async fn conclude_window(&self, op: WindowOp) -> io::Result<()> {
        self.applied(|waiting| Job::Control(ControlOp::Window(op), waiting)).await.map(drop)
    }

    /// Whether the history lacks the entry although it may have been acknowledged.
    fn may_be_missed(&self, id: EntryId) -> bool {
        let state = self.view.state.read();
        state.term_at(id.index) != Some(id.term)
            && state.windows().get(&id.term).is_some_and(|window| window.state != WindowState::Settled)
    }

    async fn rescue_entry(&self, id: EntryId) -> io::Result<()> {
        let payload = match self.wal.displaced_entry(self.id, id) {
            // Waiting would rescue nothing, and would keep this segment and all later ones forever.
            Err(duramen_wal::Error::Corrupt { .. }) => {
                return self.wal.record_incomplete(&[(self.id, id.term)]).map_err(io_error);
            }
            payload => payload.map_err(io_error)?,
        };
        let entry = Entry::decode(payload).map_err(io_error)?;
        // A displaced rescue entry is repeated by the node that still has the original.
        let EntryBody::Append(_) = entry.body() else { return Ok(()) };
        let mut streams: BTreeMap<StreamId, Vec<AppendItem>> = BTreeMap::new();
        for (header, batch) in entry.batches().filter(|(header, _)| header.is_plain()) {
            streams.entry(header.stream).or_default().push(AppendItem { header: header.clone(), batch });
        }
        let origin = RescueOrigin { term: id.term, index: id.index };
        for (stream, items) in streams {
            let outcome = self.applied(|waiting| Job::Rescue(origin, items, waiting)).await?;
            if let Some(BatchOutcome::Rejected(_)) = outcome.applied.batches.first() {
                tracing::warn!(shard = %self.id, %stream, entry = %id, "dropped displaced records because \
                    their stream was deleted");
            }
        }
        Ok(())
    }

    pub(super) async fn applied(&self, job: impl FnOnce(Waiter) -> Job) -> io::Result<Outcome> {
        let (sender, outcome) = oneshot::channel();
        self.submit(job(Waiter::for_outcome(sender)));
        let outcome = tokio::time::timeout(STEP_TIMEOUT, outcome).await.ok().and_then(Result::ok);
        outcome.ok_or_else(|| io::Error::other("no response from the shard's leader"))?.map_err(io_error)
    }
}
