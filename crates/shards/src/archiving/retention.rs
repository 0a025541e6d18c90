//! Local retention: removes WAL segments whose entries are archived.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use duramen_failpoint::Point;
use duramen_replication::shard::{Freed, Shard};
use duramen_types::{EntryId, Index, ShardId};
use duramen_wal::SegmentInfo;
use futures::future::join_all;
use tokio::time::Instant;

use super::OpenArchive;
use super::context::Context;
use super::deleted_branch::is_branch_deleted;
use super::errors::Activity;
use super::uploads::{UploadTrigger, Uploads};

/// The pause after an attempt that freed no space, unless an entry is waiting for space.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for the removal of a purged segment, and how often to check for it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How often `local_retention.age` is checked.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum time between two warnings that segments are removed early.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Reads the shard's last manifest back from the store, and returns the end of its entries.
async fn confirmed_end(opened: &OpenArchive, shard: &Shard) -> Result<Index, String> {
    let log = opened.view.log(shard.id).await.map_err(|error| error.to_string())?;
    if shard.has_peers() {
        // Another node may have archived it.
        log.refresh().await.map_err(|error| error.to_string())?;
    }
    duramen_tiering::confirm(log).await.map_err(|error| error.to_string())
}

/// Clears the errors of the purges whose manifests can be read again. Their next attempt may be minutes away.
pub(super) async fn clear_resolved_errors(context: &Context, opened: &OpenArchive) {
    for shard in context.shards.replicas() {
        let part = Activity::Retention(shard.id);
        if context.errors.holds(part) && confirmed_end(opened, shard).await.is_ok() {
            context.errors.recovered(part);
        }
    }
}

#[derive(Debug)]
pub(super) struct Purging {
    context: Arc<Context>,
    uploads: Arc<Uploads>,
    /// Held while local segments are chosen and purged.
    one_at_a_time: tokio::sync::Mutex<()>,
}

impl Purging {
    pub(super) fn new(context: Arc<Context>, uploads: Arc<Uploads>) -> Self {
        Self { context, uploads, one_at_a_time: tokio::sync::Mutex::default() }
    }

    /// Removes archived WAL segments whenever disk space runs low, regardless of `local_retention`.
    pub(super) async fn free_space_on_demand(self: Arc<Self>, opened: Arc<OpenArchive>) {
        let disk_space = &self.context.settings.room;
        // The first result tells the sequencers that waiting for space is worthwhile.
        let mut waiting = 0;
        let mut freed = Freed::Nothing;
        let mut last_warning: Option<Instant> = None;
        loop {
            disk_space.answer(waiting, freed);
            let pause = if freed == Freed::Some { Duration::ZERO } else { RETRY_DELAY };
            waiting = disk_space.wanted(pause).await;
            if self.uploads.has_competing_writer() {
                disk_space.answer(waiting, Freed::Unknown);
                return;
            }
            freed = self.free(&opened).await;
            if freed == Freed::Some
                && last_warning.is_none_or(|last_warning| last_warning.elapsed() > WARNING_INTERVAL)
            {
                last_warning = Some(Instant::now());
                tracing::warn!(
                    "the disk is nearly full; deleting archived WAL segments earlier than local_retention \
                 specifies. Their records will be read from the archive"
                );
            }
        }
    }

    /// Enforces `local_retention.age` even if nothing is appended. It never returns.
    pub(super) async fn limit_age(self: Arc<Self>, opened: Arc<OpenArchive>, age: Duration) {
        let wal = &self.context.wal;
        loop {
            tokio::time::sleep(AGE_CHECK_INTERVAL).await;
            let old = self.context.clock.wall().now().before(age);
            if let Some(last) = wal
                .segments()
                .pop()
                .filter(|last| last.created < old && (last.sealed || !last.ranges.is_empty()))
            {
                wal.rotate(last.sequence);
            }
            if !self.beyond_retention().is_empty() && !self.uploads.has_competing_writer() {
                self.retain(&opened).await;
            }
        }
    }

    /// Purges the archived WAL segments that exceed `local_retention`, oldest first. Returns false if a retry is needed.
    pub(super) async fn retain(&self, opened: &OpenArchive) -> bool {
        let _one_at_a_time = self.one_at_a_time.lock().await;
        let done = self.unpin(opened).await;
        self.purge(opened, &self.archived_whole(self.beyond_retention())).await && done
    }

    /// Removes enough of the oldest WAL segments to cover the shortage of space. Archives their remaining entries first.
    async fn free(&self, opened: &OpenArchive) -> Freed {
        let _one_at_a_time = self.one_at_a_time.lock().await;
        let segments = self.oldest(self.context.wal.shortage());
        if segments.is_empty() {
            return Freed::Nothing;
        }
        let ends = ends(&segments);
        let pinning = self.uploads.each().filter_map(|(shard, requests)| {
            let end = ends.get(&shard.id).copied()?;
            (super::archived(shard) < end && !requests.is_failing()).then_some((shard, end))
        });
        join_all(pinning.map(async |(shard, end)| {
            if shard.has_peers() && !shard.is_leader() {
                // The leader announces its archived end in the Raft log, but a full disk accepts no entries. So ask the store.
                if let Ok(log) = opened.view.log(shard.id).await
                    && log.refresh().await.is_ok()
                {
                    shard.archived.send_modify(|known| *known = log.tip().end.max(*known));
                }
                return;
            }
            // Recently written entries may not be applied yet.
            let mut progress = shard.view.watch();
            let applied = progress.wait_for(|progress| progress.end >= end);
            let _ = tokio::time::timeout(REMOVAL_TIMEOUT, applied).await;
            // The upload records its own errors.
            let _ = self.uploads.cut(opened, shard, shard.view.progress().end, UploadTrigger::AnyEntry).await;
        }))
        .await;
        let segments = self.archived_whole(segments);
        let Some(first) = segments.first().map(|segment| segment.sequence) else { return Freed::Unknown };
        if !self.purge(opened, &segments).await {
            return Freed::Unknown;
        }
        // The WAL removes the segments one by one, after it has written the purge record.
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        while self.context.wal.segments().first().is_some_and(|oldest| oldest.sequence == first) {
            if Instant::now() > deadline {
                return Freed::Unknown;
            }
            tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
        }
        Freed::Some
    }

    /// The oldest sealed segments that add up to `bytes`.
    fn oldest(&self, bytes: u64) -> Vec<SegmentInfo> {
        let mut segments = self.context.wal.segments();
        let mut found = 0;
        segments.retain(|segment| {
            let wanted = segment.sealed && found < bytes;
            found += segment.bytes;
            wanted
        });
        segments
    }

    /// Purges the entries in `segments`. Returns false if a retry is needed.
    ///
    /// No entry is purged before the manifest that covers it has been read back from the store, or while the branch is deleted.
    async fn purge(&self, opened: &OpenArchive, segments: &[SegmentInfo]) -> bool {
        let mut done = true;
        let disposable = ends(segments);
        let is_deleted =
            if disposable.is_empty() { Ok(false) } else { is_branch_deleted(&self.context).await };
        if matches!(is_deleted, Ok(true)) {
            return false;
        }
        let mut purges = Vec::new();
        for handle in self.context.shards.replicas() {
            let shard = handle.id;
            let part = Activity::Retention(handle.id);
            let Some(end) = disposable.get(&shard).copied() else {
                self.context.errors.clear(part);
                continue;
            };
            // This doesn't lock the archiver, which may be busy for a long time.
            let confirm = async {
                is_deleted.as_ref().map_err(ToString::to_string)?;
                confirmed_end(opened, handle).await
            };
            let confirmed = confirm.await;
            let confirmed = match confirmed {
                Ok(confirmed) => confirmed,
                Err(error) => {
                    self.context.errors.failed(part, error);
                    done = false;
                    continue;
                }
            };
            self.context.errors.clear(part);
            self.context.errors.clear(Activity::Store);
            debug_assert!(
                end <= super::archived(handle),
                "shard {shard}: purging unarchived entries before {end}"
            );
            purges.push((handle, self.prepare_purge(handle, end.min(confirmed)).await));
        }
        // Concurrently, because each shard's leader may have to wait for a silent follower.
        let purges = purges.into_iter().map(|(shard, prepared)| self.finish_purge(shard, prepared));
        join_all(purges).await.into_iter().all(|is_purged| is_purged) && done
    }

    /// Returns the shard's last applied entry before `end`, unless it is purged already, and writes the checkpoint that a purge needs.
    ///
    /// The shards take turns, because a checkpoint needs memory and disk space for a copy of the state.
    async fn prepare_purge(&self, shard: &Shard, end: Index) -> io::Result<Option<EntryId>> {
        let end = end.min(shard.view.progress().end);
        let Some(last) = end.previous() else { return Ok(None) };
        if self.context.wal.log_state(shard.id).purged.is_some_and(|purged| purged.index >= last) {
            return Ok(None);
        }
        let Some(term) = self.context.wal.term_of(shard.id, last) else { return Ok(None) };
        duramen_failpoint::reached(Point::PurgeConfirmed);
        shard.checkpoint_beyond(end).await?;
        Ok(Some(EntryId { index: last, term }))
    }

    /// Purges the shard through the prepared entry, which must be archived. Returns false if either step has failed.
    async fn finish_purge(&self, shard: &Shard, prepared: io::Result<Option<EntryId>>) -> bool {
        let part = Activity::Retention(shard.id);
        let purge = async {
            let Some(last) = prepared? else { return Ok(()) };
            let purged = shard.purge(last).await;
            duramen_failpoint::reached(Point::PurgeNoted);
            purged
        };
        let Err(error) = purge.await else {
            self.context.errors.recovered(part);
            return true;
        };
        if let Some(times) = self.context.errors.count_failure(part) {
            tracing::error!(shard = %shard.id, %error, times, "failed to purge archived WAL segments; retrying");
        }
        false
    }

    /// Archives the internal entries of otherwise idle shards, whose ticks would pin segments that exceed retention. Returns false if that
    /// failed.
    async fn unpin(&self, opened: &OpenArchive) -> bool {
        let mut done = true;
        for (shard, end) in ends(&self.beyond_retention()) {
            let Some(shard) = self.context.shards.get(shard) else { continue };
            let archived = super::archived(shard);
            if archived < end && shard.view.progress().user_end <= archived {
                done &= self.uploads.cut(opened, shard, end, UploadTrigger::AnyEntry).await.is_ok();
            }
        }
        done
    }

    /// The longest prefix of `segments` whose entries are all archived.
    fn archived_whole(&self, mut segments: Vec<SegmentInfo>) -> Vec<SegmentInfo> {
        let kept = segments.iter().position(|segment| {
            !segment.ranges.iter().all(|(shard, range)| {
                let shard = self.context.shards.get(*shard);
                shard.is_some_and(|shard| super::archived(shard) >= range.end)
            })
        });
        segments.truncate(kept.unwrap_or(segments.len()));
        segments
    }

    /// The sealed segments that `local_retention` does not keep, oldest first.
    fn beyond_retention(&self) -> Vec<SegmentInfo> {
        let retention = &self.context.settings.local_retention;
        let mut segments = self.context.wal.segments();
        let mut bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
        let now = self.context.clock.wall().now();
        let mut beyond = 0;
        for (at, segment) in segments.iter().enumerate().take_while(|(_, segment)| segment.sealed) {
            // A segment's newest record is about as old as the segment that follows it.
            let closed = segments.get(at + 1).map_or(now, |next| next.created);
            let too_old = retention.age.is_some_and(|age| closed < now.before(age));
            if bytes <= retention.bytes.as_u64() && !too_old {
                break;
            }
            bytes = bytes.saturating_sub(segment.bytes);
            beyond = at + 1;
        }
        segments.truncate(beyond);
        segments
    }
}

/// For each shard, the end of what the segments hold.
fn ends(segments: &[SegmentInfo]) -> BTreeMap<ShardId, Index> {
    let mut ends = BTreeMap::new();
    for (shard, range) in segments.iter().flat_map(|segment| &segment.ranges) {
        let end = ends.entry(*shard).or_insert(Index::ZERO);
        *end = range.end.max(*end);
    }
    ends
}
