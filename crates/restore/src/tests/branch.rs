use duramen_archive::{Branch, BranchView};
use duramen_types::ClusterId;

use super::world::*;
use crate::{BranchOptions, Error, Target, branch, default_name};

#[tokio::test]
async fn branching_writes_one_object_and_can_be_repeated() {
    let (world, latest) = World::filled().await;
    let before = world.keys().await;
    let options = BranchOptions::default();
    let dry = BranchOptions { dry_run: true, ..options.clone() };
    let planned = branch(&world.store, &name("main"), None, &Target::Latest, &dry).await.unwrap();
    assert_eq!(world.keys().await, before);
    let made = branch(&world.store, &name("main"), None, &Target::Latest, &options).await.unwrap();
    assert_eq!(made.branch, planned.branch);
    assert_eq!(made.branch, default_name(&name("main"), latest));
    assert!(made.created && made.note.is_none());
    let mut after = world.keys().await;
    after.retain(|key| !before.contains(key));
    assert_eq!(after, [duramen_archive::ObjectKey::Branch(made.branch.clone())]);
    let again = branch(&world.store, &name("main"), None, &Target::Latest, &options).await.unwrap();
    assert!(!again.created);
    let other = Target::Time(world.logs[1][3].time);
    let error = branch(&world.store, &name("main"), Some(&made.branch), &other, &options).await.unwrap_err();
    assert!(matches!(error, Error::Archive(duramen_archive::Error::BranchExists { .. })), "{error}");
    let error = branch(&world.store, &name("mian"), None, &other, &options).await.unwrap_err();
    assert!(matches!(error, Error::Archive(duramen_archive::Error::UnknownBranch { .. })), "{error}");
    assert!(error.is_not_found() && error.to_string().contains("main"), "{error}");
    assert!(crate::holds(&world.store).await.unwrap().is_empty());
}

#[tokio::test]
async fn nested_branch_forks_in_own_or_inherited_history() {
    let (mut world, latest) = World::filled().await;
    let options = BranchOptions::default();
    // Fork in the middle of a segment, while the parent keeps writing.
    let middle = world.logs[1][4].time;
    branch(&world.store, &name("main"), Some(&name("one")), &Target::Time(middle), &options).await.unwrap();
    world.append("a", &["later"]);
    world.close().await;
    let mut one =
        World::on(world.store.clone(), world.clock.clone(), "one", ClusterId::from_bytes([2; 16])).await;
    let begins: Vec<_> = one.states.clone();
    one.append("a", &["other"]);
    one.append("b", &["other"]);
    let own = one.logs.iter().flatten().map(|logged| logged.time).max().unwrap();
    one.close().await;
    one.advance(1);
    let view = BranchView::open(&world.store, &name("one")).await.unwrap();
    // The parent has entries at these times after the fork, but the branch has none.
    let lived = world.logs.iter().flatten().map(|logged| logged.time);
    for time in lived.filter(|time| (middle..=latest).contains(time)) {
        let between = crate::plan(&view, &Target::Time(time)).await.unwrap();
        for (shard, planned) in between.shards.iter().enumerate() {
            assert_eq!(planned.cut, world.expected(shard, middle), "shard {shard} at {time}");
            assert_eq!(planned.cut.end, begins[shard].end());
        }
    }
    let later = crate::plan(&view, &Target::Time(own)).await.unwrap();
    for (shard, planned) in later.shards.iter().enumerate() {
        let expected =
            one.logs[shard].iter().rev().find(|logged| logged.time <= own).map(|logged| logged.after);
        assert_eq!(planned.cut, expected.unwrap_or_else(|| world.expected(shard, middle)), "shard {shard}");
    }
    let early = world.logs[1][2].time;
    let two =
        branch(&world.store, &name("one"), Some(&name("two")), &Target::Time(early), &options).await.unwrap();
    for (shard, planned) in two.plan.shards.iter().enumerate() {
        assert_eq!(planned.cut, world.expected(shard, early), "shard {shard}");
    }
    let two = Branch::open(&world.store, &name("two")).await.unwrap();
    assert_eq!(two.ancestry.len(), 2);
    for found in ["one", "two", "main"] {
        let full = crate::VerifyOptions::new(duramen_archive::Depth::Full);
        let report = crate::verify(&world.store, &name(found), &full).await.unwrap();
        assert_eq!(report.verdict.findings, vec![], "{found}");
    }
}

#[test]
fn default_name_is_always_valid() {
    let time = duramen_types::HybridTime::from_micros(START + 123);
    assert_eq!(default_name(&name("main"), time).as_str(), "main-20251121t142959-000123");
    let long = "x".repeat(63);
    assert_eq!(default_name(&name(&long), time).as_str().len(), 63);
    default_name(&name(&long), duramen_types::HybridTime::MAX);
}

#[tokio::test]
async fn releasing_unknown_hold_lists_existing_holds() {
    let (world, _) = World::filled().await;
    let error = crate::release_hold(&world.store, "nope").await.unwrap_err();
    assert!(
        matches!(&error, Error::UnknownHold { id, known } if id == "nope" && known.is_empty()),
        "{error}"
    );
    let lasting = std::time::Duration::from_secs(60);
    let hold = duramen_archive::Hold::place(&world.store, &name("main"), "an audit", lasting).await.unwrap();
    for id in ["nope".to_owned(), uuid::Uuid::nil().to_string()] {
        let error = crate::release_hold(&world.store, &id).await.unwrap_err();
        let Error::UnknownHold { id: requested, known } = &error else { panic!("{error}") };
        assert_eq!((requested, known.as_slice()), (&id, &[hold.id][..]));
        let message = error.to_string();
        assert!(message.contains(&id) && message.contains(&hold.id.to_string()), "{message}");
    }
    crate::release_hold(&world.store, &hold.id.to_string()).await.unwrap();
    assert!(crate::holds(&world.store).await.unwrap().is_empty());
}

#[tokio::test]
async fn branch_fails_if_a_segment_needed_at_startup_is_missing() {
    let (world, _) = World::filled().await;
    let is_segment = |key: &duramen_archive::ObjectKey| key.to_string().contains("main/shard-0001/segments/");
    let key = world.keys().await.into_iter().rfind(is_segment).unwrap();
    world.replace(&key, None).await;
    for dry_run in [true, false] {
        let options = BranchOptions { dry_run, ..BranchOptions::default() };
        let error = branch(&world.store, &name("main"), None, &Target::Latest, &options).await.unwrap_err();
        assert!(error.is_damage() && error.to_string().contains(&key.to_string()), "{error}");
    }
    assert!(crate::holds(&world.store).await.unwrap().is_empty());
}
