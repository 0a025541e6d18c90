//! Copies the closed timestamps of one branch.
//!
//! An object keeps its key, but is rewritten so that it can't contradict the copy: each item claims the copy's own end, no closed timestamp
//! moves back, and `previous` names an object that the copy has. Objects that advance no shard are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_archive::{
    BranchView, Closed, ClosedShard, ClosedTimes, Error as ArchiveError, HistoryPoint, ObjectKey, Store,
    for_shards, paths,
};
use duramen_failpoint::Rule;
use duramen_types::{HybridTime, Index, NodeId, ShardId};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};

use super::fault::{Fault, Result};

/// A quick pass lists this far back from the newest copied object, because nodes don't store theirs in the order of their keys.
const QUICK_LOOK_BACK: Duration = Duration::from_secs(60);
/// The most objects that a quick pass reads to find the shards with new entries.
const MAX_PEEKED_OBJECTS: usize = 64;
const READ_CONCURRENCY: usize = 16;
/// An object waits while it is this far ahead of both the clock and every entry, because verification would report it.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(600);

/// The time and the node in an object's key.
pub(super) type Key = (HybridTime, NodeId);

pub(super) struct ClosedCopy {
    source: Store,
    copy: BranchView,
    /// Each shard's closed timestamp in the copy.
    shards: BTreeMap<ShardId, HybridTime>,
    /// The recent objects of the copy, and each node's newest one.
    stored: BTreeSet<Key>,
    /// The source's objects that need no further look.
    handled: BTreeSet<Key>,
    /// The source's objects that wait until a shard of the copy has reached an index. A stalled branch would otherwise read them in every pass.
    waiting: BTreeMap<Key, (ShardId, Index)>,
    /// The objects that [`Self::shards_with_news`] has read.
    peeked: BTreeMap<Key, Closed>,
}

/// An object that claims more entries of a shard than the copy has.
#[derive(Debug)]
pub(super) struct Unmet {
    pub key: ObjectKey,
    pub shard: ShardId,
}

impl ClosedCopy {
    pub(super) async fn open(source: &Store, copy: &BranchView) -> Result<Self> {
        let times = ClosedTimes::of(copy).await.map_err(Fault::in_copy)?;
        let from = times.latest().before(QUICK_LOOK_BACK);
        let mut stored: BTreeSet<_> =
            keys(copy.store(), copy, from).try_collect().await.map_err(Fault::in_copy)?;
        if stored.is_empty() {
            stored
                .extend(keys(copy.store(), copy, HybridTime::ZERO).try_next().await.map_err(Fault::in_copy)?);
        }
        Ok(Self {
            source: source.clone(),
            copy: copy.clone(),
            shards: times.shards,
            handled: stored.clone(),
            stored,
            waiting: BTreeMap::new(),
            peeked: BTreeMap::new(),
        })
    }

    pub(super) fn of_shard(&self, shard: ShardId) -> HybridTime {
        self.shards.get(&shard).copied().unwrap_or_default()
    }

    pub(super) fn recovery_point(&self) -> HybridTime {
        self.shards.values().copied().min().unwrap_or_default()
    }

    /// Lists every new object that could advance the recovery point, oldest first.
    pub(super) async fn list_all(&self) -> Result<Vec<Key>> {
        self.list(self.recovery_point()).await
    }

    pub(super) async fn list_recent(&self) -> Result<Vec<Key>> {
        let newest = self.stored.last().map_or(HybridTime::ZERO, |(time, _)| *time);
        self.list(newest.before(QUICK_LOOK_BACK).max(self.recovery_point())).await
    }

    async fn list(&self, from: HybridTime) -> Result<Vec<Key>> {
        let listed = keys(&self.source, &self.copy, from);
        let new = listed.try_filter(|key| std::future::ready(!self.handled.contains(key)));
        let mut new: Vec<_> = new.try_collect().await.map_err(Fault::in_source)?;
        new.sort_unstable();
        Ok(new)
    }

    /// The shards of which the newest of these objects claim more entries than the copy has.
    pub(super) async fn shards_with_news(&mut self, keys: &[Key]) -> Result<BTreeSet<ShardId>> {
        let tips = self.tips().await?;
        self.peeked.clear();
        let newest = &keys[keys.len().saturating_sub(MAX_PEEKED_OBJECTS)..];
        let objects: Vec<_> = self.read_newest_first(newest).try_collect().await?;
        let items = objects.iter().flat_map(|object| &object.shards);
        let shards = items.filter(|item| item.end > tips[&item.shard].end).map(|item| item.shard).collect();
        self.peeked = objects.into_iter().map(|object| ((object.time, object.node), object)).collect();
        Ok(shards)
    }

    /// Stores the newest closed timestamp of each shard whose entries the copy has. Returns an object that had to be left for later.
    pub(super) async fn copy(&mut self, keys: &[Key]) -> Result<Option<Unmet>> {
        let tips = self.tips().await?;
        for (shard, tip) in &tips {
            self.advance(*shard, tip.time);
        }
        // A node takes its branch's first object for the end of a restore's downtime.
        if self.stored.is_empty() && !keys.is_empty() {
            let first = self::keys(&self.source, &self.copy, HybridTime::ZERO).try_next().await;
            let first = Vec::from_iter(first.map_err(Fault::in_source)?);
            let first = self.read_newest_first(&first).try_next().await?;
            if let Some(first) = first {
                if let Some((shard, _)) = unmet(&first, &tips) {
                    return Ok(Some(self.describe_unmet((first.time, first.node), shard)));
                }
                self.store(first, &tips).await?;
            }
        }
        self.waiting.retain(|_, (shard, end)| *end > tips[shard].end);
        let unread = Vec::from_iter(keys.iter().copied().filter(|key| !self.waiting.contains_key(key)));
        let Selection { advancing, usable, waiting } = self.select(&unread, &tips).await?;
        self.waiting.extend(waiting);
        let unmet = keys.iter().find_map(|key| Some(self.describe_unmet(*key, self.waiting.get(key)?.0)));
        for object in advancing.into_iter().rev() {
            self.store(object, &tips).await?;
        }
        self.handled.extend(usable);
        self.forget_old_keys();
        Ok(unmet)
    }

    /// Reads the objects, newest first, until every shard has a usable item.
    async fn select(&self, keys: &[Key], tips: &Tips) -> Result<Selection> {
        let last_entry = tips.values().map(|tip| tip.time).max().unwrap_or_default();
        let latest_plausible = last_entry.max(self.source.clock().now()).after(MAX_CLOCK_LEAD);
        let mut selection = Selection::default();
        let mut reached = self.shards.clone();
        let mut covered = BTreeSet::new();
        let mut objects = self.read_newest_first(keys);
        while covered.len() < tips.len()
            && let Some(object) = objects.try_next().await?
        {
            if let Some(needed) = unmet(&object, tips) {
                selection.waiting.push(((object.time, object.node), needed));
                continue;
            }
            if object.time > latest_plausible {
                continue;
            }
            selection.usable.push((object.time, object.node));
            let mut advances = false;
            for item in &object.shards {
                covered.insert(item.shard);
                let known = reached.entry(item.shard).or_default();
                advances |= item.closed > *known;
                *known = item.closed.max(*known);
            }
            if advances {
                selection.advancing.push(object);
            }
        }
        Ok(selection)
    }

    fn describe_unmet(&self, (time, node): Key, shard: ShardId) -> Unmet {
        Unmet { key: ObjectKey::Closed { branch: self.copy.branch().name.clone(), time, node }, shard }
    }

    async fn store(&mut self, object: Closed, tips: &Tips) -> Result<()> {
        // Readers take a shard's item from the newest object that has one. A later closed timestamp than this object's is in a newer one.
        let rewrite = |item: &ClosedShard| ClosedShard {
            shard: item.shard,
            end: tips[&item.shard].end,
            closed: item.closed.max(self.of_shard(item.shard)).min(object.time),
        };
        let key = (object.time, object.node);
        let previous =
            self.stored.range(..key).rfind(|(_, node)| *node == object.node).map(|(time, _)| *time);
        let rewritten = Closed::new(object.node, object.shards.iter().map(rewrite).collect(), previous);
        match rewritten.write(self.copy.store(), &self.copy.branch().name).await {
            // Another service has stored it, perhaps with other ends. That is retried as a lost race, with a new view of the copy.
            Err(error @ ArchiveError::Exists(_)) if !self.stored.contains(&key) => {
                return Err(Fault::in_copy(error));
            }
            Ok(()) | Err(ArchiveError::Exists(_)) => {}
            Err(error) => return Err(Fault::in_copy(error)),
        }
        self.stored.insert(key);
        self.handled.insert(key);
        rewritten.shards.iter().for_each(|item| self.advance(item.shard, item.closed));
        Ok(())
    }

    fn advance(&mut self, shard: ShardId, time: HybridTime) {
        let known = self.shards.entry(shard).or_default();
        *known = time.max(*known);
    }

    /// No listing returns an object from before the recovery point.
    fn forget_old_keys(&mut self) {
        let from = self.recovery_point();
        self.handled.retain(|(time, _)| *time >= from);
        let newest: BTreeMap<_, _> = self.stored.iter().map(|(time, node)| (*node, *time)).collect();
        self.stored.retain(|(time, node)| *time >= from || newest[node] == *time);
        self.peeked.clear();
    }

    async fn tips(&self) -> Result<Tips> {
        let tips = for_shards(self.copy.shard_ids().map(|shard| self.copy.end(shard))).await;
        Ok(self.copy.shard_ids().zip(tips.map_err(Fault::in_copy)?).collect())
    }

    /// Every item of the returned objects belongs to a shard of the archive.
    fn read_newest_first<'a>(&'a self, keys: &'a [Key]) -> BoxStream<'a, Result<Closed>> {
        let reads = stream::iter(keys.iter().rev().copied()).map(|key| self.read(key));
        reads.buffered(READ_CONCURRENCY).try_filter_map(|object| std::future::ready(Ok(object))).boxed()
    }

    async fn read(&self, (time, node): Key) -> Result<Option<Closed>> {
        if let Some(object) = self.peeked.get(&(time, node)) {
            return Ok(Some(object.clone()));
        }
        let branch = &self.copy.branch().name;
        let key = ObjectKey::Closed { branch: branch.clone(), time, node };
        let object = match Closed::read(&self.source, branch, &key).await {
            // It was swept since the listing.
            Err(error) if error.is_missing() => return Ok(None),
            read => read.map_err(Fault::in_source)?,
        };
        match object.shards.iter().find(|item| !self.shards.contains_key(&item.shard)) {
            Some(item) => {
                Err(Fault::corruption(format!("{key} has shard {}, which the archive lacks", item.shard)))
            }
            None => Ok(Some(object)),
        }
    }
}

type Tips = BTreeMap<ShardId, HistoryPoint>;

#[derive(Default)]
struct Selection {
    /// The objects to store, newest first.
    advancing: Vec<Closed>,
    usable: Vec<Key>,
    waiting: Vec<(Key, (ShardId, Index))>,
}

/// A shard of which the object claims more entries than the copy has, and that claimed end.
fn unmet(object: &Closed, tips: &Tips) -> Option<(ShardId, Index)> {
    let item = object.shards.iter().find(|item| item.end > tips[&item.shard].end)?;
    Rule::CopyClosedLast.applies().then_some((item.shard, item.end))
}

/// Lists the objects of the view's branch in `store`, from the time `from` on.
fn keys(
    store: &Store,
    view: &BranchView,
    from: HybridTime,
) -> BoxStream<'static, duramen_archive::Result<Key>> {
    let branch = &view.branch().name;
    // No node has the id 0.
    let after = ObjectKey::Closed { branch: branch.clone(), time: from, node: NodeId::ZERO }.to_string();
    let listed = store.list(&paths::closed_prefix(branch), Some(&after));
    let keys = listed.try_filter_map(|object| {
        std::future::ready(Ok(match object.key {
            Some(ObjectKey::Closed { time, node, .. }) => Some((time, node)),
            _ => None,
        }))
    });
    keys.boxed()
}
