//! `_floors/{number}`: the retention horizon of each branch. Each expiry run writes the next number.

mod merging;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{BranchName, DecodeError, HybridTime, Index, ShardId};
use futures::TryStreamExt as _;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use self::merging::{BaseRef, Erasure, MergedBranch, Merging, RunSummary, Usage};
pub(crate) use self::tracker::HorizonTracker;
use crate::document::Document;
use crate::{Branch, FormatError, Hold, MAX_PUT_BYTES, ObjectKey, Result, Store, paths};

const DOCUMENT: Document = Document { format: "duramen-floor", oldest: 1, version: 2 };
/// The version of an archive that is not merged, which every release reads.
const WITHOUT_MERGING: Document = Document { version: 1, ..DOCUMENT };
/// The exclusive limit of a horizon's number in an archive with merging. The ids of rewritten objects have 32 bits for that number.
const MAX_MERGING_NUMBER: u64 = 1 << 31;

/// A retention horizon: the history that expiry promises to keep.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Floor {
    /// The sequence number, starting at 1 and without gaps.
    pub number: u64,
    /// A random value, so that only one of two runs that write the same number succeeds.
    pub nonce: Uuid,
    pub written: HybridTime,
    /// Expiry's logical clock: the seconds elapsed since the first horizon, excluding jumps of the machines' clocks.
    pub age_seconds: u64,
    /// The two inputs of the age: the clocks of the expiry runs, and the timestamps that nodes wrote.
    pub runs: Witness,
    pub writers: Witness,
    /// In version 2, zero means that there is no retention window, so that nothing expires.
    pub window_seconds: u64,
    /// The time from which an active branch is retained.
    pub time: HybridTime,
    /// The earliest retained position of each branch; `None` for a copy or a deleted branch that has lapsed.
    pub branches: BTreeMap<BranchName, Option<Kept>>,
    /// See [`Floor::of_hold`].
    pub holds: BTreeMap<Uuid, u64>,
    /// Objects whose loss an operator has accepted.
    pub lost: BTreeSet<String>,
    /// Present exactly in version 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merging: Option<Merging>,
}

/// A time source for expiry's clock. No interval is counted twice, even if the source moves backwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Witness {
    /// The latest time that the source has ever reported. `seconds` is how much of its advance was accepted as elapsed time.
    pub latest: HybridTime,
    pub seconds: u64,
}

/// The earliest restorable position of a branch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kept {
    pub time: HybridTime,
    /// The position on each shard, indexed by shard number.
    pub ends: Vec<Index>,
}

impl Kept {
    /// Returns the position at which the branch itself begins.
    pub fn from_start(branch: &Branch) -> Self {
        let parent = branch.ancestry.last();
        parent.map_or_else(Self::default, |parent| Self { time: parent.time, ends: parent.ends.clone() })
    }

    pub fn end(&self, shard: ShardId) -> Index {
        self.ends.get(usize::from(shard.get())).copied().unwrap_or_default()
    }

    /// Returns whether the position with these ends, indexed by shard number, is retained.
    pub fn covers(&self, ends: impl IntoIterator<Item = Index>) -> bool {
        self.ends.iter().zip(ends).all(|(kept, end)| *kept <= end)
    }
}

impl Floor {
    pub const fn window(&self) -> Duration {
        Duration::from_secs(self.window_seconds)
    }

    /// Whether points in time expire. Otherwise the horizon only names bases.
    pub const fn has_window(&self) -> bool {
        self.merging.is_none() || self.window_seconds > 0
    }

    pub fn base(&self, branch: &BranchName, shard: ShardId) -> Option<&BaseRef> {
        self.merging.as_ref()?.branches.get(branch)?.bases.get(&shard)
    }

    pub fn erasure(&self) -> Erasure {
        self.merging.as_ref().and_then(|merging| merging.erasure).unwrap_or_default()
    }

    /// The time from which active branches are retained.
    ///
    /// A horizon that was set explicitly under a wrong clock stays in place, but expires nothing further within the retention window.
    #[doc(hidden)]
    pub fn effective_time(&self) -> HybridTime {
        self.time.min(self.written.before(self.window())).max(self.erasure().before)
    }

    /// Whether an `erase` command has written this horizon.
    pub fn is_hurried(&self) -> bool {
        self.erasure().hurried == self.number
    }

    /// See [`Merging::swept`].
    pub fn swept(&self) -> u64 {
        self.merging.as_ref().map_or(0, |merging| merging.swept)
    }

    /// Whether the key is of a manifest, checkpoint or closed-timestamp object that readers of this horizon don't need.
    pub fn supersedes(&self, key: &ObjectKey) -> bool {
        match key {
            ObjectKey::Manifest { branch, shard, number }
            | ObjectKey::Checkpoint { branch, shard, number } => {
                self.base(branch, *shard).is_some_and(|base| *number <= base.manifest)
            }
            ObjectKey::Closed { branch, time, .. } => {
                let merged = self.merging.as_ref().and_then(|merging| merging.branches.get(branch));
                merged.is_some_and(|merged| *time < merged.closed_from)
            }
            _ => false,
        }
    }

    /// Whether a hold is still in effect. With a window, the horizon must confirm that it has lapsed, because a run's clock may be ahead.
    pub fn honours(&self, hold: &Hold) -> bool {
        let confirmed = self
            .time
            .after(self.window())
            .max(self.merging.as_ref().map_or(HybridTime::ZERO, |merging| merging.passed));
        let now = if self.has_window() { self.written.min(confirmed) } else { self.written };
        !hold.has_lapsed(now)
    }

    /// Returns the next horizon, with the holds that exist now. It repeats this one's clocks, so it neither advances expiry nor hides that
    /// expiry has stopped running.
    pub async fn successor(&self, store: &Store) -> Result<Self> {
        // Listed after this horizon was read, as `of_hold` requires.
        let holds = Hold::list(store).await?;
        Ok(Self {
            number: self.number.saturating_add(1),
            nonce: Uuid::from_bytes(store.random().bytes16()),
            holds: holds
                .iter()
                .filter(|hold| self.honours(hold))
                .map(|hold| (hold.id, self.of_hold(hold.id)))
                .collect(),
            ..self.clone()
        })
    }

    /// Returns the earliest retained position of `branch`; `None` for a copy or a deleted branch that has lapsed.
    ///
    /// A branch created after this horizon shares its ancestor's retained position if that lies in the inherited history. Otherwise it is
    /// retained from its own start.
    pub fn kept(&self, branch: &Branch) -> Option<Kept> {
        if !self.has_window() {
            return Some(Kept::default());
        }
        if let Some(named) = self.branches.get(&branch.name) {
            return named.clone();
        }
        let shared = branch.ancestry.iter().rev().find_map(|part| {
            let kept = self.branches.get(&part.branch)?.clone();
            Some(kept.filter(|kept| kept.time <= part.time && kept.covers(part.ends.iter().copied())))
        });
        Some(shared.flatten().unwrap_or_else(|| Kept::from_start(branch)))
    }

    /// Returns the number of a horizon that predates the hold, or 0 if there is none. The hold protects everything that this older horizon
    /// retained.
    ///
    /// An expiry run reads the previous horizon, lists the holds, and then writes its own horizon. A hold that the run missed is therefore
    /// newer than the previous horizon.
    pub fn of_hold(&self, id: Uuid) -> u64 {
        self.holds.get(&id).copied().unwrap_or(self.number.saturating_sub(1))
    }

    /// Reads the newest horizon; `None` if expiry has never run. Costs one listing and one read.
    pub async fn newest(store: &Store) -> Result<Option<Self>> {
        match store.last(paths::FLOORS).await? {
            Some(ObjectKey::Floor { number }) => Self::read(store, number).await.map(Some),
            _ => Ok(None),
        }
    }

    /// Like [`Self::newest`], but skips corrupt horizons. The bases of an older one stay readable for a week.
    pub async fn newest_readable(store: &Store) -> Result<Option<Self>> {
        match store.last(paths::FLOORS).await? {
            Some(ObjectKey::Floor { number }) => Self::readable_up_to(store, number).await,
            _ => Ok(None),
        }
    }

    /// Returns the newest readable horizon whose number is at most `limit`.
    pub async fn readable_up_to(store: &Store, limit: u64) -> Result<Option<Self>> {
        if limit == 0 {
            return Ok(None);
        }
        // No checksum covers the version, so one horizon of a newer version may be corrupt. Two are the work of a newer release.
        match Self::read(store, limit).await {
            Err(error) if error.is_missing() => {}
            Err(error) if error.is_unreadable() => {
                tracing::warn!(%error, "using the previous retention horizon")
            }
            read => return read.map(Some),
        }
        let listed: Vec<_> = store.list(paths::FLOORS, None).try_collect().await?;
        for object in listed.into_iter().rev() {
            if let Some(ObjectKey::Floor { number }) = object.key
                && number < limit
            {
                match Self::read(store, number).await {
                    Err(error) if error.is_damage() => {}
                    read => return read.map(Some),
                }
            }
        }
        Ok(None)
    }

    /// Returns the horizon that limits restores; `None` if the archive has no retention window, or the store is set to ignore it.
    ///
    /// A corrupt horizon is ignored with a warning. It already stops expiry, so it does not need to stop a restore.
    pub async fn look(store: &Store) -> Result<Option<Self>> {
        if store.ignores_floor() {
            return Ok(None);
        }
        match Self::newest(store).await {
            Err(error) if error.is_damage() => {
                tracing::warn!(%error, "cannot read the retention horizon, so it is unknown which times have expired");
                Ok(None)
            }
            found => Ok(found?.filter(Self::has_window)),
        }
    }

    pub async fn read(store: &Store, number: u64) -> Result<Self> {
        let key = ObjectKey::Floor { number };
        let floor = Self::decode(&store.get(&key, MAX_PUT_BYTES).await?);
        match floor.map_err(|error| store.unreadable(&key, error))? {
            floor if floor.number == number => Ok(floor),
            _ => Err(store
                .unreadable(&key, DecodeError::invalid(DOCUMENT.format, "its number doesn't match its key"))),
        }
    }

    /// Writes the horizon. Fails with [`Error::Exists`](crate::Error::Exists) if another expiry run wrote this number first.
    pub async fn write(&self, store: &Store) -> Result<()> {
        store.create(&ObjectKey::Floor { number: self.number }, self.encode()).await
    }

    pub(crate) fn encode(&self) -> Bytes {
        let document = if self.merging.is_some() { DOCUMENT } else { WITHOUT_MERGING };
        document.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let (version, floor): (_, Self) = DOCUMENT.decode_versioned(bytes)?;
        let is_valid = match floor.merging {
            Some(_) => version == DOCUMENT.version && floor.number < MAX_MERGING_NUMBER,
            None => version == WITHOUT_MERGING.version,
        };
        if is_valid {
            Ok(floor)
        } else {
            Err(DecodeError::invalid(DOCUMENT.format, "its content doesn't match its version").into())
        }
    }
}
