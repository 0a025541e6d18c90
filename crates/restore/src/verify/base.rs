//! The part of a shard that an earlier report verified. An incremental verification skips it.

use duramen_archive::{ObjectKey, Verdict};
use duramen_types::{ChainValue, Index, ManifestNumber, ShardId};

/// The end of one shard at the time of an earlier verification.
#[derive(Debug, Clone, Copy)]
pub(super) struct VerifiedPrefix {
    pub end: Index,
    pub chain: ChainValue,
    /// The newest manifest and checkpoint at that time. Reports of version 1 name neither.
    pub manifest: Option<ManifestNumber>,
    pub checkpoint: Option<ManifestNumber>,
    /// The newest horizon of a merged archive at that time, or 0.
    pub horizon: u64,
}

impl VerifiedPrefix {
    pub(super) fn of(verdict: &Verdict, shard: ShardId) -> Option<Self> {
        let covered = verdict.shards.iter().find(|covered| covered.shard == shard)?;
        let end = covered.end;
        let chain = covered.chain;
        let mut verified = Self { end, chain, manifest: None, checkpoint: None, horizon: 0 };
        for key in verdict.newest.iter().filter_map(|key| ObjectKey::parse(key)) {
            match key {
                ObjectKey::Manifest { branch, shard: of, number }
                    if (&branch, of) == (&verdict.branch, shard) =>
                {
                    verified.manifest = Some(number);
                }
                ObjectKey::Checkpoint { branch, shard: of, number }
                    if (&branch, of) == (&verdict.branch, shard) =>
                {
                    verified.checkpoint = Some(number);
                }
                ObjectKey::Floor { number } => verified.horizon = number,
                _ => {}
            }
        }
        Some(verified)
    }
}
