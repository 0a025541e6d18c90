//! `expire --extend-locks`.

use std::time::Duration;

use anyhow::Context as _;
use duramen_archive::Store;
use duramen_archive::object_lock::{LockMode, LockReport, LockScope, extend_locks};
use duramen_text::progress::ProgressDisplay;
use duramen_text::when;
use duramen_types::counted;

pub async fn run(store: &Store, scope: LockScope, dry_run: bool, json: bool) -> anyhow::Result<()> {
    let display = ProgressDisplay::new("locking");
    let report = extend_locks(store, scope, dry_run, &|| display.advance(1, 0)).await;
    drop(display);
    let report = report.context("the extension of the locks has failed")?;
    if json {
        return crate::print_line(&serde_json::json!({ "locks": report, "dry_run": dry_run }).to_string());
    }
    let LockReport {
        mode,
        period_seconds,
        objects,
        extended,
        weaker,
        overwritten,
        overwritten_example,
        locked_until,
    } = report;
    if let Some(example) = overwritten_example {
        eprintln!(
            "warning: Duramen never overwrites an object, but the bucket has {}, such as one of {example}. Their locks are extended too. \
             Unless you have repaired those objects, run `duramen-restore verify --full`",
            counted(overwritten, "older version")
        );
    }
    if weaker > 0 {
        eprintln!(
            "warning: {} had a governance lock, which stays in that mode; to have only compliance locks, start a copy in a new prefix",
            counted(weaker, "object")
        );
    }
    let mode = if mode == LockMode::Compliance { "compliance" } else { "governance" };
    let period = when::format_days(Duration::from_secs(period_seconds));
    let amount = format!("{extended} of {} to {period}, in {mode} mode", counted(objects, "object"));
    crate::print_line(&if dry_run {
        format!(
            "would extend the locks of {amount}; add --delete to apply. A dry run doesn't test the permission s3:PutObjectRetention"
        )
    } else {
        format!(
            "extended the locks of {amount}; all objects without a delete marker are locked until at least {:.10}",
            when::format(locked_until)
        )
    })
}
