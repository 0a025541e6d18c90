//! An object store that hangs or rejects requests never blocks a client or a node for long.
//!
//! Most tests pause Tokio's clock, which then advances whenever the runtime is idle, so minutes of waiting take no real time.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen::server::{Listeners, Serving};
use duramen::status::Condition;
use duramen::{Environment, Node, StartError};
use duramen_archive::{Identity, Limits, Random, Store};
use duramen_node::archive::ClaimError;
use duramen_proto::error_of;
use duramen_proto::v1::{self, log_client::LogClient};
use duramen_restore::{HydrateOptions, Target};
use duramen_simulation::{FaultyStore, StoreFaults, World, config, observe, stream_ref};
use duramen_types::{BranchName, Clock, CursorName, HybridTime, Offset, SystemClock};
use duramen_wal::datadir::{DataDir, FORMAT_VERSION, NodeDescription};
use object_store::memory::InMemory;
use object_store::path::Path;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::embedded::append;

/// A clock that follows Tokio's time.
#[derive(Debug)]
struct TestClock(Instant);

impl Clock for TestClock {
    fn now(&self) -> HybridTime {
        HybridTime::from_micros(1_800_000_000_000_000).after(self.monotonic())
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Starts a serving node whose stream `old` exists only in the archive, and then makes every store request hang.
async fn start() -> Result<(Node, Serving, LogClient<Channel>)> {
    let clock = Arc::new(TestClock(Instant::now()));
    let objects = Arc::new(FaultyStore::new(Arc::new(InMemory::new()), 1));
    let random = Random::from_seed(1);
    let store = Store::new(Arc::clone(&objects) as _, Path::default(), Arc::clone(&clock) as _, random);
    let environment = Environment { clock, store: Some(store), ..World::new(1).environment() };
    let mut config = config();
    config.cluster.shards = Some(1);
    config.listen.clients = "127.0.0.1:0".parse()?;
    config.listen.admin = "127.0.0.1:0".parse()?;
    let listeners = Listeners::bind(&config.listen).await?;
    let node = Node::start_in(environment, &config).await?;
    let serving = listeners.serve(node.clone(), Arc::new(config), Arc::clone(node.metrics())).await?;

    append(&node, "old", vec![b'x'; 1000]).await?;
    let old = node.status().await.shards.iter().find(|shard| shard.shard == 1).context("a shard")?.committed;
    let purged = async {
        while node.status().await.shards.iter().any(|shard| shard.shard == 1 && shard.local_first <= old) {
            append(&node, "new", vec![b'x'; 1000]).await?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(3600), purged).await.context("nothing is purged")??;
    objects.set(StoreFaults { hangs: 1000, ..StoreFaults::clear() });
    let log = LogClient::connect(format!("http://{}", serving.clients())).await?;
    Ok((node, serving, log))
}

#[tokio::test(start_paused = true)]
async fn read_sends_heartbeats_and_then_times_out() -> Result<()> {
    let (_node, _serving, mut log) = start().await?;
    for format in [v1::ReadFormat::Batches, v1::ReadFormat::Records] {
        let began = Instant::now();
        let request =
            v1::ReadRequest { stream: "old".to_owned(), format: format.into(), ..v1::ReadRequest::default() };
        let mut read = log.read(request).await?.into_inner();
        let mut heartbeats = 0;
        let status = loop {
            match read.message().await {
                Ok(message) => {
                    ensure!(message.is_some_and(|m| m.next_offset == 0), "it ends, or gives records")
                }
                Err(status) => break status,
            }
            heartbeats += 1;
            ensure!(began.elapsed() < Duration::from_secs(120), "it waits for ever");
        };
        let error = error_of(&status).with_context(|| format!("{status:?}"))?;
        ensure!(error.code == "unavailable" && error.message.contains("no response"), "{error:?}");
        ensure!(began.elapsed() < Duration::from_secs(40), "after {:?}", began.elapsed());
        ensure!(heartbeats > 3, "{heartbeats} signs of life");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn listing_cursors_waits_for_the_store_only_once() -> Result<()> {
    let (node, _serving, mut log) = start().await?;
    for n in 0..200 {
        node.commit_cursor(&stream_ref("old"), &CursorName::parse(&format!("c{n:03}"))?, Offset::ZERO)
            .await?;
    }
    for (page_size, expected) in [(1, 1), (1000, 200)] {
        let began = Instant::now();
        let request = v1::ListCursorsRequest {
            stream: "old".to_owned(),
            page_size,
            ..v1::ListCursorsRequest::default()
        };
        let page = log.list_cursors(request).await?.into_inner();
        ensure!(
            page.cursors.len() == expected && page.next_page_token.is_empty() == (expected > 1),
            "{page:?}"
        );
        ensure!(
            page.cursors.iter().all(|cursor| cursor.lag_records == 1 && cursor.lag_micros > 0),
            "{page:?}"
        );
        ensure!(began.elapsed() < Duration::from_secs(5), "{expected} cursors took {:?}", began.elapsed());
    }
    Ok(())
}

/// A store outage must not take the log down. An established node fails to start only if the store holds a different archive.
#[tokio::test(start_paused = true)]
async fn node_starts_despite_store_errors_and_archives_later() -> Result<()> {
    let clock: Arc<dyn Clock> = Arc::new(TestClock(Instant::now()));
    let objects = Arc::new(FaultyStore::new(Arc::new(InMemory::new()), 2));
    let store =
        Store::new(Arc::clone(&objects) as _, Path::default(), Arc::clone(&clock), Random::from_seed(2));
    let world = World::new(2);
    let config = config();
    let environment = |world: &World| Environment {
        clock: Arc::clone(&clock),
        store: Some(store.clone()),
        ..world.environment()
    };
    let node = Node::start_in(environment(&world), &config).await?;
    append(&node, "s", vec![b'x'; 1000]).await?;
    node.shutdown(Duration::from_secs(60)).await?;

    let denied = StoreFaults { denied: 1000, ..StoreFaults::clear() };
    let rejected = StoreFaults { refused: 1000, ..StoreFaults::clear() };
    let down = StoreFaults { down: true, ..StoreFaults::clear() };
    for (weather, why) in [(denied, "permission denied"), (rejected, "400"), (down, "available")] {
        objects.set(weather);
        let node = Node::start_in(environment(&world), &config).await.context(why)?;
        append(&node, "s", vec![b'x'; 1000]).await?;
        let health = node.health().await;
        let archive = health.checks.iter().find(|check| check.name == "archive").context("an archive")?;
        ensure!(health.condition == Condition::Degraded && archive.detail.contains(why), "{health:?}");
        objects.set(StoreFaults::clear());
        let began = Instant::now();
        while let Err(error) = node.archive_flush().await {
            ensure!(began.elapsed() < Duration::from_secs(120), "{error:?}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        node.shutdown(Duration::from_secs(60)).await?;
    }

    // The exception is a node that stopped after recording its branch but before claiming it. Another node may own the branch by now, in
    // which case nothing that this node accepted could ever be archived.
    let world = World::new(3);
    let directory = DataDir::open(Arc::new(world.disk.clone()), &config.node.data)?;
    directory.bind(&NodeDescription {
        format_version: FORMAT_VERSION,
        node: duramen_types::NodeId::new(config.node.id),
        cluster: duramen_types::ClusterId::from_bytes([7; 16]),
        archive: Some(Identity::open(&store).await?.archive),
        branch: Some("main".to_owned()),
        shards: 2,
        created: clock.now(),
        cut: None,
    })?;
    drop(directory);
    let start_error = async |weather| {
        objects.set(weather);
        match Node::start_in(environment(&world), &config).await.err().context("it starts")? {
            StartError::Claim(ClaimError::Archive(error)) => Ok(error),
            other => Err(anyhow::Error::from(other)),
        }
    };
    let error = start_error(denied).await?;
    ensure!(matches!(error, duramen_archive::Error::Denied { .. }), "{error}");
    let error = start_error(StoreFaults::clear()).await?;
    ensure!(matches!(error, duramen_archive::Error::Owned { .. }), "{error}");
    Ok(())
}

/// Hydrated data is readable without the archive, on the first start and after a restart, both in current and in `as_of` reads.
#[tokio::test(flavor = "multi_thread")]
async fn hydrated_node_serves_reads_while_store_is_unreachable() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let objects = Arc::new(FaultyStore::new(Arc::new(InMemory::new()), 4));
    let store =
        Store::new(Arc::clone(&objects) as _, Path::default(), Arc::clone(&clock), Random::from_seed(4));
    let store = store.with_limits(Limits { attempts: 1, ..Limits::default() });
    let start = async |name: &str| {
        let mut config = config();
        config.node.data = directory.path().join(name);
        let environment = Environment { store: Some(store.clone()), ..Environment::machine() };
        Node::start_in(environment, &config).await
    };
    let held = async |node: &Node| {
        let values = observe::now(node).await?.get("s").map_or(0, |stream| stream.values.len());
        anyhow::Ok(values)
    };
    let node = start("lost").await?;
    for _ in 0..3 {
        append(&node, "s", vec![b'x'; 1000]).await?;
    }
    let past = clock.now();
    node.archive_flush().await?;
    node.shutdown(Duration::from_secs(60)).await?;

    let denied = StoreFaults { denied: 1000, ..StoreFaults::clear() };
    let down = StoreFaults { down: true, ..StoreFaults::clear() };
    for (name, weather) in [("denied", denied), ("down", down)] {
        let to = directory.path().join(name);
        let options = HydrateOptions::new(duramen_types::NodeId::new(1));
        duramen_restore::hydrate(&store, &BranchName::default(), &Target::Latest, &to, &options).await?;
        objects.set(weather);
        for count in [3, 4] {
            let node = start(name).await.with_context(|| format!("{name}, with {count} records"))?;
            let began = Instant::now();
            ensure!(held(&node).await? == count, "{name}: {} of {count} records", held(&node).await?);
            let then = observe::as_of(&node, past, ["s".to_owned()]).await?;
            ensure!(then.get("s").is_some_and(|values| values.len() == 3), "{name}: {then:?}");
            ensure!(began.elapsed() < Duration::from_secs(30), "each read waits for the store");
            append(&node, "s", vec![b'x'; 1000]).await?;
            node.shutdown(Duration::from_millis(100)).await?;
        }
        objects.set(StoreFaults::clear());
        let node = start(name).await?;
        node.archive_flush().await?;
        ensure!(held(&node).await? == 5, "{name}: {} records in the end", held(&node).await?);
        node.shutdown(Duration::from_secs(60)).await?;
    }
    Ok(())
}
