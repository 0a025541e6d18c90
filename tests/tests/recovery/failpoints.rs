//! Kills each binary at every step that it performs on an archive. A second run must complete, no acknowledged record may be lost,
//! duplicated or reordered, and the archive must verify.
//!
//! The failpoints are declared and described in `crates/failpoint`. Each has at least one scenario in [`scenarios`].

mod node;
mod tools;

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use duramen_failpoint::Point;
use parking_lot::Mutex;

/// The process that is killed, and its situation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// A node at its first start.
    FirstStart,
    /// A node under load, which passes the failpoint `before` times first. With `large`, the records are big enough that local segments are
    /// purged.
    Load { before: u32, large: bool },
    /// `duramen-archiver run`.
    Run,
    /// `duramen-archiver orphans --delete`.
    Orphans,
    /// `duramen-restore branch`.
    Branch,
    /// `duramen-restore hydrate`.
    Hydrate,
    /// `duramen-restore verify --full`.
    Verify,
    /// `duramen-restore repair`.
    Repair,
}

/// Returns the scenarios that reach a failpoint.
fn scenarios(point: Point) -> Vec<Scenario> {
    let load = |before| Scenario::Load { before, large: false };
    let large = |before| Scenario::Load { before, large: true };
    match point {
        Point::ClaimCreated | Point::ClaimKept | Point::ClaimOwned => vec![Scenario::FirstStart],
        Point::CutBuilt | Point::UploadCreated | Point::UploadVerified | Point::ManifestCreated => {
            vec![load(2), Scenario::Run]
        }
        Point::CheckpointPage | Point::CheckpointCreated => vec![load(1)],
        Point::SnapshotCreated | Point::SnapshotCommitted => vec![load(1), Scenario::Run],
        Point::CloseDue | Point::CloseCreated => vec![load(1), Scenario::Run],
        Point::PurgeConfirmed | Point::PurgeNoted | Point::ReclaimDue | Point::ReclaimDone => vec![large(0)],
        Point::OrphanDeleted => vec![Scenario::Orphans],
        Point::BranchHeld | Point::BranchPlanned | Point::BranchCreated => {
            vec![Scenario::Branch, Scenario::Hydrate]
        }
        Point::HydrateNoted
        | Point::HydrateVerified
        | Point::HydrateStored
        | Point::HydrateBound
        | Point::HydrateActivated => vec![Scenario::Hydrate],
        Point::VerifyShard | Point::VerifyDue | Point::VerifyCreated => vec![Scenario::Verify],
        Point::RepairNoted | Point::RepairAside | Point::RepairReplaced | Point::RepairCleared => {
            vec![Scenario::Repair]
        }
    }
}

/// Returns every pair of a failpoint and a `wanted` scenario that reaches it.
fn cases(wanted: impl Fn(Scenario) -> bool) -> Vec<(Point, Scenario)> {
    let all =
        Point::ALL.iter().flat_map(|point| scenarios(*point).into_iter().map(|scenario| (*point, scenario)));
    all.filter(|(_, scenario)| wanted(*scenario)).collect()
}

/// Runs all cases, several at a time because they mostly wait.
fn run_cases(cases: &[(Point, Scenario)], case: impl Fn(Point, Scenario) -> Result<()> + Sync) {
    const CONCURRENCY: usize = 4;
    let next = AtomicUsize::new(0);
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY.min(cases.len()) {
            scope.spawn(|| {
                while let Some((point, scenario)) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if let Err(error) = case(*point, *scenario) {
                        failed.lock().push(format!("killed at {} in {scenario:?}: {error:?}", point.name()));
                    }
                }
            });
        }
    });
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "{} of {} fail:\n{}", failed.len(), cases.len(), failed.join("\n\n"));
}

/// Returns the value of `FAILPOINTS` that makes a process exit at `point` after passing it `before` times.
fn killed_at(point: Point, before: u32) -> String {
    format!("{};{}={before}*off->return", BASE_FAILPOINTS, point.name())
}

/// The value of `FAILPOINTS` for a process that isn't killed. It writes manifest checkpoints as early as the killed process did.
const BASE_FAILPOINTS: &str = "checkpoint.small=return";

/// Checks the output of a process for the notice that it exited at `point`.
fn check_exited_at(point: Point, output: &str) -> Result<()> {
    ensure!(output.contains(&format!("failpoint {}:", point.name())), "{output}");
    Ok(())
}

/// The tests in [`node`] and [`tools`] run every case, and fail if the process doesn't exit at its failpoint.
#[test]
fn every_failpoint_has_a_scenario() {
    for point in Point::ALL {
        assert!(!scenarios(*point).is_empty(), "no test reaches {}", point.name());
    }
}
