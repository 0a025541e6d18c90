//! The successor rule on small archives, after losses, drills and incidents.

use duramen_archive::ObjectKey;
use duramen_types::{BranchName, ClusterId, HybridTime, NodeId};

use super::world::*;
use crate::{
    BranchOptions, DeletionError, DeletionPlan, Error, HydrateOptions, Meant, Target, begun, branch, hydrate,
    meant,
};

/// Starts a node on a new branch of `parent`, with the given name or a default one.
async fn restored(parent: &World, target: Target, named: Option<&str>) -> World {
    let from = parent.view.branch().name.clone();
    let named = named.map(name);
    let made =
        branch(&parent.store, &from, named.as_ref(), &target, &BranchOptions::default()).await.unwrap();
    parent.advance(1_000);
    let cluster = ClusterId::from_bytes(parent.store.random().bytes16());
    World::on(parent.store.clone(), parent.clock.clone(), made.branch.as_str(), cluster).await
}

impl World {
    fn name(&self) -> BranchName {
        self.view.branch().name.clone()
    }

    /// Appends a record and runs an archive cycle.
    async fn write(&mut self) -> HybridTime {
        self.append("a", &["more"]);
        self.advance(1_000);
        self.close().await
    }

    /// Starts the node without appending any records.
    async fn start(&mut self) {
        for shard in 0..=SHARDS {
            self.blank(shard);
        }
        self.close().await;
    }

    async fn plan_deletion(&self) -> Result<DeletionPlan, DeletionError> {
        DeletionPlan::new(&self.store, &self.name(), &name("main")).await
    }

    async fn delete(&self) -> Result<(), DeletionError> {
        self.plan_deletion().await?.execute(&self.store).await
    }

    async fn meant(&self, from: &str) -> Meant {
        meant(&self.store, &name(from)).await.unwrap()
    }

    /// The successor of `from`. Asserts that it is unambiguous and that the listing agrees.
    async fn successor(&self, from: &str) -> BranchName {
        let meant = self.meant(from).await;
        assert_eq!(meant.open, []);
        let listing = crate::list(&self.store).await.unwrap();
        let listed = listing.branches.iter().find(|listed| listed.name == meant.from).unwrap();
        let went_on = Some(&meant.branch).filter(|branch| **branch != meant.from);
        assert_eq!(
            (listed.went_on_as.as_ref(), listed.unclear.as_slice()),
            (went_on, &[][..]),
            "the list says it too"
        );
        meant.branch
    }

    /// The candidates for the successor of `from`, each with its number of records since the fork.
    async fn candidates(&self, from: &str) -> Vec<(BranchName, u64)> {
        let meant = self.meant(from).await;
        assert!(
            meant.open.iter().all(|open| open.problem.is_none() && open.last_record.is_some()),
            "{meant:?}"
        );
        meant.open.into_iter().map(|open| (open.branch, open.records)).collect()
    }
}

#[tokio::test]
async fn default_branch_follows_repeated_restores() {
    let (mut main, _) = World::filled().await;
    assert_eq!(main.successor("main").await, name("main"));
    // Simulates a kill under load: a record acknowledged as archived is in the archive, but after the recovery point.
    main.append("a", &["acknowledged as archived"]);
    for shard in 0..=SHARDS {
        main.archive(shard, false).await;
    }
    let mut first = restored(&main, Target::Latest, None).await;
    first.start().await;
    assert_eq!(main.successor("main").await, name("main"), "nothing was written to the first one yet");
    let written = first.write().await;
    let mut second = restored(&first, Target::Latest, None).await;
    assert_eq!(second.successor("main").await, first.name());
    let reported = second.meant("main").await.last_record.unwrap();
    assert!(
        reported < written && reported > first.view.branch().created,
        "the record's own time, not the round's"
    );
    second.write().await;
    let mut third = restored(&second, Target::LatestPerShard, None).await;
    third.write().await;
    for from in ["main", first.name().as_str(), second.name().as_str(), third.name().as_str()] {
        assert_eq!(third.successor(from).await, third.name());
    }
    assert_eq!(third.name().as_str().matches('t').count(), 1, "only one timestamp: {}", third.name());
}

#[tokio::test]
async fn default_branch_follows_through_unwritten_branch() {
    let (main, _) = World::filled().await;
    let mut first = restored(&main, Target::Latest, None).await;
    first.start().await;
    let mut second = restored(&first, Target::Latest, None).await;
    second.write().await;
    assert_eq!(second.successor("main").await, second.name());
}

#[tokio::test]
async fn drill_with_writes_makes_default_branch_ambiguous() {
    let (mut main, _) = World::filled().await;
    let mut drill = restored(&main, Target::Latest, None).await;
    drill.start().await;
    main.write().await;
    assert_eq!(main.meant("main").await, Meant { unused: vec![], ..main.meant("main").await });
    assert_eq!(main.successor("main").await, name("main"));
    drill.write().await;
    drill.write().await;
    assert_eq!(main.candidates("main").await, [(name("main"), 1), (drill.name(), 2)]);
    let listing = crate::list(&main.store).await.unwrap();
    let listed = listing.branches.iter().find(|listed| listed.name == name("main")).unwrap();
    assert_eq!(listed.unclear, [name("main"), drill.name()]);
    assert_eq!((listed.has_user_entries, listed.is_copy), (Some(true), false));
    // A loss after the drill: the lost node's successor becomes a further candidate.
    let mut next = restored(&main, Target::Latest, None).await;
    next.write().await;
    let mut expected = [(name("main"), 1), (drill.name(), 2), (next.name(), 2)];
    expected[1..].sort();
    assert_eq!(main.candidates("main").await, expected);
    assert_eq!(main.successor(next.name().as_str()).await, next.name());
}

#[tokio::test]
async fn live_parent_is_detected_from_one_archived_shard() {
    let (mut main, _) = World::filled().await;
    let mut drill = restored(&main, Target::Latest, None).await;
    drill.write().await;
    assert_eq!(main.successor("main").await, drill.name(), "as after a loss: the archive looks the same");
    main.append("a", &["later"]);
    let shard =
        main.logs.iter().position(|log| log.last().is_some_and(|last| last.time == main.now())).unwrap();
    main.archive(u16::try_from(shard).unwrap(), false).await;
    assert_eq!(main.candidates("main").await, [(name("main"), 1), (drill.name(), 1)]);
}

#[tokio::test]
async fn default_branch_skips_copy_branches() {
    let (main, _) = World::filled().await;
    let directory = tempfile::tempdir().unwrap();
    let options = HydrateOptions { copy: true, ..HydrateOptions::new(NodeId::new(1)) };
    let from = name("main");
    let made = hydrate(&main.store, &from, &Target::Latest, directory.path(), &options).await.unwrap().branch;
    assert!(made.as_str().starts_with("copy-main-20"), "{made}");
    // A drill, while the original node accepts no writes.
    let mut drill = restored(&main, Target::Latest, Some("copy-by-hand")).await;
    drill.write().await;
    assert_eq!(main.successor("main").await, name("main"));
    assert_eq!(main.successor("copy-by-hand").await, name("copy-by-hand"));
    // The copy was used in production anyway, and then lost.
    let mut promoted = restored(&drill, Target::Latest, None).await;
    promoted.write().await;
    assert!(promoted.name().as_str().starts_with("by-hand-20"), "{}", promoted.name());
    assert_eq!(main.successor("copy-by-hand").await, promoted.name());
    assert_eq!(main.successor("main").await, name("main"));
}

#[tokio::test]
async fn user_named_branch_with_writes_is_ambiguous() {
    let (main, latest) = World::filled().await;
    let mut named = restored(&main, Target::Latest, Some("before-the-incident")).await;
    assert_eq!(main.successor("main").await, name("main"));
    named.write().await;
    assert_eq!(main.candidates("main").await, [(name("main"), 0), (named.name(), 1)]);
    assert_eq!(main.meant("main").await.open[0].since, Some(latest));
}

#[tokio::test]
async fn restore_to_earlier_time_is_not_a_successor() {
    let (main, _) = World::filled().await;
    let earlier = main.logs[1][4].time;
    let mut back = restored(&main, Target::Time(earlier), None).await;
    back.start().await;
    assert_eq!(main.successor("main").await, name("main"), "with the incident");
    let unused = main.meant("main").await.unused;
    assert_eq!(unused.len(), 1);
    assert_eq!((&unused[0].branch, unused[0].begins), (&back.name(), earlier));
    back.write().await;
    let left_out = main.records.iter().filter(|record| record.time > earlier).count();
    assert_eq!(
        main.candidates("main").await,
        [(name("main"), u64::try_from(left_out).unwrap()), (back.name(), 1)]
    );
    assert_eq!(main.successor(back.name().as_str()).await, back.name(), "as DURAMEN_BRANCH says it");
}

#[tokio::test]
async fn unreadable_branch_is_a_candidate() {
    let (main, _) = World::filled().await;
    let mut first = restored(&main, Target::Latest, None).await;
    first.write().await;
    let key = ObjectKey::Branch(first.name());
    let whole = main.read(&key).await;
    main.damage(&key).await;
    let open = main.meant("main").await.open;
    let found: Vec<_> = open.iter().map(|open| (&open.branch, open.problem.is_some())).collect();
    assert_eq!(found, [(&name("main"), false), (&first.name(), true)]);
    main.replace(&key, None).await;
    assert_eq!(main.meant("main").await.open.len(), 2, "nor is it forgotten when its description is lost");
    main.replace(&key, Some(whole)).await;
    // Corrupt the branch's history instead of its description.
    let is_manifest =
        |key: &ObjectKey| matches!(key, ObjectKey::Manifest { branch, .. } if *branch == first.name());
    for key in main.keys().await.iter().filter(|key| is_manifest(key)) {
        main.damage(key).await;
    }
    let open = main.meant("main").await.open;
    let found: Vec<_> = open.iter().map(|open| (&open.branch, open.problem.is_some())).collect();
    assert_eq!(found, [(&name("main"), false), (&first.name(), true)]);
}

#[tokio::test]
async fn unknown_branch_resolves_to_itself() {
    let (main, _) = World::filled().await;
    restored(&main, Target::Latest, None).await.write().await;
    assert_eq!(main.meant("mian").await.branch, name("mian"));
    assert_eq!(World::new().await.meant("main").await.branch, name("main"));
}

#[tokio::test]
async fn interrupted_restore_remembers_parent_and_copy_flag() {
    let (main, _) = World::filled().await;
    let directory = tempfile::tempdir().unwrap();
    let to = directory.path().join("data");
    let copy = directory.path().join("copy");
    let options = HydrateOptions::new(NodeId::new(1));
    let of_copy = HydrateOptions { copy: true, ..options.clone() };
    assert_eq!(begun(&to, &options).unwrap(), None);
    assert!(!to.exists(), "it only looks");
    let key = main.keys().await.into_iter().rfind(|key| matches!(key, ObjectKey::Segment { .. })).unwrap();
    let whole = main.read(&key).await;
    // Corrupt a block of records, which only the download reads.
    let mut damaged = whole.to_vec();
    damaged[100] ^= 1;
    main.replace(&key, Some(damaged.into())).await;
    let from = name("main");
    hydrate(&main.store, &from, &Target::Latest, &to, &options).await.unwrap_err();
    hydrate(&main.store, &from, &Target::Latest, &copy, &of_copy).await.unwrap_err();
    main.replace(&key, Some(whole)).await;
    // Meanwhile another node continues on a different branch.
    restored(&main, Target::Latest, Some("elsewhere")).await.write().await;
    assert_eq!(begun(&to, &options).unwrap(), Some(from.clone()));
    for (to, wrong, right) in [(&to, &of_copy, &options), (&copy, &options, &of_copy)] {
        let error = hydrate(&main.store, &from, &Target::Latest, to, wrong).await.unwrap_err();
        assert!(matches!(error, Error::OtherRestore { .. }), "{error}");
        let report = hydrate(&main.store, &from, &Target::Latest, to, right).await.unwrap();
        assert!(report.resumed);
    }
    assert!(matches!(begun(&to, &options), Err(Error::AlreadyRestored { .. })));
}

#[tokio::test]
async fn default_branch_passes_through_deleted_branches() {
    let (main, _) = World::filled().await;
    let mut first = restored(&main, Target::Latest, None).await;
    assert!(matches!(main.delete().await, Err(DeletionError::DefaultBranch(_))));
    first.write().await;
    let mut second = restored(&first, Target::Latest, None).await;
    second.write().await;
    for ancestor in [&first, &main] {
        ancestor.delete().await.unwrap();
        assert_eq!(main.successor("main").await, second.name());
        assert!(matches!(second.delete().await, Err(DeletionError::DefaultBranch(_))));
    }
}

#[tokio::test]
async fn deleted_branch_is_no_candidate_until_it_is_written() {
    let (main, _) = World::filled().await;
    let mut one = restored(&main, Target::Latest, Some("one")).await;
    let mut two = restored(&main, Target::Latest, Some("two")).await;
    one.write().await;
    two.write().await;
    main.delete().await.unwrap();
    assert_eq!(main.candidates("main").await, [(name("one"), 1), (name("two"), 1)]);
    one.delete().await.unwrap();
    assert_eq!(main.successor("main").await, name("two"));
    one.write().await;
    assert_eq!(main.candidates("main").await, [(name("one"), 2), (name("two"), 1)]);
}

#[tokio::test]
async fn concurrent_deletions_leave_one_candidate() {
    let (main, _) = World::filled().await;
    let mut other = restored(&main, Target::Latest, Some("other")).await;
    other.write().await;
    let planned = other.plan_deletion().await.unwrap();
    main.delete().await.unwrap();
    assert!(matches!(planned.execute(&main.store).await, Err(DeletionError::DefaultBranch(_))));
    assert_eq!(main.successor("main").await, name("other"));
}
