//! The further rules for the horizon of a second archive while it follows its source (`docs/internals/second-archive.md`).

use std::fmt;

use duramen_archive::second_archive::{self, CopyState, StateLog};
use duramen_archive::{Branch, Floor, Store};
use duramen_failpoint::Rule;
use duramen_text::when;
use duramen_types::HybridTime;
use serde::Serialize;

use super::{DAY, DELETION_DELAY, Error, Result};

pub(crate) struct AttachedCopy(CopyState);

/// The limit keeps the horizon more than a week behind the retention window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HeldBack {
    pub limit: HybridTime,
    pub cause: String,
}

impl fmt::Display for HeldBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.limit {
            HybridTime::ZERO => write!(f, "nothing expires in this copy, because {}", self.cause),
            limit => write!(
                f,
                "this copy's retention horizon can't pass {}, because {}",
                when::format(limit),
                self.cause
            ),
        }
    }
}

/// How far each copied branch had arrived a retention window ago.
pub(super) struct Arrivals<'a> {
    now: &'a CopyState,
    /// `None` if that state is unreadable.
    then: Option<CopyState>,
    erased_before: HybridTime,
}

impl AttachedCopy {
    /// Returns `None` for an ordinary archive.
    pub(crate) async fn read(store: &Store) -> Result<Option<Self>> {
        Ok(second_archive::attached(store).await?.map(Self))
    }

    /// The limit, if it is before `time`.
    pub(crate) fn holds_back(&self, time: HybridTime, now: HybridTime) -> Option<HeldBack> {
        let limit = self.0.limit.time;
        (limit < time && Rule::CopyLimit.applies())
            .then(|| HeldBack { limit, cause: self.0.limit_cause(now) })
    }

    /// Whether the limit keeps `floor` so far behind its window that an operator has to know.
    pub(super) fn long_delay(&self, floor: &Floor) -> Option<HeldBack> {
        if !floor.has_window() {
            return None;
        }
        self.holds_back(
            floor.written.before(floor.window()).before(DAY).before(DELETION_DELAY),
            floor.written,
        )
    }

    /// Keeps a new horizon from passing the limit. Fails if an operator has asked for that, with `requested` or with an erasure.
    pub(super) fn apply_limit(
        &self,
        floor: &mut Floor,
        last: Option<&Floor>,
        requested: Option<HybridTime>,
    ) -> Result<()> {
        let reached = last.map_or(HybridTime::ZERO, |last| last.time);
        let asked = floor.erasure().before.max(requested.unwrap_or_default());
        if asked > reached
            && let Some(held) = self.holds_back(asked, floor.written)
        {
            return Err(Error::Usage(format!(
                "{held}. Move the source's horizon or erase there first, and let the copy service run for a minute"
            )));
        }
        if let Some(held) = self.holds_back(floor.time, floor.written) {
            floor.time = held.limit.max(reached);
        }
        Ok(())
    }

    pub(super) async fn arrivals(&self, store: &Store, floor: &Floor) -> Result<Arrivals<'_>> {
        // The horizon's own time bounds the effect of a clock that is ahead.
        let window_begins = floor.written.before(floor.window()).min(floor.time.after(DAY));
        let then = StateLog::state_at(store, window_begins).await?;
        Ok(Arrivals { now: &self.0, then, erased_before: floor.erasure().before })
    }
}

impl Arrivals<'_> {
    /// The time from which `branch` is retained, if other archives would retain it from `time`.
    ///
    /// The source chooses the times of its entries. On an idle branch, it could date a deletion a window ago, which would take effect at once.
    pub(super) fn retain_from(&self, branch: &Branch, time: HybridTime) -> HybridTime {
        if !self.now.has_copied(branch) || !Rule::CopyArrival.applies() {
            return time;
        }
        let arrived = match &self.then {
            Some(then) if then.has_copied(branch) => then.branches[&branch.name].recovery_point,
            Some(_) => branch.cut.as_ref().map_or(HybridTime::ZERO, |cut| cut.time),
            None => HybridTime::ZERO,
        };
        time.min(arrived).max(self.erased_before)
    }
}
