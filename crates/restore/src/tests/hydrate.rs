use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_archive::{Branch, ObjectKey};
use duramen_types::NodeId;
use duramen_wal::RealDisk;
use duramen_wal::datadir::{self, DataDir};
use tokio::sync::Notify;

use super::world::*;
use crate::{Error, HydrateOptions, Observer, Target, hydrate, resume};

fn options() -> HydrateOptions {
    HydrateOptions { parallelism: 1, ..HydrateOptions::new(NodeId::new(3)) }
}

/// Asserts that the directory holds an exact copy of every data shard's segments, and is bound to the archive.
async fn check(world: &World, dir: &Path) {
    let mut count = 0;
    for key in world.keys().await {
        if let ObjectKey::Segment { shard, .. } = key
            && shard.get() > 0
        {
            let copy = std::fs::read(dir.join("hydrated").join(key.to_string())).unwrap();
            assert!(copy == world.read(&key).await, "{key}");
            count += 1;
        }
    }
    assert_eq!(count, 10);
    let opened = DataDir::open(Arc::new(RealDisk), dir).unwrap();
    let node = opened.node().unwrap().unwrap();
    assert_eq!((node.node, node.shards), (NodeId::new(3), SHARDS));
    assert_eq!(node.archive, Some(world.view.identity().archive));
    Branch::open(&world.store, &name(&node.branch.unwrap())).await.unwrap();
}

#[tokio::test]
async fn hydrate_copies_segments_verbatim() {
    let (world, _) = World::filled().await;
    let dir = tempfile::tempdir().unwrap();
    let to = dir.path().join("data");
    let report = hydrate(&world.store, &name("main"), &Target::Latest, &to, &options()).await.unwrap();
    assert_eq!((report.fetched.segments, report.fetched.snapshots, report.present.objects()), (11, 3, 0));
    check(&world, &to).await;
    let again = hydrate(&world.store, &name("main"), &Target::Latest, &to, &options()).await.unwrap_err();
    assert!(matches!(again, Error::AlreadyRestored { .. }), "{again}");
    let second = dir.path().join("second");
    let other = hydrate(&world.store, &name("main"), &Target::Latest, &second, &options()).await.unwrap();
    assert_ne!(other.branch, report.branch, "two directories are two branches");
}

#[tokio::test]
async fn hydrate_never_shares_a_branch_between_directories() {
    let (world, _) = World::filled().await;
    let dir = tempfile::tempdir().unwrap();
    let first = dir.path().join("first");
    let second = dir.path().join("second");
    let named = HydrateOptions { branch: Some(name("restored")), ..options() };
    hydrate(&world.store, &name("main"), &Target::Latest, &first, &named).await.unwrap();
    let error = hydrate(&world.store, &name("main"), &Target::Latest, &second, &named).await.unwrap_err();
    let Error::Archive(duramen_archive::Error::BranchExists { branch, .. }) = &error else {
        panic!("{error}")
    };
    assert_eq!(*branch, name("restored"));
    assert!(!second.exists(), "nothing was begun there");
    // Without a name, each restore gets its own branch, even if they start concurrently.
    let begin = |to: &str| {
        let store = world.store.clone();
        let to = dir.path().join(to);
        async move { hydrate(&store, &name("main"), &Target::Latest, &to, &options()).await.unwrap().branch }
    };
    let (third, fourth, fifth) = tokio::join!(begin("third"), begin("fourth"), begin("fifth"));
    assert!(third != fourth && fourth != fifth && fifth != third, "{third} {fourth} {fifth}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hydrate_resumes_after_kill_at_any_object() {
    let (world, _) = World::filled().await;
    // One progress step for the plan, and two for each of the 14 objects, which fit in one chunk each.
    for steps in 1..=29 {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("data");
        let seen = Arc::new(AtomicU64::new(0));
        let stop = Arc::new(Notify::new());
        let mut interrupted = options();
        let counted = Arc::clone(&seen);
        let stop_signal = Arc::clone(&stop);
        interrupted.observer = Observer::new(move |_| {
            if counted.fetch_add(1, Ordering::SeqCst) + 1 == steps {
                stop_signal.notify_one();
            }
        });
        let run = {
            let store = world.store.clone();
            let to = to.clone();
            let named = name(&format!("killed-{steps}"));
            let interrupted = HydrateOptions { branch: Some(named), ..interrupted };
            async move { hydrate(&store, &name("main"), &Target::Latest, &to, &interrupted).await }
        };
        // Use a separate runtime, whose shutdown waits for its disk operations. As with a killed process, nothing keeps running afterwards.
        tokio::task::block_in_place(|| {
            let process = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            process.block_on(async {
                tokio::select! {
                    biased;
                    () = stop.notified() => {}
                    done = run => { done.unwrap(); }
                }
            });
        });
        let unfinished = DataDir::open(Arc::new(RealDisk), &to).map(|dir| dir.is_activated().unwrap());
        match unfinished {
            Err(datadir::Error::HalfRestored { .. }) => {}
            Ok(true) => continue,
            other => panic!("after {steps} steps: {other:?}"),
        }
        let report = if steps % 2 == 0 {
            resume(&world.store, &to, &options()).await.unwrap()
        } else {
            let named = HydrateOptions { branch: Some(name(&format!("killed-{steps}"))), ..options() };
            hydrate(&world.store, &name("main"), &Target::Latest, &to, &named).await.unwrap()
        };
        assert!(report.resumed);
        assert_eq!(report.fetched.objects() + report.present.objects(), 14);
        assert!(report.present.objects() + 1 >= (steps - 1) / 2, "{steps}: {report:?}");
        check(&world, &to).await;
    }
}

#[tokio::test]
async fn hydrate_rejects_non_empty_directory_without_writing() {
    let (world, _) = World::filled().await;
    let before = world.keys().await;
    let dir = tempfile::tempdir().unwrap();
    std::fs::File::create(dir.path().join("notes.txt")).unwrap();
    let error =
        hydrate(&world.store, &name("main"), &Target::Latest, dir.path(), &options()).await.unwrap_err();
    assert!(matches!(&error, Error::NotEmpty { found, .. } if found == "notes.txt"), "{error}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    let error = resume(&world.store, &dir.path().join("new"), &options()).await.unwrap_err();
    assert!(matches!(error, Error::NothingToResume { .. }), "{error}");
    assert_eq!(world.keys().await, before);
}

#[tokio::test]
async fn interrupted_hydrate_rejects_a_different_target() {
    let (world, _) = World::filled().await;
    let dir = tempfile::tempdir().unwrap();
    let key = world.keys().await.into_iter().rfind(|key| matches!(key, ObjectKey::Segment { .. })).unwrap();
    let good = world.read(&key).await;
    let mut bad = good.to_vec();
    bad[100] ^= 1;
    world.replace(&key, Some(bad.into())).await;
    let to = dir.path();
    let error = hydrate(&world.store, &name("main"), &Target::Latest, to, &options()).await.unwrap_err();
    assert!(error.is_damage() && error.to_string().contains(&key.to_string()), "{error}");
    let other = Target::Time(world.logs[1][4].time);
    let error = hydrate(&world.store, &name("main"), &other, to, &options()).await.unwrap_err();
    assert!(matches!(error, Error::OtherRestore { .. }), "{error}");
    assert!(matches!(DataDir::open(Arc::new(RealDisk), to), Err(datadir::Error::HalfRestored { .. })));
    world.replace(&key, Some(good)).await;
    let report = resume(&world.store, to, &options()).await.unwrap();
    assert!(report.present.objects() > 0 && report.fetched.objects() < 14);
    check(&world, to).await;
}
