//! Reads a base, and finds the objects that it has replaced if one of its own is missing or corrupt.
//!
//! A bucket replica can receive a horizon before the objects that it names. The replaced objects stay for a week, and hold the same
//! entries.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use duramen_types::{DecodeError, Hash, SegmentId};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::format::{Checkpoint, MAX_CHECKPOINT_BYTES};
use super::log::ManifestLog;
use super::row::SegmentRow;
use super::rows::Rows;
use super::state::LogState;
use super::table::Table;
use crate::{BaseRef, Error, Floor, Present, Result, Rewritten, ViewRow};

/// The base that preceded a rewrite, or `None` if the manifests did.
type Predecessor = Option<Arc<Base>>;

/// A base. Its object is loaded on first use, so a writer doesn't depend on it.
#[derive(Debug)]
pub(super) struct Base {
    pub reference: BaseRef,
    /// See [`Merging::swept`](crate::Merging::swept).
    pub swept: u64,
    falls_back: bool,
    state: OnceCell<LogState>,
    /// Once set, all lookups use the predecessor, so that a cursor never mixes the rows of both.
    damage: OnceLock<Error>,
    predecessor: OnceCell<Predecessor>,
    segments: Mutex<BTreeMap<SegmentId, Arc<SegmentCheck>>>,
}

/// The lookups for a recent or suspect rewritten segment, which concurrent readers share.
#[derive(Debug, Default)]
struct SegmentCheck {
    is_present: OnceCell<bool>,
    /// `None` if the replaced objects are no help.
    stand_in: OnceCell<Option<Predecessor>>,
}

impl Base {
    pub(super) fn new(reference: &BaseRef, swept: u64, falls_back: bool) -> Arc<Self> {
        Arc::new(Self {
            reference: reference.clone(),
            swept,
            falls_back,
            state: OnceCell::new(),
            damage: OnceLock::new(),
            predecessor: OnceCell::new(),
            segments: Mutex::default(),
        })
    }

    /// Returns a copy of this base without its choices of stand-ins, or `None` if it has made none.
    pub(super) fn without_stand_ins(&self) -> Option<Arc<Self>> {
        let has_any =
            self.segments.lock().values().any(|check| matches!(check.stand_in.get(), Some(Some(_))));
        has_any.then(|| Self::new(&self.reference, self.swept, self.falls_back))
    }

    pub(super) async fn table<'a>(&'a self, log: &'a ManifestLog) -> Result<Table<'a>> {
        if let Some(damage) = self.damage.get() {
            return Err(damage.clone());
        }
        let state = self.state.get_or_try_init(|| Box::pin(self.load(log))).await?;
        Ok(Table { log, state, after: None })
    }

    async fn load(&self, log: &ManifestLog) -> Result<LogState> {
        let store = log.store();
        let key = self.reference.key(log.branch(), log.shard());
        let corrupt = |reason: String| store.unreadable(&key, DecodeError::invalid("base", reason));
        let bytes = store.get(&key, MAX_CHECKPOINT_BYTES).await?;
        if Hash::from_bytes(blake3::hash(&bytes).into()) != self.reference.hash {
            return Err(corrupt("its hash doesn't match the retention horizon".to_owned()));
        }
        let checkpoint = Checkpoint::decode(&bytes).map_err(|error| store.unreadable(&key, error))?;
        let state = LogState::from_checkpoint(log.start(), checkpoint).map_err(corrupt)?;
        if (state.tip, state.next) != (self.reference.tip, self.reference.manifest.next()) {
            return Err(corrupt("its end doesn't match the retention horizon".to_owned()));
        }
        Ok(state)
    }

    /// Returns the rows in which to repeat a lookup that has failed with `error`.
    pub(super) async fn fall_back(&self, rows: &Rows, error: Error) -> Result<Rows> {
        let horizon = self.reference.horizon();
        if !error.is_damage() || !self.falls_back {
            return Err(error);
        }
        if horizon <= self.swept {
            let reason = format!(
                "its base is unreadable ({error}); put the object back, or run `duramen-archiver rebuild`"
            );
            return Err(rows.log().gap(reason));
        }
        let predecessor = self.predecessor.get_or_try_init(|| self.before(rows.log(), horizon)).await?;
        if self.damage.set(error.clone()).is_ok() {
            tracing::warn!(%error, "a base is unreadable; reading the objects that it replaced");
        }
        Ok(rows.with_base(predecessor.clone()))
    }

    /// Whether the store lacks an object that was written for this base, while the objects that it has replaced can't have been swept.
    pub(super) async fn is_yet_to_arrive(&self, log: &ManifestLog) -> Result<bool> {
        if !self.falls_back || self.reference.horizon() <= self.swept {
            return Ok(false);
        }
        match self.check_recent_objects(log).await {
            Err(error) if error.is_missing() => Ok(true),
            Err(error) if !error.is_damage() => Err(error),
            _ => Ok(false),
        }
    }

    async fn check_recent_objects(&self, log: &ManifestLog) -> Result<()> {
        let state = self.load(log).await?;
        let table = Table { log, state: &state, after: None };
        let mut position = self.reference.first;
        while let Some(row) = table.row_from(position, None).await? {
            if Rewritten::of(row.id).is_some_and(|rewritten| rewritten.horizon > self.swept) {
                log.store().size(&row.key(log.branch(), log.shard())).await?;
            }
            position = row.end;
        }
        Ok(())
    }

    /// The base of the newest horizon before `horizon`.
    pub(super) async fn before(&self, log: &ManifestLog, horizon: u64) -> Result<Predecessor> {
        let floor = Floor::readable_up_to(log.store(), horizon.saturating_sub(1)).await?;
        let reference = floor.as_ref().and_then(|floor| floor.base(log.branch(), log.shard()));
        // The second condition ends the recursion, even if the horizons were lost and numbered again.
        let reference = reference.filter(|reference| reference.horizon() < self.reference.horizon());
        Ok(reference.map(|reference| Self::new(reference, self.swept, self.falls_back)))
    }

    /// Returns the rows to read in place of `row`, if its segment is unusable and its inputs still exist.
    pub(super) async fn stand_in(&self, rows: &Rows, row: &SegmentRow) -> Result<Option<Rows>> {
        if !self.falls_back {
            return Ok(None);
        }
        let Some(rewritten) = Rewritten::of(row.id) else { return Ok(None) };
        let log = rows.log();
        let is_suspect = log.store().is_suspect(row.id);
        if !is_suspect && rewritten.horizon <= self.swept {
            return Ok(None);
        }
        let key = row.key(log.branch(), log.shard());
        let check = Arc::clone(self.segments.lock().entry(row.id).or_default());
        let probe = || async {
            match log.store().size(&key).await {
                Err(error) if error.is_missing() => Ok(false),
                size => size.map(|size| size == row.bytes),
            }
        };
        if !is_suspect && *check.is_present.get_or_try_init(probe).await? {
            return Ok(None);
        }
        let find = || async {
            let predecessor = self.before(log, rewritten.horizon).await?;
            // Some of the inputs are better than nothing, but not better than a segment with one corrupt block.
            match count_inputs(&rows.with_base(predecessor.clone()), row).await {
                Ok((found @ 1.., all)) if found == all || !probe().await? => {
                    tracing::warn!(%key, "a rewritten segment is missing, is corrupt or lacks expired records; reading its inputs");
                    Ok(Some(predecessor))
                }
                Err(error) if !error.is_damage() => Err(error),
                _ => Ok(None),
            }
        };
        Ok(check.stand_in.get_or_try_init(find).await?.clone().map(|base| rows.with_base(base)))
    }
}

/// How many of the inputs of `row` exist, and how many it has. Both are zero unless they cover exactly its entries.
async fn count_inputs(earlier: &Rows, row: &SegmentRow) -> Result<(u64, u64)> {
    let mut present = Present::new(earlier.log().store());
    let mut position = row.first;
    let mut found = 0;
    let mut all = 0;
    while position < row.end
        && let Some(input) = earlier.containing(position).await?.filter(|input| input.first == position)
    {
        position = input.end;
        let bytes = input.bytes;
        found += u64::from(present.size_of(&ViewRow::whole(earlier.log(), input)).await? == Some(bytes));
        all += 1;
    }
    Ok(if position == row.end { (found, all) } else { (0, 0) })
}
