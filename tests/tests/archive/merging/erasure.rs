//! Erasure in a real bucket. The other tests of erasure are in `tests/kafka`, whose faked clocks can't sign S3 requests.

use anyhow::{Result, ensure};
use duramen_archive::{Random, Store};
use duramen_archiver::maintenance::{EraseRequest, Trigger, maintain_and_erase};
use duramen_tests::{Bucket, Deadline, Tool};
use duramen_types::{Clock as _, SystemClock};
use futures::TryStreamExt as _;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use serde_json::json;

use super::{DAY, Maintainer, Site, ctl};

const PLANTED: &str = "PLANTED-VALUE";

async fn count_objects_with_planted_value(bucket: &Bucket) -> Result<usize> {
    let store = bucket.store();
    let mut count = 0;
    for object in store.list(None).try_collect::<Vec<_>>().await? {
        let bytes = store.get(&object.location).await?.bytes().await?;
        count += usize::from(String::from_utf8_lossy(&bytes).contains(PLANTED));
    }
    Ok(count)
}

#[test]
fn bucket_has_no_deleted_value_once_the_check_passes() -> Result<()> {
    let site = Site::new()?;
    let bucket = Bucket::create()?;
    let mut node = site.settings("node").archive_in(&bucket, "log").start()?;
    ctl(&node, "stream create deleted --compression none")?;
    ctl(&node, "stream create keyed --compression none --compact --setting max.compaction.lag.ms=1")?;
    ensure!(node.append("deleted", "", PLANTED)?.0 == 200);
    for (key, value) in [("person", Some(PLANTED)), ("person", None), ("other", Some("kept"))] {
        let record = json!({"key": key, "value": value, "timestamp": 1});
        Tool::ctl(&node)?.line("append keyed --import").input(record.to_string()).succeed()?;
    }
    ctl(&node, "stream delete deleted")?;
    Deadline::after_secs(60).wait(|| {
        ensure!(!ctl(&node, "read keyed --compacted --format value")?.contains(PLANTED));
        Ok(())
    })?;
    let before = duramen_client::when::format(SystemClock::new().now());
    let maintainer = Maintainer::new(async |clock| {
        Ok(Store::new(bucket.store(), "log".into(), clock, Random::from_system()))
    })?
    .with_window();
    ctl(&node, "archive flush")?;
    node.kill_9()?;

    let url = bucket.archive_url("log");
    let check = Tool::archiver(&url)?.bucket(&bucket).line("--json erase --check --before").args([&before]);
    let holders = || maintainer.runtime.block_on(count_objects_with_planted_value(&bucket));
    check.fail(1, &["may still hold"])?;
    maintainer.run()?;
    maintainer.clock.advance(DAY);
    let request = Some(EraseRequest::Now { before: None });
    let erase = maintain_and_erase(&maintainer.store, &maintainer.options, Trigger::Job, request, &|_| {});
    maintainer.runtime.block_on(erase)?;
    ensure!(holders()? > 0);
    check.fail(1, &["may still hold"])?;

    maintainer.run()?;
    check.succeed()?;
    ensure!(holders()? == 0);
    let restore = Tool::restore(&url)?.bucket(&bucket);
    ensure!(restore.clone().line("export keyed --latest").succeed()?.contains("kept"));
    restore.line("verify --full").succeed().map(drop)
}
