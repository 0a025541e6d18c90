//! Archiving one shard, by a cutter of its own: when it has a segment's worth of bytes, when somebody waits for the archive, and in
//! each round ([`super::rounds`]).
//!
//! A cutter tries until it succeeds, however long that takes, and has the shard's archiver only while it works. So a shard that can't be
//! archived, or has much to archive, holds up no other one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_replication::shard::Shard;
use duramen_telemetry::{number, traced};
use duramen_tiering::{Cut, ShardArchiver};
use duramen_types::{Index, ShardId};
use tokio::sync::{Notify, watch};
use tracing::{Instrument as _, field};

use super::trouble::Part;
use super::{Held, Opened, Shared};

/// Cuts on request are at least this far apart for one shard: at most two a second.
const REQUEST_PAUSE: Duration = Duration::from_millis(500);
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LONGEST_RETRY: Duration = Duration::from_secs(10);
/// The same for what somebody has to mend first.
const LONGEST_HELPLESS_RETRY: Duration = Duration::from_secs(60);

/// Whether another node archives the branch, which ends this one's archiving until it is started anew.
#[derive(Debug, Default)]
pub(super) struct Rival(AtomicBool);

/// What others want of a shard's cutter.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// A cut soon, for which nobody waits here.
    soon: Notify,
    /// How many have ever waited for a cut.
    waiting: watch::Sender<u64>,
    answered: watch::Sender<Answer>,
    /// The last attempt failed.
    failing: AtomicBool,
}

/// The latest answer to those who wait.
#[derive(Debug, Clone, Copy, Default)]
struct Answer {
    /// It is for the first so many.
    waiting: u64,
    archived: bool,
}

/// Which entries are worth a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Worth {
    /// Those that users caused.
    OfUsers,
    /// The node's own as well.
    Any,
}

/// Why a shard was not archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// It passes by itself.
    Transient,
    /// Somebody has to help, unless it was gone once the archiver had begun anew.
    Permanent,
}

impl Requests {
    /// Asks for a cut soon.
    pub(super) fn request(&self) {
        self.soon.notify_one();
    }

    /// Has all that is committed archived; false where that can't succeed without help.
    pub(super) async fn cut(&self) -> bool {
        let mut answers = self.answered.subscribe();
        let mut number = 0;
        self.waiting.send_modify(|waiting| {
            *waiting += 1;
            number = *waiting;
        });
        let answer = answers.wait_for(|answer| answer.waiting >= number).await;
        answer.is_ok_and(|answer| answer.archived)
    }

    /// Whether the shard can't be archived at present. Its cutter asks for a round when it can again.
    pub(super) fn is_failing(&self) -> bool {
        self.failing.load(Ordering::Acquire)
    }

    fn answer(&self, answer: Answer) {
        self.answered.send_replace(answer);
    }
}

/// Cuts the shard whenever that is asked for, and tries until it succeeds.
pub(super) async fn run(shared: Arc<Shared>, opened: Arc<Opened>, shard: Arc<Shard>) {
    let Some(pending) = shared.pending.get(usize::from(shard.id.get())) else { return };
    let requests = &pending.requests;
    let mut waiting = requests.waiting.subscribe();
    let (mut tried, mut last, mut pause) = (0, None, Duration::ZERO);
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
        let cut = shared.cut(&opened, &shard, shard.view.progress().end, Worth::OfUsers);
        match cut.instrument(traced!(parent: None, "requested_cut")).await {
            Ok(()) => {
                requests.answer(Answer { waiting: tried, archived: true });
                if requests.failing.swap(false, Ordering::AcqRel) {
                    shared.activity.notify_one();
                }
                (last, pause) = (None, if waited_for { Duration::ZERO } else { REQUEST_PAUSE });
            }
            Err(_) if shared.has_rival() => {
                // For good: somebody has to decide which of the two goes on.
                requests.answer(Answer { waiting: u64::MAX, archived: false });
                return;
            }
            Err(failure) => {
                requests.failing.store(true, Ordering::Release);
                let longest = match failure {
                    Failure::Transient => LONGEST_RETRY,
                    Failure::Permanent => LONGEST_HELPLESS_RETRY,
                };
                // What was gone once the archiver had begun anew is not there a second time.
                if (last, failure) == (Some(Failure::Permanent), Failure::Permanent) {
                    requests.answer(Answer { waiting: tried, archived: false });
                }
                pause = if last.is_some() { (pause * 2).min(longest) } else { FIRST_RETRY };
                last = Some(failure);
            }
        }
    }
}

impl Shared {
    /// Whether another node archives the branch.
    pub(super) fn has_rival(&self) -> bool {
        self.rival.0.load(Ordering::Acquire)
    }

    /// Archives the shard's entries before `through` if any that are not archived are worth it, and else makes sure that nobody else
    /// did. One attempt: what fails is noted, and what to go on from is found out anew.
    pub(super) async fn cut(
        &self,
        opened: &Opened,
        shard: &Shard,
        through: Index,
        worth: Worth,
    ) -> Result<(), Failure> {
        let archiver = opened.archivers.get(usize::from(shard.id.get())).ok_or(Failure::Permanent)?;
        // In a cluster the log may end with entries that the next leader replaces.
        let through = if shard.has_others() { through.min(shard.view.progress().end) } else { through };
        if !self.sync(shard.id, through).await {
            return Err(Failure::Permanent);
        }
        let mut held = archiver.lock().await;
        if self.has_rival() {
            return Err(Failure::Permanent);
        }
        let part = Part::Shard(shard.id);
        let Some(archiver) = self.led_archiver(opened, shard, &mut held).await? else { return Ok(()) };
        let wanted = match worth {
            Worth::OfUsers => shard.view.progress().user_end.min(through),
            Worth::Any => through,
        };
        let is_due = wanted > archiver.end();
        let begun = self.clock.wall().monotonic();
        let span = traced!(
            "cut",
            shard = i64::from(shard.id.get()),
            through = number(through.get()),
            segments = field::Empty,
            bytes = field::Empty
        );
        let cut = async {
            if is_due {
                return archiver.cut(&self.wal, through, |boundary| opened.reached(shard, boundary)).await;
            }
            archiver.check_alone(self.settings.archive.check_interval).await.map(|()| Cut::default())
        };
        match cut.instrument(span.clone()).await {
            Ok(_) if !is_due => {
                // Nothing is left of what went wrong before.
                self.troubles.recovered(part);
                Ok(())
            }
            Ok(cut) => {
                span.record("segments", number(cut.segments)).record("bytes", number(cut.bytes));
                let took = self.clock.wall().monotonic().saturating_sub(begun);
                self.metrics.uploaded(cut.bytes, took.as_secs_f64());
                self.troubles.succeeded(part);
                shard.note_archived(archiver.manifest(), archiver.end());
                tracing::debug!(
                    shard = %shard.id, end = %archiver.end(), segments = cut.segments, bytes = cut.bytes,
                    "archived"
                );
                Ok(())
            }
            Err(error) => {
                self.metrics.upload_failed();
                self.troubles.failed(part, error.to_string());
                let reopened = self.reopen(opened, shard, archiver, &error).await;
                if error.is_retryable() {
                    Err(Failure::Transient)
                } else {
                    reopened.and(Err(Failure::Permanent))
                }
            }
        }
    }

    /// The archiver of a shard that this node leads, from where the leader before it stopped; `None` where another one leads.
    pub(super) async fn led_archiver<'a>(
        &self,
        opened: &Opened,
        shard: &Shard,
        held: &'a mut Held,
    ) -> Result<Option<&'a mut ShardArchiver>, Failure> {
        if !shard.has_others() {
            return Ok(held.archiver.as_mut());
        }
        if !shard.is_leader() {
            held.archiver = None;
            return Ok(None);
        }
        let term = shard.term();
        if held.archiver.is_none() || held.term != term {
            let open = async {
                let log = opened.view.log(shard.id).await?;
                log.refresh().await?;
                self.open_shard(shard, None, &opened.view, &opened.history, &opened.recipe).await
            };
            let archiver = match open.await {
                Ok(archiver) => archiver,
                // Who leads by now archives it.
                Err(_) if !shard.has_all().await => return Ok(None),
                Err(error) => {
                    self.troubles.failed(Part::Shard(shard.id), error.to_string());
                    return Err(Failure::Transient);
                }
            };
            opened.reached(shard, archiver.boundary());
            // The leader before may have died between its last manifest and saying so.
            shard.note_archived(archiver.manifest(), archiver.end());
            *held = Held { archiver: Some(archiver), term };
        }
        Ok(held.archiver.as_mut())
    }

    /// After another writer's manifest won, or a commit whose outcome is unknown: only the store knows where the history ends, and
    /// the archiver begins again from there.
    async fn reopen(
        &self,
        opened: &Opened,
        shard: &Shard,
        archiver: &mut ShardArchiver,
        why: &duramen_tiering::Error,
    ) -> Result<(), Failure> {
        match archiver.reload(&self.wal, &opened.view, &opened.history).await {
            Ok(()) => {
                opened.reached(shard, archiver.boundary());
                shard.note_archived(archiver.manifest(), archiver.end());
                Ok(())
            }
            Err(duramen_tiering::Error::Rival { .. }) if !shard.has_all().await => Err(Failure::Transient),
            Err(error @ duramen_tiering::Error::Rival { .. }) => {
                self.troubles.failed(Part::Shard(shard.id), error.to_string());
                // Nothing of this node's history belongs into the archive any more, of no shard.
                self.rival.0.store(true, Ordering::Release);
                Err(Failure::Permanent)
            }
            Err(error) => {
                // What was wrong first may be the cause of both.
                self.troubles.failed(Part::Shard(shard.id), format!("{why}; and beginning again: {error}"));
                Err(if error.is_retryable() { Failure::Transient } else { Failure::Permanent })
            }
        }
    }

    /// Makes what is to be archived durable here first: with `fsync = "interval"` a crash could take it back, and then the
    /// archive would hold a history that this node's log does not continue. False where the log has failed.
    async fn sync(&self, shard: ShardId, through: Index) -> bool {
        if self.wal.log_state(shard).flushed >= through {
            return true;
        }
        let wal = self.wal.clone();
        matches!(self.settings.blocking.run(move || wal.sync()).await, Ok(Ok(())))
    }
}
