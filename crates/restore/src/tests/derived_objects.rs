//! Corruption of derived objects, which only summarise other objects: the history stays readable, and `verify` reports the corruption.

use std::collections::BTreeSet;
use std::path::Path;

use duramen_archive::{Depth, History, HistoryOptions, ObjectKey, SegmentCache};
use duramen_types::{Index, NodeId, ShardId};

use super::world::*;
use crate::{
    ExportFormat, HydrateOptions, Observer, Streams, Target, VerifyOptions, export, hydrate, verify,
};

async fn exported(world: &World, target: &Target) -> String {
    let mut out = Vec::new();
    let observer = Observer::default();
    let main = name("main");
    let jsonl = ExportFormat::Jsonl;
    export(&world.store, &main, target, &Streams::All, jsonl, &mut out, &observer).await.unwrap();
    String::from_utf8(out).unwrap()
}

/// The snapshots that are in a restored directory.
fn snapshots(dir: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for shard in 0..=SHARDS {
        let folder = format!("main/shard-{shard:04}/snapshots");
        for file in std::fs::read_dir(dir.join("hydrated").join(&folder)).into_iter().flatten() {
            found.insert(format!("{folder}/{}", file.unwrap().file_name().into_string().unwrap()));
        }
    }
    found
}

#[tokio::test]
async fn export_survives_corruption_of_any_derived_object() {
    let (world, _) = World::filled().await;
    let targets = [Target::Latest, Target::LatestPerShard];
    let whole = [exported(&world, &targets[0]).await, exported(&world, &targets[1]).await];
    assert_eq!(whole[1].lines().count(), world.records.len());
    let mut kinds = BTreeSet::new();
    for key in world.keys().await {
        let kind = match key {
            ObjectKey::Snapshot { .. } => "snapshot",
            ObjectKey::Checkpoint { .. } => "checkpoint",
            ObjectKey::Page { .. } => "page",
            ObjectKey::Closed { .. } => "closed",
            _ => continue,
        };
        kinds.insert(kind);
        let good = world.read(&key).await;
        world.damage(&key).await;
        for (target, whole) in targets.iter().zip(&whole) {
            assert!(exported(&world, target).await == *whole, "{target:?} without {key}");
        }
        let options = VerifyOptions { record: false, ..VerifyOptions::new(Depth::Full) };
        let found = verify(&world.store, &name("main"), &options).await.unwrap().verdict.findings;
        assert!(found.iter().any(|finding| finding.key == key.to_string()), "{key}: {found:?}");
        world.replace(&key, Some(good)).await;
    }
    assert_eq!(kinds.len(), 4, "{kinds:?}");
}

#[tokio::test]
async fn hydrate_falls_back_from_corrupt_snapshots() {
    let (world, _) = World::filled().await;
    let of = |shard: u16| {
        let folder = format!("main/shard-{shard:04}/snapshots/");
        move |key: &ObjectKey| key.to_string().starts_with(&folder)
    };
    let keys = world.keys().await;
    let [one, two, three] =
        [0, 1, 2].map(|shard| keys.iter().filter(|key| of(shard)(key)).collect::<Vec<_>>());
    // Corrupt the newest snapshot of the first shard, and make both snapshots of the second shard unusable.
    world.damage(one[1]).await;
    world.damage(two[0]).await;
    world.replace(two[1], None).await;
    let dir = tempfile::tempdir().unwrap();
    let options = HydrateOptions::new(NodeId::new(3));
    hydrate(&world.store, &name("main"), &Target::Latest, dir.path(), &options).await.unwrap();
    assert_eq!(snapshots(dir.path()), BTreeSet::from([one[0].to_string(), three[1].to_string()]));
    let mirror = Some(dir.path().join("hydrated"));
    let options = HistoryOptions { mirror, ..HistoryOptions::default() };
    let cache = SegmentCache::new(1 << 20);
    let history = History::new(world.store.clone(), world.view.identity().archive, cache, options);
    for (shard, state) in world.states.iter().enumerate() {
        let rows = world.view.shard(ShardId::new(u16::try_from(shard).unwrap())).await.unwrap();
        assert_eq!(history.state_at(&rows, rows.tip().end).await.unwrap(), *state, "shard {shard}");
        history.state_at(&rows, Index::new(1)).await.unwrap();
    }
}
