//! Uploads. Each shard has its own upload task, which runs when the shard has a segment's worth of bytes, when a request waits for the
//! archive, and in each archive cycle ([`super::cycles`]).
//!
//! An upload task retries until it succeeds, and locks the shard's archiver only during an attempt. So a shard that can't be archived, or
//! has a large backlog, delays no other shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_replication::shard::Shard;
use duramen_telemetry::{number, traced};
use duramen_tiering::{Cut, ShardArchiver};
use duramen_types::{Index, ShardId};
use tokio::sync::{Notify, watch};
use tracing::{Instrument as _, field};

use super::context::Context;
use super::errors::Activity;
use super::open::{open_shard, replaced_by_recovery};
use super::{ArchiverSlot, OpenArchive};

/// The minimum time between two requested uploads of one shard.
const REQUEST_PAUSE: Duration = Duration::from_millis(500);
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LONGEST_RETRY: Duration = Duration::from_secs(10);
/// The longest retry delay for failures that an operator has to fix.
const LONGEST_PERMANENT_RETRY: Duration = Duration::from_secs(60);

/// The uploads of all local replicas.
#[derive(Debug)]
pub(super) struct Uploads {
    context: Arc<Context>,
    requests: BTreeMap<ShardId, Requests>,
    /// Whether another node writes to the branch. That stops this node's archiving until it restarts.
    competing_writer: AtomicBool,
    /// Triggers an archive cycle, because a shard has unarchived entries.
    pub(super) activity: Notify,
}

/// The requests to a shard's upload task.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// Requests an upload without waiting for it.
    soon: Notify,
    /// The total number of waits for an upload, which also numbers them.
    waiting: watch::Sender<u64>,
    last_result: watch::Sender<UploadResult>,
    /// The last attempt failed.
    failing: AtomicBool,
    /// The store may have lost the last manifest. No attempt succeeds before it has found that manifest, even with nothing to upload.
    is_end_in_doubt: AtomicBool,
}

/// The result of the latest upload that had waiters.
#[derive(Debug, Clone, Copy, Default)]
struct UploadResult {
    /// The number of the last wait that this result applies to.
    waiting: u64,
    archived: bool,
}

/// Which unarchived entries justify an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UploadTrigger {
    /// Only the entries that users caused.
    UserEntries,
    /// The node's own as well.
    AnyEntry,
}

/// Why a shard was not archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UploadFailure {
    /// A retry is likely to succeed.
    Transient,
    /// An operator has to intervene, unless reopening the archiver clears the error.
    Permanent,
}

impl Requests {
    /// Waits until all committed entries are archived. Returns false if that needs an operator.
    pub(super) async fn cut(&self) -> bool {
        let mut results = self.last_result.subscribe();
        let mut number = 0;
        self.waiting.send_modify(|waiting| {
            *waiting += 1;
            number = *waiting;
        });
        let result = results.wait_for(|result| result.waiting >= number).await;
        result.is_ok_and(|result| result.archived)
    }

    /// Whether the shard's last upload failed. Its task requests an archive cycle once it succeeds again.
    pub(super) fn is_failing(&self) -> bool {
        self.failing.load(Ordering::Acquire)
    }

    fn result(&self, result: UploadResult) {
        self.last_result.send_replace(result);
    }
}

impl Uploads {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let requests =
            context.shards.replicas().iter().map(|shard| (shard.id, Requests::default())).collect();
        Self { context, requests, competing_writer: AtomicBool::new(false), activity: Notify::new() }
    }

    /// Requests an upload of `shard` without waiting for it.
    pub(super) fn request(&self, shard: ShardId) {
        if let Some(requests) = self.requests.get(&shard) {
            requests.soon.notify_one();
        }
    }

    /// Makes the next attempt of each shard check that the store still has its last manifest.
    pub(super) fn doubt_ends(&self) {
        for requests in self.requests.values() {
            requests.is_end_in_doubt.store(true, Ordering::Release);
        }
    }

    /// Each local replica with the requests to its task.
    pub(super) fn each(&self) -> impl Iterator<Item = (&Arc<Shard>, &Requests)> {
        self.context.shards.replicas().iter().filter_map(|shard| Some((shard, self.requests.get(&shard.id)?)))
    }

    /// The shards that this node archives: those that it leads.
    pub(super) fn led(&self) -> impl Iterator<Item = (&Arc<Shard>, &Requests)> {
        self.each().filter(|(shard, _)| !shard.has_peers() || shard.is_leader())
    }

    /// Uploads the shard on request, retrying until it succeeds.
    pub(super) async fn run(self: Arc<Self>, opened: Arc<OpenArchive>, shard: Arc<Shard>) {
        let Some(requests) = self.requests.get(&shard.id) else { return };

        let mut waiting = requests.waiting.subscribe();
        let mut tried = 0;
        let mut last = None;
        let mut pause = Duration::ZERO;
        loop {
            let unless_waited_for = async {
                tokio::time::sleep(pause).await;
                if last.is_none() {
                    requests.soon.notified().await;
                }
            };
            let waited_for = tokio::select! {
                biased;
                waiting = waiting.wait_for(|waiting| *waiting > tried) => waiting.is_ok(),
                () = unless_waited_for => false,
            };
            tried = *waiting.borrow();
            let cut = self.cut(&opened, &shard, shard.view.progress().end, UploadTrigger::UserEntries);
            match cut.instrument(traced!(parent: None, "requested_cut")).await {
                Ok(()) => {
                    requests.result(UploadResult { waiting: tried, archived: true });
                    if requests.failing.swap(false, Ordering::AcqRel) {
                        self.activity.notify_one();
                    }
                    last = None;
                    pause = if waited_for { Duration::ZERO } else { REQUEST_PAUSE };
                }
                Err(_) if self.has_competing_writer() => {
                    // This is permanent: an operator has to decide which of the two writers continues.
                    requests.result(UploadResult { waiting: u64::MAX, archived: false });
                    return;
                }
                Err(failure) => {
                    requests.failing.store(true, Ordering::Release);
                    let longest = match failure {
                        UploadFailure::Transient => LONGEST_RETRY,
                        UploadFailure::Permanent => LONGEST_PERMANENT_RETRY,
                    };
                    // Fail the waiters only if the error has survived reopening the archiver.
                    if (last, failure) == (Some(UploadFailure::Permanent), UploadFailure::Permanent) {
                        requests.result(UploadResult { waiting: tried, archived: false });
                    }
                    pause = if last.is_some() { (pause * 2).min(longest) } else { FIRST_RETRY };
                    last = Some(failure);
                }
            }
        }
    }

    /// Whether another node archives the branch.
    pub(super) fn has_competing_writer(&self) -> bool {
        self.competing_writer.load(Ordering::Acquire)
    }

    /// Makes one attempt to archive the shard's entries before `through`. If no unarchived entry justifies an upload, it only checks for a
    /// competing writer. After a failure, it records the error and reloads the archived end from the store.
    pub(super) async fn cut(
        &self,
        opened: &OpenArchive,
        shard: &Shard,
        through: Index,
        trigger: UploadTrigger,
    ) -> Result<(), UploadFailure> {
        let archiver =
            opened.shards.get(&shard.id).map(|open| &open.archiver).ok_or(UploadFailure::Permanent)?;
        // In a cluster the log may end with entries that the next leader replaces.
        let through = if shard.has_peers() { through.min(shard.view.progress().end) } else { through };
        if !self.sync(shard.id, through).await {
            return Err(UploadFailure::Permanent);
        }
        let mut slot = archiver.lock().await;
        if self.has_competing_writer() {
            return Err(UploadFailure::Permanent);
        }
        let part = Activity::Shard(shard.id);
        let Some(archiver) = self.led_archiver(opened, shard, &mut slot).await? else { return Ok(()) };
        let wanted = match trigger {
            UploadTrigger::UserEntries => shard.view.progress().user_end.min(through),
            UploadTrigger::AnyEntry => through,
        };
        let is_due = wanted > archiver.end();
        let begun = self.context.clock.wall().monotonic();
        let span = traced!(
            "cut",
            shard = i64::from(shard.id.get()),
            through = number(through.get()),
            segments = field::Empty,
            bytes = field::Empty
        );
        let cut = async {
            if let Some(requests) = self.requests.get(&shard.id)
                && requests.is_end_in_doubt.load(Ordering::Acquire)
            {
                let checked = archiver.check_store().await;
                checked.map_err(|source| duramen_tiering::Error::Archive { shard: shard.id, source })?;
                requests.is_end_in_doubt.store(false, Ordering::Release);
            }
            if is_due {
                return archiver
                    .cut(&self.context.wal, through, |boundary| opened.reached(shard, boundary))
                    .await;
            }
            archiver.check_alone(self.context.settings.archive.check_interval).await.map(|()| Cut::default())
        };
        match cut.instrument(span.clone()).await {
            Ok(_) if !is_due => {
                // Any earlier error no longer applies.
                self.context.errors.recovered(part);
                Ok(())
            }
            Ok(cut) => {
                debug_assert!(
                    archiver.end() <= self.durable_end(shard),
                    "shard {}: archived entries that a crash can lose",
                    shard.id
                );
                span.record("segments", number(cut.segments)).record("bytes", number(cut.bytes));
                let took = self.context.clock.wall().monotonic().saturating_sub(begun);
                self.context.metrics.uploaded(cut.bytes, took.as_secs_f64());
                self.context.errors.succeeded(part);
                shard.note_archived(archiver.manifest(), archiver.end());
                tracing::debug!(
                    shard = %shard.id, end = %archiver.end(), segments = cut.segments, bytes = cut.bytes,
                    "archived"
                );
                Ok(())
            }
            Err(error) if shard.has_peers() && is_lost_race(&error) => {
                // An old and a new leader overlap for a moment. If the other writer is anything else, reopening reports that.
                tracing::info!(shard = %shard.id, %error, "another node has archived the shard; continuing from its end");
                self.reopen(opened, shard, archiver, &error).await.and(Err(UploadFailure::Transient))
            }
            Err(error) => {
                self.context.metrics.upload_failed();
                self.context.errors.failed(part, describe_failure(shard, &error));
                let reopened = self.reopen(opened, shard, archiver, &error).await;
                if error.is_retryable() {
                    Err(UploadFailure::Transient)
                } else {
                    reopened.and(Err(UploadFailure::Permanent))
                }
            }
        }
    }

    /// The archiver of a shard that this node leads, positioned where the previous leader stopped. `None` if another node leads.
    pub(super) async fn led_archiver<'a>(
        &self,
        opened: &OpenArchive,
        shard: &Shard,
        slot: &'a mut ArchiverSlot,
    ) -> Result<Option<&'a mut ShardArchiver>, UploadFailure> {
        if !shard.has_peers() {
            return Ok(slot.archiver.as_mut());
        }
        if !shard.is_leader() {
            slot.archiver = None;
            return Ok(None);
        }
        let term = shard.term();
        if slot.archiver.is_none() || slot.term != term {
            let open = async {
                let log = opened.view.log(shard.id).await?;
                // This node may have missed a flush that has uploaded lost entries again. Its checkpoints must not list the lost segments.
                if log.is_end_rewritten().await? {
                    opened.view.rewind(shard.id, Index::ZERO).await?;
                }
                log.refresh().await?;
                open_shard(&self.context, shard, None, &opened.view, &opened.history, &opened.tiering).await
            };
            let archiver = match open.await {
                Ok(archiver) => archiver,
                // The new leader will archive the shard.
                Err(_) if !shard.is_up_to_date().await => return Ok(None),
                Err(error) => {
                    self.context.errors.failed(Activity::Shard(shard.id), error.to_string());
                    return Err(UploadFailure::Transient);
                }
            };
            opened.reached(shard, archiver.boundary());
            // The previous leader may have crashed between writing its last manifest and announcing it.
            shard.note_archived(archiver.manifest(), archiver.end());
            *slot = ArchiverSlot { archiver: Some(archiver), term };
        }
        Ok(slot.archiver.as_mut())
    }

    /// Reloads the archiver from the store. After another writer's manifest has won, or after a commit with an unknown outcome, only the
    /// store knows where the history ends.
    async fn reopen(
        &self,
        opened: &OpenArchive,
        shard: &Shard,
        archiver: &mut ShardArchiver,
        why: &duramen_tiering::Error,
    ) -> Result<(), UploadFailure> {
        match archiver.reload(&self.context.wal, &opened.view, &opened.history).await {
            Ok(()) => {
                opened.reached(shard, archiver.boundary());
                shard.note_archived(archiver.manifest(), archiver.end());
                Ok(())
            }
            Err(duramen_tiering::Error::Rival { .. }) if !shard.is_up_to_date().await => {
                Err(UploadFailure::Transient)
            }
            Err(error @ duramen_tiering::Error::Rival { .. }) => {
                self.context.errors.failed(Activity::Shard(shard.id), error.to_string());
                // None of this node's history may be archived any more, in any shard.
                self.competing_writer.store(true, Ordering::Release);
                if let Ok(archived) = opened.view.end(shard.id).await
                    && let Some(reason) = replaced_by_recovery(shard, archived.term)
                {
                    self.context.opening.outdate(reason);
                }
                Err(UploadFailure::Permanent)
            }
            Err(error) => {
                // The first error may be the cause of both.
                self.context.errors.failed(
                    Activity::Shard(shard.id),
                    format!("{why}; restarting the upload failed too: {error}"),
                );
                Err(if error.is_retryable() { UploadFailure::Transient } else { UploadFailure::Permanent })
            }
        }
    }

    /// The end of the entries that survive a crash. In a cluster, a majority has every applied entry.
    fn durable_end(&self, shard: &Shard) -> Index {
        if shard.has_peers() {
            shard.view.progress().end
        } else {
            self.context.wal.log_state(shard.id).flushed
        }
    }

    /// Makes the entries durable locally before they are archived. With `fsync = "interval"` a crash could lose them, and the archive would
    /// then hold a history that this node's Raft log doesn't continue. Returns false if the WAL has failed.
    async fn sync(&self, shard: ShardId, through: Index) -> bool {
        if self.context.wal.log_state(shard).flushed >= through {
            return true;
        }
        let wal = self.context.wal.clone();
        matches!(self.context.settings.blocking.run(move || wal.sync()).await, Ok(Ok(())))
    }
}

fn describe_failure(shard: &Shard, error: &duramen_tiering::Error) -> String {
    match error {
        duramen_tiering::Error::Log { source: duramen_wal::Error::Purged { .. }, .. } => format!(
            "{error}, but the archive lacks it. Put the missing objects back{}",
            advice_after_purge(shard)
        ),
        error => error.to_string(),
    }
}

/// The sentences that follow the report of entries that are neither in the archive nor in this node's WAL.
pub(super) fn advice_after_purge(shard: &Shard) -> String {
    let replicas = ". Another replica may still have them, so first stop the shard's leader, and flush again";
    format!(
        "{}. If they are gone, no later record can be archived either: stop the clients, save the newest records with \
         `duramenctl read --from`, and run `duramen-restore cluster --latest`",
        if shard.has_peers() { replicas } else { "" }
    )
}

/// Whether another writer has committed a manifest first.
const fn is_lost_race(error: &duramen_tiering::Error) -> bool {
    matches!(error, duramen_tiering::Error::Archive { source: duramen_archive::Error::Lost { .. }, .. })
}
