use duramen_archive::BranchView;
use duramen_types::{HybridTime, RestorePointName};

use super::world::*;
use crate::{Error, Position, Target, plan};

#[tokio::test]
async fn restore_position_matches_model_at_every_time() {
    let (world, latest) = World::filled().await;
    let view = BranchView::open(&world.store, &name("main")).await.unwrap();
    // A new shard's first entry has no time.
    let timed =
        || world.logs.iter().flatten().map(|logged| logged.time).filter(|time| *time > HybridTime::ZERO);
    let times = timed().map(HybridTime::as_micros).flat_map(|time| [time - 1, time, time + 1]);
    let first = timed().min().unwrap();
    for time in times.map(HybridTime::from_micros) {
        let planned = crate::plan::cut(&view, &Target::Time(time)).await;
        if time > latest {
            assert!(matches!(planned, Err(Error::NotClosed { .. })), "{time}: {planned:?}");
            continue;
        }
        if time < first {
            assert!(matches!(planned, Err(Error::BeforeWindow { .. })), "{time}: {planned:?}");
            continue;
        }
        for (shard, found) in planned.unwrap().shards.iter().enumerate() {
            assert_eq!(found.cut, world.expected(shard, time), "shard {shard} at {time}");
        }
    }
}

#[tokio::test]
async fn plan_counts_objects_and_round_trips_as_position() {
    let (world, latest) = World::filled().await;
    let view = BranchView::open(&world.store, &name("main")).await.unwrap();
    let planned = plan(&view, &Target::Latest).await.unwrap();
    assert_eq!((planned.time, planned.consistent), (latest, true));
    let reach = planned.reach.unwrap();
    assert_eq!((reach.segments, reach.snapshots), (11, 3));
    let json = serde_json::to_string(&planned).unwrap();
    let again: Position = json.parse().unwrap();
    let again = plan(&view, &Target::Position(again)).await.unwrap();
    assert_eq!((again.cut(), again.reach), (planned.cut(), planned.reach));
    let text = "0:1, 1:2,2:3";
    let by_hand = plan(&view, &Target::Position(text.parse().unwrap())).await.unwrap();
    let ends: Vec<u64> = by_hand.shards.iter().map(|shard| shard.cut.end.get()).collect();
    assert_eq!(ends, [1, 2, 3]);
    for (shard, planned) in by_hand.shards.iter().enumerate() {
        assert_eq!(planned.cut, world.logs[shard][shard].after);
    }
}

#[tokio::test]
async fn plan_rejects_foreign_chain_and_invalid_positions() {
    let (world, _) = World::filled().await;
    let view = BranchView::open(&world.store, &name("main")).await.unwrap();
    let mut planned = plan(&view, &Target::Latest).await.unwrap();
    planned.shards[1].cut.chain = planned.shards[0].cut.chain;
    let error = plan(&view, &Target::Position(Position::from(&planned))).await.unwrap_err();
    let Error::Position { reason } = &error else { panic!("{error}") };
    let index = format!("index {}", planned.shards[1].cut.end);
    assert!(reason.contains("shard 1") && reason.contains(&index), "{error}");
    for (text, part) in [
        ("", "shard:index"),
        ("0:1,1:2", "shard 2"),
        ("0:1,0:2,1:1", "shard 0"),
        ("0:1,1:2,2:3,3:4", "shard 3"),
        ("{\"no\":\"plan\"}", "plan"),
    ] {
        let error = match text.parse::<Position>() {
            Ok(position) => plan(&view, &Target::Position(position)).await.unwrap_err(),
            Err(error) => error,
        };
        assert!(
            matches!(&error, Error::Position { reason } if reason.contains(part)),
            "{text:?} gave {error}"
        );
    }
    let error = plan(&view, &Target::Position("0:1,1:2,2:999999".parse().unwrap())).await.unwrap_err();
    let Error::BeyondEnd { branch, shard, end, .. } = &error else { panic!("{error}") };
    assert_eq!((branch.as_str(), shard.get(), *end), ("main", 2, world.end(2)));
}

#[tokio::test]
async fn uncovered_targets_report_the_covered_range() {
    let (world, latest) = World::filled().await;
    let view = BranchView::open(&world.store, &name("main")).await.unwrap();
    let rejected = async |target| plan(&view, &target).await.unwrap_err();
    let future = rejected(Target::Time(world.now().next())).await;
    assert!(matches!(future, Error::FutureTarget { now, .. } if now == world.now()), "{future}");
    assert!(future.to_string().contains("--latest"), "{future}");
    let open = rejected(Target::Time(latest.next())).await;
    assert!(
        matches!(open, Error::NotClosed { closed, shard: duramen_types::ShardId::META, .. } if closed == latest),
        "{open}"
    );
    let before = rejected(Target::Time(HybridTime::from_micros(START - 1))).await;
    assert!(matches!(before, Error::BeforeWindow { .. }), "{before}");
    assert!(before.to_string().contains("2025-11-21T14:29:59"), "{before}");
    let point = rejected(Target::Name(RestorePointName::parse("nightly").unwrap())).await;
    let Error::UnknownRestorePoint { name: requested, known, .. } = &point else { panic!("{point}") };
    assert!(requested.as_str() == "nightly" && known.is_empty(), "{point}");

    let empty = World::new().await;
    let view = BranchView::open(&empty.store, &name("main")).await.unwrap();
    let error = plan(&view, &Target::Latest).await.unwrap_err();
    assert!(matches!(error, Error::NothingClosed { .. }), "{error}");
}

#[tokio::test]
async fn restore_point_resolves_to_its_time() {
    let mut world = World::new().await;
    world.create("a");
    world.append("a", &["1"]);
    let time = world.now();
    let named = RestorePointName::parse("before-migration").unwrap();
    world.append("a", &["2"]);
    let op = duramen_types::ControlOp::CreateRestorePoint { name: named.clone(), time };
    world.control(duramen_types::ShardId::META, op);
    world.close().await;
    let view = BranchView::open(&world.store, &name("main")).await.unwrap();
    let planned = plan(&view, &Target::Name(named)).await.unwrap();
    assert_eq!(planned.time, time);
    let listing = crate::list(&world.store).await.unwrap();
    assert_eq!(listing.branches[0].restore_points[0].time, time);
    assert_eq!(listing.branches[0].problems, Vec::<String>::new());
}

#[tokio::test]
async fn plan_reports_missing_segment_before_target() {
    let (world, _) = World::filled().await;
    let is_segment = |key: &duramen_archive::ObjectKey| key.to_string().contains("main/shard-0001/segments/");
    let key = world.keys().await.into_iter().filter(is_segment).nth(2).unwrap();
    world.replace(&key, None).await;
    let view = BranchView::open(&world.store, &name("main")).await.unwrap();
    let error = plan(&view, &Target::Latest).await.unwrap_err();
    let Error::NotWhole { cause, .. } = &error else { panic!("{error}") };
    assert!(matches!(**cause, Error::MissingObjects { .. }) && error.is_damage());
    assert!(error.to_string().contains(&key.to_string()), "{error}");
}

#[tokio::test]
async fn closed_timestamp_reveals_loss_of_newest_manifest() {
    let (world, _) = World::filled().await;
    let is_manifest =
        |key: &duramen_archive::ObjectKey| key.to_string().contains("main/shard-0001/manifest/");
    let key = world.keys().await.into_iter().rfind(is_manifest).unwrap();
    world.replace(&key, None).await;
    let view = BranchView::open(&world.store, &name("main")).await.unwrap();
    for target in [Target::Latest, Target::LatestPerShard] {
        let error = plan(&view, &target).await.unwrap_err();
        assert!(error.is_damage() && error.to_string().contains(&key.to_string()), "{error}");
        let Error::NotWhole { whole: Some(whole), .. } = error else { panic!("{error}") };
        assert_eq!(plan(&view, &Target::Time(whole)).await.unwrap().time, whole);
    }
}
