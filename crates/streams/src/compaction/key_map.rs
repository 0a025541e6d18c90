//! Finds the records that a later one with the same key has overwritten. A record is identified by its position in the pass's input.

use std::collections::HashMap;
use std::io;

use super::spill::Spill;

/// The capacity of a table with 2^21 slots. It takes 50 MiB, and 42 MiB more while it is spilled.
pub(super) const MAX_KEYS: usize = (1 << 21) / 8 * 7;
const BUCKETS: usize = 256;
const ENTRY_BYTES: usize = size_of::<KeyHash>() + size_of::<Latest>();
const SIZE_BITS: u32 = 24;

/// The hash has a random key, so a client can't construct a collision. By chance, 100 million keys have one in 10^22 passes.
type KeyHash = [u8; 16];

/// A record's position, and its size in the low bits. Sizes only estimate the savings, so they may saturate.
#[derive(Debug, Clone, Copy)]
struct Latest(u64);

impl Latest {
    const MAX_SIZE: u64 = (1 << SIZE_BITS) - 1;

    fn new(position: u64, bytes: u64) -> Self {
        assert!(position.leading_zeros() >= SIZE_BITS, "a pass has too many records");
        Self(position << SIZE_BITS | bytes.min(Self::MAX_SIZE))
    }
}

/// The records that a pass removes, with one bit for each position.
#[derive(Debug, Default)]
pub(super) struct Removed {
    bits: Vec<u64>,
    pub(super) records: u64,
    pub(super) bytes: u64,
}

impl Removed {
    pub(super) fn contains(&self, position: u64) -> bool {
        self.bits.get((position / 64) as usize).is_some_and(|word| word >> (position % 64) & 1 == 1)
    }

    fn insert(&mut self, record: Latest) {
        let position = record.0 >> SIZE_BITS;
        if !self.contains(position) {
            let word = (position / 64) as usize;
            self.bits.resize(self.bits.len().max(word + 1), 0);
            self.bits[word] |= 1 << (position % 64);
            self.records += 1;
            self.bytes += record.0 & Latest::MAX_SIZE;
        }
    }
}

#[derive(Debug)]
pub(super) struct KeyMap {
    hash_key: [u8; 32],
    latest: HashMap<KeyHash, Latest>,
    max_keys: usize,
    removed: Removed,
    spill: Spill,
    /// The buckets before this one are resolved.
    next_bucket: usize,
}

impl KeyMap {
    pub(super) fn new(seed: [u8; 16], max_keys: usize, spill: Spill) -> Self {
        Self {
            hash_key: blake3::hash(&seed).into(),
            latest: HashMap::new(),
            max_keys,
            removed: Removed::default(),
            spill,
            next_bucket: 0,
        }
    }

    /// Adds the next record that has a key. An expired tombstone removes its predecessor and itself. It may block.
    pub(super) fn add(
        &mut self,
        key: &[u8],
        position: u64,
        bytes: u64,
        is_expired_tombstone: bool,
    ) -> io::Result<()> {
        let hash =
            *blake3::keyed_hash(&self.hash_key, key).as_bytes().first_chunk().expect("a hash has 32 bytes");
        let record = Latest::new(position, bytes);
        if let Some(older) = self.latest.insert(hash, record) {
            self.removed.insert(older);
        }
        if is_expired_tombstone {
            self.removed.insert(record);
        }
        if self.latest.len() < self.max_keys { Ok(()) } else { self.write_run() }
    }

    fn write_run(&mut self) -> io::Result<()> {
        let expected = self.latest.len() / BUCKETS * ENTRY_BYTES * 17 / 16;
        let mut buckets = Vec::from_iter((0..BUCKETS).map(|_| Vec::with_capacity(expected)));
        for (hash, record) in self.latest.drain() {
            let bucket = &mut buckets[usize::from(hash[0])];
            bucket.extend(hash);
            bucket.extend(record.0.to_le_bytes());
        }
        self.spill.write_run(buckets)
    }

    /// After the last record, compares the runs in one further bucket. Returns the result once there is none left. It may block.
    pub(super) fn resolve_some(&mut self) -> io::Result<Option<Removed>> {
        if self.spill.is_empty() || self.next_bucket == BUCKETS {
            return Ok(Some(std::mem::take(&mut self.removed)));
        }
        if self.next_bucket == 0 {
            self.write_run()?;
        }
        for run in self.spill.read_bucket(self.next_bucket) {
            for entry in run?.as_chunks::<ENTRY_BYTES>().0 {
                let (hash, record) = entry.first_chunk().zip(entry.last_chunk()).expect("an entry has both");
                if let Some(older) = self.latest.insert(*hash, Latest(u64::from_le_bytes(*record))) {
                    self.removed.insert(older);
                }
            }
        }
        self.latest.clear();
        self.next_bucket += 1;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use duramen_archive::Random;
    use duramen_wal::RealDisk;

    use super::*;

    #[test]
    fn spilling_removes_the_same_records_and_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let random = Random::from_seed(1);
        let keys = Vec::from_iter((0..2000).map(|_| random.u64() % 700));
        let latest: BTreeMap<_, u64> = keys.iter().zip(0..).collect();
        let expected = Vec::from_iter(
            keys.iter().zip(0..).map(|(key, position)| latest[key] != position || position % 7 == 0),
        );
        for max_keys in [50, 600, MAX_KEYS] {
            let mut map =
                KeyMap::new([0; 16], max_keys, Spill::new(Arc::new(RealDisk), directory.path().into(), 0));
            for (key, position) in keys.iter().zip(0..) {
                map.add(&key.to_le_bytes(), position, 10, position % 7 == 0).unwrap();
            }
            assert_eq!(map.spill.is_empty(), max_keys == MAX_KEYS);
            assert_eq!(directory.path().read_dir().unwrap().count(), 0);
            let removed = std::iter::repeat_with(|| map.resolve_some().unwrap()).flatten().next().unwrap();
            assert_eq!(Vec::from_iter((0..2000).map(|position| removed.contains(position))), expected);
            assert_eq!(removed.bytes, 10 * expected.iter().filter(|is_removed| **is_removed).count() as u64);
        }
    }

    #[test]
    fn spilling_leaves_the_reserve_to_the_wal() {
        let directory = tempfile::tempdir().unwrap();
        let mut map =
            KeyMap::new([0; 16], 1, Spill::new(Arc::new(RealDisk), directory.path().into(), 1 << 62));
        assert_eq!(map.add(b"key", 0, 1, false).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
