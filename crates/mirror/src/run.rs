//! The mirror's process. A *session* lasts while it holds the mirror's generation, and runs these jobs.
//!
//! | Job | Modules |
//! | --- | --- |
//! | It copies the records of the assigned partitions. | `copier`, `divergence`, `losses`, `positions` |
//! | It follows the source's topics. | `discovery`, `auto_accept`, `deletions`, `first_copy`, `uncopied`, `promoted`, `restores` |
//! | It reaches sync points. | `cycle`, `patience`, `cursors`, `trims`, `trim_queue`, `acls` |
//! | It sends heartbeats. | this one |
//!
//! `selection` is the dry run.

mod acls;
mod auto_accept;
mod copier;
mod cursors;
mod cycle;
mod deletions;
mod discovery;
mod divergence;
mod first_copy;
mod losses;
mod patience;
mod positions;
mod promoted;
mod restores;
mod selection;
mod trim_queue;
mod trims;
mod uncopied;

use std::cell::RefCell;
use std::pin::pin;
use std::time::Duration;

use duramen_client::{Client, ErrorCode};
use duramen_types::HybridTime;
use duramen_types::mirror::{MirrorStatus, Registration, StatusStep, Step};
use tokio::time::{sleep, timeout};

pub(crate) use self::cursors::{SourceGroups, group_label};
use self::cycle::Cycles;
use self::positions::Positions;
pub use self::selection::{Selection, check_token, select};
use crate::archived;
use crate::error::retry;
use crate::kafka::Kafka;
use crate::{Config, Error, Mirror, Result};

const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a running mirror reports.
#[derive(Debug, Clone)]
pub enum Event {
    /// `kind` is `started`, `waiting`, `topic`, `setting`, `pending`, `accepted`, `skipped`, `promoted` or `warning`.
    Notice { kind: &'static str, message: String },
    /// The bytes are those of this session.
    SyncPoint { time: HybridTime, partitions: usize, copied_bytes: u64 },
}

/// Runs the mirror until `stop` completes or the mirror is promoted. Once it has connected, it outlasts any outage on either side.
///
/// With `once`, it returns when the archive has its first sync point, and fails if anything needs an operator.
pub async fn run(
    client: &Client,
    config: &Config,
    once: bool,
    report: &dyn Fn(Event),
    stop: impl Future<Output = ()>,
) -> Result {
    let mirror = Mirror::new(client, config.name()?);
    let kafka = Kafka::connect(&config.kafka).await?;
    retry(async || kafka.require(&selection::APIS).await).await?;
    if mirror.find(None).await?.is_some_and(|status| status.stored.has_ended) {
        return Err(Error::rejected(
            format!("mirror {} is promoted", mirror.name),
            "remove this process, or run `duramenctl mirror resume`",
        ));
    }
    let stopped = || {
        if once {
            Err(Error::NotReady("the mirror was stopped before its sync point".to_owned()))
        } else {
            Ok(())
        }
    };
    let mut stop = pin!(stop);
    loop {
        let mut session = Session {
            config,
            kafka: &kafka,
            mirror: mirror.clone(),
            once,
            report,
            positions: Positions::default(),
            delay: RefCell::default(),
        };
        session.mirror.generation = tokio::select! {
            generation = session.acquire() => generation?,
            () = &mut stop => return stopped(),
        };
        if session.mirror.generation.is_none() {
            session.notice(
                "promoted",
                format!("mirror {} is promoted, so nothing is left to copy", mirror.name),
            );
            return stopped();
        }
        session.notice(
            "started",
            format!("mirror {} copies the Kafka cluster {}", mirror.name, kafka.cluster_id()),
        );
        session.delay.take();
        let result = tokio::select! {
            result = Box::pin(Cycles::new(&session).run()) => result.map(Some),
            never = Box::pin(copier::run(&session)) => match never {},
            () = session.hold() => continue,
            () = &mut stop => stopped().map(|()| None),
        };
        // If this fails, the next process waits for the lease to end.
        let _ = timeout(RELEASE_TIMEOUT, session.release(result.as_ref().err())).await;
        let Some(status) = result? else { return Ok(()) };
        // A pending change fails the run, but the other topics should reach the archive all the same.
        let warning = tokio::select! {
            archived = archived::wait(&mirror, status.sync_point.unwrap_or_default()) => archived?,
            () = &mut stop => return stopped(),
        };
        if let Some(warning) = warning {
            session.notice("warning", warning.to_owned());
        }
        return check_needs_no_operator(&status);
    }
}

/// Stores why the mirror can't run, so that its status shows that and its alerts fire. It fails if another process has the mirror.
#[doc(hidden)]
pub async fn report_failure(client: &Client, config: &Config, error: &Error) -> Result {
    let mut mirror = Mirror::new(client, config.name()?);
    let delay = format!("{:.1000}", format!("{error}; {}", error.code_and_advice().1));
    let registration = match mirror.find(None).await? {
        Some(status) if status.stored.delay == delay => return Ok(()),
        Some(status) => status.stored.registration,
        None => registration(config, ""),
    };
    mirror.generation = Some(mirror.change(Step::Status(StatusStep::Acquire(registration))).await?);
    mirror.note(StatusStep::Heartbeat { delay }).await?;
    mirror.note(StatusStep::Release).await
}

fn registration(config: &Config, cluster_id: &str) -> Registration {
    Registration {
        cluster_id: cluster_id.to_owned(),
        filters: config.digest_of_filters(),
        topics: config.topic_patterns().clone(),
        interval_ms: config.sync_interval.as_millis().try_into().unwrap_or(u32::MAX),
    }
}

fn check_needs_no_operator(status: &MirrorStatus) -> Result {
    let pending = status
        .pending
        .iter()
        .map(|((topic, _), change)| format!("topic {topic} has a pending change: {}", change.detail));
    let skipped = status.skipped.iter().map(|(what, reason)| format!("{what} is skipped: {reason}"));
    pending
        .chain(skipped)
        .next()
        .map_or(Ok(()), |what| Err(Error::rejected(what, "see `duramenctl mirror status`")))
}

struct Session<'a> {
    config: &'a Config,
    kafka: &'a Kafka,
    mirror: Mirror,
    once: bool,
    report: &'a dyn Fn(Event),
    positions: Positions,
    /// What the next sync point is waiting for.
    delay: RefCell<String>,
}

impl Session<'_> {
    fn notice(&self, kind: &'static str, message: String) {
        (self.report)(Event::Notice { kind, message });
    }

    fn set_delay(&self, reason: &str) {
        let reason = format!("{reason:.1000}");
        if self.delay.replace(reason.clone()) != reason {
            self.notice("waiting", reason);
        }
    }

    /// The pause between two attempts at anything.
    fn retry_delay(&self) -> Duration {
        (self.config.sync_interval / 10).max(Duration::from_millis(100))
    }

    /// Waits until this process has the mirror, and returns its generation. It is `None` if the mirror is promoted.
    async fn acquire(&self) -> Result<Option<HybridTime>> {
        if self.once {
            return retry(async || self.try_acquire().await).await;
        }
        loop {
            match self.try_acquire().await {
                Err(error) if error.is_transient() => self.set_delay(&error.to_string()),
                result => return result,
            }
            sleep(self.retry_delay()).await;
        }
    }

    async fn try_acquire(&self) -> Result<Option<HybridTime>> {
        if let Some(status) = self.mirror.find(None).await? {
            if self.config.kafka.cluster_id.is_none() {
                status.check_cluster(self.kafka.cluster_id())?;
            }
            if status.stored.has_ended {
                return Ok(None);
            } else if status.is_paused {
                let what = "the mirror is paused, because Duramen was restored";
                let advice = "when Kafka is right again, run `duramenctl mirror resume`";
                return Err(if self.once {
                    Error::rejected(what, advice)
                } else {
                    Error::NotReady(format!("{what}; {advice}"))
                });
            } else if status.is_running() {
                return Err(Error::NotReady(
                    "another process holds the mirror, or has died moments ago; `duramenctl mirror status` shows its progress".to_owned(),
                ));
            }
        }
        let registration = registration(self.config, self.kafka.cluster_id());
        self.mirror.change(Step::Status(StatusStep::Acquire(registration))).await.map(Some)
    }

    /// Sends heartbeats, and returns when the generation is no longer valid.
    async fn hold(&self) {
        loop {
            sleep(self.config.sync_interval).await;
            let delay = self.delay.borrow().clone();
            if self
                .mirror
                .note(StatusStep::Heartbeat { delay })
                .await
                .is_err_and(|error| error.has_code(ErrorCode::Fenced))
            {
                return;
            }
        }
    }

    async fn release(&self, error: Option<&Error>) -> Result {
        let delay = error.map(|error| format!("{:.1000}", error.to_string())).unwrap_or_default();
        self.mirror.note(StatusStep::Heartbeat { delay }).await?;
        self.mirror.note(StatusStep::Release).await
    }
}
