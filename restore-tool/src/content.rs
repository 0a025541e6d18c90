//! What a history holds for those who use it: streams and records, not shards and entries.

use std::sync::Arc;

use duramen_archive::{BranchView, EntryRow, Expired, ShardView, ViewRow};
use duramen_state::ShardState;
use duramen_types::{HybridTime, Index};
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;

use crate::object::{StoreSource, open_segment};
use crate::{Plan, Result, plan};

/// How many shards are looked at together.
const SHARDS_AT_ONCE: usize = 8;
/// How many segments after a snapshot a listing goes through, for each shard: a busy node has hundreds.
const MOST_REPLAYED: usize = 32;
/// How many segments are counted through.
const MOST_COUNTED: u64 = 10_000;

/// What the streams of a history hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Content {
    pub streams: u64,
    /// Without those that were trimmed.
    pub records: u64,
    /// Of all that was ever appended to these streams.
    pub bytes: u64,
    /// The instant that this is of, where it isn't that of the history's end.
    pub as_of: Option<HybridTime>,
}

impl Content {
    fn of(state: &ShardState) -> Self {
        state.streams().fold(Self::default(), |sum, (_, stream)| Self {
            streams: sum.streams.saturating_add(1),
            records: sum.records.saturating_add(stream.next.since(stream.trimmed)),
            bytes: sum.bytes.saturating_add(stream.appended_bytes),
            as_of: None,
        })
    }

    fn plus(self, other: Self) -> Self {
        Self {
            streams: self.streams.saturating_add(other.streams),
            records: self.records.saturating_add(other.records),
            bytes: self.bytes.saturating_add(other.bytes),
            as_of: self.as_of.into_iter().chain(other.as_of).min(),
        }
    }
}

/// What a restore by `plan` gives; `view` is of the plan's branch. Costs one or two requests for each segment since the last
/// snapshots, as a node's first start there does.
pub async fn content(view: &BranchView, plan: &Plan) -> Result<Content> {
    let shards = stream::iter(&plan.shards).map(async |planned| {
        let rows = view.readable(planned.shard).await?;
        Ok(Content::of(&plan::history(view).state_at(&rows, planned.cut.end).await?))
    });
    shards.buffered(SHARDS_AT_ONCE).try_fold(Content::default(), async |sum, next| Ok(sum.plus(next))).await
}

/// What a branch holds at its end; where many segments were written since its snapshots, what it held then.
pub(crate) async fn at_end(view: &BranchView) -> Result<Content> {
    let shards = stream::iter(view.shard_ids()).map(async |shard| {
        let rows = view.readable(shard).await?;
        let (history, end) = (plan::history(view), rows.tip().end);
        let mut state = history.nearest_state(&rows, end).await?;
        if state.end() > Index::ZERO && is_long(&rows, state.end()).await? {
            return Ok(Content { as_of: Some(state.time()), ..Content::of(&state) });
        }
        history.advance(&rows, &mut state, end).await?;
        Ok(Content::of(&state))
    });
    shards.buffered(SHARDS_AT_ONCE).try_fold(Content::default(), async |sum, next| Ok(sum.plus(next))).await
}

async fn is_long(rows: &ShardView, from: Index) -> Result<bool> {
    let mut cursor = rows.cursor(from, None);
    for _ in 0..MOST_REPLAYED {
        if cursor.next().await?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// What users did in a part of a history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Later {
    pub records: u64,
    /// User entries without records: a cursor that was committed, a stream that was deleted.
    pub changes: u64,
    /// Whether there may be more: after many segments the count ends.
    pub or_more: bool,
}

/// What is archived of the plan's branch behind the plan's cut; `view` is of that branch.
pub async fn left_out(view: &BranchView, plan: &Plan) -> Result<Later> {
    let ends: Vec<_> = plan.shards.iter().map(|planned| planned.cut.end).collect();
    later(view, &ends).await
}

/// What a view has from these indexes on, one for each shard.
pub(crate) async fn later(view: &BranchView, from: &[Index]) -> Result<Later> {
    let (mut later, mut segments) = (Later::default(), 0_u64);
    for (shard, from) in view.shard_ids().zip(from) {
        let mut cursor = view.shard(shard).await?.cursor(*from, None);
        while let Some(row) = cursor.next().await? {
            let wanted = row.visible.start.max(*from)..row.visible.end;
            let is_whole = wanted == (row.row.first..row.row.end);
            if is_whole && row.row.records > 0 {
                later.records = later.records.saturating_add(row.row.records);
            } else if row.row.has_user_entries {
                each_entry(view, &row, |entry| {
                    if wanted.contains(&entry.id.index) && entry.head.body.is_user() {
                        later.take(entry);
                    }
                })
                .await?;
            }
            segments = segments.saturating_add(1);
            if segments >= MOST_COUNTED {
                later.or_more = true;
                return Ok(later);
            }
        }
    }
    Ok(later)
}

impl Later {
    fn take(&mut self, entry: &EntryRow) {
        let batches = entry.head.body.batches().iter().zip(&entry.batches);
        let appended = batches.filter(|(header, found)| found.fate.place(header.stream).is_some());
        let records = appended.fold(0_u64, |sum, (header, _)| sum.saturating_add(u64::from(header.records)));
        self.records = self.records.saturating_add(records);
        self.changes = self.changes.saturating_add(u64::from(records == 0));
    }
}

/// Reads the entry table of a segment; one that has expired has none.
pub(crate) async fn each_entry(
    view: &BranchView,
    row: &ViewRow,
    mut each: impl FnMut(&EntryRow),
) -> Result<()> {
    let source = Arc::new(StoreSource::new(view.store(), row.key()));
    let reader = match open_segment(source, view.identity().archive, row).await {
        Err(error) if error.is_damage() && Expired::has(view.store(), &row.key()).await? => return Ok(()),
        opened => opened?,
    };
    for number in 0..reader.index().entry_pages() {
        reader.entry_page(number).await?.iter().for_each(&mut each);
    }
    Ok(())
}
