//! The part of a retention horizon that version 2 adds: the bases, and the state of maintenance.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{BranchName, Hash, HybridTime, Index, ManifestNumber, SegmentId, ShardId};
use serde::{Deserialize, Serialize};

use crate::{HistoryPoint, ObjectKey, Rewritten};

/// The state of an archive whose segments are merged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Merging {
    /// Whether a node starts the daily run.
    pub hosted: bool,
    /// When merging was enabled.
    pub since: HybridTime,
    /// The highest horizon by which a sweep may have run. The objects that later horizons have replaced still exist.
    pub swept: u64,
    /// A time that both a run and a node had reached a week ago. Holds with an earlier deadline have lapsed, even if the horizon lags.
    pub passed: HybridTime,
    /// The segments that end at or before this time have been examined for thinning at least once.
    pub examined: HybridTime,
    /// The horizon's age when all old segments were last examined.
    pub examined_all: Option<u64>,
    pub branches: BTreeMap<BranchName, MergedBranch>,
    /// The branches that were below feature level 3 when merging was enabled, with each shard's next manifest number at that time.
    pub legacy: BTreeMap<BranchName, Vec<ManifestNumber>>,
    /// The keys of the segments that the last run couldn't read. Each run tries them again.
    pub unreadable: BTreeSet<String>,
    /// The branches that need no dropped batch: a run has checked that, and every later run has retained them.
    pub audited: BTreeSet<BranchName>,
    /// The last run that finished without a problem.
    pub last_run: Option<RunSummary>,
    /// Absent until erasure is first used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erasure: Option<Erasure>,
    /// When the lost horizons of an archive with expired records were replaced. It is unknown which earlier times are retained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub horizons_replaced: Option<HybridTime>,
}

/// The state of erasure, which removes every dead batch from the archive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Erasure {
    /// Whether every run thins each examined segment that has any dead batch.
    pub continuous: bool,
    /// The last horizon of an `erase` command, or 0. It needs no week of confirmation, and a sweep may go by it after a day.
    pub hurried: u64,
    /// The time before which an operator has given up all restores, even within the retention window.
    pub before: HybridTime,
}

/// How the older history of one branch is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MergedBranch {
    /// Closed-timestamp objects before this time may be deleted.
    pub closed_from: HybridTime,
    pub bases: BTreeMap<ShardId, BaseRef>,
}

/// A base: the rows and snapshots that stand in for a shard's manifests up to and including `manifest`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BaseRef {
    pub id: SegmentId,
    /// The BLAKE3 hash of the object.
    pub hash: Hash,
    /// Where the branch begins, and where the base ends.
    pub first: Index,
    pub tip: HistoryPoint,
    pub manifest: ManifestNumber,
    /// The feature level of that manifest.
    pub level: u16,
}

/// The result of a completed maintenance run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RunSummary {
    pub finished: HybridTime,
    /// The whole archive after the run.
    pub stored: Usage,
    /// The objects that the run has deleted.
    pub freed: Usage,
}

/// The number and total size of some objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Usage {
    pub objects: u64,
    pub bytes: u64,
}

impl Usage {
    /// Counts one object.
    pub const fn add(&mut self, bytes: u64) {
        self.objects += 1;
        self.bytes += bytes;
    }
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
    }
}

impl BaseRef {
    pub fn key(&self, branch: &BranchName, shard: ShardId) -> ObjectKey {
        ObjectKey::Segment {
            branch: branch.clone(),
            shard,
            first: self.first,
            end: self.tip.end,
            id: self.id,
        }
    }

    /// The number of the horizon that committed the base.
    pub fn horizon(&self) -> u64 {
        Rewritten::of(self.id).map_or(0, |rewritten| rewritten.horizon)
    }
}
