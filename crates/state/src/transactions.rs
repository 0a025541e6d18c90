//! The part of a shard's state that Kafka transactions need (ADR 50).
//!
//! A shard has two roles. As a coordinator, it stores the [`Decisions`] of the ids that hash to it, and the [`Links`] that their commits
//! have made. As a participant, it stores its [`OpenTransactions`], the aborted ranges of its streams, and the
//! [`LateCommits`] of its deleted streams.

mod commit_history;
mod decisions;
mod late_commits;
mod links;
mod open;
mod settlement;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_types::kafka::GroupId;
use duramen_types::transaction::{Aborted, AbortedRange, BatchRole, Cause, Marker, Step, Ticket};
use duramen_types::{
    BatchHeader, CursorName, DecodeError, FeatureLevel, HybridTime, Offset, Reader, RestoreMode, RestoreSpec,
    StreamId, StreamName, Term, Writer,
};

pub(crate) use self::commit_history::CommitHistory;
pub use self::decisions::{Decisions, LastDecision, Verdict};
use self::late_commits::LateCommit;
pub use self::late_commits::LateCommits;
pub use self::links::{Links, Participant};
pub use self::open::{OpenTransaction, OpenTransactions};
use self::open::{PendingCursor, Writes};
pub use self::settlement::Settlement;
use crate::excerpt::items_of;
use crate::{BatchOutcome, Cursor, Rejection, Selection, ShardState, Stream};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transactions {
    pub decisions: Decisions,
    pub links: Links,
    pub open: OpenTransactions,
    /// Readers keep a reference, so a change copies it.
    pub aborted: BTreeMap<StreamId, Arc<Aborted>>,
    pub late_commits: LateCommits,
    /// The groups of this shard that a rollback may include, each with the topic of the rollback's root.
    pub blocked_groups: BTreeMap<GroupId, StreamName>,
    /// Only a settled state has these: the last stable offsets from before undecided transactions were aborted.
    pub first_undecided: BTreeMap<StreamId, Offset>,
}

impl Transactions {
    /// Appends a batch, which need not belong to a transaction.
    pub(crate) fn append(
        &mut self,
        stream: &mut Stream,
        time: HybridTime,
        batch: &BatchHeader,
    ) -> BatchOutcome {
        let base = stream.next;
        match batch.transaction.as_deref() {
            None => {
                // An abort would hide it, if it came between two batches of the transaction.
                let is_open = batch.producer.is_some_and(|producer| self.open.has_producer(producer.id));
                stream.append(time, batch, if is_open { Err(Rejection::StaleCoordinator) } else { Ok(()) })
            }
            Some(BatchRole::Write(ticket)) => {
                let outcome = stream.append(time, batch, self.open.check(ticket, time));
                if stream.next > base {
                    self.open.add_records(ticket, time, batch.stream, base..stream.next);
                }
                outcome
            }
            Some(BatchRole::Page(page)) => {
                let aborted = self.aborted.get_mut(&batch.stream);
                if !aborted.is_some_and(|aborted| Arc::make_mut(aborted).add_page(page, base)) {
                    return BatchOutcome::Rejected(Rejection::StaleCoordinator);
                }
                stream.accept(time, batch);
                BatchOutcome::Appended { base }
            }
        }
    }

    /// Forgets a deleted stream. Its open transactions may still commit.
    pub(crate) fn forget(&mut self, id: StreamId) {
        self.aborted.remove(&id);
    }

    /// Describes the `copy` that a restore swaps in. `aborted` comes from its job.
    pub(crate) fn swap_in(&mut self, copy: StreamId, spec: &RestoreSpec, mut aborted: Option<Arc<Aborted>>) {
        if let Some(live) = spec.live
            && spec.mode == RestoreMode::Untrim
        {
            aborted = self.aborted.remove(&live);
            self.open.move_stream(live, copy);
        }
        spec.live.into_iter().for_each(|live| self.forget(live));
        self.aborted.extend(aborted.map(|aborted| (copy, aborted)));
    }

    pub(crate) fn excerpt(&self, selection: &Selection, streams: &BTreeSet<StreamId>) -> Self {
        let mut excerpt = Self {
            open: self.open.excerpt(streams),
            late_commits: self.late_commits.excerpt(),
            ..Self::default()
        };
        match selection {
            Selection::Transactions(tenant) => excerpt.decisions = self.decisions.excerpt(tenant.as_ref()),
            Selection::Links(tenant) => excerpt.links = self.links.excerpt(tenant),
            _ => excerpt.aborted = items_of(&self.aborted, streams),
        }
        excerpt
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        self.decisions.encode(out);
        self.links.encode(out);
        self.open.encode(out);
        out.list(&self.aborted, |out, (stream, aborted)| aborted.encode(out.u64(stream.get())));
        self.late_commits.encode(out);
        out.list(&self.blocked_groups, |out, (group, root)| group.encode(out).text(root.as_str()));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            decisions: Decisions::decode(reader)?,
            links: Links::decode(reader)?,
            open: OpenTransactions::decode(reader)?,
            aborted: reader
                .sorted(|reader| Ok((StreamId::new(reader.u64()?), Arc::new(Aborted::decode(reader)?))))?,
            late_commits: LateCommits::decode(reader)?,
            blocked_groups: reader.sorted(|reader| Ok((GroupId::decode(reader)?, reader.parsed()?)))?,
            first_undecided: BTreeMap::new(),
        })
    }
}

pub(crate) fn apply(
    state: &mut ShardState,
    entry_term: Term,
    time: HybridTime,
    step: &Step,
) -> Result<(), Rejection> {
    let own = &mut state.transactions;
    match step {
        Step::Decide { term, .. } if *term != entry_term => return Err(Rejection::StaleCoordinator),
        Step::Decide { decision, .. } => {
            own.decisions.decide(decision, time)?;
            if decision.cause == Cause::Commit {
                own.links.add(&decision.id.tenant, &decision.footprint, time);
            }
            if state.level >= FeatureLevel::COMMIT_HISTORY {
                state.commit_history.record(decision, time);
            }
        }
        Step::CommitOffset { ticket, stream, cursor, offset } => {
            add_pending_cursor(
                state,
                ticket,
                *stream,
                cursor,
                PendingCursor { offset: offset.clone(), written: time },
            )?;
        }
        Step::Mark(marker) => mark(state, marker, time),
        Step::Link { tenant, footprint } => own.links.add(tenant, footprint, time),
        Step::BlockGroup { group, root: Some(root) } => {
            _ = own.blocked_groups.insert(group.clone(), root.clone())
        }
        Step::BlockGroup { group, root: None } => _ = own.blocked_groups.remove(group),
    }
    Ok(())
}

/// The limits on cursors are checked here, because a marker can't fail.
fn add_pending_cursor(
    state: &mut ShardState,
    ticket: &Ticket,
    id: StreamId,
    cursor: &CursorName,
    pending: PendingCursor,
) -> Result<(), Rejection> {
    state.transactions.open.check(ticket, pending.written)?;
    if state.restores.is_discarding(id) {
        state.restores.check_writable(id)?;
    }
    match &pending.offset {
        Some(committed) => state.check_cursor(id, cursor, committed.offset, &committed.metadata)?,
        None => _ = state.stream_mut(id)?,
    }
    state.transactions.open.add_cursor(ticket, id, cursor, pending);
    Ok(())
}

fn mark(state: &mut ShardState, marker: &Marker, time: HybridTime) {
    let Some(ended) = state.transactions.open.finish(marker.key, time) else { return };
    for (id, writes) in ended.writes {
        if !state.streams.contains_key(&id) {
            if marker.committed.is_some() && writes != Writes::default() {
                let producer = marker.key.producer;
                state.transactions.late_commits.add(LateCommit {
                    stream: id,
                    producer,
                    marked: time,
                    writes,
                });
            }
        } else if marker.committed.is_some() {
            writes.cursors.into_iter().for_each(|(name, pending)| set_cursor(state, id, name, pending));
        } else if let Some(offsets) = writes.offsets {
            let range =
                AbortedRange { producer: marker.key.producer, first: offsets.start, end: offsets.end };
            Arc::make_mut(state.transactions.aborted.entry(id).or_default()).add(range);
        }
    }
}

/// Has no effect if the stored cursor was written later.
fn set_cursor(state: &mut ShardState, id: StreamId, name: CursorName, pending: PendingCursor) {
    let Some(stream) = state.streams.get_mut(&id) else { return };
    if pending.is_superseded_in(stream, &name) {
        return;
    }
    state.kafka.metadata.set(id, &name, pending.offset.as_ref().map_or("", |new| &new.metadata));
    match pending.offset {
        Some(new) => stream.cursors.insert(name, Cursor { offset: new.offset, committed: pending.written }),
        None => stream.cursors.remove(&name),
    };
}
