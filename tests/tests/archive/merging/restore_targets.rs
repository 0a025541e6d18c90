//! Merging must not change which points in time a restore accepts, even after one fault.

use std::fs::File;
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};

use super::{DAY, Site, ctl, write};

#[test]
fn times_after_a_lost_segment_stay_restorable() -> Result<()> {
    let site = Site::new()?;
    let mut node = site.settings("node").start()?;
    let mut maintainer = site.maintainer()?;
    write(&node, 3, 10)?;
    let lost = maintainer.keys("0001/segments/")?.pop_last().context("a segment")?;
    write(&node, 1, 10)?;
    site.remove(&lost)?;
    // Only this snapshot leads to the times before the next one.
    ctl(&node, "snapshot")?;
    node.append("later", "", "record")?;
    let times = write(&node, 3, 10)?;
    ctl(&node, "snapshot")?;
    write(&node, 2, 10)?;
    node.terminate()?;
    let export = site.restore("export later --target-time")?.args([&times[1]]);
    let records = export.succeed()?;
    ensure!(records.lines().count() == 1);

    maintainer.options.lost = vec![lost].leak();
    maintainer.merge_and_sweep()?;
    ensure!(export.succeed()? == records);
    Ok(())
}

#[test]
fn lost_closed_timestamp_does_not_turn_back_a_restore() -> Result<()> {
    let site = Site::new()?;
    let mut node = site.settings("node").start()?;
    let times = write(&node, 6, 10)?;
    node.terminate()?;
    let maintainer = site.maintainer()?;
    maintainer.merge_and_sweep()?;
    site.remove(maintainer.keys("/closed/")?.last().context("a closed timestamp")?)?;

    site.restore("export ledger --latest")?.fail(3, &["main/closed/", "--latest-per-shard"])?;
    ensure!(site.restore("export ledger --latest-per-shard")?.succeed()?.lines().count() == 6);
    ensure!(site.restore("export ledger --target-time")?.args([&times[3]]).succeed()?.lines().count() == 4);
    Ok(())
}

#[test]
fn clock_that_was_ahead_during_a_run_is_still_detected() -> Result<()> {
    let site = Site::new()?;
    let node = site.settings("node").start()?;
    let maintainer = site.maintainer()?;
    let right_times = write(&node, 5, 10)?;
    let earlier = maintainer.keys("/segments/")?;
    let wrong_times = write(&node, 8, 10)?;
    for key in maintainer.keys("/segments/")?.difference(&earlier) {
        File::open(site.path("archive").join(key))?.set_modified(SystemTime::now() - DAY / 24)?;
    }
    // The newest segment has the same lead, so the run merges those between it and the jump.
    ensure!(maintainer.run()?.rewritten.objects >= 8);
    let right_again = write(&node, 4, 10)?;
    maintainer.run()?;

    let plan = |time| site.restore("plan --target-time").map(|tool| tool.args([time]));
    plan(&wrong_times[3])?.fail(4, &["clock"])?;
    plan(&right_times[2])?.succeed()?;
    plan(&right_again[1])?.succeed().map(drop)
}
