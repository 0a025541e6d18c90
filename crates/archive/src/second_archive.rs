//! What an archive stores about being a second archive, or about having one (`docs/internals/second-archive.md`).
//!
//! A *copy* is an archive that the copy service keeps up to date with its *source*. It has `pending.json` and no `archive.json` while it is
//! *attached*. Only the service writes the copied branches during that time.

mod report;
mod state;
mod state_log;

use duramen_failpoint::Rule;
use duramen_types::BranchName;

pub use self::report::{ReportName, SecondArchiveReport};
pub use self::state::{
    BranchState, CopyState, Limit, LimitCause, SourceError, SourceState, Stall, StallCode,
};
pub(crate) use self::state_log::Record;
pub use self::state_log::StateLog;
use crate::descriptor::{Descriptor, Purpose};
use crate::{AccessProblem, Branch, ObjectKey, Result, Store};

/// What a location is to the copy service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyPhase {
    /// The location is empty, or holds anything other than a copy.
    NoCopy,
    /// The initial transfer has not finished, so nothing can be restored.
    Seeding,
    Attached(CopyState),
    /// The copy has become an ordinary archive.
    Detached,
}

impl CopyPhase {
    /// Reads the phase, and checks the store's key if there is a copy.
    pub async fn of(store: &Store) -> Result<Self> {
        let Some((descriptor, Purpose::Follow)) = Descriptor::read_pending_with_purpose(store).await? else {
            return Ok(Self::NoCopy);
        };
        store.keyring().unlock(store, descriptor).await?;
        if is_detached(store).await? {
            return Ok(Self::Detached);
        }
        Ok(StateLog::read(store).await?.state.map_or(Self::Seeding, Self::Attached))
    }
}

/// Whether the location has the `pending.json` of a second archive, in any phase. Costs one request.
pub async fn is_copy(store: &Store) -> Result<bool> {
    Ok(matches!(Descriptor::read_pending_with_purpose(store).await?, Some((_, Purpose::Follow))))
}

/// Whether the location has `archive.json`. Costs one request.
pub async fn is_detached(store: &Store) -> Result<bool> {
    match store.size(&ObjectKey::Archive).await {
        Err(error) if error.is_missing() => Ok(false),
        found => found.map(|_| true),
    }
}

/// Returns the state of an attached copy, and `None` for any other location. That costs one request in an ordinary archive.
pub async fn attached(store: &Store) -> Result<Option<CopyState>> {
    if is_detached(store).await? {
        return Ok(None);
    }
    Ok(match Box::pin(CopyPhase::of(store)).await? {
        CopyPhase::Attached(state) => Some(state),
        _ => None,
    })
}

/// Fails with [`AccessProblem::CopyAttached`] if only the copy service may write `branch`.
pub async fn check_may_write(store: &Store, branch: &BranchName) -> Result<()> {
    if !Rule::CopyAttached.applies() {
        return Ok(());
    }
    let Some(state) = attached(store).await? else { return Ok(()) };
    // A new root would take a name from the source.
    if Branch::open_if_present(store, branch).await?.is_some_and(|found| !state.has_copied(&found)) {
        return Ok(());
    }
    let reason = format!(
        "it is a copy of {}, and only the copy service writes its branch {branch}. To fail over, run `duramen-restore cluster --latest`. \
         If only the first bucket is lost, run `duramen-archiver copy --detach`",
        state.source.url
    );
    Err(AccessProblem::CopyAttached.error(store, reason))
}

/// Fails with [`AccessProblem::CopyAttached`] if the store is an attached copy. `advice` says what to do instead.
pub async fn check_not_attached(store: &Store, advice: &str) -> Result<()> {
    match attached(store).await? {
        Some(state) => {
            let reason = format!("it is a copy that still follows {}; {advice}", state.source.url);
            Err(AccessProblem::CopyAttached.error(store, reason))
        }
        None => Ok(()),
    }
}

/// Makes an attached copy an ordinary archive, which can't be undone. Does nothing to any other location, and never contacts the source.
pub async fn detach(store: &Store) -> Result<()> {
    if attached(store).await?.is_none() {
        return Ok(());
    }
    let descriptor = Descriptor::require(store).await?;
    store.create(&ObjectKey::Archive, descriptor.encode()).await?;
    duramen_failpoint::reached_named("copy.detached");
    Ok(())
}
