//! Finishes the initial transfer: adds the closed timestamps, verifies every branch, and stores the first state.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_archive::copy::{Progress, Seed, Transferred};
use duramen_archive::second_archive::{BranchState, CopyState, Limit, LimitCause, SourceState, StateLog};
use duramen_archive::{Branch, BranchView, Depth, Error as ArchiveError, Floor, ObjectKey, Store};
use duramen_types::{BranchName, HybridTime};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::closed::ClosedCopy;
use super::fault::Fault;
use super::{CopyMonitor, QUICK_PASS_INTERVAL, ServiceError};
use crate::{Error, VerifyOptions, verify};

/// The least time that a service leaves to a competitor's attempt.
const MIN_DEFERENCE: Duration = Duration::from_secs(10);
const VERIFIED_SHARDS: usize = 4;

/// Makes one attempt. If another service's attempt supersedes it, this waits for that one, so that the two don't take turns for ever.
pub(super) fn attempt<'a>(
    source: &'a Store,
    copy: &'a Store,
    monitor: &'a CopyMonitor,
    observer: &'a (dyn Fn(Progress) + Sync),
) -> BoxFuture<'a, Result<(), ServiceError>> {
    Box::pin(async move {
        let start = Instant::now();
        let observer = |progress| {
            if let Progress::Copied(bytes) = progress {
                monitor.add_bytes(bytes);
            }
            observer(progress);
        };
        let seed = Seed::open(source, copy, &observer).await?;
        if let Some(mut transferred) = seed.transfer().await? {
            observer(Progress::Verifying);
            let state = first_state(source, &transferred).await;
            // The objects of a later attempt arrive in any order, and would look like corruption.
            if StateLog::read(copy).await?.last == transferred.log.last {
                duramen_failpoint::reached_named("copy.verified");
                match transferred.log.append(copy, state?).await {
                    Err(ArchiveError::Exists(_)) => {}
                    appended => return Ok(appended?),
                }
            }
        }
        let deadline = Instant::now() + MIN_DEFERENCE.max(start.elapsed() * 2);
        while Instant::now() < deadline && StateLog::read(copy).await?.state.is_none() {
            sleep(QUICK_PASS_INTERVAL).await;
        }
        Ok(())
    })
}

async fn first_state(source: &Store, transferred: &Transferred) -> Result<CopyState, ServiceError> {
    let Transferred { copy, horizon, .. } = transferred;
    check_no_branch_is_omitted(transferred).await?;
    let mut branches = BTreeMap::new();
    for name in &transferred.branches {
        let branch = Branch::open(copy, name).await?;
        let mut state = BranchState { nonce: Some(branch.nonce), ..BranchState::default() };
        let recovery_point = add_closed_timestamps(source, copy, name).await;
        if horizon.as_ref().is_none_or(|horizon| horizon.kept(&branch).is_some()) {
            check(copy, name, horizon.as_ref()).await?;
        }
        state.recovery_point = recovery_point.map_err(|fault| match fault {
            Fault::Source(error) => ServiceError::Source(error),
            Fault::Copy(error) => ServiceError::Copy(error),
            Fault::Stall(code, problem) => {
                ServiceError::CorruptSeed { branch: name.clone(), key: code.to_string(), problem }
            }
        })?;
        let kept = horizon.as_ref().and_then(|horizon| horizon.kept(&branch));
        if kept.is_some_and(|kept| state.recovery_point < kept.time) {
            return Err(ServiceError::Source(Error::Interrupted(format!(
                "the source lists no closed timestamp of branch {name} after its retention horizon"
            ))));
        }
        branches.insert(name.clone(), state);
    }
    let limit = match horizon.as_ref().filter(|horizon| Floor::has_window(horizon)) {
        Some(horizon) => Limit { time: horizon.time, cause: LimitCause::SourceHorizon },
        None => Limit { time: HybridTime::ZERO, cause: LimitCause::NoSourceWindow },
    };
    let source = SourceState { url: source.url().to_string(), error: None };
    Ok(CopyState { written: copy.clock().now(), source, limit, branches, waiting: 0, restores: 0 })
}

/// A branch that a stale listing of the source has hidden would not be verified, although the copy has its horizon or a part of its objects.
async fn check_no_branch_is_omitted(transferred: &Transferred) -> Result<(), ServiceError> {
    let mut known = Branch::list(&transferred.copy).await?;
    if let Some(horizon) = Floor::newest(&transferred.copy).await? {
        known.extend(horizon.branches.into_iter().filter_map(|(name, kept)| kept.map(|_| name)));
    }
    match known.into_iter().find(|name| !transferred.branches.contains(name)) {
        Some(name) => Err(ServiceError::Source(Error::Interrupted(format!(
            "the source doesn't list its branch {name}"
        )))),
        None => Ok(()),
    }
}

/// Returns the branch's recovery point.
async fn add_closed_timestamps(source: &Store, copy: &Store, name: &BranchName) -> Result<HybridTime, Fault> {
    let view = BranchView::open(copy, name).await.map_err(Fault::in_copy)?;
    let mut closed = ClosedCopy::open(source, &view).await?;
    let keys = closed.list_all().await?;
    closed.copy(&keys).await?;
    Ok(closed.recovery_point())
}

/// A loss that the source's operator has accepted can't be repaired, so it is no reason to go without a copy.
async fn check(copy: &Store, branch: &BranchName, horizon: Option<&Floor>) -> Result<(), ServiceError> {
    let options =
        VerifyOptions { record: false, parallelism: VERIFIED_SHARDS, ..VerifyOptions::new(Depth::Full) };
    let report = verify(copy, branch, &options).await.map_err(ServiceError::Copy)?;
    let is_accepted = |key: &String| horizon.is_some_and(|horizon| horizon.lost.contains(key));
    let Some(finding) = report.verdict.findings.into_iter().find(|finding| !is_accepted(&finding.key)) else {
        return Ok(());
    };
    let branch = branch.clone();
    if let Some(key) = ObjectKey::parse(&finding.key)
        && copy.size(&key).await.is_err_and(|error| error.is_missing())
    {
        return Err(ServiceError::IncompleteSeed { branch, key: finding.key });
    }
    Err(ServiceError::CorruptSeed { branch, key: finding.key, problem: finding.problem })
}
