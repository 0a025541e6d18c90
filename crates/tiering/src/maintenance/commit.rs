//! The horizons that a run writes after expiry's. Each repeats its time and age, and takes the next number.

use std::time::Duration;

use duramen_archive::{Floor, Merging, RunSummary, Store, Usage};
use duramen_failpoint::{Rule, reached_named};
use uuid::Uuid;

use super::Result;

/// A long run commits this often, so that a kill loses little work.
const COMMIT_INTERVAL: Duration = Duration::from_secs(3600);

pub(super) struct Commits<'a> {
    store: &'a Store,
    /// The last horizon that this run wrote.
    last: Floor,
    /// The monotonic time of that.
    since: Duration,
    pending: Merging,
    /// The number of the newest horizon that is old enough for a sweep, or 0.
    sweepable: u64,
    /// False in a dry run.
    pub writes: bool,
}

impl<'a> Commits<'a> {
    pub(super) fn new(store: &'a Store, last: Floor, week_old: Option<&Floor>, writes: bool) -> Self {
        let mut pending = last.merging.clone().unwrap_or_default();
        pending.passed = week_old.map(|old| old.written.min(old.writers.latest)).unwrap_or_default();
        Self {
            store,
            last,
            since: store.clock().monotonic(),
            pending,
            sweepable: week_old.map_or(0, |floor| floor.number),
            writes,
        }
    }

    /// Lets the sweep go by this horizon, although it is not a week old.
    pub(super) fn hurry_sweep(&mut self, number: u64) {
        self.sweepable = self.sweepable.max(number);
    }

    pub(super) const fn last(&self) -> &Floor {
        &self.last
    }

    /// The content of the next commit.
    pub(super) const fn pending(&mut self) -> &mut Merging {
        &mut self.pending
    }

    pub(super) const fn next_number(&self) -> u64 {
        self.last.number + 1
    }

    pub(super) fn is_due(&self) -> bool {
        self.store.clock().monotonic().saturating_sub(self.since) >= COMMIT_INTERVAL
    }

    /// The horizon by which to sweep: the week-old one, or that of a hold if it is older. Zero means none.
    pub(super) fn sweep_number(&self) -> u64 {
        let mut number = self.sweepable;
        if Rule::SweepHolds.applies() {
            number = self.last.holds.values().copied().fold(number, u64::min);
        }
        number
    }

    /// The holds whose horizons are older than a week.
    pub(super) fn delaying_holds(&self) -> Vec<Uuid> {
        self.last.holds.iter().filter(|(_, number)| **number < self.sweepable).map(|(id, _)| *id).collect()
    }

    /// Fails with `Overtaken` if another run or command has written a horizon, which may retain batches that this run has dropped.
    pub(super) async fn commit(&mut self) -> Result<()> {
        if !self.writes {
            return Ok(());
        }

        let mut next = self.last.successor(self.store).await?;
        // The sweep goes by the holds that the commit records.
        self.last.holds.clone_from(&next.holds);
        self.pending.swept = self.pending.swept.max(self.sweep_number());
        if let Some(erasure) = self.pending.erasure.as_mut()
            && self.last.is_hurried()
        {
            erasure.hurried = next.number;
        }
        next.merging = Some(self.pending.clone());
        reached_named("merge.committing");
        next.write(self.store).await?;
        reached_named("merge.committed");
        self.last = next;
        self.since = self.store.clock().monotonic();
        Ok(())
    }

    /// Records that the run has finished without a problem.
    pub(super) async fn complete(&mut self, stored: Usage, freed: Usage) -> Result<()> {
        let mut run = RunSummary::default();
        run.finished = self.store.clock().now();
        run.stored = stored;
        run.freed = freed;
        self.pending.last_run = Some(run);
        self.commit().await
    }
}
