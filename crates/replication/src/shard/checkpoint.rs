//! A shard's applied state on the local disk, so that a restart replays little.
//!
//! `{shard:04}.checkpoint`, little-endian:
//!
//! ```text
//! magic "DURCHKPT" | version u32 | membership length u32, bytes | state length u32, bytes | crc32 u32
//! ```
//!
//! The state is [`ShardState::encode`]. The hot index's files end where the checkpoint does: they are made durable
//! before it. A checkpoint is taken every `wal.checkpoint_bytes` of applied entries and at a graceful shutdown; losing one costs a
//! longer replay, never data.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_archive::{Blocking, Work};
use duramen_state::ShardState;
use duramen_types::{DecodeError, EntryId, Index, Reader, ShardId, Writer};
use duramen_wal::{Disk, Progress, Record, Wal, durable};
use tokio::sync::watch;

use super::log_store::write;
use super::machine::View;
use super::raft::{RaftMembership, decode_stored_membership, encode_stored_membership, io_error};

const WHAT: &str = "checkpoint";
const MAGIC: &[u8; 8] = b"DURCHKPT";
const VERSION: u32 = 1;
const MAX_FILE_BYTES: u64 = 4 << 30;

/// A checkpoint as it is read back.
#[derive(Debug)]
pub struct Checkpoint {
    pub state: ShardState,
    pub membership: RaftMembership,
}

impl Checkpoint {
    /// Where the checkpoint of `shard` is within the data directory's folder for checkpoints.
    pub fn path(directory: &Path, shard: ShardId) -> PathBuf {
        directory.join(format!("{:04}.checkpoint", shard.get()))
    }

    /// The checkpoint of `shard`, if there is one.
    pub fn load(disk: &dyn Disk, directory: &Path, shard: ShardId) -> io::Result<Option<Self>> {
        let path = Self::path(directory, shard);
        let bytes = match durable::read_file(disk, &path, MAX_FILE_BYTES) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                let reason = format!("cannot read {}: {error}; check the disk", path.display());
                return Err(io::Error::new(error.kind(), reason));
            }
        };
        let checkpoint = Self::decode(&bytes).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{} is corrupt: {error}", path.display()))
        })?;
        if checkpoint.state.shard() != shard {
            let reason = format!("{} belongs to shard {}", path.display(), checkpoint.state.shard());
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(Some(checkpoint))
    }

    /// Replaces the checkpoint of the state's shard. When it returns, the new one survives a power cut.
    pub fn save(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        let path = Self::path(directory, self.state.shard());
        durable::write_file(disk, &path, &self.encode()).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()))
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.put(MAGIC).u32(VERSION);
        out.long_bytes(&encode_stored_membership(&self.membership)).long_bytes(&self.state.encode());
        let mut bytes = out.into_bytes();
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let truncated = DecodeError::Truncated { what: WHAT, at: 0, needed: 4 };
        let (body, crc) = bytes.split_last_chunk::<4>().ok_or(truncated)?;
        let stored = u32::from_le_bytes(*crc);
        let computed = crc32fast::hash(body);
        if stored != computed {
            return Err(DecodeError::Checksum { what: WHAT, stored, computed });
        }
        let mut reader = Reader::new(WHAT, body);
        if reader.array()? != *MAGIC {
            return reader.invalid("the magic number is not DURCHKPT");
        }
        let version = reader.u32()?;
        if version != VERSION {
            return Err(DecodeError::Version { what: WHAT, found: version, supported: VERSION });
        }
        let membership = decode_stored_membership(reader.long_bytes()?)?;
        let state = ShardState::decode(reader.long_bytes()?)?;
        reader.finish()?;
        Ok(Self { state, membership })
    }
}

/// The number of chunks (24 MiB) that the hot index may hold in memory while another file is being written.
const MAX_UNWRITTEN_CHUNKS: usize = 8;
/// A failed checkpoint is retried after this many applied bytes.
const RETRY_AFTER_BYTES: u64 = 16 << 20;

/// Takes a shard's checkpoints when they are due.
#[derive(Debug)]
pub struct Checkpoints {
    disk: Arc<dyn Disk>,
    wal: Wal,
    directory: PathBuf,
    blocking: Blocking,
    /// The applied bytes between two checkpoints.
    due_after: u64,
    /// The applied bytes at which the next one is due.
    due_at: u64,
    /// The end of the latest durable checkpoint that this process has taken.
    saved_end: Index,
    writing: Option<PendingWrite>,
}

/// A write in progress.
#[derive(Debug)]
struct PendingWrite {
    work: Work<io::Result<()>>,
    /// Never changes, and closes when the write ends.
    done: Done,
    /// The end of the checkpoint, or `None` if only an index file is written.
    end: Option<Index>,
}

/// Lets other tasks wait for a write: [`watch::Receiver::changed`] returns when it is done.
pub type Done = watch::Receiver<()>;

impl Checkpoints {
    /// Creates a writer of checkpoints, for which one is due after every `due_after` bytes of applied entries.
    pub fn new(
        disk: Arc<dyn Disk>,
        wal: Wal,
        directory: PathBuf,
        due_after: u64,
        blocking: Blocking,
    ) -> Self {
        Self {
            disk,
            wal,
            directory,
            blocking,
            due_after,
            due_at: due_after,
            saved_end: Index::ZERO,
            writing: None,
        }
    }

    /// Starts a checkpoint in the background if one is due, or else puts a full chunk of the hot index on disk.
    ///
    /// A slow fsync delays no entry, because a write that becomes due in the meantime starts afterwards. This call waits only if the index
    /// has grown by [`MAX_UNWRITTEN_CHUNKS`], which bounds its memory.
    pub async fn save_if_due(&mut self, view: &Arc<View>, membership: &RaftMembership) -> io::Result<()> {
        if self.in_progress().is_some() && view.full_chunks() < MAX_UNWRITTEN_CHUNKS {
            return Ok(());
        }
        self.finish().await?;
        let bytes = view.progress().bytes;
        let due = bytes >= self.due_at;
        if !due && view.full_chunks() == 0 {
            return Ok(());
        }
        // This may be the WAL writer's thread, and the next step takes long with many streams.
        duramen_handoff::yield_to_runtime().await;
        self.writing = Some(if due {
            self.due_at = bytes.saturating_add(self.due_after);
            self.start(view, membership)
        } else {
            view.seal_index();
            let view = Arc::clone(view);
            self.write(None, move || view.index.write_sealed().map_err(io_error))
        });
        Ok(())
    }

    /// Ensures that a checkpoint at or beyond `end` is durable, so that earlier entries can be purged. Fails if `end` is not applied yet.
    ///
    /// Returns `None` once the checkpoint is durable. Otherwise a write is in progress: wait for it, and then call this again. Entries can
    /// be applied in the meantime.
    pub async fn save_beyond(
        &mut self,
        view: &Arc<View>,
        membership: &RaftMembership,
        end: Index,
    ) -> io::Result<Option<Done>> {
        let applied = view.progress().end;
        if end > applied {
            return Err(io::Error::other(format!(
                "cannot write a checkpoint at index {end}: entries are only applied up to {applied}"
            )));
        }
        loop {
            if let Some(done) = self.in_progress() {
                return Ok(Some(done));
            }
            self.finish().await?;
            if self.saved_end >= end {
                return Ok(None);
            }
            self.writing = Some(self.start(view, membership));
        }
    }

    /// Takes a checkpoint now and waits for it.
    pub async fn save_now(&mut self, view: &Arc<View>, membership: &RaftMembership) -> io::Result<()> {
        self.finish().await?;
        self.writing = Some(self.start(view, membership));
        self.finish().await
    }

    /// Records durably in the WAL that a state from the archive is about to become the checkpoint, and which of the entries from `applied`
    /// onwards it displaces.
    pub async fn announce(&mut self, state: &ShardState, applied: Index) -> io::Result<()> {
        // The index files of a pending write are about to be removed, so its result doesn't matter.
        let _ = self.finish().await;
        let Some(id) = state.applied() else { return Ok(()) };
        // Entries after the state stay in the Raft log until they are committed or truncated.
        let stays = |entry: EntryId| state.term_at(entry.index).is_none_or(|term| term == entry.term);
        let mut records = super::rescue::displace(&self.wal, state.shard(), applied, stays);
        records.push(Record::Committed { shard: state.shard(), id });
        write(&self.wal, records).await
    }

    /// The last entry that was purged from the shard's Raft log.
    pub fn purged(&self, shard: ShardId) -> Option<EntryId> {
        self.wal.log_state(shard).purged
    }

    fn start(&self, view: &Arc<View>, membership: &RaftMembership) -> PendingWrite {
        // Only the caller applies entries, so the index is sealed exactly at the state's end.
        view.seal_index();
        let checkpoint = Checkpoint { state: view.state.read().clone(), membership: membership.clone() };
        let shard = checkpoint.state.shard();
        let end = checkpoint.state.end();
        let disk = Arc::clone(&self.disk);
        let directory = self.directory.clone();
        let view = Arc::clone(view);
        let wal = self.wal.clone();
        self.write(Some(end), move || {
            view.index.write_sealed().map_err(io_error)?;
            flush(&wal, shard, end)?;
            checkpoint.save(&*disk, &directory)
        })
    }

    fn write(
        &self,
        end: Option<Index>,
        write: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> PendingWrite {
        let (writing, done) = watch::channel(());
        let work = self.blocking.start(move || {
            let written = write();
            drop(writing);
            written
        });
        PendingWrite { work, done, end }
    }

    /// The write in progress, if any.
    fn in_progress(&self) -> Option<Done> {
        let writing = self.writing.as_ref().filter(|writing| !writing.work.is_finished())?;
        Some(writing.done.clone())
    }

    /// Schedules an early retry after a failed checkpoint.
    pub fn retry_soon(&mut self, view: &View) {
        self.due_at = self.due_at.min(view.progress().bytes.saturating_add(RETRY_AFTER_BYTES));
    }

    async fn finish(&mut self) -> io::Result<()> {
        match self.writing.take() {
            Some(PendingWrite { work, end, .. }) => {
                work.finished().await.map_err(io_error)??;
                self.saved_end = self.saved_end.max(end.unwrap_or_default());
                Ok(())
            }
            None => Ok(()),
        }
    }
}

/// Makes the entries before `end` survive a power cut. Recovery would fail if the checkpoint were ahead of the Raft log.
///
/// With `fsync = "interval"` applied entries may be unsynced. In a cluster they may not even be written, because others have them.
fn flush(wal: &Wal, shard: ShardId, end: Index) -> io::Result<()> {
    let is_flushed = || {
        let log = wal.log_state(shard);
        // A state from the archive lies beyond the log.
        log.flushed >= end.min(log.end)
    };
    while !is_flushed() {
        wal.sync().map_err(io_error)?;
        if !is_flushed() && wal.drive().map_err(io_error)? == Progress::Blocked {
            return Err(io::ErrorKind::StorageFull.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use duramen_golden::{assert_resists_damage, assert_total_behind_checksums};
    use duramen_types::Term;

    use super::super::raft::sole_voter;
    use super::*;
    use crate::golden::{GOLDEN, fix_checksum};

    #[test]
    fn checkpoint_matches_golden_file() {
        let state = concat!(env!("CARGO_MANIFEST_DIR"), "/../state/tests/golden/state-data.bin");
        let state = ShardState::decode(&std::fs::read(state).unwrap()).unwrap();
        let id = EntryId { index: Index::new(0), term: Term::new(1) };
        let checkpoint = Checkpoint { state, membership: sole_voter(1, Some(id)) };
        let bytes = GOLDEN.assert_golden("0001.checkpoint", &checkpoint.encode());
        let decode = |bytes: &[u8]| Checkpoint::decode(bytes).map(|found| (found.state, found.membership));
        let found = assert_resists_damage(&bytes, decode);
        assert_eq!(found, (checkpoint.state, checkpoint.membership));
        assert_total_behind_checksums(&bytes, fix_checksum, decode);
    }
}
