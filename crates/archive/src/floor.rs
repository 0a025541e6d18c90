//! `_floors/{number}`: from where on each branch is kept. Each run of expiry writes the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{BranchName, DecodeError, HybridTime, Index, ShardId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::document::Document;
use crate::{Branch, FormatError, MAX_PUT_BYTES, ObjectKey, Result, Store, paths};

const DOCUMENT: Document = Document { format: "duramen-floor", oldest: 1, version: 1 };

/// What expiry promises to keep.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Floor {
    /// From 1, without gaps.
    pub number: u64,
    /// Random: of two runs that write the same number, one loses.
    pub nonce: Uuid,
    pub written: HybridTime,
    /// Expiry's own clock: the time since the first floor, without the jumps of machines' clocks.
    pub age_seconds: u64,
    /// What the age is made of: the clocks of expiry's runs, and the times that nodes wrote.
    pub runs: Witness,
    pub writers: Witness,
    pub window_seconds: u64,
    /// A branch that is being written is kept from this instant on.
    pub time: HybridTime,
    /// `None` for a copy that has lapsed.
    pub branches: BTreeMap<BranchName, Option<Kept>>,
    /// See [`Floor::of_hold`].
    pub holds: BTreeMap<Uuid, u64>,
    /// Objects whose loss an operator has accepted.
    pub lost: BTreeSet<String>,
}

/// A source of time, of which no stretch counts twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Witness {
    /// The latest time that it has ever shown, and how much of the way there was believed.
    pub latest: HybridTime,
    pub seconds: u64,
}

/// The earliest cut of a branch that can be restored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kept {
    pub time: HybridTime,
    /// For each shard, from 0.
    pub ends: Vec<Index>,
}

impl Kept {
    /// From the branch's own beginning.
    pub fn from_start(branch: &Branch) -> Self {
        let parent = branch.ancestry.last();
        parent.map_or_else(Self::default, |parent| Self { time: parent.time, ends: parent.ends.clone() })
    }

    pub fn end(&self, shard: ShardId) -> Index {
        self.ends.get(usize::from(shard.get())).copied().unwrap_or_default()
    }

    /// Whether the cut with these ends, from shard 0, is kept.
    pub fn covers(&self, ends: impl IntoIterator<Item = Index>) -> bool {
        self.ends.iter().zip(ends).all(|(kept, end)| *kept <= end)
    }
}

impl Floor {
    pub const fn window(&self) -> Duration {
        Duration::from_secs(self.window_seconds)
    }

    /// From where on a branch is kept; `None` for a copy that has lapsed.
    ///
    /// A branch that is younger than the floor shares what its ancestor keeps, or else is kept from its own cut.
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

    /// The number of a floor that was there before the hold, which goes on keeping what that one kept; 0 for none.
    ///
    /// A run reads the last floor, lists the holds, and then writes its own. So a hold that it missed is younger than the last floor.
    pub fn of_hold(&self, id: Uuid) -> u64 {
        self.holds.get(&id).copied().unwrap_or(self.number.saturating_sub(1))
    }

    /// `None` where expiry has never run. One listing, and one read.
    pub async fn newest(store: &Store) -> Result<Option<Self>> {
        match store.last(paths::FLOORS).await? {
            Some(ObjectKey::Floor { number }) => Self::read(store, number).await.map(Some),
            _ => Ok(None),
        }
    }

    /// The floor that readers go by. A damaged one stops expiry, and so needs to stop no restore.
    pub async fn look(store: &Store) -> Result<Option<Self>> {
        if store.ignores_floor() {
            return Ok(None);
        }
        match Self::newest(store).await {
            Err(error) if error.is_damage() => {
                tracing::warn!(%error, "which instants have expired is not known");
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
            _ => Err(store.unreadable(&key, DecodeError::invalid(DOCUMENT.format, "it has another number"))),
        }
    }

    /// [`Error::Exists`](crate::Error::Exists) if another run was first.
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
