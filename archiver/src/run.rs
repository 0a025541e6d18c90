//! The `run` command: archives a stopped node's whole WAL, and advances every shard's closed timestamp to the node's last entry.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use duramen_archive::{
    Blocking, BranchView, Closed, ClosedShard, ClosedTimes, Committer, History, HistoryOptions, Owner,
    Random, SegmentCache, Store,
};
use duramen_tiering::{Cut, Settings, ShardArchiver, check_own};
use duramen_types::{
    BranchName, Clock, Compression, Entry, HybridTime, Index, NodeId, SegmentId, ShardId, counted,
};
use duramen_wal::datadir::{DataDir, KeyIdFile};
use duramen_wal::{RealDisk, Wal, WalOptions};
use tokio::sync::Semaphore;

use crate::print_line;

/// The size in bytes of the cache that holds index pages while shard states are rebuilt.
const CACHE_BYTES: usize = 32 << 20;
const SEGMENT_BYTES: u64 = 64 << 20;
const MAX_CONCURRENT_UPLOADS: usize = 4;
/// How many bytes of WAL entries are read at a time.
const READ_BYTES: u64 = 4 << 20;

/// Archives the node whose data directory is `data`, holding the directory's lock. It is safe to run again after any failure.
pub async fn run(
    store: &Store,
    data: &Path,
    snapshot: bool,
    clock: Arc<dyn Clock>,
    random: Random,
    json: bool,
) -> anyhow::Result<()> {
    // `DataDir::open` creates a missing directory, which would hide a mistyped path.
    ensure!(
        data.join("node.json").is_file(),
        "{} is not a node's data directory, because it has no node.json; set --data to the directory that the node was started with",
        data.display()
    );
    let disk = Arc::new(RealDisk);
    let directory = DataDir::open(disk.clone(), data)?;
    let node = directory.node()?.with_context(|| format!("{} has no node.json", data.display()))?;
    ensure!(
        !directory.is_member()?,
        "{0} belongs to a cluster member, so its WAL may end with uncommitted entries. If a majority of the nodes can run, start them, \
         and the cluster will archive the committed entries. Otherwise keep the directory, and rebuild the cluster with \
         `duramen-restore salvage --from {0} --to NEW`",
        data.display()
    );
    let branch = node.branch.as_deref().with_context(|| {
        format!(
            "the node in {} has never used an archive; start it with --archive URL, and it will upload all its data",
            data.display()
        )
    })?;
    let branch = BranchName::parse(branch)?;
    let known_key_id =
        node.archive.and_then(|archive| KeyIdFile::new(directory.disk(), data, archive).read());
    let store = &store.expecting_key_id(known_key_id);
    let view = BranchView::open(store, &branch).await?;
    if let Some(archive) = node.archive.filter(|archive| *archive != view.identity().archive) {
        anyhow::bail!(
            "{} belongs to archive {archive}, but {} contains archive {}; set --archive to the node's own archive",
            data.display(),
            store.url(),
            view.identity().archive
        );
    }
    Owner::claim(store, &branch, node.cluster).await?;
    let ids = Box::new({
        let random = random.clone();
        move || SegmentId::from_random(random.bytes16())
    });
    let (wal, _) = Wal::open(disk, &directory.wal(), WalOptions::new(node.node), clock, ids)?;
    let cache = SegmentCache::new(CACHE_BYTES);
    let history = History::new(store.clone(), view.identity().archive, cache, HistoryOptions::default());
    let settings = Settings {
        archive: view.identity().archive,
        committer: Committer { cluster: node.cluster, node: node.node },
        segment_bytes: SEGMENT_BYTES,
        compression: Compression::Zstd,
        level: 1,
        threads: NonZeroUsize::MIN,
        blocking: Blocking::Threads,
        uploads: Arc::new(Semaphore::new(MAX_CONCURRENT_UPLOADS)),
    };
    let mut closed = Vec::new();
    let mut last = HybridTime::ZERO;
    // A corrupt shard does not prevent the other shards from being archived.
    let mut failed = Vec::new();
    for shard in view.shard_ids() {
        let log = view.log(shard).await?.clone();
        let boundary = history.state_at(&view.shard(shard).await?, log.tip().end).await?;
        check_own(&wal, &branch, shard, log.tip())?;
        let mut archiver = ShardArchiver::new(log, boundary, settings.clone()).await?;
        // On a single voter, every entry in the WAL is committed. The node's internal entries are archived together with user entries, but
        // never trigger an upload on their own.
        let end = wal.log_state(shard).end;
        let cut = match has_user_entries(&wal, shard, archiver.end()..end) {
            true => archiver.cut(&wal, end, |_| {}).await,
            false => Ok(Cut::default()),
        };
        let cut = match cut {
            Ok(cut) => cut,
            Err(error) if error.is_retryable() => return Err(error.into()),
            Err(error) => {
                failed.push(format!("{error}; the shard is archived up to index {}", archiver.end()));
                continue;
            }
        };
        let taken = if snapshot { archiver.snapshot().await? } else { None };
        closed.push(ClosedShard {
            shard,
            end: archiver.boundary().user_end(),
            closed: archiver.boundary().time(),
        });
        last = last.max(archiver.boundary().time());
        if json {
            let report = serde_json::json!({
                "shard": shard, "archived": archiver.end(), "segments": cut.segments, "bytes": cut.bytes,
                "entries": cut.entries, "records": cut.records, "snapshot": taken.map(|snapshot| snapshot.index),
            });
            print_line(&report.to_string())?;
        } else {
            print_line(&format!(
                "shard {shard}: uploaded {} with {} in {} ({}); archived up to index {}",
                counted(cut.entries, "entry"),
                counted(cut.records, "record"),
                counted(cut.segments, "segment"),
                counted(cut.bytes, "byte"),
                archiver.end()
            ))?;
        }
    }
    wal.shutdown()?;
    ensure!(failed.is_empty(), "some shards could not be archived completely: {}", failed.join("; "));
    let through = write_closed_timestamp(store, &branch, node.node, closed, last).await?;
    let shown = i64::try_from(through.as_micros())
        .ok()
        .and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok())
        .map_or_else(|| through.to_string(), |timestamp| timestamp.to_string());
    if json {
        print_line(&serde_json::json!({ "closed_through": through, "time": shown }).to_string())
    } else {
        print_line(&format!(
            "every shard is complete through {shown}; `duramen-restore hydrate --latest` restores to that time"
        ))
    }
}

/// Returns whether `range` contains a user entry. An unreadable entry counts as one, so that the upload runs and reports the error.
fn has_user_entries(wal: &Wal, shard: ShardId, range: Range<Index>) -> bool {
    let mut next = range.start;
    while next < range.end {
        let entries = wal.entries(shard, next..range.end, READ_BYTES).unwrap_or_default();
        let Some((last, _)) = entries.last() else { return true };
        next = last.index.next();
        let is_internal = |payload| Entry::decode(payload).is_ok_and(|entry| !entry.body().is_user());
        if !entries.into_iter().all(|(_, payload)| is_internal(payload)) {
            return true;
        }
    }
    false
}

/// Records `last`, the time of the latest entry on any shard, as the closed timestamp of every shard. Returns the resulting recovery point.
///
/// This is safe without a tick on each shard. The node is stopped and its whole WAL is archived. The branch's next writer recovers that
/// WAL, or its archived part, before it timestamps any entry, and so uses later times.
async fn write_closed_timestamp(
    store: &Store,
    branch: &BranchName,
    node: NodeId,
    shards: Vec<ClosedShard>,
    last: HybridTime,
) -> anyhow::Result<HybridTime> {
    // Open a new view, because the first one still has the shard ends from before the upload.
    let view = BranchView::open(store, branch).await?;
    let known = ClosedTimes::of(&view).await?.latest();
    let previous = Closed::last_of(&view, node).await?;
    // If the node itself wrote a closed timestamp for a tick at `last`, only entries from that exact moment can be uncovered.
    if known >= last || previous >= Some(last) {
        return Ok(known);
    }
    let shards = shards.into_iter().map(|shard| ClosedShard { closed: last, ..shard }).collect();
    Closed::new(node, shards, previous).write(store, branch).await?;
    Ok(last)
}
