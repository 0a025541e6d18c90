//! Measures a long history of one record a second, on a node with default settings that hosts its maintenance.
//!
//! The last ten days run second by second. On earlier days, whose small objects are swept by then, the node runs briefly and gets the
//! day's records in batches of a minute.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{AppendPayload, AppendRequest};
use duramen_archive::{Blocking, BranchView, History, HistoryOptions, SegmentCache};
use duramen_config::Config;
use duramen_node::Node;
use duramen_simulation::{CountingStore, World, stream_ref};
use duramen_types::{Offset, batch, shard_of};
use futures::TryStreamExt as _;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use tokio::time::{Instant, interval, sleep, sleep_until};

use crate::expiry::deployment::{main, stop};
use crate::expiry::model::DAY;
use crate::support;

const EXACT_DAYS: u64 = 10;
const STREAM: &str = "events";

pub fn measure(days: u64) -> Result<()> {
    let mut world = World::new(1);
    let store = Arc::new(CountingStore::new(Arc::clone(&world.objects) as _));
    world.reach_store_through(Arc::clone(&store) as _);
    let mut config = Config::default();
    config.node.data = "/simulated/node".into();
    config.archive.url = Some("memory:".to_owned());
    config.wal.segment_size = bytesize::ByteSize::mib(1);
    config.local_retention.bytes.0 = 0;
    // An exported archive is the input for a measurement of the real command.
    let export: Option<String> = support::setting("DURAMEN_MERGING_EXPORT");
    config.archive.maintenance = export.is_none();
    let mut random = StdRng::seed_from_u64(1);
    let mut append = async |node: &Node, records: usize| {
        let mut record = || batch::Record {
            value: Some(format!("{:<100}", Alphanumeric.sample_string(&mut random, 30)).into()),
            ..Default::default()
        };
        let payload = AppendPayload::Records((0..records).map(|_| record()).collect());
        node.append_and_wait(AppendRequest::new(stream_ref(STREAM), payload)).await
    };
    world.live(Box::pin(async {
        for _ in EXACT_DAYS..days {
            let tomorrow = Instant::now() + DAY + Duration::from_secs(1);
            let node = Box::pin(Node::start_in(world.environment(), &config)).await?;
            sleep(Duration::from_secs(30)).await;
            for _ in 0..24 {
                for _ in 0..60 {
                    append(&node, 60).await?;
                }
                node.archive_flush().await?;
                node.snapshot().await?;
            }
            stop(node).await?;
            sleep_until(tomorrow).await;
        }
        let node = Box::pin(Node::start_in(world.environment(), &config)).await?;
        let mut second = interval(Duration::from_secs(1));
        for day in days.saturating_sub(EXACT_DAYS)..days {
            let before = store.bill();
            for _ in 0..DAY.as_secs() {
                second.tick().await;
                append(&node, 1).await?;
            }
            let bill = store.bill().since(before);
            // The next run is about to start, so this is the day's peak.
            let usage = world.store().usage().await?;
            println!("day {}: {usage:?}, {bill:?}", day + 1);
            ensure!(usage.objects <= 500_000);
        }
        // The read follows that run.
        sleep(Duration::from_secs(300)).await;
        stop(node).await?;
        let end = days * DAY.as_secs();
        let total = read(&world, &store, 0..end).await?;
        println!(
            "{:?} after the run; reading all {end} records takes {total} GETs",
            world.store().usage().await?
        );
        if let Some(directory) = export {
            return copy_to(&world, &directory).await;
        }
        let week = read(&world, &store, end.saturating_sub(8 * DAY.as_secs())..end - DAY.as_secs()).await?;
        println!("reading the week before the last day takes {week} GETs");
        ensure!(total.max(week * 53) <= 25_000);
        Ok(())
    }))
}

/// Reads the offsets with empty caches, and returns the number of GETs after opening the manifest log.
async fn read(world: &World, store: &CountingStore, offsets: std::ops::Range<u64>) -> Result<u64> {
    let view = BranchView::open(&world.store(), &main()).await?;
    let name = stream_ref(STREAM);
    let rows = view.shard(shard_of(&name.tenant, &name.name, view.identity().shards)).await?;
    let options = HistoryOptions { blocking: Blocking::Inline, ..HistoryOptions::default() };
    let history = History::new(world.store(), view.identity().archive, SegmentCache::new(64 << 20), options);
    let stream = history
        .nearest_state(&rows, rows.tip().end)
        .await?
        .stream_id(&name.tenant, &name.name)
        .context("the stream")?;
    let before = store.bill();
    let mut reader = history.stream(&rows, stream, Offset::new(offsets.start)..Offset::new(offsets.end));
    while reader.next().await?.is_some() {}
    ensure!(reader.position().get() == offsets.end, "the read ends at {}", reader.position());
    Ok(store.bill().since(before).get)
}

#[expect(clippy::disallowed_methods, reason = "a test's own files")]
async fn copy_to(world: &World, directory: &str) -> Result<()> {
    let mut objects = world.objects.list(None);
    while let Some(object) = objects.try_next().await? {
        let path = std::path::Path::new(directory).join(object.location.as_ref());
        std::fs::create_dir_all(path.parent().context("a directory")?)?;
        std::fs::write(path, world.objects.get(&object.location).await?.bytes().await?)?;
    }
    Ok(())
}
