//! Checks the object store request counts in docs/operations/cost.md on a simulated machine, where an hour takes seconds.

#![expect(clippy::unwrap_used, clippy::panic, reason = "a test")]

use std::sync::Arc;
use std::time::Duration;

use duramen_api::{ReadFrom, ReadRequest};
use duramen_config::Config;
use duramen_node::Node;
use duramen_simulation::{Bill, CountingStore, FaultyStore, StoreFaults, World, local_append, stream_ref};
use duramen_types::{HybridTime, ShardId, shard_of};

/// The period over which requests are counted, and how many such periods make an hour.
const SAMPLE_PERIOD: Duration = Duration::from_secs(600);
const SAMPLES_PER_HOUR: u64 = 6;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// The default configuration with two changes: no hourly snapshots, which are counted separately, and smaller WAL segments for the
/// simulated disk.
fn defaults() -> Config {
    let mut config = Config::default();
    config.node.data = "/simulated/node".into();
    config.archive.url = Some("memory:".to_owned());
    config.archive.snapshot_schedule = "0 0 0 1 1 *".to_owned();
    config.wal.segment_size = bytesize::ByteSize::mib(1);
    config
}

fn world() -> (World, Arc<CountingStore>) {
    let mut world = World::new(1);
    let store = Arc::new(CountingStore::new(Arc::clone(&world.objects) as _));
    world.reach_store_through(Arc::clone(&store) as _);
    (world, store)
}

async fn append(node: &Node, stream: &str) {
    node.append_and_wait(local_append(stream, "a record of an ordinary size")).await.unwrap();
}

/// Returns one stream name for each shard of the default configuration.
fn one_in_every_shard() -> Vec<String> {
    let shards = duramen_config::DEFAULT_SHARDS;
    let in_shard = |wanted: u16| {
        let named = |n: u32| (format!("s{n}"), stream_ref(&format!("s{n}")));
        let found = (0..)
            .map(named)
            .find(|(_, stream)| shard_of(&stream.tenant, &stream.name, shards) == ShardId::new(wanted));
        found.expect("some name has the hash").0
    };
    (1..=shards).map(in_shard).collect()
}

/// Returns the requests per hour while `records` records per second are appended to each of `streams`.
async fn hour(node: &Node, store: &CountingStore, streams: &[String], records: usize) -> Bill {
    let before = store.bill();
    let mut second = tokio::time::interval(Duration::from_secs(1));
    for _ in 0..SAMPLE_PERIOD.as_secs() {
        second.tick().await;
        for stream in streams.iter().cycle().take(records * streams.len()) {
            append(node, stream).await;
        }
    }
    second.tick().await;
    let counted = store.bill().since(before);
    Bill {
        put: counted.put * SAMPLES_PER_HOUR,
        get: counted.get * SAMPLES_PER_HOUR,
        list: counted.list * SAMPLES_PER_HOUR,
    }
}

const LOADS: [&str; 4] = [
    "idle",
    "a record a second in one stream",
    "a record a second in every shard",
    "snapshots of every shard",
];

/// Returns the cells of the row of docs/operations/cost.md whose label is `row`.
fn cells(row: &str) -> Vec<String> {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations/cost.md")).unwrap();
    let found = page.lines().find_map(|line| line.strip_prefix(&format!("| {row} |")));
    let found = found.unwrap_or_else(|| panic!("docs/operations/cost.md has no row of {row}"));
    found.trim_end_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
}

fn documented(row: &str) -> Bill {
    let cells = cells(row);
    let number = |at: usize| cells.get(at).unwrap().replace(',', "").parse().unwrap();
    Bill { put: number(0), get: number(1), list: number(2) }
}

/// Checks that each count is within 2% of the documented one. The timing of archive cycles can shift slightly.
fn assert_documented(load: &str, found: Bill) {
    println!("{load}: {found:?}");
    let expected = documented(load);
    let near = |found: u64, expected: u64| found.abs_diff(expected) <= expected / 50;
    assert!(
        near(found.put, expected.put) && near(found.get, expected.get) && near(found.list, expected.list),
        "{load}: {found:?}, docs/operations/cost.md says {expected:?}"
    );
}

#[test]
fn documented_monthly_price_matches_request_counts() {
    for load in LOADS {
        let hour = documented(load);
        let thousandths = |requests: u64, dollars: f64| f64::from(u32::try_from(requests).unwrap()) * dollars;
        let month = 0.73 * (thousandths(hour.put + hour.list, 0.005) + thousandths(hour.get, 0.0004));
        assert_eq!(cells(load).last().unwrap(), &format!("${month:.2}"), "{load}");
    }
}

#[test]
fn hourly_requests_match_the_documented_counts() {
    if duramen_testing::needs_full_tier() {
        return;
    }
    let (world, store) = world();
    world.live(async {
        let node = Node::start_in(world.environment(), &defaults()).await.unwrap();
        // A new node uploads each shard once, for its feature level.
        node.archive_flush().await.unwrap();
        let everywhere = one_in_every_shard();
        assert_eq!(everywhere.len(), 8);
        let [idle, one, every, snapshots] = LOADS;
        let run_of_schedule = async || {
            let before = store.bill();
            node.snapshot().await.unwrap();
            store.bill().since(before)
        };
        // Measured first, so that no archive cycle, purge or manifest checkpoint is counted with the snapshots.
        assert_documented(snapshots, run_of_schedule().await);
        // The cost depends on the number of archive cycles, not on the number of records.
        for (load, streams, records) in
            [(one, &everywhere[..1], 1), (every, &everywhere, 1), (every, &everywhere, 5)]
        {
            assert_documented(load, hour(&node, &store, streams, records).await);
        }
        // Let the node archive and close the remaining entries.
        tokio::time::sleep(Duration::from_secs(60)).await;
        run_of_schedule().await;
        let hour = hour(&node, &store, &[], 0).await;
        let run = run_of_schedule().await;
        assert_documented(
            idle,
            Bill { put: hour.put + run.put, get: hour.get + run.get, list: hour.list + run.list },
        );
        node.shutdown(SHUTDOWN_TIMEOUT).await.unwrap();
    });
}

#[test]
fn store_faults_add_less_than_a_quarter_more_requests() {
    if duramen_testing::needs_full_tier() {
        return;
    }
    let mut world = World::new(1);
    let faulty = FaultyStore::new(Arc::clone(&world.objects) as _, 1);
    // One request in ten fails.
    faulty.set(StoreFaults { errors: 50, throttled: 50, ..StoreFaults::clear() });
    let store = Arc::new(CountingStore::new(Arc::new(faulty)));
    world.reach_store_through(Arc::clone(&store) as _);
    world.live(async {
        let node = Node::start_in(world.environment(), &defaults()).await.unwrap();
        let found = hour(&node, &store, &one_in_every_shard(), 1).await;
        println!("under store faults: {found:?}");
        let clear = documented(LOADS[2]);
        let bound = |clear: u64| clear + clear / 4;
        assert!(found.put < bound(clear.put) && found.get < bound(clear.get), "{found:?} of {clear:?}");
    });
}

/// The number of archived segments that contain a record of the sparse stream.
const SPARSE_SEGMENTS: u64 = 1000;

async fn read(node: &Node, stream: &str) -> u64 {
    let request = ReadRequest {
        stream: stream_ref(stream),
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow: false,
        as_of: None,
        seen: HybridTime::ZERO,
    };
    let mut session = node.read(request).await.unwrap();
    let mut records = 0;
    while let Some(batch) = session.next().await {
        records += u64::from(batch.unwrap().records);
    }
    records
}

#[test]
fn sparse_stream_read_takes_one_request_per_segment() {
    if duramen_testing::needs_full_tier() {
        return;
    }
    let (world, store) = world();
    let mut config = defaults();
    config.cluster.shards = Some(1);
    config.local_retention.bytes = bytesize::ByteSize::b(0);
    world.live(async {
        let node = Node::start_in(world.environment(), &config).await.unwrap();
        append(&node, "early").await;
        for _ in 0..SPARSE_SEGMENTS {
            append(&node, "sparse").await;
            for _ in 0..3 {
                append(&node, "dense").await;
            }
            node.archive_flush().await.unwrap();
        }
        append(&node, "late").await;
        node.archive_flush().await.unwrap();
        node.shutdown(SHUTDOWN_TIMEOUT).await.unwrap();
    });
    let store_of = |world: &World| world.store();
    let branch = |name: &str| duramen_types::BranchName::parse(name).unwrap();
    world.live(async {
        let options = duramen_restore_core::BranchOptions::default();
        let target = duramen_restore_core::Target::Latest;
        let main = branch("main");
        let new = branch("again");
        duramen_restore_core::branch(&store_of(&world), &main, Some(&new), &target, &options).await.unwrap();
    });
    // Start on an empty disk, so that every read goes to the archive.
    let disk = duramen_wal::sim::SimDisk::new(2);
    world.live(async {
        config.archive.branch = Some(branch("again"));
        let node = Node::start_in(world.beside(disk.clone()), &config).await.unwrap();
        while !node.archive_status().await.unwrap().reachable {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        // A restored node looks up its downtime, until it has written its first closed timestamp. This time is simulated.
        tokio::time::sleep(Duration::from_secs(30)).await;
        for (stream, records, most) in [
            ("early", 1, documented("one record in one of 1,000 segments").get),
            ("late", 1, documented("one record in one of 1,000 segments").get),
            ("sparse", SPARSE_SEGMENTS, documented("one record in each of 1,000 segments").get),
        ] {
            let before = store.bill();
            assert_eq!(read(&node, stream).await, records, "{stream}");
            let bill = store.bill().since(before);
            println!("{stream}: {bill:?}");
            assert!(
                bill.get <= most.min(1_050) && bill.put == 0 && bill.list == 0,
                "{stream}: {bill:?}, at most {most}"
            );
        }
        node.shutdown(SHUTDOWN_TIMEOUT).await.unwrap();
    });
}

/// Record counts that correspond to archives of one, ten and a hundred days. Records are half an hour apart, and each is archived before
/// the next. Each count falls soon after a manifest checkpoint and a snapshot, if there are any, because later manifests are read one by
/// one.
const AGES: [u64; 3] = [48, 516, 4804];

async fn archive_slowly(world: &World, node: &Node, records: u64) {
    for _ in 0..records {
        append(node, "slow").await;
        node.archive_flush().await.unwrap();
        world.clock.jump(1_800_000_000);
    }
}

#[test]
fn start_list_and_verify_costs_do_not_grow_with_archive_age() {
    if duramen_testing::needs_full_tier() {
        return;
    }
    let (world, store) = world();
    let mut config = defaults();
    config.cluster.shards = Some(1);
    let main = duramen_types::BranchName::default();
    let verify = async |since: bool| {
        let options = duramen_restore_core::VerifyOptions {
            since,
            ..duramen_restore_core::VerifyOptions::new(duramen_archive::Depth::Full)
        };
        let report = duramen_restore_core::verify(&world.store(), &main, &options).await.unwrap();
        assert_eq!((report.is_clean(), report.since.is_some()), (true, since), "{report:?}");
    };
    let mut archived = 0;
    let mut young = None;
    for age in AGES {
        world.live(async {
            let node = Node::start_in(world.environment(), &config).await.unwrap();
            archive_slowly(&world, &node, age - archived).await;
            node.shutdown(SHUTDOWN_TIMEOUT).await.unwrap();
            verify(false).await;
        });
        let asked = world.live(async {
            let before = store.bill();
            let node = Node::start_in(world.environment(), &config).await.unwrap();
            while !node.archive_status().await.unwrap().reachable {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            let started = store.bill();
            archive_slowly(&world, &node, 2).await;
            node.shutdown(SHUTDOWN_TIMEOUT).await.unwrap();
            let stopped = store.bill();
            duramen_restore_core::list(&world.store()).await.unwrap();
            let listed = store.bill();
            verify(true).await;
            let verified = store.bill();
            [started.since(before), listed.since(stopped), verified.since(listed)]
        });
        archived = age + 2;
        println!("after {age} records: {asked:?}");
        let young = young.get_or_insert(asked);
        for (what, (asked, young)) in
            ["a start", "list", "verify --since"].iter().zip(asked.iter().zip(&*young))
        {
            assert!(
                asked.get <= young.get && asked.list <= young.list && asked.put <= young.put,
                "{what} after {age} records: {asked:?}, {young:?} after {} records",
                AGES[0]
            );
        }
    }
}
