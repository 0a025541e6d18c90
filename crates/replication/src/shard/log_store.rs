//! A shard's Raft log, stored in the node's shared WAL.
//!
//! The Raft library's core task awaits these calls inline, so none of them blocks on the disk: they hand records to the WAL's writer. They
//! wait only for records that must be durable before Raft continues, such as a vote or a truncation.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::Blocking;
use duramen_types::{EntryId, Index, ShardId};
use duramen_wal::{Record, Wal};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::archived_entries::ArchivedEntries;
use super::entry_reader::{EntryReader, READ_BYTES, ReadError};
use super::proposal::Proposal;
use super::raft::{
    RaftEntry, RaftLogId, RaftVote, ShardRaft, decode_vote, encode_vote, entry_id, from_log, io_error,
    log_id, to_log,
};
use super::recovery::first_of;
use super::rescue::displace;
use super::window::Window;

/// The pause before a corrupt entry is looked for in the archive again.
const CORRUPT_ENTRY_RETRY: Duration = Duration::from_millis(500);
/// A follower keeps this many unapplied entries in memory, and reads older ones from the WAL.
const MAX_CACHED_ENTRIES: usize = 8;

/// A cache of the entries that are not applied yet. It keeps their waiters, and saves decoding them again.
#[derive(Debug, Default)]
pub struct Unapplied(Mutex<VecDeque<RaftEntry>>);

impl Unapplied {
    fn push(&self, entry: RaftEntry) {
        let mut entries = self.0.lock();
        entries.push_back(entry);
        let is_awaited =
            |entry: &RaftEntry| matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.is_own());
        while entries.len() > MAX_CACHED_ENTRIES && entries.pop_front_if(|entry| !is_awaited(entry)).is_some()
        {
        }
    }

    fn truncate(&self, from: u64) {
        self.0.lock().retain(|entry| entry.log_id.index() < from);
    }

    /// See [`Proposal::abandon`].
    pub fn abandon(&self) {
        for entry in self.0.lock().iter() {
            if let EntryPayload::Normal(proposal) = &entry.payload {
                proposal.abandon();
            }
        }
    }

    /// Forgets entries through `index`.
    pub fn applied(&self, index: Index) {
        let mut entries = self.0.lock();
        while entries.front().is_some_and(|entry| entry.log_id.index() <= index.get()) {
            entries.pop_front();
        }
    }

    /// The entries in `start..end`, if the first one is cached. Returns at most `max_bytes`, but at least one entry.
    fn range(&self, start: u64, end: u64, max_bytes: u64) -> Option<Vec<RaftEntry>> {
        let entries = self.0.lock();
        let first = entries.front()?.log_id.index();
        let skip = usize::try_from(start.checked_sub(first)?).ok()?;
        let mut bytes = 0_u64;
        let within = |entry: &&RaftEntry| {
            let is_first = bytes == 0;
            if let EntryPayload::Normal(proposal) = &entry.payload {
                bytes =
                    bytes.saturating_add(u64::try_from(proposal.entry.payload().len()).unwrap_or(u64::MAX));
            }
            entry.log_id.index() < end && (is_first || bytes <= max_bytes)
        };
        let found: Vec<_> = entries.iter().skip(skip).take_while(within).cloned().collect();
        (!found.is_empty()).then_some(found)
    }
}

/// Submits records and waits until they are durable.
pub async fn write(wal: &Wal, records: Vec<Record>) -> io::Result<()> {
    let (done, written) = oneshot::channel();
    let completion = Box::new(move |result| {
        // The library may have stopped the shard in the meantime.
        let _ = done.send(result);
    });
    wal.submit(records, completion);
    written.await.map_err(io_error)?.map_err(io_error)
}

/// One shard's part of the WAL.
#[derive(Debug, Clone)]
pub struct LogStore {
    shard: ShardId,
    wal: Wal,
    unapplied: Arc<Unapplied>,
    /// A committed entry that the Raft log lacks, because a crash interrupted the installation of a snapshot.
    pub announced: Option<EntryId>,
    /// `None` on a single node.
    pub window: Option<Arc<Window>>,
    /// The index after the last entry that this process has appended.
    pub appended: watch::Sender<Index>,
    reader: EntryReader,
}

impl LogStore {
    /// The last entry that the WAL records as committed, unless it only announces a snapshot.
    fn committed(&self) -> Option<EntryId> {
        self.wal.log_state(self.shard).committed.filter(|id| Some(*id) != self.announced)
    }

    pub fn new(shard: ShardId, wal: Wal, blocking: Blocking) -> Self {
        Self {
            shard,
            reader: EntryReader { shard, wal: wal.clone(), blocking, archive: None },
            wal,
            unapplied: Arc::new(Unapplied::default()),
            announced: None,
            window: None,
            appended: watch::Sender::new(Index::ZERO),
        }
    }

    /// Lets the store read corrupt entries from the archive.
    pub(super) fn fall_back_to(&mut self, archive: Option<Arc<ArchivedEntries>>) {
        self.reader.archive = archive;
    }

    pub fn unapplied(&self) -> Arc<Unapplied> {
        Arc::clone(&self.unapplied)
    }

    /// The first entries from `start` to before `end`. The inner error is that of the read, which may be worth retrying.
    async fn read(&self, start: u64, end: u64) -> io::Result<Result<Vec<RaftEntry>, ReadError>> {
        if let Some(entries) = self.unapplied.range(start, end, READ_BYTES) {
            return Ok(Ok(entries));
        }
        let entries = match self.reader.read(Index::new(start)..Index::new(end)).await {
            Ok(entries) => entries,
            Err(error) => return Ok(Err(error)),
        };
        let entries = entries.into_iter().map(|(id, payload)| from_log(id, payload).map_err(io_error));
        entries.collect::<io::Result<_>>().map(Ok)
    }
}

impl RaftLogReader<ShardRaft> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let mut entries = Vec::new();
        // The library expects purged entries to be skipped.
        let mut next = start.max(first_of(self.wal.log_state(self.shard).purged).get());
        // The library wants the whole range, and the WAL returns it in bounded reads.
        while next < end {
            let more = match self.read(next, end).await? {
                Err(error) if error.is_transient() => {
                    tokio::time::sleep(CORRUPT_ENTRY_RETRY).await;
                    continue;
                }
                more => more.map_err(io_error)?,
            };
            let Some(last) = more.last() else { break };
            next = last.log_id.index().saturating_add(1);
            entries.extend(more);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        let vote = self.wal.log_state(self.shard).vote;
        vote.map(|bytes| decode_vote(&bytes)).transpose().map_err(io_error)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftEntry>, io::Error> {
        let is_committed =
            |index| self.wal.log_state(self.shard).committed.is_some_and(|id| index <= id.index);
        match self.read(start, end).await? {
            // An error would stop the shard. Another voter has the entry and takes over, so only this follower waits. For an
            // empty result, the library sends a heartbeat and asks again.
            Err(ReadError::Corrupt { index, .. }) if is_committed(index) => {
                tokio::time::sleep(CORRUPT_ENTRY_RETRY).await;
                Ok(Vec::new())
            }
            read => read.map_err(io_error),
        }
    }

    /// The last entry of each term, found through the WAL's index. The default implementation would read whole entries at every start, and
    /// more of them with every term in the Raft log.
    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<RaftLogId>,
    ) -> Result<Vec<RaftLogId>, io::Error> {
        let term_of = |index: u64| {
            let lacking =
                || io::Error::other(format!("shard {}: entry {index} is not in the WAL", self.shard));
            self.wal.term_of(self.shard, Index::new(index)).ok_or_else(lacking)
        };
        let last = entry_id(range.end());
        let mut ids = Vec::new();
        let mut begin = entry_id(range.start());
        while begin.term < last.term {
            // Invariant: `low` is in the term of `begin`, and `high` is in a later term.
            let mut low = begin.index.get();
            let mut high = last.index.get();
            while high - low > 1 {
                let middle = low + (high - low) / 2;
                if term_of(middle)? == begin.term {
                    low = middle;
                } else {
                    high = middle;
                }
            }
            ids.push(log_id(EntryId { index: Index::new(low), term: begin.term }));
            begin = EntryId { index: Index::new(high), term: term_of(high)? };
        }
        ids.push(log_id(last));
        Ok(ids)
    }
}

impl RaftLogStorage<ShardRaft> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<ShardRaft>, io::Error> {
        let state = self.wal.log_state(self.shard);
        let purged = state.purged.map(log_id);
        let last = state.last.map(log_id);
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.max(purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// Durable on return. A vote that is lost in a crash could elect two leaders in one term.
    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        write(&self.wal, vec![Record::Vote { shard: self.shard, bytes: encode_vote(vote) }]).await
    }

    /// Written with the next WAL frame. If it is lost, a restart only has to learn the commit index from an election.
    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        let Some(committed) = committed else { return Ok(()) };
        debug_assert!(
            self.committed().is_none_or(|id| id.index.get() <= committed.index()),
            "shard {}: the commit index goes back to {committed}",
            self.shard
        );
        let record = Record::Committed { shard: self.shard, id: entry_id(&committed) };
        self.wal.note(vec![record]).map_err(io_error)
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        Ok(self.committed().map(log_id))
    }

    /// Queues the entries; `callback` runs once their frame survives a power cut.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<ShardRaft>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + Send,
        I::IntoIter: Send,
    {
        let mut records = Vec::new();
        let mut proposals = Vec::new();
        let mut replicated = Vec::new();
        let mut end = None;
        for entry in entries {
            let id: EntryId = entry_id(&entry.log_id);
            records.push(Record::Entry { shard: self.shard, id, payload: to_log(&entry).payload().clone() });
            if let EntryPayload::Normal(proposal) = &entry.payload {
                if let Some(window) = &self.window
                    && proposal.is_own()
                {
                    replicated.push((id, proposal.clone(), window.logged(id, &proposal.entry)));
                }
                proposals.push(proposal.clone());
            }
            self.unapplied.push(entry);
            end = Some(id.index.next());
        }
        let completion = Box::new(move |result: Result<(), duramen_wal::Error>| {
            // These acknowledgements survive a power cut of this node: the entry is either committed later, or displaced and rescued.
            if result.is_ok() {
                for (id, proposal, within) in replicated {
                    match within.filter(|within| Instant::now() <= within.until) {
                        Some(within) => proposal.acknowledge_provisionally(id, within.bases),
                        None => proposal.synced(),
                    }
                }
            }
            callback.io_completed(result.map_err(io_error));
        });
        self.wal.submit(records, completion);
        proposals.iter().for_each(Proposal::logged);
        if let Some(end) = end {
            self.appended.send_replace(end);
        }
        Ok(())
    }

    /// Durable when it returns. The entries are kept as displaced ones.
    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |last| last.index().saturating_add(1));
        debug_assert!(
            self.committed().is_none_or(|id| id.index.get() < from),
            "shard {}: truncating committed entries from {from}",
            self.shard
        );
        self.unapplied.truncate(from);
        let mut records = displace(&self.wal, self.shard, Index::new(from), |_| false);
        records.push(Record::Truncate { shard: self.shard, from: Index::new(from) });
        write(&self.wal, records).await
    }

    async fn purge(&mut self, through: RaftLogId) -> Result<(), io::Error> {
        self.unapplied.applied(Index::new(through.index()));
        write(&self.wal, vec![Record::Purged { shard: self.shard, id: entry_id(&through) }]).await
    }
}
