//! The bucket of a running node is emptied, or replaced with another cluster's archive. The node must count nothing as archived in it,
//! purge no local data, write nothing to it, and report the reason.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duramen_tests::{Bucket, Deadline, NodeProcess, NodeSettings, agent};
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use serde_json::Value;
use tokio::runtime::Runtime;

/// Every object of a bucket.
type Objects = BTreeMap<Path, Bytes>;

/// Direct access to a bucket that bypasses the node.
struct DirectBucket {
    bucket: Bucket,
    runtime: Runtime,
}

impl DirectBucket {
    fn new() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self { bucket: Bucket::create()?, runtime })
    }

    fn objects(&self) -> Result<Objects> {
        let store = self.bucket.store();
        self.runtime.block_on(async {
            let mut objects = Objects::new();
            let mut listed = store.list(None);
            while let Some(object) = listed.try_next().await? {
                let bytes = store.get(&object.location).await?.bytes().await?;
                objects.insert(object.location, bytes);
            }
            Ok(objects)
        })
    }

    /// Replaces the contents of the bucket with `objects`.
    fn replace(&self, objects: &Objects) -> Result<()> {
        let store = self.bucket.store();
        self.runtime.block_on(async {
            let there: Vec<_> = store.list(None).try_collect().await?;
            for object in there {
                store.delete(&object.location).await?;
            }
            for (key, bytes) in objects {
                store.put(key, bytes.clone().into()).await?;
            }
            Ok(())
        })
    }
}

/// Returns the settings of a node with two shards: the catalog shard and one data shard.
fn settings(data: &std::path::Path, bucket: &Bucket, age: &str) -> NodeSettings {
    NodeSettings::in_directory(data)
        .archive_in(bucket, "log")
        .set("archive.segment_age", age)
        .set("cluster.shards", "1")
        .set("local_retention.bytes", "0B")
        .set("log.append_timeout", "4s")
        .set("log.record_limit", "64KiB")
        .set("log.batch_limit", "128KiB")
        .set("wal.segment_size", "1MiB")
}

fn append_archived(node: &NodeProcess, value: &str) -> Result<()> {
    let (status, response) = node.append("s", "ack=archived", value)?;
    ensure!(status == 200, "{status} {response}");
    Ok(())
}

/// Checks that an `ack=archived` append fails with an unknown outcome, and reports that the record was appended but not archived.
fn expect_append_not_archived(node: &NodeProcess, value: &str) -> Result<()> {
    let (status, response) = node.append("s", "ack=archived", value)?;
    ensure!(status == 504, "the response was {status} {response}");
    let error = &response["error"];
    ensure!(error["code"] == "unknown_outcome" && error["may_have_had_effect"] == true, "{response}");
    ensure!(error["first_offset"].is_u64(), "it does not report where the record is: {response}");
    ensure!(error["message"].as_str().is_some_and(|message| message.contains("default/s")), "{response}");
    Ok(())
}

fn value(node: &NodeProcess, offset: u64) -> Result<String> {
    let url = format!("{}/v1/tenants/default/streams/s/records?from={offset}&limit=1", node.client_url());
    let read: Value = serde_json::from_str(&agent().get(&url).call()?.into_body().read_to_string()?)?;
    Ok(read["records"][0]["value"].as_str().with_context(|| format!("offset {offset}: {read}"))?.to_owned())
}

/// Returns each shard's archive watermark and first local index.
fn watermarks(node: &NodeProcess) -> Result<Vec<(u64, u64)>> {
    let status = node.admin_page("/status")?;
    let shards = status["shards"].as_array().context("the status has shards")?;
    let number = |value: &Value| value.as_u64().context("a watermark is a number");
    shards.iter().map(|shard| Ok((number(&shard["archived"])?, number(&shard["local_first"])?))).collect()
}

/// Waits until the archive status and the health check both report that archiving fails. The status errors must contain each of `parts`.
fn wait_for_archive_error(node: &mut NodeProcess, parts: &[&str]) -> Result<()> {
    let admin = node.admin_url();
    let get = |path: &str| -> Result<Value> {
        Ok(serde_json::from_str(
            &agent().get(format!("{admin}{path}")).call()?.into_body().read_to_string()?,
        )?)
    };
    node.process().wait_until(Deadline::after_secs(60), || {
        let status = get("/admin/archive/status")?;
        let error = status["troubles"].to_string();
        for part in parts {
            ensure!(error.contains(part), "the archive's status does not say {part:?}: {status}");
        }
        ensure!(status["reachable"] == false, "{status}");
        let health = get("/health")?;
        let checks = health["checks"].as_array().context("health has checks")?;
        let archive =
            checks.iter().find(|check| check["name"] == "archive").context("one is of the archive")?;
        ensure!(archive["condition"] == "degraded", "{archive}");
        Ok(())
    })
}

fn flush(node: &NodeProcess) -> Result<(u16, String)> {
    let mut response = agent().post(format!("{}/admin/archive/flush", node.admin_url())).send_empty()?;
    Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
}

/// Checks that a flush fails with `unavailable`, and that the error names the archive.
fn expect_flush_failure(node: &NodeProcess) -> Result<()> {
    let (status, body) = flush(node)?;
    let response: Value = serde_json::from_str(&body)?;
    ensure!(
        status == 503 && response["error"]["code"] == "unavailable" && body.contains("s3://"),
        "{status} {body}"
    );
    Ok(())
}

#[test]
fn emptied_bucket_stops_archiving_and_local_purges() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let direct = DirectBucket::new()?;
    let mut node = settings(directory.path(), &direct.bucket, "1s").start()?;
    append_archived(&node, "before")?;
    let (status, body) = flush(&node)?;
    ensure!(status == 200, "{body}");

    let archive = direct.objects()?;
    direct.replace(&Objects::new())?;
    let before = watermarks(&node)?;
    // Append far more than local retention would keep if it were archived.
    for _ in 0..40 {
        let (status, response) = node.append("s", "", "x".repeat(60_000))?;
        ensure!(status == 200, "appends continue: {status} {response}");
    }
    expect_append_not_archived(&node, "during")?;
    wait_for_archive_error(&mut node, &["no archive", "s3://", "archive.json"])?;
    expect_flush_failure(&node)?;
    let during = watermarks(&node)?;
    ensure!(
        during == before,
        "an end of the archive moved, or local entries went: {before:?}, then {during:?}"
    );
    ensure!(value(&node, 41)? == "during", "the record that was not archived is not in the log");
    let there: Vec<_> = direct.objects()?.into_keys().collect();
    ensure!(there.is_empty(), "the node wrote into what is not its archive: {there:?}");

    direct.replace(&archive)?;
    check_archiving_resumes(&mut node, 40)
}

#[test]
fn node_never_writes_to_a_swapped_in_foreign_archive() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let direct = DirectBucket::new()?;
    let other = DirectBucket::new()?;
    // The nodes archive only on request, so both archives get the same number of manifests.
    let mut node = settings(&directory.path().join("one"), &direct.bucket, "1h").start()?;
    let foreign = settings(&directory.path().join("two"), &other.bucket, "1h").start()?;
    append_archived(&node, "before")?;
    append_archived(&foreign, "foreign")?;
    for node in [&node, &foreign] {
        let (status, body) = flush(node)?;
        ensure!(status == 200, "{body}");
    }
    drop(foreign);
    let archive = direct.objects()?;
    let foreign = other.objects()?;
    let manifests = |objects: &Objects| -> Vec<Path> {
        objects.keys().filter(|key| key.as_ref().contains("/manifest/")).cloned().collect()
    };
    ensure!(
        !manifests(&archive).is_empty() && manifests(&archive) == manifests(&foreign),
        "they continue identically"
    );

    direct.replace(&foreign)?;
    let before = watermarks(&node)?;
    // The flush must fail even with nothing left to archive, because it can't vouch for the contents of another cluster's archive.
    let (status, body) = flush(&node)?;
    ensure!(status == 503 && body.contains("archive.url"), "{status} {body}");
    expect_append_not_archived(&node, "during")?;
    wait_for_archive_error(&mut node, &["another archive"])?;
    expect_flush_failure(&node)?;
    ensure!(watermarks(&node)? == before, "an end of the archive moved");
    let now = direct.objects()?;
    let written: Vec<_> = now.keys().filter(|key| !foreign.contains_key(*key)).collect();
    ensure!(now == foreign, "the node wrote into another cluster's archive: {written:?}");

    direct.replace(&archive)?;
    check_archiving_resumes(&mut node, 0)
}

/// Checks that archiving resumes by itself once the archive is back, and that all records survive a crash. `large` is the number of 60 kB
/// records.
fn check_archiving_resumes(node: &mut NodeProcess, large: u64) -> Result<()> {
    let client = node.client_url();
    let admin = node.admin_url();
    let url = format!("{client}/v1/tenants/default/streams/s/records?ack=archived");
    node.process().wait_until(Deadline::after_secs(120), || {
        let response = agent().post(&url).send("after")?;
        if response.status() == 200 { Ok(()) } else { bail!("the archive is back, and {response:?}") }
    })?;
    let flushed = agent().post(format!("{admin}/admin/archive/flush")).send_empty()?;
    ensure!(flushed.status() == 200, "{flushed:?}");
    let status = node.admin_page("/admin/archive/status")?;
    ensure!(
        status["reachable"] == true && status["troubles"].as_array().is_some_and(Vec::is_empty),
        "{status}"
    );
    node.kill_9()?;
    node.start_again()?;
    ensure!(value(node, 0)? == "before", "the first record");
    for offset in 1..=large {
        ensure!(value(node, offset)?.len() == 60_000, "offset {offset}");
    }
    ensure!(value(node, large + 1)? == "during" && value(node, large + 2)? == "after", "the last records");
    Ok(())
}
