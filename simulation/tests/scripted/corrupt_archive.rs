//! A running node whose archive has a missing or corrupt object in one shard. The other shards are unaffected.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_node::Node;
use duramen_simulation::{World, config, local_append, observe, stream_ref};
use duramen_types::{ShardId, shard_of};
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

const SHARDS: u16 = 2;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// Appends one record to each of `streams`.
async fn append_everywhere(node: &Node, streams: &[String]) -> Result<()> {
    for stream in streams {
        node.append_and_wait(local_append(stream, vec![b'x'; 4000])).await?;
    }
    Ok(())
}

async fn committed(node: &Node) -> Vec<u64> {
    node.status().await.shards.iter().map(|shard| shard.committed).collect()
}

/// Lists the objects under a prefix, sorted by key.
async fn objects(world: &World, folder: &str) -> Result<Vec<Path>> {
    let listed = world.objects.list(Some(&Path::from(folder)));
    let mut found: Vec<Path> = listed.map_ok(|object| object.location).try_collect().await?;
    found.sort();
    Ok(found)
}

#[test]
fn unarchivable_shard_blocks_no_other_and_later_resumes() -> Result<()> {
    let streams: Vec<String> = (1..=SHARDS)
        .filter_map(|shard| {
            let named = (0..1000).map(|n| format!("s{n}"));
            named.into_iter().find(|name| {
                let stream = stream_ref(name);
                shard_of(&stream.tenant, &stream.name, SHARDS) == ShardId::new(shard)
            })
        })
        .collect();
    ensure!(streams.len() == usize::from(SHARDS), "{streams:?}");
    let world = World::new(1);
    world.live(async {
        let node = Node::start_in(world.environment(), &config()).await?;
        // Append more than one WAL segment's worth.
        for _ in 0..20 {
            append_everywhere(&node, &streams).await?;
        }
        node.archive_flush().await?;
        let closed = objects(&world, "main/closed").await?.len();
        let newest = objects(&world, "main/shard-0001/manifest").await?.pop().context("it is archived")?;
        let manifest = world.objects.get(&newest).await?.bytes().await?;
        world.objects.delete(&newest).await?;

        let mut appended = 0;
        for _ in 0..3 {
            append_everywhere(&node, &streams).await?;
            appended = node.status().await.shards.last().context("there are shards")?.committed;
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        let status = node.status().await;
        let archive = node.archive_status().await?;
        let [_, blocked, intact] = status.shards.as_slice() else { anyhow::bail!("{:?}", status.shards) };
        ensure!(blocked.archived < blocked.committed, "nothing follows what is gone: {blocked:?}");
        ensure!(intact.archived >= appended, "it waits for the other shard: {intact:?}, {appended}");
        ensure!(intact.local_first > 0, "what is archived may go from the disk: {intact:?}");
        ensure!(objects(&world, "main/closed").await?.len() > closed, "the others are not closed");
        let shard_error = archive.troubles.iter().find(|shard_error| shard_error.part == "shard 1");
        let shard_error = shard_error.context("the corruption is not reported")?;
        let number: u64 = newest.filename().context("the key has no file name")?.parse()?;
        let message = &shard_error.message;
        ensure!(
            message.contains("gap") && message.contains(&format!("manifest {number}")),
            "{shard_error:?}"
        );

        // While no client appends, a shard that can't be archived must not cause any writes.
        let closed = objects(&world, "main/closed").await?.len();
        let log = committed(&node).await;
        tokio::time::sleep(Duration::from_secs(3600)).await;
        ensure!(objects(&world, "main/closed").await?.len() == closed, "more and more closed objects");
        ensure!(committed(&node).await == log, "more and more ticks");

        let before = node.archive_status().await?.closed_through;
        world.objects.put(&newest, manifest.into()).await?;
        tokio::time::sleep(Duration::from_secs(90)).await;
        let archive = node.archive_status().await?;
        ensure!(archive.lag_entries == 0 && archive.troubles.is_empty(), "it does not recover: {archive:?}");
        ensure!(archive.closed_through > before, "what it archived is closed, too: {archive:?}");
        node.archive_flush().await?;
        node.shutdown(SHUTDOWN_TIMEOUT).await?;
        Ok(())
    })
}

#[test]
fn read_of_corrupt_object_fails_and_names_the_object() -> Result<()> {
    let world = World::new(2);
    world.live(async {
        let node = Node::start_in(world.environment(), &config()).await?;
        let streams = ["orders".to_owned()];
        for _ in 0..60 {
            append_everywhere(&node, &streams).await?;
        }
        node.archive_flush().await?;
        // Let local retention delete the archived segments.
        append_everywhere(&node, &streams).await?;
        tokio::time::sleep(Duration::from_secs(60)).await;
        let shard = shard_of(&stream_ref("orders").tenant, &stream_ref("orders").name, SHARDS);
        let segments = objects(&world, &format!("main/shard-{:04}/segments", shard.get())).await?;
        let status = node.status().await;
        let local = status.shards.iter().find(|found| found.shard == shard.get()).context("it is there")?;
        ensure!(local.local_first > 0 && !segments.is_empty(), "all is read from the disk: {status:?}");

        let mut originals = Vec::new();
        for segment in &segments {
            let bytes = world.objects.get(segment).await?.bytes().await?;
            let mut altered = bytes.to_vec();
            *altered.get_mut(bytes.len() / 3).context("it is empty")? ^= 1;
            world.objects.put(segment, altered.into()).await?;
            originals.push(bytes);
        }
        let error = observe::now(&node).await.err().context("it is read all the same")?;
        ensure!(
            observe::is_failure(&error)
                && segments.iter().any(|object| format!("{error:#}").contains(object.as_ref())),
            "it does not say which object: {error:#}"
        );
        for (segment, bytes) in segments.iter().zip(originals) {
            world.objects.put(segment, bytes.into()).await?;
        }
        let log = observe::now(&node).await.context("the object is sound again")?;
        let values = &log.get("orders").context("the stream is there")?.values;
        ensure!(
            values.len() == 61 && values.iter().all(|value| *value == "x".repeat(4000)),
            "{} values",
            values.len()
        );
        node.shutdown(SHUTDOWN_TIMEOUT).await?;
        Ok(())
    })
}

#[test]
fn restarted_node_writes_nothing_past_a_missing_manifest() -> Result<()> {
    let world = World::new(3);
    let streams = ["orders".to_owned()];
    let shard = shard_of(&stream_ref("orders").tenant, &stream_ref("orders").name, SHARDS);
    let folder = format!("main/shard-{:04}/manifest", shard.get());
    let (missing, manifest) = world.live(async {
        let node = Node::start_in(world.environment(), &config()).await?;
        for _ in 0..4 {
            append_everywhere(&node, &streams).await?;
            node.archive_flush().await?;
        }
        node.shutdown(SHUTDOWN_TIMEOUT).await?;
        let missing = objects(&world, &folder).await?.into_iter().nth_back(1).context("it is archived")?;
        let manifest = world.objects.get(&missing).await?.bytes().await?;
        world.objects.delete(&missing).await?;
        anyhow::Ok((missing, manifest))
    })?;
    world.live(async {
        let there = objects(&world, "main").await?;
        let node = Node::start_in(world.environment(), &config()).await?;
        append_everywhere(&node, &streams).await?;
        tokio::time::sleep(Duration::from_secs(120)).await;
        let errors = node.archive_status().await?.troubles;
        ensure!(errors.iter().any(|found| found.message.contains(missing.as_ref())), "{errors:?}");
        ensure!(objects(&world, "main").await? == there, "it writes into an archive that it can't read");
        world.objects.put(&missing, manifest.into()).await?;
        tokio::time::sleep(Duration::from_secs(120)).await;
        let archive = node.archive_status().await?;
        ensure!(archive.lag_entries == 0 && archive.troubles.is_empty(), "it does not recover: {archive:?}");
        node.shutdown(SHUTDOWN_TIMEOUT).await?;
        Ok(())
    })
}
