//! An index file of unarchived entries is missing. Until they are archived, neither retention nor a search by time may skip them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen::api::{AppendPayload, AppendRequest, Code, Error, ReadFrom, ReadRequest};
use duramen::config::Config;
use duramen::{Environment, Node};
use duramen_archive::{Random, Store};
use duramen_simulation::{FaultyStore, StoreFaults, stream_ref};
use duramen_types::batch::Record;
use duramen_types::{RetentionPolicy, StreamConfig, SystemClock};
use duramen_wal::Disk;
use duramen_wal::sim::SimDisk;
use object_store::memory::InMemory;

use super::{append, index_was_purged, wait_for_stream};
use crate::embedded::{all_of, count};

const ARCHIVED_TIMESTAMP: i64 = 1_000;
const UNINDEXED_TIMESTAMP: i64 = 2_000;

async fn append_with_timestamp(node: &Node, stream: &str, timestamp: i64) -> Result<()> {
    let payload = AppendPayload::Records(vec![Record { timestamp, ..Record::default() }]);
    node.append_and_wait(AppendRequest::new(stream_ref(stream), payload)).await?;
    Ok(())
}

/// Starts a node whose stream `orders` has one archived record, ten that are neither archived nor indexed, and one that is indexed. The
/// stream `young` has an age limit, and differs only in that it has no archived record.
async fn node_with_missing_index() -> Result<(Node, Arc<FaultyStore>)> {
    let disk = SimDisk::new(2);
    let objects = Arc::new(FaultyStore::new(Arc::new(InMemory::new()), 2));
    let mut config = Config::default();
    config.node.data = PathBuf::from("/data");
    config.cluster.shards = Some(1);
    config.wal.segment_size = bytesize::ByteSize::mib(1);
    config.local_retention.bytes = bytesize::ByteSize::mib(1);
    config.archive.url = Some("memory:".to_owned());
    config.archive.segment_age = Duration::from_millis(200);
    let start = async |config: &Config| {
        let clock = Arc::new(SystemClock::new());
        let store = Some(Store::new(Arc::clone(&objects) as _, "".into(), clock, Random::from_system()));
        Node::start_in(Environment { disk: Arc::new(disk.clone()), store, ..Environment::machine() }, config)
            .await
    };

    let node = start(&config).await?;
    append_with_timestamp(&node, "orders", ARCHIVED_TIMESTAMP).await?;
    // A later timestamp in the same archive segment makes a search download that segment's index.
    append_with_timestamp(&node, "noise", UNINDEXED_TIMESTAMP).await?;
    // A node with a complete WAL would rebuild the index.
    let purged = async {
        while !index_was_purged(&disk) {
            append(&node, "noise", 100).await?;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(120), purged).await.context("nothing local is purged")??;
    // Without a snapshot, the next start would replay the archive segments and cache them.
    node.snapshot().await?;
    node.shutdown(Duration::from_secs(20)).await?;

    // From here on, neither age nor the size of the WAL causes an upload.
    config.archive.segment_age = Duration::from_secs(3600);
    config.local_retention = Config::default().local_retention;
    let node = start(&config).await?;
    // Even a shutdown without a timeout starts an upload.
    objects.set(StoreFaults { down: true, ..StoreFaults::clear() });
    for _ in 0..10 {
        append_with_timestamp(&node, "orders", UNINDEXED_TIMESTAMP).await?;
    }
    let retention = RetentionPolicy { bytes: None, age_seconds: Some(3600) };
    node.create_stream(&stream_ref("young"), StreamConfig { retention, ..StreamConfig::default() }).await?;
    append(&node, "young", 10).await?;
    node.shutdown(Duration::ZERO).await?;
    drop(node);
    let index = Path::new("/data/index");
    let newest = disk.list(index)?.into_iter().filter(|name| name.starts_with("0001-")).max();
    disk.remove(&index.join(newest.context("there are no index files")?))?;

    objects.set(StoreFaults::clear());
    let node = start(&config).await?;
    append_with_timestamp(&node, "orders", UNINDEXED_TIMESTAMP).await?;
    append(&node, "young", 1).await?;
    Ok((node, objects))
}

/// Counts the records from the first unindexed one, which it finds by its timestamp.
async fn count_by_time(node: &Node) -> Result<u64, Error> {
    count(
        node,
        ReadRequest { from: ReadFrom::Timestamp(UNINDEXED_TIMESTAMP), ..all_of(stream_ref("orders")) },
    )
    .await
}

fn reports_missing_index(result: &Result<u64, Error>) -> bool {
    result.as_ref().is_err_and(|error| {
        error.code == Code::Unavailable && error.message.contains("index file is missing")
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn unindexed_unarchived_records_are_not_trimmed_or_skipped() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (node, _) = node_with_missing_index().await?;
    let result = count_by_time(&node).await;
    ensure!(reports_missing_index(&result), "{result:?}");

    // Retention visits streams in order. Once "z" is trimmed, "young" has been checked.
    let retention = RetentionPolicy { bytes: Some(2000), age_seconds: None };
    node.create_stream(&stream_ref("z"), StreamConfig { retention, ..StreamConfig::default() }).await?;
    append(&node, "z", 10).await?;
    wait_for_stream(&node, "z", |info| info.first.get() > 0).await?;
    let young = node.describe_stream(&stream_ref("young")).await?;
    ensure!((young.first.get(), young.next.get()) == (0, 11), "{young:?}");
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn search_by_time_skips_nothing_that_is_archived_meanwhile() -> Result<()> {
    let (node, objects) = node_with_missing_index().await?;
    // Load the manifest, so that the search waits only for a segment.
    count(&node, ReadRequest { from: ReadFrom::Timestamp(i64::MAX), ..all_of(stream_ref("young")) })
        .await
        .ok();
    objects.set(StoreFaults { down: true, ..StoreFaults::clear() });
    let mut search = std::pin::pin!(count_by_time(&node));
    // The search makes no progress while it is not polled. If it has already failed, the race is not exercised.
    let early = tokio::time::timeout(Duration::from_millis(100), &mut search).await;
    objects.set(StoreFaults::clear());
    node.archive_flush().await?;
    let result = match early {
        Ok(result) => result,
        Err(_) => search.await,
    };

    ensure!(matches!(result, Ok(11) | Err(Error { code: Code::Unavailable, .. })), "{result:?}");
    ensure!(count_by_time(&node).await? == 11);
    node.shutdown(Duration::from_secs(20)).await?;
    Ok(())
}
