//! Archived snapshots. A snapshot holds a shard's state at one index, so that a restore to a later position can start from it.
//!
//! ```text
//! snapshot = magic "DURASNAP" | version u32 = 1 | encryption u8 = 0 | shard u16 | archive id 16
//!          | branch length u8 | branch | end u64 | chain 32 | raw length u64 | stored length u64
//!          | zstd frame of the encoded state | BLAKE3 32 of everything before it
//! ```
//!
//! Integers are little-endian. `end` is the index after the last applied entry, and `chain` is the chain value at `end`. Both are repeated
//! in the state, whose encoding is defined by `duramen_state`.

#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

use std::io::Read;

use bytes::Bytes;
use duramen_state::ShardState;
use duramen_types::{ArchiveId, BranchName, ChainValue, DecodeError, Hash, Index, Reader, ShardId, Writer};

use crate::{Blocking, Error, MAX_PUT_BYTES, ObjectKey, SnapshotRow, Store};

const FORMAT_NAME: &str = "snapshot";
const MAGIC: &[u8; 8] = b"DURASNAP";
const VERSION: u32 = 1;
const HASH_LEN: usize = 32;
/// The maximum size of an encoded state. It bounds the memory that a malicious object can make a reader use.
const MAX_RAW_BYTES: u64 = 2 << 30;

/// A shard's state, with the archive and branch that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub archive: ArchiveId,
    /// The branch that owns the snapshot: the branch that wrote the last applied entry, or a descendant.
    pub branch: BranchName,
    pub state: ShardState,
}

impl Snapshot {
    /// Encodes the snapshot. Equal snapshots give equal bytes only with the same zstd version, so a writer that finds different bytes under
    /// the key must compare the decoded contents.
    pub fn encode(&self) -> Bytes {
        let raw = self.state.encode();
        let stored = zstd::bulk::compress(&raw, 3).expect("compression into memory has no reason to fail");
        let mut out = Writer::with_capacity(stored.len().saturating_add(256));
        out.put(MAGIC).u32(VERSION).u8(0).u16(self.state.shard().get()).put(self.archive.as_bytes());
        let branch = self.branch.as_str().as_bytes();
        out.u8(u8::try_from(branch.len()).expect("a branch's name has at most 63 bytes")).put(branch);
        out.u64(self.state.end().get()).put(self.state.chain().as_bytes());
        out.u64(u64::try_from(raw.len()).unwrap_or(u64::MAX));
        out.u64(u64::try_from(stored.len()).unwrap_or(u64::MAX)).put(&stored);
        let mut bytes = out.into_bytes();
        let hash = blake3::hash(&bytes);
        bytes.extend_from_slice(hash.as_bytes());
        bytes.into()
    }

    /// Decodes the output of [`Snapshot::encode`]. Fails on any corruption, and on a newer or encrypted object.
    ///
    /// Memory use grows with the data that is actually decompressed, up to 2 GiB, and never with the size that the object claims.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let body_len = bytes.len().saturating_sub(HASH_LEN);
        let (body, hash) = bytes.split_at_checked(body_len).unwrap_or_default();
        let mut reader = Reader::new(FORMAT_NAME, body);
        if reader.array()? != *MAGIC {
            return reader.invalid("it does not begin with DURASNAP");
        }
        if hash != blake3::hash(body).as_bytes() {
            return reader.invalid("its hash doesn't match its content, so it was altered or truncated");
        }
        let version = reader.u32()?;
        if version != VERSION {
            return Err(DecodeError::Version { what: FORMAT_NAME, found: version, supported: VERSION });
        }
        if reader.u8()? != 0 {
            return reader.invalid("it is encrypted, which this release can't read; use a newer release");
        }
        let shard = ShardId::new(reader.u16()?);
        let archive = ArchiveId::from_bytes(reader.array()?);
        let len = usize::from(reader.u8()?);
        let branch =
            std::str::from_utf8(reader.take(len)?).ok().and_then(|name| BranchName::parse(name).ok());
        let Some(branch) = branch else { return reader.invalid("the branch name is invalid") };
        let end = Index::new(reader.u64()?);
        let chain = Hash::from_bytes(reader.array()?);
        let raw_len = reader.u64()?;
        let stored = usize::try_from(reader.u64()?).unwrap_or(usize::MAX);
        let raw = decompress(reader.take(stored)?, raw_len)?;
        reader.finish()?;
        let state = ShardState::decode(&raw)?;
        if (state.shard(), state.end(), state.chain()) != (shard, end, chain) {
            return Err(DecodeError::invalid(
                FORMAT_NAME,
                "its header doesn't match the state that it contains",
            ));
        }
        Ok(Self { archive, branch, state })
    }

    /// Stores the snapshot, and returns its row. Fails with [`Error::Exists`] if its key has another state, and returns `None` if the
    /// runtime is shutting down.
    #[doc(hidden)]
    pub async fn upload(self, store: &Store, blocking: Blocking) -> Option<crate::Result<SnapshotRow>> {
        let key = self.key();
        let encode = move || {
            let bytes = self.encode();
            (self.row(&bytes), bytes, self)
        };
        let (row, object, snapshot) = blocking.run(encode).await.ok()?;
        let exists = match store.create(&key, object).await {
            Err(exists @ Error::Exists(_)) => exists,
            created => return Some(created.map(|()| row)),
        };
        // An earlier attempt wrote the snapshot but not its manifest. Another release may have compressed the same state differently.
        let stored = match store.get(&key, MAX_PUT_BYTES).await {
            Ok(stored) => stored,
            Err(error) => return Some(Err(error)),
        };
        let compare = move || match Self::decode(&stored) {
            Ok(found) if found == snapshot => Ok(snapshot.row(&stored)),
            _ => Err(exists),
        };
        blocking.run(compare).await.ok()
    }

    /// The key under which the snapshot belongs.
    pub fn key(&self) -> ObjectKey {
        let shard = self.state.shard();
        let index = self.state.end();
        ObjectKey::Snapshot { branch: self.branch.clone(), shard, index }
    }

    /// Returns the snapshot's manifest row. `bytes` must be its encoding.
    pub fn row(&self, bytes: &[u8]) -> SnapshotRow {
        SnapshotRow {
            index: self.state.end(),
            time: self.state.time(),
            chain: self.state.chain(),
            bytes: u64::try_from(bytes.len()).unwrap_or(u64::MAX),
            hash: Hash::from_bytes(blake3::hash(bytes).into()),
        }
    }

    /// Checks that this snapshot matches the given archive, branch, shard and manifest row.
    pub fn check(
        &self,
        archive: ArchiveId,
        branch: &BranchName,
        shard: ShardId,
        row: &SnapshotRow,
    ) -> Result<(), DecodeError> {
        let found: (ArchiveId, &BranchName, ShardId, Index, ChainValue) =
            (self.archive, &self.branch, self.state.shard(), self.state.end(), self.state.chain());
        if found == (archive, branch, shard, row.index, row.chain) {
            return Ok(());
        }
        let index = self.state.end();
        let expected = row.index;
        let reason = format!(
            "its identity or chain value is wrong: it is for archive {}, branch {}, shard {}, index {index}, and should be for archive \
             {archive}, branch {branch}, shard {shard}, index {expected}",
            self.archive,
            self.branch,
            self.state.shard()
        );
        Err(DecodeError::invalid(FORMAT_NAME, reason))
    }
}

fn decompress(stored: &[u8], raw: u64) -> Result<Vec<u8>, DecodeError> {
    if raw > MAX_RAW_BYTES {
        return Err(DecodeError::TooLarge { what: FORMAT_NAME, size: raw, limit: MAX_RAW_BYTES });
    }
    let invalid =
        |error: std::io::Error| DecodeError::invalid(FORMAT_NAME, format!("decompression failed: {error}"));
    let mut out = Vec::new();
    let decoder = zstd::stream::read::Decoder::with_buffer(stored).map_err(invalid)?;
    decoder.take(raw.saturating_add(1)).read_to_end(&mut out).map_err(invalid)?;
    if u64::try_from(out.len()).ok() != Some(raw) {
        let reason =
            format!("it should decompress to {raw} bytes, but decompresses to {} or more", out.len());
        return Err(DecodeError::invalid(FORMAT_NAME, reason));
    }
    Ok(out)
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test may fail by panicking")]
mod tests {
    use super::*;
    use crate::segment::tests::log::RandomLog;

    fn snapshot(entries: usize) -> Snapshot {
        let mut log = RandomLog::new(11);
        log.take(entries);
        let branch = BranchName::parse("main").unwrap();
        Snapshot { archive: ArchiveId::from_bytes([7; 16]), branch, state: log.state }
    }

    #[test]
    fn snapshot_round_trips() {
        for entries in [0, 1, 500] {
            let snapshot = snapshot(entries);
            assert_eq!(Snapshot::decode(&snapshot.encode()).unwrap(), snapshot);
        }
    }

    #[test]
    fn every_bit_flip_and_truncation_is_an_error() {
        let good = snapshot(60).encode();
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.to_vec();
                bad[at] ^= 1 << bit;
                assert!(Snapshot::decode(&bad).is_err(), "bit {bit} of byte {at}");
            }
            assert!(Snapshot::decode(&good[..at]).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn decompression_stops_at_the_declared_size() {
        let bomb = zstd::bulk::compress(&vec![0; 64 << 20], 1).unwrap();
        assert!(decompress(&bomb, 1000).is_err());
        assert!(decompress(&bomb, (64 << 20) + 1).is_err());
        assert!(matches!(decompress(&bomb, u64::MAX), Err(DecodeError::TooLarge { .. })));
        assert_eq!(decompress(&bomb, 64 << 20).unwrap().len(), 64 << 20);
    }

    #[test]
    fn check_rejects_a_snapshot_under_the_wrong_key() {
        let snapshot = snapshot(60);
        let row = snapshot.row(&snapshot.encode());
        let archive = snapshot.archive;
        let shard = snapshot.state.shard();
        snapshot.check(archive, &snapshot.branch, shard, &row).unwrap();
        let other = BranchName::parse("other").unwrap();
        let error = snapshot.check(archive, &other, shard, &row).unwrap_err();
        assert!(["main", "other"].iter().all(|branch| error.to_string().contains(branch)), "{error}");
        let row = SnapshotRow { index: row.index.next(), ..row };
        assert!(snapshot.check(archive, &snapshot.branch, shard, &row).is_err());
    }
}
