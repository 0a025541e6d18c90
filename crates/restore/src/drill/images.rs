//! Checks a stream's image against the originals, while the archive still has them. It shares no logic with the compactor.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use duramen_archive::{History, HistoryError, ShardView};
use duramen_state::Layout;
use duramen_types::Offset;
use duramen_types::batch::{Batch, RecordRef};

use super::Result;
use super::comparison::{same, same_items};

/// The keys with the lowest hashes are compared. The hash is random, so each drill takes another sample.
const SAMPLED_KEYS: usize = 100_000;

/// The offset and a checksum of the latest record of each sampled key, or `None` if that is a tombstone.
type Sample = BTreeMap<[u8; 32], Option<(Offset, u64)>>;

/// Fails if the two views differ in the latest value of a key, or in a record without a key.
pub(super) async fn compare_views(
    history: &History,
    rows: &ShardView,
    name: &str,
    [uncompacted, compacted]: [&Layout; 2],
    first: Offset,
) -> Result<()> {
    if uncompacted.piece_at(first) == compacted.piece_at(first) {
        return Ok(());
    }
    let offsets = first..compacted.image_end();
    let hash_key = blake3::hash(&history.store().random().bytes16()).into();
    let expected = sample(history, rows, uncompacted, &offsets, &hash_key).await?;
    let mut found = sample(history, rows, compacted, &offsets, &hash_key).await?;
    if let Some((highest, _)) = expected.last_key_value()
        && expected.len() == SAMPLED_KEYS
    {
        found.retain(|hash, _| hash <= highest);
    }
    let values = |sample: Sample| BTreeSet::from_iter(sample.into_values().flatten());
    same_items(
        format_args!("the records of {name} that compaction has kept"),
        &values(expected),
        &values(found),
    )
}

async fn sample(
    history: &History,
    rows: &ShardView,
    layout: &Layout,
    offsets: &Range<Offset>,
    hash_key: &[u8; 32],
) -> Result<Sample> {
    let mut sample = Sample::new();
    let mut reader = history.read(rows, layout, offsets.clone());
    while let Some(found) = reader.next().await? {
        let broken = |error: duramen_types::batch::Error| HistoryError::Batch {
            stream: found.stream,
            offset: found.base,
            reason: error.to_string(),
        };
        for record in &Batch::from_trusted(found.batch.clone())
            .and_then(|batch| batch.records(found.base))
            .map_err(broken)?
        {
            let record = record.map_err(broken)?;
            // A record without a key is never overwritten.
            let hash = record.key.map_or_else(
                || blake3::hash(&record.offset.get().to_le_bytes()),
                |key| blake3::keyed_hash(hash_key, key),
            );
            let is_sampled =
                sample.len() < SAMPLED_KEYS || sample.keys().next_back() >= Some(hash.as_bytes());
            if is_sampled && offsets.contains(&record.offset) {
                sample.insert(
                    hash.into(),
                    (!record.is_tombstone()).then(|| (record.offset, checksum(&record))),
                );
                if sample.len() > SAMPLED_KEYS {
                    sample.pop_last();
                }
            }
        }
    }
    same(
        format_args!("the end of the archived records of stream {}", layout.stream()),
        &offsets.end,
        &reader.position(),
    )?;
    Ok(sample)
}

fn checksum(record: &RecordRef<'_>) -> u64 {
    let content = (record.timestamp, record.key, record.value, Vec::from_iter(record.headers()));
    BuildHasherDefault::<DefaultHasher>::new().hash_one(content)
}
