//! Checksums of a node's checkpoints (`crates/replication/src/shard/checkpoint.rs`) and index files
//! (`crates/replication/src/index/file.rs`).

use super::{CRC, Check, number};

const HEADER: usize = 32;
const TRAILER: usize = 12;
const ITEM: usize = 48;
const ITEMS_PER_PAGE: usize = 256;

pub fn checkpoint(bytes: &[u8]) -> Vec<Check> {
    let whole = bytes.len().checked_sub(CRC).map(|end| Check::behind(0..end));
    state(bytes).into_iter().chain(whole).collect()
}

/// The checksum of the state in a checkpoint, if the checkpoint's length fields are consistent.
fn state(bytes: &[u8]) -> Option<Check> {
    const MEMBERSHIP: usize = 12;
    let state = MEMBERSHIP + 4 + number(bytes, MEMBERSHIP)?;
    let end = state + 4 + number(bytes, state)?;
    let is_there = end + CRC == bytes.len() && end >= state + 4 + CRC;
    is_there.then(|| Check::behind(state + 4..end - CRC))
}

/// The checksums of an index file, if its length matches its counts.
pub fn index(bytes: &[u8]) -> Option<Vec<Check>> {
    let trailer = bytes.len().checked_sub(TRAILER)?;
    let (rows, streams) = (number(bytes, trailer)?, number(bytes, trailer + 4)?);
    let first = bytes.get(16..24)?;
    let mut checks = Vec::new();
    let mut at = HEADER;
    for (kind, items) in [(0, rows), (1, streams)] {
        for page in 0..items.div_ceil(ITEMS_PER_PAGE) {
            let held = (items - page * ITEMS_PER_PAGE).min(ITEMS_PER_PAGE);
            let of = at..at + held * ITEM;
            at = of.end + CRC;
            if at > trailer {
                return None;
            }
            let mut seed = first.to_vec();
            seed.push(kind);
            seed.extend_from_slice(&u32::try_from(page).ok()?.to_le_bytes());
            checks.push(Check::behind(of).seeded(seed));
        }
    }
    (at + streams.div_ceil(ITEMS_PER_PAGE) * 8 == trailer).then_some(())?;
    checks.push(Check::behind(at..bytes.len() - CRC).seeded(bytes[..HEADER].to_vec()));
    Some(checks)
}
