//! Dry runs of a restore, which write neither to the directory nor to the archive.

use std::path::Path;
use std::sync::Arc;

use duramen_archive::{Branch, BranchView, Store};
use duramen_types::BranchName;
use duramen_wal::datadir::{self, DataDir};
use duramen_wal::{Disk, durable};

use super::{Details, HydrateOptions, HydrateReport, check_reusable, choose, fetch, identity, report};
use crate::{Position, Result, Target, plan};

/// Dry run of a restore into a new or empty directory.
pub(super) async fn new_restore(
    store: &Store,
    parent: &BranchName,
    target: &Target,
    to: &Path,
    options: &HydrateOptions,
) -> Result<HydrateReport> {
    check_unused(&options.disk, to)?;
    let (view, details) = choose(store, parent, target, options).await?;
    let counted = fetch::count(&view, options, &to.join("hydrated"), &details.plan).await?;
    Ok(HydrateReport { dry_run: true, ..report(details, counted) })
}

/// Dry run of resuming an interrupted restore.
pub(super) async fn resumed_restore(
    store: &Store,
    dir: &DataDir,
    details: Details,
    options: &HydrateOptions,
) -> Result<HydrateReport> {
    identity(store, dir, &details).await?;
    let parent = BranchView::open(store, &details.parent).await?;
    let view = match Branch::open_if_present(store, &details.branch).await? {
        Some(found) => {
            check_reusable(store, &found, parent.branch(), &details).await?;
            BranchView::open(store, &details.branch).await?
        }
        // The restore was interrupted before it created the branch. Up to the restore position, the branch will equal its parent.
        None => {
            plan(&parent, &Target::Position(Position::from(&details.plan))).await?;
            parent
        }
    };
    let counted = fetch::count(&view, options, &dir.hydrated(), &details.plan).await?;
    Ok(HydrateReport { dry_run: true, resumed: true, ..report(details, counted) })
}

/// Fails if another process has locked the directory but not yet written its description. Creates nothing in the directory.
fn check_unused(disk: &Arc<dyn Disk>, to: &Path) -> Result<()> {
    let lock = to.join("LOCK");
    let held = match disk.open_read(&lock) {
        Ok(_) => disk.lock(&lock).map(drop),
        Err(error) => Err(error),
    };
    match held {
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
            let holder = durable::read_file(&**disk, &lock, 64).ok();
            let holder = holder.and_then(|bytes| String::from_utf8(bytes).ok()?.trim().parse().ok());
            Err(datadir::Error::InUse { dir: to.to_owned(), holder }.into())
        }
        // The real restore reports any other problem.
        _ => Ok(()),
    }
}
