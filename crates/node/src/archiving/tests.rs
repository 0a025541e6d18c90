use std::path::PathBuf;

use bytes::Bytes;
use duramen_api::{AppendPayload, AppendRequest, ReadFrom, ReadRequest, StreamRef};
use duramen_archive::{Depth, Finding, Verdict};
use duramen_config::Config;
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, HybridTime, StreamName, TenantName};
use duramen_wal::sim::SimDisk;
use futures::future::join_all;

use super::*;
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

#[tokio::test(flavor = "multi_thread")]
async fn point_in_time_read_does_not_wait_for_uploads() {
    let (node, stream) = start().await;
    append(&node, &stream, Acknowledgement::Archived).await;

    // Lock the archivers, as an upload does while it retries.
    let opened = node.0.local.archive().unwrap().context.opened().await.unwrap();
    let busy = join_all(opened.shards.values().map(|shard| shard.archiver.lock())).await;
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
    let opened = archive.context.opened().await.unwrap();
    let number = opened.shards[&shard].archiver.lock().await.archiver.as_ref().unwrap().manifest().unwrap();
    let branch = archive.context.settings.branch.clone();
    archive
        .context
        .store
        .delete(&duramen_archive::ObjectKey::Manifest { branch, shard, number })
        .await
        .unwrap();

    archive.reconcile().await.unwrap();
    assert!(archive.closing.by_shard()[1] < lost);
    node.archive_flush().await.unwrap();
    assert!(archive.closing.by_shard()[1] >= lost);
    node.shutdown(Duration::from_secs(20)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_age_covers_entries_from_a_slow_upload() {
    let (node, stream) = start().await;
    append(&node, &stream, Acknowledgement::Local).await;
    node.archive_flush().await.unwrap();
    let archive = node.0.local.archive().unwrap();
    let opened = node.0.local.archive().unwrap().context.opened().await.unwrap();
    let shard = archive.context.shards.replicas().iter().find(|shard| shard.id.get() == 1).unwrap();
    append(&node, &stream, Acknowledgement::Local).await;
    let through = shard.view.progress().end;
    // Lock the archiver, as an upload does while it waits for the store.
    let busy = opened.shards[&shard.id].archiver.lock().await;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    let during = append(&node, &stream, Acknowledgement::Local).await;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    drop(busy);
    archive.uploads.cut(&opened, shard, through, uploads::UploadTrigger::UserEntries).await.unwrap();
    assert_eq!(archived(shard), through, "the second one is not archived");

    let lag = || node.0.local.archive().unwrap().status().lag_seconds;
    let age = || archive.context.clock.wall().now().since(during).as_secs_f64();
    let deadline = archive.context.clock.wall().monotonic() + Duration::from_secs(60);
    loop {
        let least = age();
        let lag = lag();
        let most = age();
        assert!(lag >= least, "{lag} s, and it is at least {least} s old");
        if lag <= most + 0.05 {
            break;
        }
        assert!(
            archive.context.clock.wall().monotonic() < deadline,
            "what is archived counts for ever: {lag} s"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    archive
        .uploads
        .cut(&opened, shard, shard.view.progress().end, uploads::UploadTrigger::UserEntries)
        .await
        .unwrap();
    assert_eq!(lag(), 0.0);
    node.shutdown(Duration::from_secs(20)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_shard_delays_neither_other_shards_nor_cycles() {
    let (node, stream) = start_with(2, Duration::from_secs(1)).await;
    append(&node, &stream, Acknowledgement::Archived).await;
    let archive = node.0.local.archive().unwrap();
    let opened = node.0.local.archive().unwrap().context.opened().await.unwrap();
    let used = duramen_types::shard_of(&stream.tenant, &stream.name, 2);
    let shard = archive.context.shards.replicas().iter().find(|shard| shard.id == used).unwrap();
    // Lock the other shard's archiver, as an upload of a large backlog does.
    let busy = opened.shards[&ShardId::new(3 - used.get())].archiver.lock().await;
    for _ in 0..2 {
        let time = append(&node, &stream, Acknowledgement::Local).await;
        let closed = || archive.closing.last().is_some_and(|closed| closed >= time);
        let archived = || archived(shard) >= shard.view.progress().user_end;
        let deadline = archive.context.clock.wall().monotonic() + Duration::from_secs(60);
        while !archived() || !closed() {
            let archived = archived();
            let closed = closed();
            assert!(
                archive.context.clock.wall().monotonic() < deadline,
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
    let archive = node.0.local.archive().unwrap();
    node.0.local.archive().unwrap().context.opened().await.unwrap();
    let verify = async |seconds: u64, depth: Depth, keys: &[&str]| {
        let findings =
            keys.iter().map(|key| Finding { key: (*key).to_owned(), problem: seconds.to_string() });
        let verdict = Verdict {
            id: uuid::Uuid::from_u128(seconds.into()),
            time: HybridTime::from_micros(seconds * 1_000_000),
            depth,
            branch: archive.context.settings.branch.clone(),
            shards: vec![],
            objects: 1,
            bytes: 1,
            took_ms: 1,
            findings: findings.collect(),
            newest: vec![],
        };
        verdict.write(&archive.context.store).await.unwrap();
        archive.reports.refresh_verification().await;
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
