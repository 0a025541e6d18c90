//! `_floors/{number}`: the retention horizon of each branch. Each expiry run writes the next number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{BranchName, DecodeError, HybridTime, Index, ShardId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::document::Document;
use crate::{Branch, FormatError, MAX_PUT_BYTES, ObjectKey, Result, Store, paths};

const DOCUMENT: Document = Document { format: "duramen-floor", oldest: 1, version: 1 };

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
    pub window_seconds: u64,
    /// The time from which an active branch is retained.
    pub time: HybridTime,
    /// The earliest retained position of each branch; `None` for a copy or a deleted branch that has lapsed.
    pub branches: BTreeMap<BranchName, Option<Kept>>,
    /// See [`Floor::of_hold`].
    pub holds: BTreeMap<Uuid, u64>,
    /// Objects whose loss an operator has accepted.
    pub lost: BTreeSet<String>,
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

    /// Returns the earliest retained position of `branch`; `None` for a copy or a deleted branch that has lapsed.
    ///
    /// A branch created after this horizon shares its ancestor's retained position if that lies in the inherited history. Otherwise it is
    /// retained from its own start.
    pub fn kept(&self, branch: &Branch) -> Option<Kept> {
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

    /// Returns the horizon that readers must respect; `None` if there is none or the store is set to ignore it.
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
            found => found,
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
        DOCUMENT.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }
}
