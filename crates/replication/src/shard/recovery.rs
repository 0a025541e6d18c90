//! Recovers a replica at startup from its checkpoint and its Raft log, which must leave no gap between them.

use std::io;
use std::path::Path;
use std::sync::Arc;

use duramen_state::ShardState;
use duramen_types::{EntryId, Index, ShardId};
use duramen_wal::{Disk, LogState, Record, Wal};

use super::checkpoint::{Checkpoint, Checkpoints};
use super::entry_reader::{EntryReader, ReadError};
use super::log_store::{LogStore, write};
use super::raft::{RaftMembership, decode_vote, io_error, seeded_vote, sole_voter};
use super::window::Window;
use super::{Machine, ShardContext, View};
use crate::index::HotIndex;

/// The last entry of a snapshot whose installation the WAL has announced, if the Raft log doesn't reach that entry.
fn announced(shard: ShardId, context: &ShardContext) -> Option<EntryId> {
    if context.peers.is_some() { announced_in(&context.wal, shard) } else { None }
}

fn announced_in(wal: &Wal, shard: ShardId) -> Option<EntryId> {
    let log = wal.log_state(shard);
    log.committed.filter(|id| id.index >= log.first && wal.term_of(shard, id.index) != Some(id.term))
}

/// Checks, without writing anything, that a member's replica can be recovered. Corruption is [`io::ErrorKind::InvalidData`].
///
/// The entries after the checkpoint are read, because a replica that can't apply its log must not take part in Raft. So is the
/// first entry of the log, without which Raft doesn't start.
pub async fn check_member_replica(
    reader: &EntryReader,
    disk: &dyn Disk,
    checkpoints: &Path,
) -> io::Result<()> {
    let shard = reader.shard;
    let log = reader.wal.log_state(reader.shard);
    let checkpoint = match Checkpoint::load(disk, checkpoints, shard) {
        Err(_) if log.purged.is_none() => None,
        loaded => loaded?,
    };
    let state = checkpoint.map_or_else(|| ShardState::new(shard), |checkpoint| checkpoint.state);
    let mut next = state.end();
    // Otherwise `finish_snapshot_install` purges the Raft log up to the checkpoint.
    if state.applied().is_none() || state.applied() != announced_in(&reader.wal, shard) {
        check_recoverable(&state, log.purged, log.last)?;
        check_terms(&state, &log)?;
    }
    let to_io = |error| match error {
        ReadError::Corrupt { .. } => io::Error::new(io::ErrorKind::InvalidData, error),
        error => io_error(error),
    };
    let first = first_of(log.purged);
    if first < next.min(log.end) {
        match reader.read(first..first.next()).await {
            // Raft waits for the store by itself.
            Err(error) if !error.is_transient() => return Err(to_io(error)),
            _ => {}
        }
    }
    while next < log.end {
        let entries = reader.read(next..log.end).await.map_err(to_io)?;
        next = entries.last().map_or(log.end, |(id, _)| id.index.next());
    }
    Ok(())
}

/// Completes a snapshot installation that crashed after writing the checkpoint and before purging the Raft log.
pub async fn finish_snapshot_install(shard: ShardId, context: &ShardContext) -> io::Result<()> {
    let Some(id) = announced(shard, context) else { return Ok(()) };
    match Checkpoint::load(&*context.disk, &context.checkpoints, shard) {
        Ok(Some(checkpoint)) if checkpoint.state.applied() == Some(id) => {
            write(&context.wal, vec![Record::Purged { shard, id }]).await
        }
        _ => Ok(()),
    }
}

/// Opens the shard's Raft log, and loads its state and hot index from the checkpoint. Later entries are applied once the group reports them
/// as committed.
pub fn recover(
    id: ShardId,
    context: &ShardContext,
    initial_membership: RaftMembership,
) -> io::Result<(LogStore, Machine, Arc<View>)> {
    let log = context.wal.log_state(id);
    let checkpoint = match Checkpoint::load(&*context.disk, &context.checkpoints, id) {
        Err(error) if log.purged.is_none() => {
            tracing::warn!(
                shard = %id, %error,
                "ignoring an unusable checkpoint; replaying the whole WAL instead"
            );
            None
        }
        loaded => loaded?,
    };
    let (state, membership) = match checkpoint {
        Some(checkpoint) => (checkpoint.state, checkpoint.membership),
        None => (ShardState::new(id), initial_membership.clone()),
    };
    check_recoverable(&state, log.purged, log.last)?;
    check_terms(&state, &log)?;

    let open_index = |end| {
        HotIndex::open(Arc::clone(&context.disk), &context.index, id, end, context.pages.clone())
            .map_err(io_error)
    };
    let mut index = open_index(state.end())?;
    let first = first_of(log.purged);
    let (state, membership) = match index.first() {
        covered if covered <= first => (state, membership),
        covered if log.purged.is_none() => {
            tracing::warn!(
                shard = %id,
                "index files for the entries before {covered} are missing; replaying the whole WAL to rebuild them"
            );
            index = open_index(Index::ZERO)?;
            (ShardState::new(id), initial_membership)
        }
        covered => {
            tracing::warn!(
                shard = %id,
                "index files for entries {first}..{covered} are missing; these entries will be read from \
                 the archive, and are unreadable until they are archived"
            );
            (state, membership)
        }
    };
    let view = Arc::new(View::new(state, index));
    let mut store = LogStore::new(id, context.wal.clone(), context.blocking);
    store.window = context.window.map(|scope| Arc::new(Window::new(scope, Arc::clone(&view))));
    store.announced = announced(id, context);
    let checkpoints = Checkpoints::new(
        Arc::clone(&context.disk),
        context.wal.clone(),
        context.checkpoints.clone(),
        context.checkpoint_bytes,
        context.blocking,
    );
    let machine = Machine::new(
        Arc::clone(&view),
        membership,
        store.unapplied(),
        checkpoints,
        Arc::clone(&context.metrics),
    );
    Ok((store, machine, view))
}

/// Writes a checkpoint of `state`, and returns the WAL records that make the Raft log start after it, in a later term.
///
/// The checkpoint is durable on return. The caller must submit the records.
pub fn seed(context: &ShardContext, state: ShardState, log: &LogState) -> io::Result<Vec<Record>> {
    let Some(last) = state.applied() else { return Ok(Vec::new()) };
    let shard = state.shard();
    let membership = sole_voter(context.node.get(), Some(last));
    Checkpoint { state, membership }.save(&*context.disk, &context.checkpoints)?;
    let mut records = Vec::new();
    if log.purged.is_none() {
        records.push(Record::Purged { shard, id: last });
    }
    // After a repair, the stored vote may be older than the last entry.
    let term = log.last.map_or(last.term, |entry| entry.term);
    let voted = log.vote.as_deref().map(decode_vote).transpose().map_err(io_error)?;
    if voted.is_none_or(|vote| vote.leader_id.term < term.get()) {
        records.push(Record::Vote { shard, bytes: seeded_vote(context.node.get(), term) });
    }
    Ok(records)
}

/// The first index of a Raft log.
pub fn first_of(purged: Option<EntryId>) -> Index {
    purged.map_or(Index::ZERO, |id| id.index.next())
}

/// Fails if the checkpoint is ahead of the Raft log, or if there is a gap between them.
pub fn check_recoverable(
    state: &ShardState,
    purged: Option<EntryId>,
    last: Option<EntryId>,
) -> io::Result<()> {
    let shard = state.shard();
    let reject = |reason: String| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    let end = last.max(purged).map_or(Index::ZERO, |id| id.index.next());
    let first = first_of(purged);
    if end == Index::ZERO && state.end() > end {
        return reject(format!(
            "shard {shard}: the checkpoint ends at index {}, but `wal/` has lost all of its entries. Put \
             the WAL files back if you have them. Otherwise, rebuild the node from the archive in a new \
             directory with `duramen-restore hydrate --to NEW_DIR --latest`",
            state.end()
        ));
    }
    if state.end() > end {
        return reject(format!(
            "shard {shard}: the WAL has lost entries: the checkpoint ends at index {}, but the WAL ends at \
             {end}. Run `duramen-restore repair --data DIR --archive URL`. If it finds no corruption, the \
             end of the WAL was discarded because it looked like a torn write. In that case, archive the \
             remaining entries with `duramen-archiver run --data DIR`, and then rebuild the node in a new \
             directory with `duramen-restore hydrate --latest`",
            state.end()
        ));
    }
    if state.end() < first {
        return reject(format!(
            "shard {shard}: entries are missing: the WAL starts at index {first}, but the checkpoint ends \
             at {}. Run `duramen-restore repair --data DIR --archive URL`",
            state.end()
        ));
    }
    Ok(())
}

/// Fails if the terms decrease anywhere from the purged entry to the next election. The Raft library would panic on such a log.
pub fn check_terms(state: &ShardState, log: &LogState) -> io::Result<()> {
    let vote = log.vote.as_deref().map(decode_vote).transpose().map_err(io_error)?;
    let vote = vote.map_or(0, |vote| vote.leader_id.term);
    let ids = [log.purged, state.applied(), log.last];
    let terms = ids.iter().flatten().map(|id| id.term.get());
    if vote.checked_add(1).is_some_and(|next| terms.chain([next]).is_sorted()) {
        return Ok(());
    }
    let shard = state.shard();
    let [purged, applied, last] = ids.map(|id| id.map_or_else(|| "none".to_owned(), |id| id.to_string()));
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "shard {shard}: the Raft log is inconsistent (last purged entry {purged}, last checkpointed \
             entry {applied}, last entry {last}, vote in term {vote}). Rebuild the node in a new directory \
             with `duramen-restore hydrate --latest`"
        ),
    ))
}
