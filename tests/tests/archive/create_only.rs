//! An existing archive on a store that ignores `If-None-Match` can be read, but no node or tool adds to its history.

use anyhow::{Result, ensure};
use duramen_tests::{Bucket, Deadline, S3Server, Tool};
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use std::collections::BTreeSet;
use std::sync::Arc;

use super::fixture::{Fixture, ctl};

async fn replicate(fixture: &Fixture, server: S3Server) -> Result<Bucket> {
    let bucket = Arc::new(server).bucket()?;
    for key in fixture.keys("")? {
        let bytes = std::fs::read(fixture.path("archive").join(&key))?;
        bucket.store().put(&Path::from(format!("log/{key}")), bytes.into()).await?;
    }
    Ok(bucket)
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_ignores_conditions_is_only_read() -> Result<()> {
    let fixture = Fixture::after(&["append orders"])?;
    let replica = replicate(&fixture, S3Server::without_conditional_put()?).await?;
    let restore = Tool::restore(&replica.archive_url("log"))?.bucket(&replica);
    let archiver = Tool::archiver(&replica.archive_url("log"))?.bucket(&replica);

    let mut node =
        fixture.node("node").archive_in(&replica, "log").set("archive.segment_age", "1s").start()?;
    ctl(&node, "append orders")?;
    Deadline::after_secs(60).wait(|| {
        let health = node.admin_get("/health")?.1;
        ensure!(health.contains("degraded") && health.contains("If-None-Match"), "{health}");
        Ok(())
    })?;
    ensure!(ctl(&node, "read orders")?.lines().count() == 6);
    node.kill_9()?;

    for writer in [
        restore.clone().line("hydrate --latest --to").args([fixture.path("hydrated")]),
        restore
            .clone()
            .line("salvage --to")
            .args([fixture.path("salvaged")])
            .line("--from")
            .args([fixture.path("node")]),
        restore.clone().line("branch side --latest"),
        archiver.clone().line("run --data").args([fixture.path("node")]),
        archiver.clone().line("expire --window 30d --delete --yes"),
        archiver.line("copy --finish --to").args([fixture.path("moved")]),
    ] {
        writer.fail(1, &["If-None-Match"])?;
    }
    let objects =
        replica.store().list(None).map_ok(|object| object.location.as_ref().replacen("log/", "", 1));
    let mut keys: BTreeSet<_> = objects.try_collect().await?;
    keys.retain(|key| !key.starts_with("checks/"));
    ensure!(keys == fixture.keys("")?, "{keys:?}");
    ensure!(restore.clone().line("export orders --latest").succeed()?.lines().count() == 3);
    restore.line("verify --full").succeed()?;

    // The rejected restore finishes on a suitable store.
    let suitable = replicate(&fixture, S3Server::in_process()?).await?;
    let restore = Tool::restore(&suitable.archive_url("log"))?.bucket(&suitable);
    restore.line("hydrate --latest --to").args([fixture.path("hydrated")]).succeed().map(drop)
}
