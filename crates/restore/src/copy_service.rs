//! Keeps a second archive seconds behind its source. `docs/internals/second-archive.md` states the rules.
//!
//! Only the log is copied, and the source is not trusted after the initial transfer. The service deletes nothing, and stores every object
//! after those that it refers to. So it can be killed at any point, and two services may overlap.
//!
//! | Module | Job |
//! | --- | --- |
//! | `seed` | the initial transfer, and its verification |
//! | `passes` | the quick and the full pass over all branches, and the stored state |
//! | `admission` | adding a branch of the source |
//! | `branch`, `closed` | one branch, and its closed timestamps |
//! | `shard`, `segment`, `rebuild` | one shard's entries |
//! | `limit` | how far the copy's retention horizon may move |
//! | `fault`, `status` | what went wrong, and what monitoring sees |

mod admission;
mod branch;
mod closed;
mod context;
mod fault;
mod limit;
mod passes;
mod rebuild;
mod seed;
mod segment;
mod shard;
mod status;

use std::sync::Arc;
use std::time::Duration;

use duramen_archive::copy::{CopyError, Progress};
use duramen_archive::second_archive::{CopyPhase, CopyState, StateLog, is_detached};
use duramen_archive::{Identity, Store};
use duramen_types::BranchName;
use futures::future::BoxFuture;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use self::context::Context;
use self::passes::{Admissions, Passes, QuickPass};
pub use self::status::{CopyMonitor, CopyStatus};
use crate::Error;

pub const QUICK_PASS_INTERVAL: Duration = Duration::from_secs(2);
pub const FULL_PASS_INTERVAL: Duration = Duration::from_secs(60);
/// How often [`CopyService::catch_up`] starts again because another service has written first.
const MAX_RACES: u32 = 20;

#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    #[error(
        "the copy is detached, so it no longer follows its source; to start a new one, choose an empty prefix"
    )]
    Detached,
    #[error(
        "the initial transfer of branch {branch} is corrupt, so the copy is not usable: {key}: {problem}. Run `duramen-restore verify \
         --full` on the source, and repair it. Then delete the destination's prefix, or choose an empty one"
    )]
    CorruptSeed { branch: BranchName, key: String, problem: String },
    #[error(
        "branch {branch} needs {key}, which is missing or corrupt in the source. Run `duramen-restore verify --full` there, and repair \
         it. Then run this command again, which resumes the initial transfer"
    )]
    IncompleteSeed { branch: BranchName, key: String },
    #[error(
        "the copy has lost pending.json or its state under _copy/, so it can't be restored; bring back their older versions"
    )]
    StateLost,
    #[error("cannot read the source: {0}")]
    Source(Error),
    #[error(transparent)]
    Seed(#[from] CopyError),
    #[error(transparent)]
    Copy(Error),
}

impl From<duramen_archive::Error> for ServiceError {
    fn from(error: duramen_archive::Error) -> Self {
        Self::Copy(error.into())
    }
}

impl ServiceError {
    /// The error of a store or a key, if that is the cause.
    pub fn store_error(&self) -> Option<&duramen_archive::Error> {
        match self {
            Self::Seed(CopyError::Archive(error)) => Some(error),
            Self::Source(error) | Self::Copy(error) => fault::store_error(error),
            _ => None,
        }
    }

    fn is_lost_race(&self) -> bool {
        matches!(self, Self::Copy(error) if fault::is_lost_race(error))
    }
}

pub struct CopyService {
    context: Arc<Context>,
    passes: Passes,
}

impl CopyService {
    /// Opens the copy, and first seeds it if necessary. Once it is seeded, this doesn't contact the source.
    pub fn open<'a>(
        source: &'a Store,
        copy: &'a Store,
        monitor: &'a CopyMonitor,
        observer: &'a (dyn Fn(Progress) + Sync),
    ) -> BoxFuture<'a, Result<Self, ServiceError>> {
        Box::pin(async move {
            loop {
                match CopyPhase::of(copy).await? {
                    CopyPhase::Attached(_) => break,
                    CopyPhase::Detached => return Err(ServiceError::Detached),
                    // Another attempt would take a finished copy for debris.
                    CopyPhase::Seeding if StateLog::is_lost(copy).await? => {
                        return Err(ServiceError::StateLost);
                    }
                    CopyPhase::NoCopy | CopyPhase::Seeding => {
                        seed::attempt(source, copy, monitor, observer).await?
                    }
                }
            }
            let context = Arc::new(Context::new(source, copy, Identity::open(copy).await?, monitor));
            let passes = Passes::new(Arc::clone(&context), StateLog::read(copy).await?)?;
            Ok(Self { context, passes })
        })
    }

    /// Copies everything that the source has now. The result says whether a branch has stalled.
    ///
    /// If the source is unreachable, this fails and stores no state, so that a mistyped command doesn't mislead the operator of a service.
    pub fn catch_up(&mut self) -> BoxFuture<'_, Result<CopyState, ServiceError>> {
        Box::pin(async move {
            let mut races = 0;
            loop {
                let passed = async {
                    self.passes.full(Admissions::All).await?;
                    Ok(self.passes.save().await?)
                };
                match until_detached(&self.context.copy, passed).await {
                    Err(error) if error.is_lost_race() && races < MAX_RACES => races += 1,
                    passed => return passed.map(|()| self.passes.state().clone()),
                }
            }
        })
    }

    /// Follows the source, and outlasts every error. Returns once the copy is detached.
    pub fn follow(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let copy = self.context.copy.clone();
            let mut ticks = interval(QUICK_PASS_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut schedule = Schedule {
                next_full: Instant::now(),
                next_early_admission: Instant::now(),
                has_failed: false,
            };
            loop {
                ticks.tick().await;
                let error = until_detached(&copy, self.pass(&mut schedule)).await.err();
                schedule.has_failed = error.is_some();
                match error {
                    Some(ServiceError::Detached) => return,
                    Some(error) if error.is_lost_race() => {}
                    // The state has this error.
                    None | Some(ServiceError::Source(_)) => self.context.monitor.set_error(None),
                    Some(error) => self.context.monitor.set_error(Some(error.to_string())),
                }
            }
        })
    }

    /// Runs a quick pass, or a full one if that is due, anything has failed, or the source has a new branch.
    async fn pass(&mut self, schedule: &mut Schedule) -> Result<(), ServiceError> {
        let now = Instant::now();
        let admissions = if schedule.next_full <= now {
            schedule.next_full = now + FULL_PASS_INTERVAL;
            Admissions::One
        } else if schedule.has_failed {
            Admissions::None
        } else {
            match self.passes.quick().await {
                QuickPass::Passed => return Ok(()),
                QuickPass::NewBranch if schedule.next_early_admission <= now => {
                    schedule.next_early_admission = now + FULL_PASS_INTERVAL;
                    Admissions::One
                }
                QuickPass::NewBranch | QuickPass::Failed => Admissions::None,
            }
        };
        let passed = self.passes.full(admissions).await;
        if matches!(passed, Ok(()) | Err(ServiceError::Source(_))) {
            self.passes.save().await?;
        }
        passed
    }
}

struct Schedule {
    next_full: Instant,
    /// A source that provokes full passes gets only one further branch copied per interval.
    next_early_admission: Instant,
    has_failed: bool,
}

/// Runs a pass, but abandons it if it takes long and the copy is detached meanwhile.
async fn until_detached(
    copy: &Store,
    pass: impl Future<Output = Result<(), ServiceError>>,
) -> Result<(), ServiceError> {
    let detached = async {
        loop {
            sleep(QUICK_PASS_INTERVAL).await;
            if matches!(is_detached(copy).await, Ok(true)) {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        passed = pass => passed,
        () = detached => Err(ServiceError::Detached),
    }
}

impl std::fmt::Debug for CopyService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CopyService").field(&self.context.source).field(&self.context.copy).finish()
    }
}
