//! The members of `restore.json` as release 0.2.0 writes it during a `hydrate` and a `repair`. These golden files never change.
//!
//! Readers reject unknown members, so a new one would keep 0.2.0 from resuming an interrupted run after a rollback.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use duramen_golden::golden;
use serde_json::Value;

use super::{ReleaseData, release};

/// Replaces every value by a fixed one of its type, because ids, times and paths differ from run to run.
fn blank(value: &mut Value) {
    match value {
        Value::Null => {}
        Value::Bool(_) => *value = false.into(),
        Value::Number(_) => *value = 0.into(),
        Value::String(text) => text.clear(),
        Value::Array(items) => {
            items.iter_mut().for_each(blank);
            items.dedup();
        }
        Value::Object(members) => members.values_mut().for_each(blank),
    }
}

fn assert_members(name: &str, data: &Path) -> Result<()> {
    let mut note: Value = serde_json::from_slice(&std::fs::read(data.join("restore.json"))?)?;
    blank(&mut note);
    note.sort_all_objects();
    golden!().assert_golden(name, format!("{note:#}\n").as_bytes());
    Ok(())
}

#[test]
fn hydrate_note_matches_golden_file() -> Result<()> {
    let stored = ReleaseData::unpack(&release("2d78640"))?;
    let data = stored.directory.path().join("hydrated");
    stored.restore(&format!("hydrate --target-time {} --to", stored.then))?.args([&data]).succeed()?;
    assert_members("restore-hydrate.json", &data)
}

#[test]
fn repair_note_matches_golden_file() -> Result<()> {
    let stored = ReleaseData::unpack(&release("2d78640"))?;
    let data = stored.directory.path().join("node");
    let segment = File::options().write(true).open(data.join("wal/00000000000000000001.wal"))?;
    segment.write_all_at(b"corruption", 100_000)?;
    let repair = stored.restore("repair --data")?.args([&data]).variable("FAILPOINTS", "repair.noted=return");
    ensure!(repair.run()?.code != 0, "the repair was not interrupted");
    assert_members("restore-repair.json", &data)
}
