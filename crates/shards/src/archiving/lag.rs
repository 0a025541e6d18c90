//! The archive lag: the size and age of the committed entries that are not archived.
//!
//! The lag is what losing the disk would cost, so it is never underestimated. Its age comes from the time of the oldest unarchived user
//! entry, so it survives restarts. Before the archive is open, the lag counts from the last archived end that the node cached
//! ([`super::watermarks`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_replication::shard::{Progress, Shard};
use duramen_replication::time::rfc3339;
use duramen_types::{Entry, HybridTime, Index, ShardId};
use duramen_wal::Wal;
use parking_lot::Mutex;

use super::archived;
use super::context::Context;
use super::uploads::Uploads;
use super::watermarks::WatermarkCache;
use crate::shell;

/// How often the lag of a busy shard is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The size of each read in the search for the first user entry. One read nearly always suffices.
const READ_BYTES: u64 = 64 << 10;

/// A shard's unarchived entries at the last count.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backlog {
    /// The archived end at that time.
    archived: Index,
    /// Bytes of the entries from there on, and the shard's applied bytes then.
    bytes: u64,
    applied: u64,
    /// The oldest user entry among them.
    oldest: Option<Oldest>,
}

/// How old an entry is.
#[derive(Debug, Clone, Copy)]
struct Oldest {
    /// When the entry was committed.
    time: HybridTime,
    /// When the entry was noticed, on the monotonic clock. This keeps the age right while the log's time is ahead of the clock.
    noticed: Duration,
}

/// The lag of one shard, or of all shards.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lag {
    pub(super) entries: u64,
    pub(super) bytes: u64,
    /// The age of the oldest user entry.
    pub(super) age: Duration,
}

impl Lag {
    /// The combined lag.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            entries: self.entries.saturating_add(other.entries),
            bytes: self.bytes.saturating_add(other.bytes),
            age: self.age.max(other.age),
        }
    }
}

#[derive(Debug)]
pub(super) struct LagTracker {
    context: Arc<Context>,
    uploads: Arc<Uploads>,
    watermarks: Arc<WatermarkCache>,
    /// The latest count of each local replica; `None` before the first.
    backlogs: BTreeMap<ShardId, Mutex<Option<Backlog>>>,
}

impl LagTracker {
    pub(super) fn new(context: Arc<Context>, uploads: Arc<Uploads>, watermarks: Arc<WatermarkCache>) -> Self {
        let backlogs = context.shards.replicas().iter().map(|shard| (shard.id, Mutex::default())).collect();
        Self { context, uploads, watermarks, backlogs }
    }

    /// The lag of all local replicas.
    pub(super) fn total(&self) -> Lag {
        self.context.shards.serving_replicas().map(|shard| self.lag(shard)).fold(Lag::default(), Lag::and)
    }

    fn backlog(&self, shard: ShardId) -> &Mutex<Option<Backlog>> {
        self.backlogs.get(&shard).expect("each local replica has a backlog")
    }

    /// Tracks a shard's unarchived user entries, and requests an upload when they fill a segment.
    pub(super) async fn watch(self: Arc<Self>, shard: Arc<Shard>) {
        let mut progress = shard.view.watch();
        let mut end = shard.archived.subscribe();
        let mut opened = self.context.opening.subscribe();

        loop {
            let now = *progress.borrow_and_update();
            opened.borrow_and_update();
            end.borrow_and_update();
            let archived = self.archived_end(&shard);
            let behind = now.user_end > archived;
            let counted = self
                .backlog(shard.id)
                .lock()
                .is_some_and(|backlog| backlog.archived == archived && (backlog.oldest.is_some() || !behind));
            if !counted {
                self.count(&shard, archived, now).await;
                self.watermarks.outdate();
            }
            if behind {
                self.uploads.activity.notify_one();
                if self.lag(&shard).bytes >= self.context.settings.archive.segment_size.as_u64() {
                    self.uploads.request(shard.id);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let changed = tokio::select! {
                changed = progress.changed() => changed,
                changed = end.changed() => changed,
                changed = opened.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// The end of the shard's archived history. Before the archive is open, this is a lower bound.
    fn archived_end(&self, shard: &Shard) -> Index {
        let known = archived(shard);
        if self.context.opening.opened().is_some() {
            return known;
        }
        // Only archived entries are purged.
        let log = self.context.wal.log_state(shard.id);
        let watermarks = self.watermarks.end(shard.id).min(shard.recovered_end);
        known.max(watermarks).max(log.purged.map_or(Index::ZERO, |purged| purged.index.next()))
    }

    /// The shard's current lag.
    pub(super) fn lag(&self, shard: &Shard) -> Lag {
        let progress = shard.view.progress();
        let entries = progress.user_end.since(self.archived_end(shard));
        let backlog = *self.backlog(shard.id).lock();
        let backlog = match backlog {
            Some(backlog) if entries > 0 => backlog,
            _ => return Lag { entries, ..Lag::default() },
        };
        let clock = self.context.clock.wall();
        let age = |oldest: Oldest| {
            clock.now().since(oldest.time).max(clock.monotonic().saturating_sub(oldest.noticed))
        };
        Lag {
            entries,
            bytes: backlog.bytes.saturating_add(progress.bytes.saturating_sub(backlog.applied)),
            age: backlog.oldest.map_or(Duration::ZERO, age),
        }
    }

    /// Logs the unarchived entries at shutdown, because machines are often wiped after a stop.
    pub(super) fn log_unarchived(&self) {
        let lag = self.total();
        if lag.entries == 0 {
            return;
        }
        let since = rfc3339(self.context.clock.wall().now().before(lag.age));
        if self.context.shards.replicas().iter().any(|shard| shard.voters() > 1) {
            tracing::info!(
                entries = lag.entries,
                since,
                "some entries are not archived yet; the next shard leaders will archive them"
            );
            return;
        }
        let data = self.context.settings.note.parent().unwrap_or(&self.context.settings.note);
        let data = shell::quoted(&data.to_string_lossy());
        let url = shell::archive(self.context.settings.archive.url.as_deref().unwrap_or_default());
        tracing::warn!(
            entries = lag.entries,
            bytes = lag.bytes,
            "not archived: {} of entries written since {since} exist only on this disk. Before you remove \
             the machine or its disk, run `duramen-archiver run --data {data} --archive {url}`, or run the \
             node until `duramenctl archive status` shows no lag",
            bytesize::ByteSize(lag.bytes)
        );
    }

    /// A lower bound for the time of the shard's entries from `index` onwards: the creation time of the first WAL segment with any of them.
    fn begun(&self, shard: ShardId, index: Index) -> HybridTime {
        let segments = self.context.wal.segments().into_iter();
        let holding =
            segments.filter(|segment| segment.ranges.get(&shard).is_some_and(|range| range.end > index));
        holding.map(|segment| segment.created).min().unwrap_or_else(|| self.context.clock.wall().now())
    }

    /// Recounts the shard's unarchived entries.
    async fn count(&self, shard: &Shard, archived: Index, progress: Progress) {
        let noticed = self.context.clock.wall().monotonic();
        let first = self.backlog(shard.id).lock().is_none();
        // An estimate until the entries are read: they arrived just now or, after a start, are at most as old as their WAL segment.
        let time = if first { self.begun(shard.id, archived) } else { self.context.clock.wall().now() };
        let oldest = (progress.user_end > archived).then_some(Oldest { time, noticed });
        let counted = Backlog { archived, bytes: 0, applied: progress.bytes, oldest };
        let before = {
            // A count from an earlier archived end can only be too high, so it can stay.
            let mut backlog = self.backlog(shard.id).lock();
            let backlog = backlog.get_or_insert(counted);
            backlog.oldest = backlog.oldest.or(oldest);
            *backlog
        };
        let wal = self.context.wal.clone();
        let id = shard.id;
        let read = self.context.settings.blocking.run(move || {
            let bytes = wal.payload_bytes(id, archived..progress.end)?;
            Ok::<_, duramen_wal::Error>((bytes, first_user_time(&wal, id, archived..progress.user_end)?))
        });
        match read.await {
            Ok(Ok((bytes, time))) => {
                let oldest = oldest.map(|oldest| Oldest { time: time.unwrap_or(oldest.time), ..oldest });
                *self.backlog(shard.id).lock() = Some(Backlog { bytes, oldest, ..counted });
            }
            // The archive has advanced in the meantime, and these entries were purged.
            Ok(Err(duramen_wal::Error::Purged { .. })) | Err(_) => {}
            Ok(Err(error)) => {
                tracing::warn!(shard = %id, %error, "failed to measure the archive lag exactly");
                *self.backlog(shard.id).lock() = Some(Backlog { archived, ..before });
            }
        }
    }
}

/// The time of the first entry of the range that users caused.
fn first_user_time(
    wal: &Wal,
    shard: ShardId,
    mut range: std::ops::Range<Index>,
) -> Result<Option<HybridTime>, duramen_wal::Error> {
    while range.start < range.end {
        let entries = wal.entries(shard, range.clone(), READ_BYTES)?;
        let Some((last, _)) = entries.last() else { break };
        range.start = last.index.next();
        // An entry that can't be decoded would not have been applied.
        let entries = entries.into_iter().filter_map(|(_, payload)| Entry::decode(payload).ok());
        if let Some(entry) = entries.into_iter().find(|entry| entry.body().is_user()) {
            return Ok(Some(entry.head().time));
        }
    }
    Ok(None)
}
