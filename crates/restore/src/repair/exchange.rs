//! Replaces the corrupt WAL with the new one, and keeps the record in `restore.json` from which a repair resumes after a crash.

use std::path::{Path, PathBuf};

use duramen_archive::Store;
use duramen_failpoint::Point;
use duramen_types::{BranchName, HybridTime};
use duramen_wal::datadir::{DataDir, FORMAT_VERSION, RestoreDescription};
use duramen_wal::durable;
use serde::{Deserialize, Serialize};

use super::{Gone, RepairReport, RepairedShard, STAGED_WAL_DIR};
use crate::{Error, Result};

const RESTORE_FILE: &str = "restore.json";
const ACTIVATION_FILE: &str = "activated.json";

/// The state that `restore.json` stores for a repair.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RepairState {
    /// The directory name that the corrupt WAL is moved to.
    pub aside: String,
    /// The previous content of `restore.json`, if a finished restore had left one.
    pub before: Option<RestoreDescription>,
    pub shards: Vec<RepairedShard>,
    pub gone: Vec<Gone>,
    pub damage: Vec<String>,
    #[serde(default)]
    pub removed: Vec<PathBuf>,
    #[serde(default)]
    pub left: Vec<PathBuf>,
    #[serde(default)]
    pub unread: Option<PathBuf>,
    pub notes: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Details {
    repair: RepairState,
}

/// The repair that `note` records, if it records one.
pub(super) fn noted(note: &RestoreDescription) -> Option<RepairState> {
    serde_json::from_value::<Details>(note.details.clone()).ok().map(|details| details.repair)
}

/// The content that `restore.json` had before a repair replaced it.
pub(crate) fn note_before(note: &RestoreDescription) -> Option<RestoreDescription> {
    noted(note)?.before
}

impl RepairState {
    /// Builds the report. `moved_aside` is `None` for a dry run.
    pub(super) fn report(self, moved_aside: Option<PathBuf>) -> RepairReport {
        let Self { shards, gone, damage, removed, left, unread, notes, .. } = self;
        RepairReport {
            damage,
            sound: false,
            dry_run: moved_aside.is_none(),
            removed,
            left,
            shards,
            gone,
            unread,
            notes,
            moved_aside,
        }
    }
}

/// Step 2: records the repair, so that no node starts on a half-repaired directory.
pub(super) fn begin(dir: &DataDir, store: &Store, branch: &BranchName, repair: &RepairState) -> Result<()> {
    let details = serde_json::json!({ "repair": repair });
    let note = RestoreDescription {
        format_version: FORMAT_VERSION,
        source: store.url().to_string(),
        branch: branch.to_string(),
        progress: "a repair was interrupted: run `duramen-restore repair --data` again instead".to_owned(),
        details,
    };
    write_note(dir, &note)?;
    duramen_failpoint::reached(Point::RepairNoted);
    remove(dir, &dir.root().join(ACTIVATION_FILE))
}

/// Steps 3 to 5.
pub(super) fn finish(dir: &DataDir, repair: RepairState) -> Result<RepairReport> {
    let disk = &**dir.disk();
    remove(dir, &dir.root().join(ACTIVATION_FILE))?;
    let aside = dir.root().join(&repair.aside);
    let staged = dir.root().join(STAGED_WAL_DIR);
    let wal = dir.wal();
    let is_there = |path: &Path| disk.list(path).is_ok();
    let renamed = |path: &Path, result: std::io::Result<()>| {
        result.map_err(|source| Error::Io { action: "rename", path: path.to_owned(), source })
    };
    if !is_there(&aside) {
        renamed(&wal, durable::move_dir(disk, &wal, &aside))?;
        duramen_failpoint::reached(Point::RepairAside);
    }
    if is_there(&staged) {
        // Opening the data directory may have created an empty `wal/`, which this replaces.
        renamed(&staged, durable::move_dir(disk, &staged, &wal))?;
        duramen_failpoint::reached(Point::RepairReplaced);
    }
    for folder in [dir.checkpoint(), dir.index()] {
        let names = disk.list(&folder).map_err(|source| Error::Io {
            action: "list",
            path: folder.clone(),
            source,
        })?;
        for name in names {
            remove(dir, &folder.join(name))?;
        }
    }
    duramen_failpoint::reached(Point::RepairCleared);
    match &repair.before {
        Some(before) => {
            // The original restore had finished, and nothing uses its activation time. Write the marker first: after a crash, the old
            // `restore.json` without the marker would look like an interrupted restore.
            dir.activate(HybridTime::ZERO)?;
            write_note(dir, before)?;
        }
        None => remove(dir, &dir.root().join(RESTORE_FILE))?,
    }
    Ok(repair.report(Some(aside)))
}

pub(super) fn write_note(dir: &DataDir, note: &RestoreDescription) -> Result<()> {
    let path = dir.root().join(RESTORE_FILE);
    let json = serde_json::to_vec_pretty(note).expect("a note has only text keys");
    durable::write_file(&**dir.disk(), &path, &json).map_err(|source| Error::Io {
        action: "write",
        path,
        source,
    })
}

pub(super) fn remove(dir: &DataDir, path: &Path) -> Result<()> {
    durable::remove_file(&**dir.disk(), path).map_err(|source| Error::Io {
        action: "remove",
        path: path.to_owned(),
        source,
    })
}
