//! Runs the Raft library's storage test suite on the shard's Raft log and state machine.

use std::fmt::Debug;
use std::ops::{RangeBounds, RangeInclusive};

use duramen_types::Index;
use futures::{Stream, TryStreamExt, stream};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{LogState, RaftLogReader, StorageError, StoredMembership};

use super::super::log_store::LogStore;
use super::super::machine::SnapshotBuilder;
use super::super::machine::SnapshotState;
use super::super::raft::{RaftEntry, RaftLogId, RaftVote, log_id};
use super::*;

/// Fills gaps with blank entries. The suite skips indexes, which a real node never does and the WAL rejects.
struct Dense<T>(T);

/// Entries of the same term for the indexes from `next` to before `entry`.
fn missing(next: u64, entry: &RaftEntry) -> impl Iterator<Item = RaftEntry> + use<> {
    let term = entry.log_id.committed_leader_id().term;
    let id = move |index| log_id(EntryId { index: Index::new(index), term: Term::new(term) });
    (next..entry.log_id.index())
        .map(move |index| RaftEntry { log_id: id(index), payload: openraft::EntryPayload::Blank })
}

impl RaftLogReader<ShardRaft> for Dense<LogStore> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        self.0.try_get_log_entries(range).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        self.0.read_vote().await
    }

    async fn get_key_log_ids(&mut self, range: RangeInclusive<RaftLogId>) -> io::Result<Vec<RaftLogId>> {
        self.0.get_key_log_ids(range).await
    }
}

impl RaftLogStorage<ShardRaft> for Dense<LogStore> {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<ShardRaft>> {
        self.0.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.0.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.0.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        self.0.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        self.0.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<ShardRaft>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + Send,
        I::IntoIter: Send,
    {
        let last = self.0.get_log_state().await?.last_log_id;
        let mut next = last.map_or(0, |last| last.index() + 1);
        let mut dense = Vec::new();
        for entry in entries {
            dense.extend(missing(next, &entry));
            next = entry.log_id.index() + 1;
            dense.push(entry);
        }
        self.0.append(dense, callback).await
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        self.0.truncate_after(last).await
    }

    async fn purge(&mut self, through: RaftLogId) -> io::Result<()> {
        self.0.purge(through).await
    }
}

impl RaftStateMachine<ShardRaft> for Dense<Machine> {
    type SnapshotData = SnapshotState;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, RaftMembership)> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<ShardRaft>>> + Unpin + Send,
    {
        let entries: Vec<_> = entries.try_collect().await?;
        let mut next = self.0.applied_state().await?.0.map_or(0, |last| last.index() + 1);
        let mut dense = Vec::new();
        for (entry, responder) in entries {
            dense.extend(missing(next, &entry).map(|entry| Ok((entry, None))));
            next = entry.log_id.index() + 1;
            dense.push(Ok((entry, responder)));
        }
        self.0.apply(stream::iter(dense)).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<ShardRaft>,
        data: SnapshotState,
    ) -> io::Result<()> {
        // A node would load the snapshot's state from the archive. The suite's entries don't change the state.
        let mut state = duramen_state::ShardState::new(ShardId::new(1));
        let last = super::super::raft::entry_id(&meta.last_log_id.unwrap());
        let blank = duramen_types::EntryHead {
            time: duramen_types::HybridTime::ZERO,
            body: duramen_types::EntryBody::Blank,
        };
        while state.end() <= last.index {
            state.apply(EntryId { index: state.end(), ..last }, &blank, &blank.encode()).unwrap();
        }
        self.0.install_snapshot(meta, data.or(Some(Box::new(state)))).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<ShardRaft, SnapshotState>>> {
        self.0.get_current_snapshot().await
    }
}

struct Builder;

impl StoreBuilder<ShardRaft, Dense<LogStore>, Dense<Machine>> for Builder {
    async fn build(&self) -> Result<((), Dense<LogStore>, Dense<Machine>), StorageError<ShardRaft>> {
        let context = context(0, &SimDisk::new(1));
        let shard = ShardId::new(1);
        let (store, machine, _) = recover(shard, &context, StoredMembership::default()).unwrap();
        Ok(((), Dense(store), Dense(machine)))
    }
}

#[tokio::test(start_paused = true)]
async fn storage_passes_the_raft_library_suite() {
    Suite::test_all(Builder).await.unwrap();
}
