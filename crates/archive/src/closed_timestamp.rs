//! `{branch}/closed/{time}-{node}`: closed timestamps, up to which every user entry of a shard is archived.
//!
//! ```text
//! message Closed      { node 1, time 2, repeated ClosedShard shards 3, previous 4 }
//! message ClosedShard { shard 1, end 2, closed 3 }
//! ```
//!
//! The object is framed (see `frame`) with the magic `DURCLOSE`. Each item states that every user entry with a time ≤ `closed` has an index
//! < `end`. An item is usable once the shard's archived history reaches `end`.
//!
//! Closed timestamps have two other sources: the time of a shard's last archived entry, and the time of the branch's restore position.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)
)]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use duramen_failpoint::Point;
use duramen_types::{BranchName, DecodeError, HybridTime, Index, NodeId, ShardId};
use futures::TryStreamExt;
use serde::Serialize;

use crate::frame::Frame;
use crate::{BranchView, FormatError, HistoryPoint, MAX_SHARDS, ObjectKey, Result, Store, for_shards, paths};

const FRAME: Frame = Frame { what: "closed times", magic: b"DURCLOSE", version: 1 };
const MAX_OBJECT_BYTES: u64 = 64 << 10;

/// How far before the newest archived entry each successive listing starts. The search stops once every shard is found.
const LOOK_BACK: [Duration; 3] =
    [Duration::from_secs(600), Duration::from_secs(24 * 3600), Duration::from_secs(32 * 24 * 3600)];

/// A closed-timestamp object. A node lists every shard that it leads, even if the shard has no new entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Closed {
    pub node: NodeId,
    /// The largest closed timestamp in `shards`. It is part of the key.
    pub time: HybridTime,
    pub shards: Vec<ClosedShard>,
    /// The time of the node's previous closed-timestamp object, if known. This link makes a lost object detectable.
    pub previous: Option<HybridTime>,
}

/// The closed timestamp of one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ClosedShard {
    pub shard: ShardId,
    /// The end of the last user entry before the tick. The item is usable once the archived history reaches this index.
    pub end: Index,
    /// Every user entry from `end` onwards has a time later than this.
    pub closed: HybridTime,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireClosed {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    time: u64,
    #[prost(message, repeated, tag = "3")]
    shards: Vec<WireShard>,
    #[prost(uint64, optional, tag = "4")]
    previous: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireShard {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(uint64, tag = "2")]
    end: u64,
    #[prost(uint64, tag = "3")]
    closed: u64,
}

impl Closed {
    /// Builds `node`'s object for `shards`, which must not be empty. `previous` is the time of the node's previous object.
    pub fn new(node: NodeId, shards: Vec<ClosedShard>, previous: Option<HybridTime>) -> Self {
        let time = shards.iter().map(|shard| shard.closed).max().unwrap_or_default();
        // `previous` can be too late if the clock was set back and the data directory lost its tail. The link is then omitted.
        let previous = previous.filter(|previous| *previous < time);
        Self { node, time, shards, previous }
    }

    /// The object's key.
    pub fn key(&self, branch: &BranchName) -> ObjectKey {
        ObjectKey::Closed { branch: branch.clone(), time: self.time, node: self.node }
    }

    /// The time of the last object that `node` wrote to the view's branch; `None` if it wrote none.
    pub async fn last_of(view: &BranchView, node: NodeId) -> Result<Option<HybridTime>> {
        let anchor = view.tips().await?.into_iter().map(|tip| tip.time).max().unwrap_or_default();
        for range in key_ranges(view, anchor) {
            let found = listed(view, &range).await?.into_iter().rfind(|(.., by)| *by == node);
            if let Some((_, time, _)) = found {
                return Ok(Some(time));
            }
        }
        Ok(None)
    }

    /// The key of the newest object that any node wrote to the view's branch.
    #[doc(hidden)]
    pub async fn newest_key(view: &BranchView) -> Result<Option<ObjectKey>> {
        // A shard may have lost a manifest, and any earlier time will do.
        let shards = crate::for_shards(view.shard_ids().map(|shard| view.readable(shard))).await?;
        let anchor = shards.iter().map(|rows| rows.tip().time).max().unwrap_or_default();
        for range in key_ranges(view, anchor) {
            if let Some((key, ..)) = listed(view, &range).await?.pop() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// The time of the first object on `branch` that is not before `time`.
    pub async fn first_since(
        store: &Store,
        branch: &BranchName,
        time: HybridTime,
    ) -> Result<Option<HybridTime>> {
        let mut listed = store.list(&paths::closed_prefix(branch), Some(&key_at(branch, time)));
        while let Some(object) = listed.try_next().await? {
            if let Some(ObjectKey::Closed { time, .. }) = object.key {
                return Ok(Some(time));
            }
        }
        Ok(None)
    }

    /// The time of the last object on `branch`, unless that is before `time`. Opens no shard.
    #[doc(hidden)]
    pub async fn last_since(
        store: &Store,
        branch: &BranchName,
        time: HybridTime,
    ) -> Result<Option<HybridTime>> {
        let listed = store.list(&paths::closed_prefix(branch), Some(&key_at(branch, time)));
        listed
            .try_fold(None, async |last, object| match object.key {
                Some(ObjectKey::Closed { time, .. }) => Ok(Some(time)),
                _ => Ok(last),
            })
            .await
    }

    /// Writes the object. It is durable when this returns `Ok`.
    pub async fn write(&self, store: &Store, branch: &BranchName) -> Result<()> {
        duramen_failpoint::reached(Point::CloseDue);
        store.create(&self.key(branch), self.encode()).await?;
        duramen_failpoint::reached(Point::CloseCreated);
        Ok(())
    }

    /// Reads the closed-timestamp object of `branch` at `key`.
    pub async fn read(store: &Store, branch: &BranchName, key: &ObjectKey) -> Result<Self> {
        let bytes = store.get(key, MAX_OBJECT_BYTES).await?;
        let found = Self::decode(&bytes).map_err(|error| store.unreadable(key, error))?;
        if found.key(branch) == *key {
            return Ok(found);
        }
        let reason = "its time or node doesn't match its key";
        Err(store.unreadable(key, DecodeError::invalid(FRAME.what, reason)))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let shards = self.shards.iter().map(|item| WireShard {
            shard: u32::from(item.shard.get()),
            end: item.end.get(),
            closed: item.closed.as_micros(),
        });
        FRAME.seal(&WireClosed {
            node: self.node.get(),
            time: self.time.as_micros(),
            shards: shards.collect(),
            previous: self.previous.map(HybridTime::as_micros),
        })
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, FormatError> {
        let wire: WireClosed = FRAME.open(bytes, &[(3, usize::from(MAX_SHARDS).saturating_add(1))])?;
        let shards = wire.shards.into_iter().map(|item| {
            let shard = u16::try_from(item.shard).map_err(|_| {
                DecodeError::invalid(FRAME.what, format!("{} is not a valid shard number", item.shard))
            })?;
            let end = Index::new(item.end);
            let closed = HybridTime::from_micros(item.closed);
            Ok(ClosedShard { shard: ShardId::new(shard), end, closed })
        });
        let shards = shards.collect::<Result<Vec<_>, DecodeError>>()?;
        let previous = wire.previous.map(HybridTime::from_micros);
        let closed = Self::new(NodeId::new(wire.node), shards, previous);
        if closed.time.as_micros() != wire.time {
            return Err(DecodeError::invalid(
                FRAME.what,
                "its time is not the latest of its shards' closed timestamps",
            )
            .into());
        }
        if previous.is_some_and(|previous| previous >= closed.time) {
            return Err(DecodeError::invalid(FRAME.what, "its predecessor has a later time").into());
        }
        Ok(closed)
    }
}

/// The closed timestamp of each shard of a branch, according to the objects in the archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ClosedTimes {
    /// The closed timestamp of every shard of the archive; zero for a shard that has none.
    pub shards: BTreeMap<ShardId, HybridTime>,
    /// The shards that have a closed timestamp past the end of their readable history, each with the key of an object that shows this.
    #[serde(skip)]
    pub beyond: BTreeMap<ShardId, ObjectKey>,
}

impl ClosedTimes {
    /// Returns the recovery point: the latest time to which all shards can be restored, which is the smallest closed timestamp.
    pub fn latest(&self) -> HybridTime {
        self.shards.values().copied().min().unwrap_or_default()
    }

    /// Returns the shard with the oldest closed timestamp.
    pub fn slowest(&self) -> Option<ShardId> {
        self.shards.iter().min_by_key(|(_, closed)| **closed).map(|(shard, _)| *shard)
    }

    /// Computes the closed timestamps from the view's archived entries and its branch's newest closed-timestamp objects.
    ///
    /// The listing starts near the newest archived entry, and goes further back only while some shard has not been found. This avoids
    /// listing years of history to learn the current state. A corrupt object is skipped with a warning. If a shard's history is unreadable
    /// past some point, its closed timestamp covers only the readable part.
    pub async fn of(view: &BranchView) -> Result<Self> {
        let histories = for_shards(view.shard_ids().map(|shard| view.readable(shard))).await?;
        let mut known = ClosedTimeSearch::default();
        for history in histories {
            known.add_shard(view, history.shard(), history.tip(), history.obstacle().is_none());
        }
        Self::search(view, known).await
    }

    /// Like [`Self::of`], but trusts that the ancestors are complete, and so doesn't open them. The branch's own manifests must be
    /// readable.
    #[doc(hidden)]
    pub async fn of_own_branch(view: &BranchView) -> Result<Self> {
        let mut known = ClosedTimeSearch::default();
        let is_whole = true;
        for (shard, tip) in view.shard_ids().zip(view.tips().await?) {
            known.add_shard(view, shard, tip, is_whole);
        }
        Self::search(view, known).await
    }

    /// Like [`Self::of_own_branch`], for one shard. Only that shard's entry in `beyond` is meaningful.
    pub(crate) async fn of_shard(view: &BranchView, shard: ShardId) -> Result<Self> {
        let mut known = ClosedTimeSearch::default();
        let is_whole = true;
        known.add_shard(view, shard, view.end(shard).await?, is_whole);
        Self::search(view, known).await
    }

    async fn search(view: &BranchView, mut known: ClosedTimeSearch) -> Result<Self> {
        let anchor = known.closed.values().copied().max().unwrap_or_default();
        for range in key_ranges(view, anchor) {
            known.read(view, &range).await?;
            if known.missing.is_empty() {
                break;
            }
        }
        for shard in known.partly_readable.clone() {
            known.search(view, shard).await?;
        }
        Ok(Self { shards: known.closed, beyond: known.beyond })
    }
}

/// The closed-timestamp objects whose keys are in the range `(after, before]`. `None` means unbounded.
struct KeyRange {
    after: Option<String>,
    before: Option<String>,
}

/// Returns adjacent key ranges that cover all closed-timestamp objects, newest first. The first range includes `anchor` and all later
/// times.
fn key_ranges(view: &BranchView, anchor: HybridTime) -> impl Iterator<Item = KeyRange> {
    let branch = view.branch().name.clone();
    let mut before = None;
    LOOK_BACK.map(Some).into_iter().chain([None]).map(move |look_back| {
        let after = look_back.map(|by| key_at(&branch, anchor.before(by)));
        KeyRange { before: std::mem::replace(&mut before, after.clone()), after }
    })
}

/// Returns a key that sorts before every closed-timestamp object of `time` or later. No node has the id 0, so the key never exists.
fn key_at(branch: &BranchName, time: HybridTime) -> String {
    ObjectKey::Closed { branch: branch.clone(), time, node: NodeId::ZERO }.to_string()
}

/// Lists the objects in a key range, oldest first, with the time and node from each key.
async fn listed(view: &BranchView, range: &KeyRange) -> Result<Vec<(ObjectKey, HybridTime, NodeId)>> {
    let mut keys = Vec::new();
    let mut listed = view.store().list(&paths::closed_prefix(&view.branch().name), range.after.as_deref());
    while let Some(object) = listed.try_next().await? {
        if range.before.as_deref().is_some_and(|before| object.path.as_str() > before) {
            break;
        }
        if let Some(key @ ObjectKey::Closed { time, node, .. }) = object.key {
            keys.push((key, time, node));
        }
    }
    Ok(keys)
}

/// The state of a search for the closed timestamps of all shards.
#[derive(Default)]
struct ClosedTimeSearch {
    ends: BTreeMap<ShardId, Index>,
    closed: BTreeMap<ShardId, HybridTime>,
    /// The shards for which no usable item has been found yet.
    missing: BTreeSet<ShardId>,
    /// The shards whose history is unreadable past some point. The newest objects refer to entries after that point.
    partly_readable: BTreeSet<ShardId>,
    beyond: BTreeMap<ShardId, ObjectKey>,
}

impl ClosedTimeSearch {
    /// Starts a shard at the closed timestamp that follows from its last readable entry and the branch's restore position.
    fn add_shard(&mut self, view: &BranchView, shard: ShardId, tip: HistoryPoint, is_whole: bool) {
        let cut = view.branch().cut.as_ref().map_or(HybridTime::ZERO, |cut| cut.time);
        let reaches_cut = view.branch().start(shard).is_none_or(|start| start.end <= tip.end);
        self.ends.insert(shard, tip.end);
        self.closed.insert(shard, if reaches_cut { tip.time.max(cut) } else { tip.time });
        (if is_whole { &mut self.missing } else { &mut self.partly_readable }).insert(shard);
    }

    /// Applies the objects in a key range, newest first.
    async fn read(&mut self, view: &BranchView, range: &KeyRange) -> Result<()> {
        for (key, ..) in listed(view, range).await?.into_iter().rev() {
            // A shard's writer includes the shard in every object, so older objects add nothing once all shards are found.
            if self.missing.is_empty() {
                break;
            }
            match Closed::read(view.store(), &view.branch().name, &key).await {
                Ok(found) => self.apply(&key, &found),
                Err(error) if error.is_damage() => {
                    tracing::warn!(%error, "ignoring a corrupt closed-timestamp object; the recovery point may be earlier as a result");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Applies the last object whose item for `shard` lies within the readable history. A binary search works because ends grow with the
    /// times in the keys.
    async fn search(&mut self, view: &BranchView, shard: ShardId) -> Result<()> {
        let from = self.closed.get(&shard).copied().unwrap_or_default();
        let keys =
            listed(view, &KeyRange { after: Some(key_at(&view.branch().name, from)), before: None }).await?;
        let mut rest = keys.as_slice();
        let end = self.ends.get(&shard).copied().unwrap_or_default();
        while !rest.is_empty() {
            let (before, mut after) = rest.split_at(rest.len() / 2);
            rest = before;
            // In a cluster, an object has only the shards that its node leads, so the next one with this shard decides.
            while let Some(((key, ..), later)) = after.split_first() {
                after = later;
                let found = match Closed::read(view.store(), &view.branch().name, key).await {
                    Err(error) if error.is_damage() => continue,
                    read => read?,
                };
                let Some(item) = found.shards.iter().find(|item| item.shard == shard) else { continue };
                if item.end <= end {
                    self.apply(key, &found);
                    rest = after;
                }
                break;
            }
        }
        Ok(())
    }

    fn apply(&mut self, key: &ObjectKey, found: &Closed) {
        for item in &found.shards {
            let usable = self.ends.get(&item.shard).is_some_and(|end| item.end <= *end);
            if !usable {
                self.beyond.entry(item.shard).or_insert_with(|| key.clone());
            }
            if let Some(closed) = self.closed.get_mut(&item.shard)
                && usable
            {
                *closed = item.closed.max(*closed);
                self.missing.remove(&item.shard);
            }
        }
    }
}
