//! `duramen doctor`: inspects the data directory of a stopped node without changing it. It reports the contents, how far each shard is
//! intact, any corruption, and what to do.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_node::archiving::archived_ends;
use duramen_node::has_had_peers;
use duramen_replication::index::verify_file;
use duramen_replication::shard::{Checkpoint, check_recoverable};
use duramen_replication::time::rfc3339;
use duramen_restore_core::Restored;
use duramen_types::{Index, ShardId, counted};
use duramen_wal::datadir::{DataDir, NODE, NodeDescription};
use duramen_wal::{Disk, RealDisk, SegmentReport};
use serde::Serialize;

#[derive(Debug, Serialize)]
struct Diagnosis {
    directory: String,
    node: Option<u64>,
    cluster: Option<String>,
    branch: Option<String>,
    /// The source of the restore that created the directory. `None` if a node created it.
    restored: Option<RestoredFrom>,
    segments: Vec<Segment>,
    shards: Vec<ShardDiagnosis>,
    /// Describes the tail that an unclean shutdown left after the last fsynced frame. It looks the same as a last frame that
    /// was corrupted after its fsync.
    unsynced_end: Option<String>,
    damage: Vec<Corruption>,
    advice: Vec<String>,
}

#[derive(Debug, Serialize)]
struct RestoredFrom {
    archive: String,
    parent: String,
    /// The restored point in time, in RFC 3339.
    at: String,
    branch: String,
    started: String,
    /// Whether the restore has finished, so that a node can start.
    activated: bool,
    /// The progress text that the restore recorded.
    progress: String,
}

#[derive(Debug, Serialize)]
struct Segment {
    file: String,
    bytes: u64,
    good_through: u64,
    sealed: bool,
}

#[derive(Debug, Serialize)]
struct ShardDiagnosis {
    shard: ShardId,
    first: Index,
    end: Index,
    committed: Option<Index>,
    checkpoint_end: Option<Index>,
    checkpoint_problem: Option<String>,
}

#[derive(Debug, Serialize)]
struct Corruption {
    file: String,
    offset: u64,
    problem: String,
}

const MEMBER_ADVICE: &str = "keep these files, and start the node. A cluster member reads corrupt entries from the archive, or rejoins \
    automatically once the other nodes have committed without it. If a majority of the disks is lost or corrupt, run `duramen-restore \
    salvage`";

/// Inspects the directory. Returns the report to print, and whether a node can start on the directory.
pub fn run(data: &Path, as_json: bool) -> anyhow::Result<(String, bool)> {
    // Opening a data directory creates missing parts, so first check that this already is one.
    anyhow::ensure!(
        ["node.json", "restore.json", "wal"].iter().any(|name| data.join(name).exists()),
        "{} is not a node's data directory, because it has no node.json, restore.json or wal; set --data to the directory that the node \
         was started with",
        data.display()
    );
    let disk = Arc::new(RealDisk);
    let directory = DataDir::open_unchecked(disk.clone(), data)?;
    let has_peers = has_had_peers(&directory);
    let (node, identity_problem) = match directory.node() {
        Ok(None) if has_peers => (None, Some("the file is missing".to_owned())),
        Ok(node) => (node, None),
        Err(error) => match error.node_corruption() {
            Some(reason) if has_peers => (None, Some(reason.to_owned())),
            _ => return Err(error.into()),
        },
    };
    let has_log = directory.wal().is_dir();
    let report = if has_log {
        duramen_wal::inspect(&*disk, &directory.wal())?
    } else {
        duramen_wal::Report::default()
    };
    let mut damage: Vec<Corruption> = report
        .damage
        .iter()
        .map(|found| Corruption {
            file: found.file.display().to_string(),
            offset: found.offset,
            problem: found.reason.clone(),
        })
        .collect();
    let is_member = identity_problem.is_some() || directory.is_member()?;
    let file = data.join(NODE).display().to_string();
    damage.extend(identity_problem.map(|problem| Corruption { file, offset: 0, problem }));
    let marked = duramen_wal::marked_frame(&*disk, &directory.wal());
    let is_short = |last: &&SegmentReport| is_member && damage.is_empty() && last.frames.end <= marked;
    if let Some(last) = report.segments.last().filter(is_short) {
        let problem = format!("the WAL ends before frame {marked}, which was fsynced");
        damage.push(Corruption { file: last.path.display().to_string(), offset: last.good_through, problem });
    }
    if let Some((node, last)) = node.as_ref().zip(report.shards.keys().next_back())
        && last.get() > node.shards
    {
        let problem = format!(
            "the file specifies {} shards, but the WAL has {last}; correct the number in the file",
            node.shards
        );
        damage.push(Corruption { file: data.join(NODE).display().to_string(), offset: 0, problem });
    }
    let mut shards = Vec::new();
    let mut bad_checkpoints = Vec::new();
    // WAL entries that are missing according to other files.
    let mut lost = Vec::new();
    let noted = node.as_ref().map_or_else(Vec::new, |node| archived_ends(&directory.archived(), node));
    // If the WAL is corrupt, its true end is unknown.
    let end_is_known = report.damage.is_empty();
    for shard in shards_of(&report, node.as_ref()) {
        let log = report.shards.get(&shard).cloned().unwrap_or_default();
        let file = Checkpoint::path(&directory.checkpoint(), shard).display().to_string();
        let mut archived = noted.get(usize::from(shard.get())).copied().unwrap_or_default();
        let (checkpoint_end, checkpoint_problem) =
            match Checkpoint::load(&*disk, &directory.checkpoint(), shard) {
                Ok(checkpoint) => {
                    // A checkpoint that ends before the WAL begins is not a problem, because startup rebuilds it from the archive.
                    let ahead =
                        checkpoint.as_ref().filter(|found| end_is_known && found.state.end() > log.end);
                    if let Some(found) = ahead
                        && let Err(error) = check_recoverable(&found.state, log.purged, log.last)
                    {
                        lost.push(Corruption { file, offset: 0, problem: error.to_string() });
                        // The loss is already reported, so skip the archive check below.
                        archived = Index::ZERO;
                    }
                    (checkpoint.map(|checkpoint| checkpoint.state.end()), None)
                }
                Err(error) => {
                    let problem = error.to_string();
                    bad_checkpoints.push(Corruption { file, offset: 0, problem: problem.clone() });
                    (None, Some(problem))
                }
            };
        if end_is_known && archived > log.end {
            let problem = format!(
                "shard {shard} has lost entries: it was archived up to index {archived}, but the local WAL ends at index {}",
                log.end
            );
            lost.push(Corruption { file: directory.wal().display().to_string(), offset: 0, problem });
        }
        if !report.shards.contains_key(&shard) && checkpoint_end.is_none() && checkpoint_problem.is_none() {
            continue;
        }
        shards.push(ShardDiagnosis {
            shard,
            first: log.first,
            end: log.end,
            committed: log.committed.map(|id| id.index.next()),
            checkpoint_end,
            checkpoint_problem,
        });
    }
    let mut advice = Vec::new();
    let note = directory.restore()?;
    let activated = directory.is_activated()?;
    let restored = note.as_ref().and_then(|note| {
        let found = Restored::of(note)?;
        Some(RestoredFrom {
            archive: found.source,
            parent: found.parent.to_string(),
            at: rfc3339(found.at),
            branch: found.branch.to_string(),
            started: rfc3339(found.started),
            activated,
            progress: note.progress.clone(),
        })
    });
    if let Some(restore) = note
        && !activated
    {
        let unfinished =
            format!("a restore of branch {} has not finished ({})", restore.branch, restore.progress);
        // The progress text of a salvage already names its command.
        let is_salvage = !restore.details["salvage"].is_null();
        let command = if is_salvage { "" } else { "; run `duramen-restore hydrate` again to resume it" };
        advice.push(unfinished + command);
    }
    if let Some(archive) = node.as_ref().and_then(|node| node.archive)
        && activated
    {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let hydrated = directory.hydrated();
        for (file, problem) in runtime.block_on(duramen_restore_core::damaged_hydrated(&hydrated, archive))? {
            damage.push(Corruption { file: file.display().to_string(), offset: 0, problem });
        }
    }
    let index = corrupt_index_files(&*disk, &directory.index())?;
    if !lost.is_empty() && report.segments.is_empty() {
        advice.push(
            "the WAL is missing, so there is nothing to repair. If you have the files of the `wal` directory, put them back. Otherwise \
             rebuild the node from the archive in another directory with `duramen-restore hydrate --to ANOTHER --latest --archive URL`"
                .to_owned(),
        );
        damage.append(&mut lost);
    } else if !lost.is_empty() {
        let data = data.display();
        advice.push(format!(
            "run `duramen-restore repair --data {data} --archive URL`. If that finds no corruption, the end of the WAL is lost. In that \
             case, archive the remaining entries with `duramen-archiver run --data {data} --archive URL`, and rebuild the node in \
             another directory with `duramen-restore hydrate --latest`"
        ));
        damage.append(&mut lost);
    } else if !damage.is_empty() {
        advice.push(format!(
            "run `duramen-restore repair --data {} --archive URL`. It rebuilds the WAL from the archive and the valid local frames, and \
             reports any lost entries",
            data.display()
        ));
    }
    if is_member && !damage.is_empty() {
        // A member is rebuilt by its peers, and `repair` rejects it.
        advice = vec![MEMBER_ADVICE.to_owned()];
    }
    for (file, problem) in index {
        advice.push(format!(
            "delete {}. The node then rebuilds the file at startup, or reads the affected records from the archive",
            file.display()
        ));
        damage.push(Corruption { file: file.display().to_string(), offset: 0, problem });
    }
    let can_start = advice.is_empty();
    if !bad_checkpoints.is_empty() {
        let of_single_node = "the node rebuilds a corrupt checkpoint from the WAL at startup. If the WAL no longer has the oldest \
            entries, the archive must be reachable at that time";
        advice.push(if is_member { MEMBER_ADVICE } else { of_single_node }.to_owned());
        advice.dedup();
        damage.append(&mut bad_checkpoints);
    }
    if can_start {
        let nothing = if advice.is_empty() { "nothing" } else { "nothing else" };
        advice.push(format!("{nothing}: a node can start on this directory"));
    }
    let diagnosis = Diagnosis {
        directory: data.display().to_string(),
        node: node.as_ref().map(|node| node.node.get()),
        cluster: node.as_ref().map(|node| node.cluster.to_string()),
        branch: node.as_ref().and_then(|node| node.branch.clone()),
        restored,
        segments: report
            .segments
            .iter()
            .map(|segment| Segment {
                file: segment.path.display().to_string(),
                bytes: segment.bytes,
                good_through: segment.good_through,
                sealed: segment.sealed,
            })
            .collect(),
        shards,
        unsynced_end: report.cut.as_ref().map(|cut| {
            format!(
                "{} will be truncated at byte {} at the next startup: {}",
                cut.file.display(),
                cut.offset,
                cut.reason
            )
        }),
        damage,
        advice,
    };
    let text = if as_json { serde_json::to_string_pretty(&diagnosis)? + "\n" } else { describe(&diagnosis)? };
    Ok((text, can_start))
}

/// The shards that occur in the WAL or that the node's description implies, sorted.
fn shards_of(report: &duramen_wal::Report, node: Option<&NodeDescription>) -> BTreeSet<ShardId> {
    let has = node.map_or(0..0, |node| 0..node.shards.saturating_add(1)).map(ShardId::new);
    report.shards.keys().copied().chain(has).collect()
}

/// The unreadable index files, each with the reason. A node starts despite them, but can't read the ranges that they cover.
fn corrupt_index_files(disk: &dyn Disk, directory: &Path) -> anyhow::Result<Vec<(PathBuf, String)>> {
    let mut corrupt = Vec::new();
    if !directory.is_dir() {
        return Ok(corrupt);
    }
    for name in disk.list(directory)?.into_iter().filter(|name| name.ends_with(".index")) {
        let file = directory.join(&name);
        if let Err(error) = verify_file(disk, &file, &name) {
            corrupt.push((file, error.to_string()));
        }
    }
    Ok(corrupt)
}

fn describe(found: &Diagnosis) -> Result<String, std::fmt::Error> {
    let mut out = String::new();
    let or_none = |value: &Option<String>| value.clone().unwrap_or_else(|| "none".to_owned());
    writeln!(
        out,
        "{}: node {}, cluster {}, branch {}",
        found.directory,
        found.node.map_or_else(|| "none".to_owned(), |node| duramen_node::peers::shown(node).to_string()),
        or_none(&found.cluster),
        or_none(&found.branch)
    )?;
    if let Some(restored) = &found.restored {
        let state = match restored.activated {
            true => "finished, so a node can start".to_owned(),
            false => format!("unfinished, so no node can start ({})", restored.progress),
        };
        writeln!(
            out,
            "\nrestored\n  from branch {} of {} as of {}, started at {}\n  as branch {}: {state}",
            restored.parent, restored.archive, restored.at, restored.started, restored.branch
        )?;
    }
    writeln!(out, "\nWAL segments")?;
    for segment in &found.segments {
        let state = if segment.sealed { "sealed" } else { "open" };
        writeln!(
            out,
            "  {}  {}, valid through byte {}, {state}",
            segment.file,
            counted(segment.bytes, "byte"),
            segment.good_through
        )?;
    }
    writeln!(out, "\nshards")?;
    for shard in &found.shards {
        let index = |index: Option<Index>| index.map_or_else(|| "none".to_owned(), |index| index.to_string());
        writeln!(
            out,
            "  shard {}: entries {}..{}, committed up to {}, checkpoint at {}",
            shard.shard,
            shard.first,
            shard.end,
            index(shard.committed),
            index(shard.checkpoint_end)
        )?;
    }
    if let Some(end) = &found.unsynced_end {
        writeln!(
            out,
            "\nunsynced tail (an interrupted write, unless the disk has corrupted the last frame)\n  {end}"
        )?;
    }
    if !found.damage.is_empty() {
        writeln!(out, "\ncorruption")?;
        for damage in &found.damage {
            writeln!(out, "  {} at byte {}: {}", damage.file, damage.offset, damage.problem)?;
        }
    }
    writeln!(out, "\nwhat to do")?;
    for advice in &found.advice {
        writeln!(out, "  {advice}")?;
    }
    Ok(out)
}
