//! The results of the copy's own maintenance, verifications and drills. No node runs there to export them.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_archive::object_lock::last_extension;
use duramen_archive::{DrillKind, DrillStatus, Floor, Store, Verdict};
use duramen_types::{BranchName, HybridTime};

/// A completion time further ahead than this comes from a wrong clock, and would hide a stall.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(24 * 3600);

/// A metric that nodes also have keeps its name and meaning, so the nodes' alerts cover the copy too.
pub(super) type Gauges = Vec<(&'static str, f64, &'static str)>;

pub(super) async fn read(copy: &Store, branch: &BranchName) -> duramen_archive::Result<Gauges> {
    let horizon = Floor::newest_readable(copy).await?;
    let standing = Verdict::standing_with_ancestors(copy, branch, &mut BTreeMap::new()).await?;
    let drills = drill_status(DrillKind::Full, copy, branch).await?;
    let samples = drill_status(DrillKind::Sample, copy, branch).await?;

    let expiry = horizon.as_ref().filter(|horizon| horizon.has_window());
    let merging = horizon.as_ref().and_then(|horizon| horizon.merging.as_ref());
    let run = merging.and_then(|merging| merging.last_run);
    let finished = run.map(|run| run.finished).filter(|time| time.since(copy.clock().now()) < MAX_CLOCK_LEAD);
    let run = run.unwrap_or_default();
    let drill = drills.last_passed.as_ref();
    let milliseconds = |count: Option<u64>| Duration::from_millis(count.unwrap_or(0)).as_secs_f64();
    Ok(vec![
        (
            "duramen_copy_lock_extension_timestamp_seconds",
            seconds(last_extension(copy).await?),
            "When the locks were last extended.",
        ),
        (
            "duramen_archive_floor_seconds",
            seconds(expiry.map(|horizon| horizon.time)),
            "The retention horizon.",
        ),
        (
            "duramen_archive_expiry_timestamp_seconds",
            seconds(expiry.map(|horizon| horizon.written)),
            "When expiry last ran.",
        ),
        (
            "duramen_archive_maintenance_timestamp_seconds",
            seconds(finished.or(merging.map(|merging| merging.since))),
            "When a maintenance run last completed.",
        ),
        ("duramen_archive_objects", run.stored.objects as f64, "The objects after that run."),
        ("duramen_archive_stored_bytes", run.stored.bytes as f64, "Their size."),
        (
            "duramen_archive_maintenance_freed_bytes",
            run.freed.bytes as f64,
            "The size of the objects that the run deleted.",
        ),
        (
            "duramen_archive_verification_timestamp_seconds",
            seconds(standing.full),
            "The time of the last full verification.",
        ),
        (
            "duramen_archive_verification_findings",
            standing.findings.len() as f64,
            "Altered or missing objects.",
        ),
        (
            "duramen_archive_drill_timestamp_seconds",
            seconds(drill.map(|drill| drill.time)),
            "When a drill last passed.",
        ),
        (
            "duramen_archive_drill_duration_seconds",
            milliseconds(drill.map(|drill| drill.took_ms)),
            "How long that drill took.",
        ),
        (
            "duramen_archive_drill_failed",
            f64::from(drills.has_failed() || samples.has_failed()),
            "1 if the last drill or the last sample drill failed.",
        ),
        (
            "duramen_drill_writable_seconds",
            milliseconds(samples.last_passed.map(|sample| sample.restore_ms)),
            "The recovery time in the last sample drill that passed.",
        ),
    ])
}

async fn drill_status(
    kind: DrillKind,
    copy: &Store,
    branch: &BranchName,
) -> duramen_archive::Result<DrillStatus> {
    DrillStatus::read_of(kind, copy, branch, &mut BTreeMap::new())
        .await?
        .or_inherited_failure(copy, branch)
        .await
}

/// A Unix timestamp, in which 0 means never.
pub(super) fn seconds(time: Option<HybridTime>) -> f64 {
    Duration::from_micros(time.unwrap_or_default().as_micros()).as_secs_f64()
}
