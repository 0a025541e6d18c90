//! Kills each binary at every step that it performs on an archive. A second run must complete, no acknowledged record may be lost,
//! duplicated or reordered, and the archive must verify.
//!
//! The failpoints are defined in `crates/failpoint`. Each appears in [`scenes`] and has a row in docs/TESTING.md.

mod node;
mod tools;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use duramen_failpoint::Point;
use parking_lot::Mutex;

/// The process that is killed, and its situation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scene {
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
fn scenes(point: Point) -> Vec<Scene> {
    let load = |before| Scene::Load { before, large: false };
    let large = |before| Scene::Load { before, large: true };
    match point {
        Point::ClaimCreated | Point::ClaimKept | Point::ClaimOwned => vec![Scene::FirstStart],
        Point::CutBuilt | Point::UploadCreated | Point::UploadVerified | Point::ManifestCreated => {
            vec![load(2), Scene::Run]
        }
        Point::CheckpointPage | Point::CheckpointCreated => vec![load(1)],
        Point::SnapshotCreated | Point::SnapshotCommitted => vec![load(1), Scene::Run],
        Point::CloseDue | Point::CloseCreated => vec![load(1), Scene::Run],
        Point::PurgeConfirmed | Point::PurgeNoted | Point::ReclaimDue | Point::ReclaimDone => vec![large(0)],
        Point::OrphanDeleted => vec![Scene::Orphans],
        Point::BranchHeld | Point::BranchPlanned | Point::BranchCreated => {
            vec![Scene::Branch, Scene::Hydrate]
        }
        Point::HydrateNoted
        | Point::HydrateVerified
        | Point::HydrateStored
        | Point::HydrateBound
        | Point::HydrateActivated => vec![Scene::Hydrate],
        Point::VerifyShard | Point::VerifyDue | Point::VerifyCreated => vec![Scene::Verify],
        Point::RepairNoted | Point::RepairAside | Point::RepairReplaced | Point::RepairCleared => {
            vec![Scene::Repair]
        }
    }
}

/// Returns every pair of a failpoint and a `wanted` scenario that reaches it.
fn cases(wanted: impl Fn(Scene) -> bool) -> Vec<(Point, Scene)> {
    let all = Point::ALL.iter().flat_map(|point| scenes(*point).into_iter().map(|scene| (*point, scene)));
    all.filter(|(_, scene)| wanted(*scene)).collect()
}

/// Runs all cases, several at a time because they mostly wait.
fn play(cases: &[(Point, Scene)], case: impl Fn(Point, Scene) -> Result<()> + Sync) {
    const AT_ONCE: usize = 4;
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE.min(cases.len()) {
            scope.spawn(|| {
                while let Some((point, scene)) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if let Err(error) = case(*point, *scene) {
                        failed.lock().push(format!("killed at {} in {scene:?}: {error:?}", point.name()));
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
    format!("{};{}={before}*off->return", WITHOUT, point.name())
}

/// The value of `FAILPOINTS` for a process that isn't killed. It writes manifest checkpoints as early as the killed process did.
const WITHOUT: &str = "checkpoint.small=return";

/// Checks the output of a process for the notice that it exited at `point`.
fn check_said(point: Point, said: &str) -> Result<()> {
    ensure!(said.contains(&format!("failpoint {}: this process ends here", point.name())), "it said: {said}");
    Ok(())
}

#[test]
fn every_point_has_a_line_in_the_documentation() {
    let document = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/TESTING.md");
    let document = std::fs::read_to_string(document).unwrap_or_else(|error| panic!("{error}"));
    for point in Point::ALL {
        assert!(document.contains(&format!("| `{}` |", point.name())), "{} is not described", point.name());
    }
}
