//! Checks the claims of closed-timestamp objects against the archived entries.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_archive::{BranchView, Closed, ClosedShard, ObjectKey, SegmentError, ShardView, ViewRow};
use duramen_text::when;
use duramen_types::{EntryId, HybridTime, Index, NodeId, ShardId};

use super::VerifyContext;
use crate::Result;

/// How far a closed timestamp in the future may be ahead of the last archived entry, to allow for clock skew.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(600);

pub(super) struct ClosedClaims {
    shards: BTreeMap<ShardId, ShardView>,
    /// For each shard, the newest claim that the archived history reaches. Readers rely on these claims.
    newest: BTreeMap<ShardId, (ClosedShard, ObjectKey)>,
    /// The newest object of each node, and the highest shard in it.
    last_by_node: BTreeMap<NodeId, (ObjectKey, ShardId)>,
}

impl ClosedClaims {
    pub(super) async fn new(context: &VerifyContext, view: &BranchView) -> Result<Self> {
        let mut shards = BTreeMap::new();
        for shard in view.shard_ids() {
            let key = ObjectKey::Branch(context.branch.clone());
            if let Some(rows) = context.absorb(&key, view.readable(shard).await)? {
                shards.insert(shard, rows);
            }
        }
        Ok(Self { shards, newest: BTreeMap::new(), last_by_node: BTreeMap::new() })
    }

    /// Adds an object that is later than all earlier ones, and reports its claims that a whole segment contradicts.
    pub(super) async fn take(
        &mut self,
        context: &VerifyContext,
        key: &ObjectKey,
        found: Closed,
    ) -> Result<()> {
        if let Some(highest) = found.shards.iter().map(|item| item.shard).max() {
            self.last_by_node.insert(found.node, (key.clone(), highest));
        }
        for item in found.shards {
            let Some(rows) = self.shards.get(&item.shard).filter(|rows| item.end <= rows.tip().end) else {
                continue;
            };
            let mut cursor = rows.cursor(item.end, None);
            while let Some(Some(row)) = context.absorb(key, cursor.next().await)? {
                // The user entries of a clipped segment may lie after the fork point.
                if row.row.first < item.end || row.is_clipped() || !row.row.has_user_entries {
                    continue;
                }
                if row.row.last_time <= item.closed && !row.row.is_placeholder() {
                    contradicted(
                        context,
                        key,
                        &item,
                        &format!("segment {} contains such entries", row.key()),
                    );
                }
                break;
            }
            self.newest.insert(item.shard, (item, key.clone()));
        }
        Ok(())
    }

    /// Checks the newest claim of each shard against the individual entries, and the shard count against `archive.json`.
    pub(super) async fn finish(self, context: &VerifyContext, view: &BranchView) -> Result<()> {
        for (shard, (item, key)) in &self.newest {
            let Some(rows) = self.shards.get(shard) else { continue };
            if let Some(id) = self.late_entry(context, rows, item).await? {
                contradicted(context, key, item, &format!("entry {id} is such an entry"));
            }
        }
        let last = self.shards.values().map(|rows| rows.tip().time).max().unwrap_or_default();
        let now = view.store().clock().now();
        for (item, key) in self.newest.values() {
            if item.closed > now && item.closed > last.after(MAX_CLOCK_LEAD) {
                let closed = when::format(item.closed);
                let last = when::format(last);
                let problem = format!(
                    "claims that shard {} is complete through {closed}, which is in the future; the last archived entry has time {last}",
                    item.shard
                );
                context.add_finding(key, problem);
            }
        }
        self.count_shards(context);
        Ok(())
    }

    /// Finds a user entry at or after the claim's end whose time is not later than the closed timestamp. Reads the entry tables of the
    /// segments that could hold one.
    async fn late_entry(
        &self,
        context: &VerifyContext,
        rows: &ShardView,
        item: &ClosedShard,
    ) -> Result<Option<EntryId>> {
        let mut cursor = rows.cursor(item.end, None);
        let key = ObjectKey::Branch(context.branch.clone());
        while let Some(Some(row)) = context.absorb(&key, cursor.next().await)? {
            if row.row.first_time > item.closed {
                break;
            }
            if row.row.has_user_entries
                && let Some(found) = in_segment(context, &row, item).await?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Checks the shard count. The nodes together list every shard in their newest objects, unless the archiving of one is stalled.
    fn count_shards(&self, context: &VerifyContext) {
        let shards = context.identity.shards;
        let Some((key, highest)) = self.last_by_node.values().max_by_key(|(_, highest)| *highest) else {
            return;
        };
        let has_last_shard =
            self.shards.get(&ShardId::new(shards)).is_some_and(|rows| rows.tip().end > Index::ZERO);
        if highest.get() > shards || (highest.get() < shards && !has_last_shard) {
            let problem = format!(
                "specifies shards 0 to {shards}, but {key} has shards 0 to {highest}; put the file back from a copy of the archive"
            );
            context.add_finding(ObjectKey::Archive, problem);
        }
    }
}

async fn in_segment(context: &VerifyContext, row: &ViewRow, item: &ClosedShard) -> Result<Option<EntryId>> {
    let found = async {
        let source = row.source(&context.store);
        let reader = row.open_from(source, context.identity.archive).await?;
        for number in 0..reader.index().entry_pages() {
            for entry in reader.entry_page(number).await? {
                let is_late = entry.id.index >= item.end && entry.time <= item.closed;
                if is_late && entry.head.body.is_user() && row.visible.contains(&entry.id.index) {
                    return Ok(Some(entry.id));
                }
            }
        }
        Ok::<_, SegmentError>(None)
    };
    match found.await {
        // The segment may have expired. The verification of its shard decides whether it should exist.
        Err(SegmentError::Store(error)) if error.is_missing() && context.floor.is_some() => Ok(None),
        found => Ok(context.absorb_segment(&row.key(), found)?.flatten()),
    }
}

fn contradicted(context: &VerifyContext, key: &ObjectKey, item: &ClosedShard, why: &str) {
    let closed: HybridTime = item.closed;
    let problem = format!(
        "claims that shard {} has no entries with times up to {} at or after index {}, but {why}",
        item.shard,
        when::format(closed),
        item.end
    );
    context.add_finding(key, problem);
}
