//! Which local segments may go, now that the archive has them.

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

use super::cuts::Worth;
use super::trouble::Part;
use super::{Opened, Shared};

/// How long nobody looks for room again where there is none to be had, unless an entry waits for it.
const ROOM_PAUSE: Duration = Duration::from_secs(1);
/// How long a segment that nobody needs any more takes to go, and how often that is looked at.
const GIVING_BACK: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(5);

/// How often the log says that segments go early.
const SAY_AGAIN: Duration = Duration::from_secs(3600);

/// Gives archived segments back whenever the log's room on its disk runs out, whatever `local_retention` says.
pub(super) async fn make_room(shared: Arc<Shared>, opened: Arc<Opened>) {
    let room = &shared.settings.room;
    // From now on it pays to wait for room.
    let (mut waiting, mut freed) = (0, Freed::Nothing);
    let mut said: Option<Instant> = None;
    loop {
        room.answer(waiting, freed);
        let pause = if freed == Freed::Some { Duration::ZERO } else { ROOM_PAUSE };
        waiting = room.wanted(pause).await;
        if shared.has_rival() {
            room.answer(waiting, Freed::Unknown);
            return;
        }
        freed = shared.free(&opened).await;
        if freed == Freed::Some && said.is_none_or(|said| said.elapsed() > SAY_AGAIN) {
            said = Some(Instant::now());
            tracing::warn!(
                "the disk is nearly full: archived segments go before local_retention asks for it, and reads of them are cold"
            );
        }
    }
}

/// Held while local segments are chosen and purged.
#[derive(Debug, Default)]
pub(super) struct Purging(tokio::sync::Mutex<()>);

impl Shared {
    /// Purges archived entries beyond `local_retention`, whole segments at a time, oldest first; false where it has to be tried again.
    pub(super) async fn retain(&self, opened: &Opened) -> bool {
        let _one_at_a_time = self.purging.0.lock().await;
        let done = self.unpin(opened).await;
        self.purge(opened, &self.archived_whole(self.beyond_retention())).await && done
    }

    /// Gives back as many of the oldest segments as the log lacks room. What is not archived of them is archived first.
    async fn free(&self, opened: &Opened) -> Freed {
        let _one_at_a_time = self.purging.0.lock().await;
        let segments = self.oldest(self.wal.shortage());
        if segments.is_empty() {
            return Freed::Nothing;
        }
        let ends = ends(&segments);
        let pinning = self.shards.iter().zip(&self.pending).filter_map(|(shard, pending)| {
            let end = ends.get(&shard.id).copied()?;
            (super::archived(shard) < end && !pending.requests.is_failing()).then_some((shard, end))
        });
        join_all(pinning.map(async |(shard, end)| {
            if shard.has_others() && !shard.is_leader() {
                // The leader says in the log what it has archived, and a full disk takes no entries.
                if let Ok(log) = opened.view.log(shard.id).await
                    && log.refresh().await.is_ok()
                {
                    shard.archived.send_modify(|known| *known = log.tip().end.max(*known));
                }
                return;
            }
            // What was written a moment ago is applied in another.
            let mut progress = shard.view.watch();
            let applied = progress.wait_for(|progress| progress.end >= end);
            let _ = tokio::time::timeout(GIVING_BACK, applied).await;
            // What fails is noted there.
            let _ = self.cut(opened, shard, shard.view.progress().end, Worth::Any).await;
        }))
        .await;
        let segments = self.archived_whole(segments);
        let Some(first) = segments.first().map(|segment| segment.sequence) else { return Freed::Unknown };
        if !self.purge(opened, &segments).await {
            return Freed::Unknown;
        }
        // The log gives them back one by one, once it has written that they may go.
        let deadline = Instant::now() + GIVING_BACK;
        while self.wal.segments().first().is_some_and(|oldest| oldest.sequence == first) {
            if Instant::now() > deadline {
                return Freed::Unknown;
            }
            tokio::time::sleep(LOOK).await;
        }
        Freed::Some
    }

    /// The oldest sealed segments that have `bytes` together.
    fn oldest(&self, bytes: u64) -> Vec<SegmentInfo> {
        let mut segments = self.wal.segments();
        let mut found = 0;
        segments.retain(|segment| {
            let wanted = segment.sealed && found < bytes;
            found += segment.bytes;
            wanted
        });
        segments
    }

    /// Purges what is in `segments`; false where it has to be tried again.
    ///
    /// Nothing goes before the manifest that names it was read back from the store.
    async fn purge(&self, opened: &Opened, segments: &[SegmentInfo]) -> bool {
        let mut done = true;
        let disposable = ends(segments);
        for handle in &self.shards {
            let (shard, part) = (handle.id, Part::Retention(handle.id));
            let Some(end) = disposable.get(&shard).copied() else {
                self.troubles.clear(part);
                continue;
            };
            // Without the archiver, which may be at work for long.
            let confirm = async {
                let log = opened.view.log(shard).await.map_err(|error| error.to_string())?;
                if handle.has_others() {
                    // Another node may have archived it.
                    log.refresh().await.map_err(|error| error.to_string())?;
                }
                duramen_tiering::confirm(log).await.map_err(|error| error.to_string())
            };
            let confirmed = confirm.await;
            let confirmed = match confirmed {
                Ok(confirmed) => confirmed,
                Err(error) => {
                    self.troubles.failed(part, error);
                    done = false;
                    continue;
                }
            };
            self.troubles.clear(part);
            self.troubles.clear(Part::Store);
            match self.purge_shard(handle, end.min(confirmed)).await {
                Ok(()) => self.troubles.recovered(part),
                Err(error) => {
                    if let Some(times) = self.troubles.unsaid(part) {
                        tracing::error!(%shard, %error, times, "local segments can't be purged; it is tried again");
                    }
                    done = false;
                }
            }
        }
        done
    }

    /// Lets the shard's log forget what is before `end`, which is archived, as far as it is applied here.
    async fn purge_shard(&self, shard: &Shard, end: Index) -> io::Result<()> {
        let end = end.min(shard.view.progress().end);
        let Some(last) = end.previous() else { return Ok(()) };
        if self.wal.log_state(shard.id).purged.is_some_and(|purged| purged.index >= last) {
            return Ok(());
        }
        let Some(term) = self.wal.term_of(shard.id, last) else { return Ok(()) };
        duramen_failpoint::reached(Point::PurgeConfirmed);
        let purged = shard.purge(EntryId { index: last, term }).await;
        duramen_failpoint::reached(Point::PurgeNoted);
        purged
    }

    /// Archives what no user caused in the segments that are beyond retention, of shards that are idle otherwise: their
    /// ticks would keep those segments. False where that failed.
    async fn unpin(&self, opened: &Opened) -> bool {
        let mut done = true;
        for (shard, end) in ends(&self.beyond_retention()) {
            let Some(shard) = self.shards.get(usize::from(shard.get())) else { continue };
            let archived = super::archived(shard);
            if archived < end && shard.view.progress().user_end <= archived {
                done &= self.cut(opened, shard, end, Worth::Any).await.is_ok();
            }
        }
        done
    }

    /// The oldest of the segments, as far as all in them is archived.
    fn archived_whole(&self, mut segments: Vec<SegmentInfo>) -> Vec<SegmentInfo> {
        let kept = segments.iter().position(|segment| {
            !segment.ranges.iter().all(|(shard, range)| {
                let shard = self.shards.get(usize::from(shard.get()));
                shard.is_some_and(|shard| super::archived(shard) >= range.end)
            })
        });
        segments.truncate(kept.unwrap_or(segments.len()));
        segments
    }

    /// The sealed segments that `local_retention` does not keep, oldest first.
    fn beyond_retention(&self) -> Vec<SegmentInfo> {
        let retention = &self.settings.local_retention;
        let mut segments = self.wal.segments();
        let mut bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
        let now = self.clock.wall().now();
        segments.retain(|segment| segment.sealed);
        let mut beyond = 0;
        for (at, segment) in segments.iter().enumerate() {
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
