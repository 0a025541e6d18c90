//! The checks of `--final`, which show that a failover would lose no archived record.

use anyhow::ensure;
use duramen_archive::cluster_restore::current_branch;
use duramen_archive::second_archive::CopyState;
use duramen_archive::{Branch, BranchView, Store};
use duramen_restore_core::cluster::QUIET_PERIOD;
use duramen_restore_core::copy_service::{CopyMonitor, CopyService};
use duramen_restore_core::{Target, left_out, plan};
use duramen_text::when;
use duramen_types::{HybridTime, counted};
use tokio::time::sleep;

use super::log;

/// Catches up again after a while, and fails if that has brought anything new. A running service may have copied it first.
pub(super) async fn confirm_quiet(
    service: &mut CopyService,
    monitor: &CopyMonitor,
    before: &CopyState,
    json: bool,
) -> anyhow::Result<CopyState> {
    let progress = |state: &CopyState| {
        (
            monitor.status().bytes,
            Vec::from_iter(state.live_branches().map(|(_, branch)| branch.recovery_point)),
        )
    };
    let first = progress(before);
    log(
        "note",
        &format!("checking that the source stays quiet for {}", when::format_duration(QUIET_PERIOD)),
        json,
    );
    sleep(QUIET_PERIOD).await;
    let state = service.catch_up().await?;
    ensure!(
        progress(&state) == first,
        "the source is still being written, so a failover would lose records; stop every node of the first site, and run this again"
    );
    Ok(state)
}

/// Fails if `cluster --latest` would leave out records that the copy has.
pub(super) async fn check_restore_would_be_whole(copy: &Store, state: &CopyState) -> anyhow::Result<()> {
    for (name, known) in state.live_branches() {
        let current = current_branch(copy, name).await?;
        ensure!(
            state.has_copied(&Branch::open(copy, &current).await?),
            "an unfinished failover has created {current} in this copy, so the next one would continue from that earlier time; start a \
             new copy in an empty prefix"
        );
        if known.recovery_point == HybridTime::ZERO {
            continue;
        }
        let view = BranchView::open(copy, name).await?;
        let later = left_out(&view, &Box::pin(plan(&view, &Target::Latest)).await?).await?;
        ensure!(
            later.records == 0,
            "branch {name} has {} after its recovery point, which a failover would lose; start the first site, run `duramenctl archive \
             flush`, stop it, and run this again",
            counted(later.records, "record")
        );
    }
    Ok(())
}
