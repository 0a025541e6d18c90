use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{AppendPayload, AppendRequest, ReadFrom, ReadRequest, StreamRef};
use duramen_archive::{Depth, Finding, Verdict};
use duramen_config::Config;
use duramen_shards::archiving::TestAccess;
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, HybridTime, ShardId, StreamName, TenantName};
use duramen_wal::sim::SimDisk;
use futures::future::join_all;

use crate::{Environment, Node};

async fn append(node: &Node, stream: &StreamRef, level: Acknowledgement) -> HybridTime {
    let record = Record { value: Some(Bytes::from_static(b"value")), ..Record::default() };
    let request = AppendRequest {
        acknowledgement: Some(level),
        ..AppendRequest::new(stream.clone(), AppendPayload::Records(vec![record]))
    };
    node.append_and_wait(request).await.unwrap().time
}

/// A node with one shard and an archive cycle of one hour, and the name of a stream.
async fn start() -> (Node, StreamRef) {
    start_with(1, Duration::from_secs(3600)).await
}

async fn start_with(shards: u16, segment_age: Duration) -> (Node, StreamRef) {
    let mut config = Config::default();
    config.node.data = PathBuf::from("/data");
    config.cluster.shards = Some(shards);
    config.wal.segment_size = bytesize::ByteSize::mib(1);
    config.archive.url = Some("memory:".to_owned());
    config.archive.segment_age = segment_age;
    let environment = Environment { disk: Arc::new(SimDisk::new(1)), ..Environment::machine() };
    let node = Node::start_in(environment, &config).await.unwrap();
    let stream =
        StreamRef { tenant: TenantName::parse("default").unwrap(), name: StreamName::parse("s").unwrap() };
    (node, stream)
}

async fn inside_archive(node: &Node) -> TestAccess<'_> {
    TestAccess::of(node.0.local.archive().unwrap()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn point_in_time_read_does_not_wait_for_uploads() {
    let (node, stream) = start().await;
    append(&node, &stream, Acknowledgement::Archived).await;

    // Lock the archivers, as an upload does while it retries.
    let inside = inside_archive(&node).await;
    let busy = join_all([0, 1].map(|shard| inside.pause(ShardId::new(shard)))).await;
    let time = append(&node, &stream, Acknowledgement::Local).await;
    append(&node, &stream, Acknowledgement::Local).await;
    let request = ReadRequest {
        stream,
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow: false,
        as_of: Some(time),
        seen: HybridTime::ZERO,
    };
    let read = async {
        let mut read = node.read(request).await.unwrap();
        let mut records = 0;
        while let Some(batch) = read.next().await {
            records += batch.unwrap().records;
        }
        records
    };
    let records = tokio::time::timeout(Duration::from_secs(60), read).await;
    assert_eq!(records.expect("a read of the past does not wait for the archiver"), 2);
    drop(busy);
    node.shutdown(Duration::from_secs(20)).await.unwrap();
}

/// A cycle repeats the closed timestamp of a shard whose upload fails, together with the archive's present end.
#[tokio::test(flavor = "multi_thread")]
async fn rewind_forgets_the_closed_timestamp_of_the_lost_entries() {
    let (node, stream) = start().await;
    let mut lost = HybridTime::ZERO;
    for _ in 0..2 {
        lost = append(&node, &stream, Acknowledgement::Local).await;
        node.archive_flush().await.unwrap();
    }
    let archive = node.0.local.archive().unwrap();
    let shard = ShardId::new(1);
    let inside = inside_archive(&node).await;
    inside.store().delete(&inside.last_manifest(shard).await.unwrap()).await.unwrap();

    archive.reconcile().await.unwrap();
    assert!(inside.closed_timestamp_of(shard) < lost);
    node.archive_flush().await.unwrap();
    assert!(inside.closed_timestamp_of(shard) >= lost);
    node.shutdown(Duration::from_secs(20)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_age_covers_entries_from_a_slow_upload() {
    let (node, stream) = start().await;
    append(&node, &stream, Acknowledgement::Local).await;
    node.archive_flush().await.unwrap();
    let inside = inside_archive(&node).await;
    let shard = &node.0.local.shards.data_replicas()[0];
    append(&node, &stream, Acknowledgement::Local).await;
    let through = shard.view.progress().end;
    // Lock the archiver, as an upload does while it waits for the store.
    let busy = inside.pause(shard.id).await;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    let during = append(&node, &stream, Acknowledgement::Local).await;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    drop(busy);
    assert!(inside.upload(shard, through).await);
    assert_eq!(*shard.archived.borrow(), through, "the second one is not archived");

    let lag = || node.0.local.archive().unwrap().status().lag_seconds;
    let age = || node.0.local.clock.wall().now().since(during).as_secs_f64();
    let deadline = node.0.local.clock.wall().monotonic() + Duration::from_secs(60);
    loop {
        let least = age();
        let lag = lag();
        let most = age();
        assert!(lag >= least, "{lag} s, and it is at least {least} s old");
        if lag <= most + 0.05 {
            break;
        }
        assert!(
            node.0.local.clock.wall().monotonic() < deadline,
            "what is archived counts for ever: {lag} s"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(inside.upload(shard, shard.view.progress().end).await);
    assert_eq!(lag(), 0.0);
    node.shutdown(Duration::from_secs(20)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_shard_delays_neither_other_shards_nor_cycles() {
    let (node, stream) = start_with(2, Duration::from_secs(1)).await;
    append(&node, &stream, Acknowledgement::Archived).await;
    let inside = inside_archive(&node).await;
    let used = duramen_types::shard_of(&stream.tenant, &stream.name, 2);
    let shard = node.0.local.shards.replicas().iter().find(|shard| shard.id == used).unwrap();
    // Lock the other shard's archiver, as an upload of a large backlog does.
    let busy = inside.pause(ShardId::new(3 - used.get())).await;
    for _ in 0..2 {
        let time = append(&node, &stream, Acknowledgement::Local).await;
        let closed = || inside.last_closed_timestamp().is_some_and(|closed| closed >= time);
        let archived = || *shard.archived.borrow() >= shard.view.progress().user_end;
        let deadline = node.0.local.clock.wall().monotonic() + Duration::from_secs(60);
        while !archived() || !closed() {
            let archived = archived();
            let closed = closed();
            assert!(
                node.0.local.clock.wall().monotonic() < deadline,
                "archived: {archived}, closed: {closed}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    drop(busy);
    node.archive_flush().await.unwrap();
    node.shutdown(Duration::from_secs(20)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn quick_verification_keeps_findings_of_a_full_one() {
    let (node, _) = start().await;
    let inside = inside_archive(&node).await;
    let verify = async |seconds: u64, depth: Depth, keys: &[&str]| {
        let findings =
            keys.iter().map(|key| Finding { key: (*key).to_owned(), problem: seconds.to_string() });
        let verdict = Verdict {
            id: uuid::Uuid::from_u128(seconds.into()),
            time: HybridTime::from_micros(seconds * 1_000_000),
            depth,
            branch: duramen_types::BranchName::default(),
            shards: vec![],
            objects: 1,
            bytes: 1,
            took_ms: 1,
            findings: findings.collect(),
            newest: vec![],
        };
        verdict.write(inside.store()).await.unwrap();
        inside.refresh_verification().await;
        node.0.local.archive().unwrap().observe(node.metrics().observed());
        let page = node.metrics().render();
        let value = |name: &str| {
            let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.unwrap().parse::<f64>().unwrap()
        };
        let of = |name: &str| value(&format!("duramen_archive_verification_{name}"));
        (of("timestamp_seconds"), of("findings"))
    };
    assert_eq!(
        verify(10, Depth::Quick, &[]).await,
        (0.0, 0.0),
        "a quick one keeps nobody quiet for eight days"
    );
    assert_eq!(
        verify(20, Depth::Full, &["a", "a", "b"]).await,
        (20.0, 2.0),
        "two objects, one with two problems"
    );
    assert_eq!(verify(30, Depth::Quick, &[]).await, (20.0, 2.0));
    assert_eq!(verify(40, Depth::Full, &[]).await, (40.0, 0.0));
    assert_eq!(verify(50, Depth::Quick, &["q"]).await, (40.0, 1.0));
    assert_eq!(verify(60, Depth::Quick, &[]).await, (40.0, 0.0));
    node.shutdown(Duration::from_secs(20)).await.unwrap();
}
