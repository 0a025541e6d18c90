//! Orphaned objects that a killed archiver left behind are listed, and deleted on request. No other object is deleted.

use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result, ensure};
use duramen_tests::{NodeSettings, Tool};

fn segments(archive: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for shard in std::fs::read_dir(archive.join("main"))? {
        let folder = shard?.path().join("segments");
        if folder.is_dir() {
            for file in std::fs::read_dir(folder)? {
                found.push(file?.path());
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Copies a segment under another id, simulating an upload whose manifest was never written. `end` overrides the end index in its name.
fn create_orphan(segment: &Path, end: Option<u64>) -> Result<PathBuf> {
    let name = segment.file_name().and_then(|name| name.to_str()).context("a name")?;
    let (first, rest) = name.split_once('-').context("first")?;
    let (found, _) = rest.split_once('-').context("end")?;
    let end = end.map_or_else(|| found.to_owned(), |end| format!("{end:020}"));
    let left = segment.with_file_name(format!("{first}-{end}-0c0c0c0c-0c0c-4c0c-8c0c-0c0c0c0c0c0c"));
    std::fs::copy(segment, &left)?;
    Ok(left)
}

fn node(directory: &Path, archive: &Path) -> NodeSettings {
    let settings = NodeSettings::in_directory(&directory.join("node")).archive_in_directory(archive);
    settings.set("cluster.shards", "1")
}

#[test]
fn orphans_are_deleted_but_in_flight_uploads_are_kept() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    let mut node = node(directory.path(), &archive).start()?;
    for line in ["one\n", "two\n"] {
        Tool::ctl(&node)?.line("append orders").input(line).succeed()?;
        Tool::ctl(&node)?.line("archive flush").succeed()?;
    }
    ensure!(node.terminate()?.success(), "the node stops badly");
    let committed = segments(&archive)?;
    let first = committed.first().context("something is archived")?;
    let orphan = create_orphan(first, None)?;
    let in_flight = create_orphan(first, Some(1_000_000))?;

    let url = format!("file://{}", archive.display());
    let orphans = || Ok::<_, anyhow::Error>(Tool::archiver(&url)?.line("orphans"));
    let name =
        |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let output = orphans()?.succeed()?;
    ensure!(output.contains(&name(&orphan)), "{output}");
    ensure!(!output.contains(&name(&in_flight)), "its manifest may come yet: {output}");
    ensure!(
        !committed.iter().any(|path| output.contains(&name(path))),
        "it is named by a manifest: {output}"
    );
    ensure!(orphan.exists(), "nothing was to be deleted");

    orphans()?.args(["--delete"]).succeed()?;
    ensure!(!orphan.exists() && in_flight.exists(), "{:?}", segments(&archive)?);
    ensure!(committed.iter().all(|path| path.exists()), "{:?}", segments(&archive)?);
    Tool::restore(&url)?.line("verify --full").succeed()?;
    Ok(())
}

#[test]
fn orphan_deletion_is_safe_during_archiving_and_restores() -> Result<()> {
    const ROUNDS: usize = 25;
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    // Delay each manifest, so that orphan scans see segments that have no manifest yet.
    let mut node =
        node(directory.path(), &archive).variable("FAILPOINTS", "upload.verified=sleep(200)").start()?;
    let url = format!("file://{}", archive.display());
    let append = |round: usize| {
        Tool::ctl(&node)?.line("append orders --ack archived").input(format!("{round}\n")).succeed()
    };
    append(0)?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    let first = segments(&archive)?.first().cloned().context("something is archived")?;
    thread::scope(|threads| {
        let deleting = threads.spawn(|| {
            for _ in 0..ROUNDS {
                let orphan = create_orphan(&first, None)?;
                Tool::archiver(&url)?.line("orphans --delete").succeed()?;
                ensure!(!orphan.exists(), "{} is still there", orphan.display());
            }
            Ok(())
        });
        let mut round = 0;
        while !deleting.is_finished() {
            round += 1;
            append(round)?;
            let data = directory.path().join(format!("restored-{round}"));
            Tool::restore(&url)?.line("hydrate --latest --to").args([&data]).succeed()?;
        }
        deleting.join().map_err(|_| anyhow::anyhow!("the deleting thread panicked"))??;
        let read = Tool::ctl(&node)?.line("read orders --json").succeed()?;
        ensure!(read.lines().count() == round + 1, "{round} rounds, and {read}");
        anyhow::Ok(())
    })?;
    ensure!(node.terminate()?.success(), "the node stops badly");
    Tool::restore(&url)?.line("verify --full").succeed()?;
    Ok(())
}
