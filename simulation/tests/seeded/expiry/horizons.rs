//! The objects and batches that each horizon of a merged archive needs. It reads the bases as JSON, and not through the product's lookups.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::{
    EntryRow, Expired, Floor, Identity, ObjectKey, Rewritten, RewrittenKind, SegmentIdentity, SegmentReader,
    Store, StoreSource,
};
use duramen_types::{BranchName, HybridTime, Index, ShardId};
use futures::FutureExt as _;
use serde_json::{Value, from_value};

use super::model::{DAY, Model};

type Entry = (BranchName, ShardId, Index);

pub struct Horizons {
    store: Store,
    /// Each horizon, with its bases and every object that they list.
    known: BTreeMap<u64, (Floor, HashSet<ObjectKey>)>,
    /// The entry and the offset of each dropped record, in each thinned segment. An entry may keep some of its batches.
    dropped: HashMap<ObjectKey, Vec<(Entry, u64)>>,
    /// The horizon that was the newest when a hold was placed, until the hold is released.
    pub held: Option<u64>,
}

/// Reads from the store in memory, which never waits.
fn at_once<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    Box::pin(tokio::task::unconstrained(work)).now_or_never().context("the store has waited")?
}

impl Horizons {
    pub fn new(store: Store) -> Self {
        Self { store, known: BTreeMap::new(), dropped: HashMap::new(), held: None }
    }

    pub fn thinned_segments(&self) -> usize {
        self.dropped.len()
    }

    /// Call it after deleting the newest horizon.
    pub fn forget(&mut self, number: u64) {
        self.known.remove(&number);
    }

    /// Whether neither a horizon of the last week nor that of a hold needs the object. Otherwise only expiry may delete it.
    pub fn is_replaced(&mut self, key: &ObjectKey) -> Result<bool> {
        at_once(async {
            self.load().await?;
            let Some((newest, _)) =
                self.known.values().next_back().filter(|(floor, _)| floor.merging.is_some())
            else {
                return Ok(false);
            };
            let week_old = self
                .known
                .values()
                .rfind(|(floor, _)| floor.age_seconds + 7 * DAY.as_secs() <= newest.age_seconds);
            let oldest = week_old.map_or(0, |(floor, _)| floor.number).min(self.held.unwrap_or(u64::MAX));
            let mut is_needed =
                oldest == 0 || Rewritten::at(key).is_some_and(|upload| upload.horizon > oldest);
            for (_, (floor, listed)) in self.known.range(oldest..) {
                is_needed |= listed.contains(key) || self.follows_base(floor, key).await?;
            }
            let is_probe = matches!(key, ObjectKey::Segment { first, end, .. } if first == end);
            ensure!(
                !is_needed || is_probe || Expired::has(&self.store, key).await?,
                "{key} is deleted, but a horizon from {oldest} on needs it"
            );
            Ok(!is_needed && !is_probe)
        })
    }

    async fn follows_base(&self, floor: &Floor, key: &ObjectKey) -> Result<bool> {
        let after = |branch, shard: &ShardId, index: Index| {
            floor.base(branch, *shard).is_none_or(|base| index >= base.tip.end)
        };
        Ok(match key {
            _ if Rewritten::at(key).is_some() => false,
            ObjectKey::Segment { branch, shard, first: index, .. }
            | ObjectKey::Snapshot { branch, shard, index } => after(branch, shard, *index),
            ObjectKey::Manifest { branch, shard, number }
            | ObjectKey::Checkpoint { branch, shard, number } => {
                floor.base(branch, *shard).is_none_or(|base| *number >= base.manifest)
            }
            ObjectKey::Page { branch, shard, .. } => match items(&self.json(key).await, "rows").last() {
                Some(row) => after(branch, shard, from_value(row["end"].clone())?),
                None => false,
            },
            _ => !floor.supersedes(key),
        })
    }

    /// Checks that the newest horizon has every batch that the model promises.
    pub fn check_batches(&mut self, model: &Model, now: HybridTime) -> Result<()> {
        at_once(self.load())?;
        let Some((floor, listed)) = self.known.values().next_back() else { return Ok(()) };
        let dropped: HashSet<_> = listed.iter().filter_map(|key| self.dropped.get(key)).flatten().collect();
        for moment in model.promised(now).map(|(_, moment)| moment).chain(&model.reading) {
            for record in moment.streams.values().flatten() {
                ensure!(
                    !dropped.contains(&(record.location.clone(), record.offset)),
                    "horizon {} drops the needed batch at {:?}",
                    floor.number,
                    record.location
                );
            }
        }
        Ok(())
    }

    async fn load(&mut self) -> Result<()> {
        while let Ok(floor) = Floor::read(&self.store, self.known.len() as u64 + 1).await {
            let mut listed = HashSet::new();
            for (branch, merged) in floor.merging.iter().flat_map(|merging| &merging.branches) {
                for (shard, base) in &merged.bases {
                    self.add(base.key(branch, *shard), &mut listed).await?;
                }
            }
            self.known.insert(floor.number, (floor, listed));
        }
        Ok(())
    }

    async fn add(&mut self, base: ObjectKey, listed: &mut HashSet<ObjectKey>) -> Result<()> {
        let mut pending = vec![base];
        while let Some(ref key @ ObjectKey::Segment { ref branch, shard, id, .. }) = pending.pop() {
            if !key.is_segment() {
                let object = self.json(key).await;
                for row in ["pages", "tail", "rows"].into_iter().flat_map(|name| items(&object, name)) {
                    let first = from_value(row["first"].clone())?;
                    let end = from_value(row["end"].clone())?;
                    let id = from_value(row["id"].clone())?;
                    pending.push(ObjectKey::Segment { branch: branch.clone(), shard, first, end, id });
                }
                for snapshot in items(&object, "snapshots") {
                    listed.insert(ObjectKey::Snapshot {
                        branch: branch.clone(),
                        shard,
                        index: from_value(snapshot["index"].clone())?,
                    });
                }
            } else if Rewritten::of(id).is_some_and(|found| found.kind == RewrittenKind::Thinned)
                && !self.dropped.contains_key(key)
            {
                let identity = SegmentIdentity {
                    archive: Identity::open(&self.store).await?.archive,
                    branch: branch.clone(),
                    shard,
                    segment: id,
                };
                let source = Arc::new(StoreSource::new(&self.store, key.clone()));
                let reader = SegmentReader::open(source, self.store.size(key).await?, &identity).await?;
                let dropped = self.dropped.entry(key.clone()).or_default();
                for page in 0..reader.index().entry_pages() {
                    for entry in reader.entry_page(page).await? {
                        let location = (branch.clone(), shard, entry.id.index);
                        dropped.extend(dropped_offsets(&entry).map(|offset| (location.clone(), offset)));
                    }
                }
            }
            listed.insert(key.clone());
        }
        Ok(())
    }

    /// It is null if a scenario has damaged the object.
    async fn json(&self, key: &ObjectKey) -> Value {
        duramen_restore_core::show(&self.store, &key.to_string()).await.unwrap_or_default()
    }
}

fn dropped_offsets(entry: &EntryRow) -> impl Iterator<Item = u64> {
    let batches = entry.head.body.batches().iter().zip(&entry.batches);
    let dropped = batches.filter(|(_, batch)| batch.location.is_none());
    dropped
        .filter_map(|(header, batch)| batch.fate.offsets(header))
        .flat_map(|(_, offsets)| offsets.start.get()..offsets.end.get())
}

fn items<'a>(object: &'a Value, name: &str) -> &'a [Value] {
    object[name].as_array().map_or(&[], Vec::as_slice)
}
