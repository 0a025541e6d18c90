//! Tools that meet an archive of a later release say so, delete nothing and record no corruption.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use duramen_archive::{ObjectKey, Trailer};
use duramen_tests::{NodeSettings, Tool, copy_directory};
use duramen_types::SegmentId;

fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        found.extend(if path.is_dir() { files(&path)? } else { vec![path] });
    }
    found.sort();
    Ok(found)
}

/// Turns a valid object into one of a later release.
type Change = fn(&mut [u8]);

/// Stores the checksum of the rest of `bytes` in its last four bytes.
fn seal(bytes: &mut [u8]) {
    let (body, checksum) = bytes.split_at_mut(bytes.len() - 4);
    checksum.copy_from_slice(&crc32fast::hash(body).to_le_bytes());
}

fn raise_manifest_version(bytes: &mut [u8]) {
    bytes[8] += 1;
    seal(bytes);
}

/// The level is the last field.
fn raise_manifest_level(bytes: &mut [u8]) {
    bytes[bytes.len() - 5] += 1;
    seal(bytes);
}

/// The trailer's checksum precedes its closing magic number of eight bytes.
fn raise_segment_version(bytes: &mut [u8]) {
    let end = bytes.len();
    let trailer = &mut bytes[end - Trailer::LEN..end - 8];
    trailer[8] += 1;
    seal(trailer);
}

#[test]
fn tools_report_a_newer_archive_and_change_nothing() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let original = directory.path().join("original");
    let settings = NodeSettings::in_directory(&directory.path().join("data")).archive_in_directory(&original);
    let mut node = settings.set("cluster.shards", "1").start()?;
    Tool::ctl(&node)?.line("append orders --ack archived").input("one\n").succeed()?;
    node.terminate()?;

    // No checksum covers the version of a JSON object. Without a newer manifest, a higher one is a flipped bit.
    let flipped = directory.path().join("flipped");
    copy_directory(&original, &flipped)?;
    let owner = flipped.join("main/owner.json");
    std::fs::write(&owner, std::fs::read_to_string(&owner)?.replace("\"version\":1", "\"version\":3"))?;
    Tool::restore(&format!("file://{}", flipped.display()))?.line("verify").fail(3, &[])?;

    let changes: [(&str, Change); 3] = [
        ("manifest", raise_manifest_version),
        ("manifest", raise_manifest_level),
        ("segments", raise_segment_version),
    ];
    for (case, (folder, change)) in changes.into_iter().enumerate() {
        let archive = directory.path().join(format!("archive-{case}"));
        copy_directory(&original, &archive)?;
        let object = files(&archive.join("main/shard-0001").join(folder))?.pop().context("no object")?;
        let mut bytes = std::fs::read(&object)?;
        change(&mut bytes);
        std::fs::write(object, bytes)?;
        // An orphan in the shard that this release can read.
        let segment = files(&archive.join("main/shard-0000/segments"))?.pop().context("no segment")?;
        let key = ObjectKey::parse(&segment.strip_prefix(&archive)?.display().to_string());
        let Some(ObjectKey::Segment { branch, shard, first, end, .. }) = key else {
            bail!("{segment:?} is no segment")
        };
        let orphan = ObjectKey::Segment { branch, shard, first, end, id: SegmentId::from_bytes([7; 16]) };
        std::fs::copy(&segment, archive.join(orphan.to_string()))?;

        let url = format!("file://{}", archive.display());
        let before = files(&archive)?;
        let mut tools = vec![Tool::restore(&url)?.line("verify"), Tool::restore(&url)?.line("verify --full")];
        if folder == "manifest" {
            tools.push(Tool::restore(&url)?.line("export orders --latest"));
            tools.push(Tool::archiver(&url)?.line("expire --window 30d --delete --yes"));
            tools.push(Tool::archiver(&url)?.line("orphans --delete"));
        }
        for tool in tools {
            tool.fail(1, &["newer release"]).with_context(|| format!("case {case}"))?;
            ensure!(files(&archive)? == before, "case {case}: {tool:?} has changed the archive");
        }
    }
    Ok(())
}
