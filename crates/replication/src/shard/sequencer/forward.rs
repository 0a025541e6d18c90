//! The sequencer of a follower: it forwards entries to the shard's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_state::BatchOutcome;
use duramen_types::{
    Entry, EntryBody, EntryHead, EntryId, HybridTime, Index, Offset, Reader, ShardId, Term, Writer,
};
use duramen_wal::Keep;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::super::proposal::{NotProposed, Outcome, Share, Waiting, parts};
use super::{Draft, Job, LEADER_POLL_INTERVAL, Role, Sequencer};
use crate::peers::{Failed, Kind, Peers};

/// The timeout of a forwarded proposal. The client's own timeout expires earlier.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of forwarding an entry.
enum ForwardResult {
    /// The batches are in this committed entry, starting at this position.
    Done(EntryId, usize),
    /// The leader has synced the batches in this entry, with this time. They will get these offsets.
    Provisional(EntryId, HybridTime, Vec<Offset>),
    /// It had no effect, and may be sent again.
    Retry,
    Refused(NotProposed),
    /// It may have had an effect.
    Lost,
}

impl Sequencer {
    /// Forwards the draft to the leader, or proposes it if this node has become the leader.
    pub(super) async fn forward(&self, draft: Draft, last: &mut HybridTime, until: Instant) {
        let Draft { body, shares, keep } = draft;
        let entry = Draft::entry(body, UNSTAMPED);
        let (mut draft, foreign) = Draft::from_entry(&entry, shares, keep, |share| !share.is_forwarded);
        foreign.into_iter().for_each(|share| share.waiting.refuse(NotProposed::NotLeader(self.shard)));
        // Once a response is lost, no error may claim that there was no effect. The waiters are dropped, which means an unknown outcome.
        let mut may_be_done = false;
        let give_up = |shares: Vec<Share>, rejection: NotProposed, may_be_done: bool| {
            for share in shares.into_iter().filter(|_| !may_be_done) {
                share.waiting.refuse(rejection.clone());
            }
        };
        while !draft.shares.is_empty() {
            let leader = match self.role(until).await {
                Role::Follower(leader) => leader,
                Role::Leader(term) => match self.place().await {
                    Ok(Some(permit)) => return self.log(term, draft, last, permit).await,
                    Ok(None) => continue,
                    Err(error) => {
                        return give_up(draft.shares, NotProposed::Log(Arc::new(error)), may_be_done);
                    }
                },
                Role::NoLeader => {
                    return give_up(draft.shares, NotProposed::NoLeader(self.shard), may_be_done);
                }
            };
            let Draft { body, shares, keep } = draft;
            let entry = Draft::entry(body, UNSTAMPED);
            match self.send(leader, &entry, keep, &shares).await {
                ForwardResult::Provisional(id, time, bases) => {
                    return parts(shares, &bases)
                        .for_each(|(share, bases)| share.waiting.tell_ahead(id, time, bases));
                }
                ForwardResult::Done(id, item) => {
                    for share in shares {
                        self.view.outcomes.expect(id, Share { first: item + share.first, ..share });
                    }
                    return;
                }
                ForwardResult::Refused(rejection) => return give_up(shares, rejection, may_be_done),
                ForwardResult::Retry => {
                    draft = Draft::from_entry(&entry, shares, keep, |_| true).0;
                    tokio::time::sleep(LEADER_POLL_INTERVAL).await;
                }
                // Only the batches of idempotent producers can be resent, because they are deduplicated. The other waiters are dropped.
                ForwardResult::Lost => {
                    may_be_done = true;
                    let headers = entry.body().batches();
                    let repeats =
                        |share: &Share| headers.get(share.first).is_some_and(|one| one.producer.is_some());
                    draft = Draft::from_entry(&entry, shares, keep, repeats).0;
                }
            }
            if Instant::now() >= until {
                return give_up(draft.shares, NotProposed::NoLeader(self.shard), may_be_done);
            }
        }
    }

    /// Sends an entry to the leader, and waits for the response while that node leads.
    async fn send(&self, leader: u64, entry: &Entry, keep: Keep, shares: &[Share]) -> ForwardResult {
        let Some(peers) = &self.peers else { return ForwardResult::Retry };
        let is_local = shares.iter().all(|share| share.waiting.is_local);
        let request = write_forwarded(self.shard, entry, keep, is_local);
        let replaced = async {
            while self.raft.metrics().borrow_watched().current_leader == Some(leader) {
                tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            }
            // The response may still be in flight: a leader that hands over finishes its proposals first.
            tokio::time::sleep(self.lease).await;
        };
        let answer = tokio::select! {
            biased;
            answer = peers.ask(leader, Kind::Propose, request, FORWARD_TIMEOUT) => answer,
            () = replaced => Err(Failed::Lost("another node leads by now".to_owned())),
        };
        match answer {
            Ok(answer) => read_forward_result(&answer, self.shard).unwrap_or(ForwardResult::Lost),
            // The entry never reached the Raft log: the peer is stopping, or is no longer the same replica.
            Err(Failed::Unsent(_) | Failed::Refused(_)) => ForwardResult::Retry,
            Err(Failed::Lost(reason)) => {
                tracing::debug!(shard = %self.shard, reason, "what the leader did is not known");
                ForwardResult::Lost
            }
        }
    }
}

/// Asks `node` to commit a tick, without involving a replica on this node. `None` unless it leads the shard and has done so.
pub async fn commit_tick_at(peers: &Peers, node: u64, shard: ShardId, timeout: Duration) -> Option<EntryId> {
    let (tick, is_local) = (Entry::new(EntryHead { time: UNSTAMPED, body: EntryBody::Tick }), false);
    let request = write_forwarded(shard, &tick, Keep::Quarter, is_local);
    match read_forward_result(&peers.ask(node, Kind::Propose, request, timeout).await.ok()?, shard) {
        Ok(ForwardResult::Done(id, _)) => Some(id),
        _ => None,
    }
}

/// The shard's number, followed by what [`read_forwarded`] reads.
fn write_forwarded(shard: ShardId, entry: &Entry, keep: Keep, is_local: bool) -> Bytes {
    let mut out = Writer::with_capacity(entry.payload().len() + 8);
    out.u16(shard.get()).u8(code(keep)).bool(is_local).put(entry.payload());
    out.into_bytes().into()
}

const KEEPS: [Keep; 4] = [Keep::All, Keep::Half, Keep::Quarter, Keep::Eighth];

fn code(keep: Keep) -> u8 {
    KEEPS.iter().position(|one| *one == keep).and_then(|at| u8::try_from(at).ok()).unwrap_or_default()
}

/// The placeholder time of a forwarded entry. The leader stamps it.
const UNSTAMPED: HybridTime = HybridTime::from_micros(1);

/// Decodes a forwarded entry. `body` starts after the shard's number.
pub fn read_forwarded(body: Bytes, waiting: Waiting) -> Result<Job, duramen_types::DecodeError> {
    let mut reader = Reader::new("job of a peer", &body);
    let code = reader.u8()?;
    let Some(keep) = KEEPS.get(usize::from(code)).copied() else {
        return reader.invalid(format!("{code} is no part of the reserve"));
    };
    let waiting = Waiting { is_local: reader.bool()?, ..waiting };
    Ok(Job::Foreign(Entry::decode(body.slice(reader.position()..))?, keep, waiting))
}

/// Encodes the response to a forwarded entry:
///
/// - `0 | index u64 | term u64 | item u32`: committed.
/// - `1`: this node doesn't lead or is stopping.
/// - `2 | text`: rejected.
/// - `3`: unknown outcome.
/// - `4 | available u64 | reserve u64 | directory`: the leader's disk is full.
/// - `5 | index u64 | term u64 | time u64 | base u64…`: provisional.
pub fn write_forward_result(outcome: Option<Result<Outcome, NotProposed>>) -> Bytes {
    let mut out = Writer::new();
    match outcome {
        Some(Ok(Outcome { id, applied, is_provisional: true, .. })) => {
            out.u8(5).u64(id.index.get()).u64(id.term.get()).u64(applied.time.as_micros());
            for outcome in &applied.batches {
                if let BatchOutcome::Appended { base } = outcome {
                    out.u64(base.get());
                }
            }
        }
        Some(Ok(outcome)) => {
            let item = u32::try_from(outcome.item).expect("an entry's batches are counted in 32 bits");
            out.u8(0).u64(outcome.id.index.get()).u64(outcome.id.term.get()).u32(item);
        }
        Some(Err(
            NotProposed::NotLeader(_)
            | NotProposed::NoLeader(_)
            | NotProposed::Behind(_)
            | NotProposed::ShuttingDown,
        )) => {
            out.u8(1);
        }
        Some(Err(NotProposed::Log(error))) => match &*error {
            duramen_wal::Error::Closed => {
                out.u8(1);
            }
            duramen_wal::Error::DiskFull { dir, available, reserve } => {
                out.u8(4).u64(*available).u64(*reserve).put(dir.display().to_string().as_bytes());
            }
            error => {
                out.u8(2).put(error.to_string().as_bytes());
            }
        },
        Some(Err(NotProposed::Refused(reason))) => {
            out.u8(2).put(reason.as_bytes());
        }
        None => {
            out.u8(3);
        }
    }
    out.into_bytes().into()
}

fn read_forward_result(answer: &[u8], shard: ShardId) -> Result<ForwardResult, duramen_types::DecodeError> {
    let mut reader = Reader::new("answer of a shard's leader", answer);
    Ok(match reader.u8()? {
        0 => {
            let id = EntryId { index: Index::new(reader.u64()?), term: Term::new(reader.u64()?) };
            ForwardResult::Done(id, usize::try_from(reader.u32()?).unwrap_or(usize::MAX))
        }
        1 => ForwardResult::Retry,
        2 => {
            let reason = String::from_utf8_lossy(reader.take(reader.remaining())?).into_owned();
            ForwardResult::Refused(NotProposed::Refused(format!("the leader of shard {shard}: {reason}")))
        }
        4 => {
            let (available, reserve) = (reader.u64()?, reader.u64()?);
            let dir = String::from_utf8_lossy(reader.take(reader.remaining())?).into_owned().into();
            ForwardResult::Refused(NotProposed::Log(Arc::new(duramen_wal::Error::DiskFull {
                dir,
                available,
                reserve,
            })))
        }
        5 => {
            let id = EntryId { index: Index::new(reader.u64()?), term: Term::new(reader.u64()?) };
            let time = HybridTime::from_micros(reader.u64()?);
            ForwardResult::Provisional(
                id,
                time,
                std::iter::from_fn(|| reader.u64().ok().map(Offset::new)).collect(),
            )
        }
        _ => ForwardResult::Lost,
    })
}
