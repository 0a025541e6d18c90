//! Stream restores on a single node, combined with expiry, a missing segment, a full disk and restores of the whole node.

mod instant;
mod oracle;

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{
    AppendPayload, AppendRequest, Code, ReadFrom, ReadRequest, RestoreRequest, StreamConfigPatch,
    StreamRestore,
};
use duramen_archive::{Depth, ObjectKey};
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::VerifyOptions;
use duramen_simulation::{Seen, World, observe, stream_ref};
use duramen_tiering::expiry;
use duramen_types::batch::Record;
use duramen_types::{HybridTime, Offset, RestoreMode, RestoreState, ShardId, StreamConfig};
use futures::TryStreamExt as _;
use futures::future::LocalBoxFuture;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use tokio::time::sleep;

const DAY: Duration = Duration::from_secs(24 * 3600);

struct Machine {
    world: World,
    config: Config,
}

impl Machine {
    fn new() -> Self {
        let mut config = duramen_simulation::config();
        config.cluster.shards = Some(1);
        config.archive.recovery_window = DAY * 1000;
        Self { world: World::new(1), config }
    }

    fn start(&self) -> LocalBoxFuture<'_, Result<Node>> {
        Box::pin(async { Ok(Node::start_in(self.world.environment(), &self.config).await?) })
    }

    /// Runs the node for the duration of `work`.
    fn run<T>(&self, work: impl AsyncFnOnce(&Node) -> Result<T>) -> Result<T> {
        self.world.live(Box::pin(async {
            let node = self.start().await?;
            let result = work(&node).await?;
            node.shutdown(Duration::from_secs(20)).await?;
            Ok(result)
        }))
    }

    /// Deletes a stream `orders` that has a cursor and is trimmed inside a batch. Returns its last state and that state's time.
    fn delete_orders(&self) -> Result<(Seen, HybridTime)> {
        self.run(async |node| {
            let stream = stream_ref("orders");
            append(node, "orders", 0..20).await?;
            node.commit_cursor(&stream, &"consumer".parse()?, Offset::new(9)).await?;
            let (_, time) = node.trim_stream(&stream, Offset::new(5)).await?;
            let last = read(node, "orders").await?;
            node.delete_stream(&stream).await?;
            // This pushes the stream out of the WAL.
            append(node, "other", 0..30).await?;
            node.delete_stream(&stream_ref("other")).await?;
            node.snapshot().await?;
            sleep(Duration::from_secs(20)).await;
            Ok((last, time))
        })
    }

    /// A segment in the middle of the stream of [`Self::delete_orders`].
    fn segment_of_orders(&self) -> Result<Path> {
        let objects: Vec<_> = self.world.live(self.world.objects.list(None).try_collect())?;
        let is_segment = |path: &Path| matches!(ObjectKey::parse(path.as_ref()), Some(ObjectKey::Segment { shard, .. }) if shard != ShardId::META);
        objects
            .into_iter()
            .map(|object| object.location)
            .filter(is_segment)
            .nth(17)
            .context("there are too few segments")
    }

    fn has(&self, object: &Path) -> bool {
        self.world.live(self.world.objects.head(object)).is_ok()
    }

    /// Runs the node for a minute and expiry once, on each of these days.
    fn pass_days(&self, days: u32) -> Result<()> {
        let options = expiry::Options { window: Some(2 * DAY), floor: None, delete: true, lost: &[] };
        for _ in 0..days {
            self.run(async |node| {
                node.create_stream(&stream_ref("daily"), StreamConfig::default()).await?;
                node.delete_stream(&stream_ref("daily")).await?;
                sleep(Duration::from_secs(65)).await;
                Ok(node.snapshot().await?)
            })?;
            self.world.live(Box::pin(expiry::expire(&self.world.store(), &options)))?;
            self.world.live(async { sleep(DAY).await });
        }
        Ok(())
    }

    fn verify(&self) -> Result<()> {
        let store = self.world.store();
        let branch = self.config.archive.branch.clone().unwrap_or_default();
        let report = self.world.live(Box::pin(duramen_restore_core::verify(
            &store,
            &branch,
            &VerifyOptions::new(Depth::Full),
        )))?;
        ensure!(report.is_clean(), "{:?}", report.verdict);
        Ok(())
    }
}

/// Appends batches of two records of 2,000 bytes, each in its own segment. A record's timestamp is its offset.
fn append<'a>(node: &'a Node, name: &'a str, batches: Range<i64>) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        for batch in batches {
            let record = |timestamp| Record {
                value: Some(format!("{timestamp:<2000}").into()),
                timestamp,
                ..Record::default()
            };
            let payload = AppendPayload::Records(vec![record(2 * batch), record(2 * batch + 1)]);
            node.append_and_wait(AppendRequest::new(stream_ref(name), payload)).await?;
            node.archive_flush().await?;
        }
        Ok(())
    })
}

async fn read(node: &Node, name: &str) -> Result<Seen> {
    Box::pin(observe::now(node)).await?.remove(name).context("the stream is missing")
}

fn undelete(name: &str, rate: u64) -> RestoreRequest {
    let mut request = RestoreRequest::new(stream_ref(name));
    request.rate = Some(rate);
    request
}

async fn wait_for(node: &Node, name: &str, state: RestoreState) -> Result<StreamRestore> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        let restore = node.stream_restore(&stream_ref(name), None).await?;
        if restore.state == state {
            return Ok(restore);
        }
        ensure!(tokio::time::Instant::now() < deadline, "not {state}: {restore:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn hold_keeps_the_source_while_a_restore_takes_weeks() -> Result<()> {
    let mut machine = Machine::new();
    let (expected, time) = machine.delete_orders()?;
    let segment = machine.segment_of_orders()?;
    machine.pass_days(2)?;
    // At this rate the node copies one batch after each start.
    machine.run(async |node| Ok(node.restore_stream(&undelete("orders", 1)).await?))?;
    machine.pass_days(13)?;
    machine.run(async |node| wait_for(node, "orders", RestoreState::Running).await)?;
    assert!(machine.has(&segment));

    machine.pass_days(19)?;
    assert!(!machine.has(&segment), "the hold has not lapsed");
    machine.verify()?;
    machine.world.restore(&mut machine.config, 2)?;
    machine.run(async |node| {
        let mut expired = undelete("orders", 0);
        expired.mode = Some(RestoreMode::Replace);
        expired.as_of = Some(time);
        assert_eq!(node.restore_stream(&expired).await.unwrap_err().code, Code::NotCovered);
        assert_eq!(read(node, "orders").await?, expected);
        Ok(())
    })
}

#[test]
fn missing_segment_stalls_only_its_restore_until_it_is_back() -> Result<()> {
    let machine = Machine::new();
    let (expected, _) = machine.delete_orders()?;
    let segment = machine.segment_of_orders()?;
    machine.run(async |node| Ok(node.restore_stream(&undelete("orders", 20_000)).await?))?;
    let objects = &machine.world.objects;
    let bytes = machine.world.live(async { objects.get(&segment).await?.bytes().await })?;
    machine.world.live(objects.delete(&segment))?;
    machine.run(async |node| {
        let stalled = wait_for(node, "orders", RestoreState::Stalled).await?;
        assert!(stalled.error.as_ref().is_some_and(|error| error.contains(segment.as_ref())), "{stalled:?}");
        append(node, "small", 0..1).await?;
        node.delete_stream(&stream_ref("small")).await?;
        node.restore_stream(&undelete("small", 0)).await?;
        wait_for(node, "small", RestoreState::Finished).await?;

        objects.put(&segment, bytes.into()).await?;
        wait_for(node, "orders", RestoreState::Finished).await?;
        assert_eq!(read(node, "orders").await?, expected);
        Ok(())
    })
}

#[test]
fn nearly_full_disk_pauses_the_restore_but_not_other_writers() -> Result<()> {
    let mut machine = Machine::new();
    let (expected, _) = machine.delete_orders()?;
    // The spare WAL segments are now less than the headroom that the node wants.
    machine.config.wal.segment_size = bytesize::ByteSize::kib(128);
    let disk = &machine.world.disk;
    disk.set_capacity(disk.used() + machine.config.wal.reserve.as_u64() + 40_000);
    machine.run(async |node| {
        node.restore_stream(&undelete("other", u64::MAX)).await?;
        wait_for(node, "other", RestoreState::Stalled).await?;
        append(node, "small", 0..1).await?;
        node.restore_stream(&undelete("orders", u64::MAX)).await?;
        disk.set_capacity(u64::MAX);
        wait_for(node, "other", RestoreState::Finished).await?;
        wait_for(node, "orders", RestoreState::Finished).await?;
        assert_eq!(read(node, "orders").await?, expected);
        Ok(())
    })
}

#[test]
fn restore_resumes_on_a_hydrated_node_and_retention_applies() -> Result<()> {
    let mut machine = Machine::new();
    let (expected, _) = machine.delete_orders()?;
    machine.run(async |node| {
        node.restore_stream(&undelete("orders", 10_000)).await?;
        sleep(Duration::from_secs(3)).await;
        node.snapshot().await?;
        let running = wait_for(node, "orders", RestoreState::Running).await?;
        assert!((15..25).contains(&running.position.get()), "the rate is not kept: {running:?}");
        Ok(())
    })?;
    machine.verify()?;
    machine.world.restore(&mut machine.config, 2)?;
    machine.run(async |node| {
        wait_for(node, "orders", RestoreState::Finished).await?;
        assert_eq!(read(node, "orders").await?, expected);
        let stream = stream_ref("orders");
        for (timestamp, offset) in [(0, 5), (11, 11), (39, 39)] {
            let stream = stream.clone();
            let from = ReadFrom::Timestamp(timestamp);
            let seen = HybridTime::ZERO;
            let request = ReadRequest {
                stream,
                from,
                max_records: None,
                max_bytes: None,
                follow: false,
                as_of: None,
                seen,
            };
            assert_eq!(node.read(request).await?.position().get(), offset);
        }
        node.configure_stream(
            &stream,
            StreamConfigPatch { retention_bytes: Some(Some(62_000)), ..StreamConfigPatch::default() },
        )
        .await?;
        sleep(Duration::from_secs(15)).await;
        assert_eq!(read(node, "orders").await?.first, 10);
        Ok(())
    })?;
    machine.verify()
}

#[test]
fn history_reaches_past_the_journal_without_a_scan() -> Result<()> {
    let mut machine = Machine::new();
    machine.config.wal.checkpoint_bytes = bytesize::ByteSize::mib(1);
    let (expected, _) = machine.delete_orders()?;
    let segment = machine.segment_of_orders()?;
    let stream = stream_ref("churn");
    machine.run(async |node| {
        for _ in 0..1100 {
            node.create_stream(&stream, StreamConfig::default()).await?;
            node.delete_stream(&stream).await?;
        }
        Ok(())
    })?;
    let objects = &machine.world.objects;
    let hidden = Path::from("hidden");
    machine.world.live(objects.rename(&segment, &hidden))?;
    machine.run(async |node| {
        let mut deleted = node.deleted_streams(&stream.tenant).await?.events;
        deleted.dedup_by(|one, other| one.stream == other.stream);
        assert_eq!(
            deleted.iter().map(|event| event.stream.as_str()).collect::<Vec<_>>(),
            ["churn", "orders", "other"]
        );
        let first = node.stream_history(&stream, None, 1500).await?;
        let second = node.stream_history(&stream, first.next.as_deref(), 1500).await?;
        assert_eq!((first.events.len(), second.events.len(), second.next), (1500, 700, None));

        objects.rename(&hidden, &segment).await?;
        node.restore_stream(&undelete("orders", 0)).await?;
        wait_for(node, "orders", RestoreState::Finished).await?;
        assert_eq!(read(node, "orders").await?, expected);
        Ok(())
    })
}
