//! The number of records in restores. The offsets of a single partition's restore may include gaps of earlier reverts.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_client::{Client, RestorePlan, StreamRestore};
use duramen_types::{HybridTime, RestoreMode, RestoreState, StreamId, StreamName, counted};
use futures::{StreamExt as _, stream};

use crate::catalog::describe_timeout;
use crate::compaction;
use crate::connection::Connection;

const CONCURRENT_LOOKUPS: usize = 8;

/// The number of offsets in gaps, for the restores for which it is known.
#[derive(Default)]
pub struct Counts(BTreeMap<(StreamName, Option<StreamId>), u64>);

impl Counts {
    pub async fn of_plan(client: &Client, plan: &RestorePlan, to: &Connection) -> Self {
        let mut counts = Self::look_up(client, &plan.rescued, to).await;
        counts.0.insert(key(&plan.restore), plan.reverted_offsets);
        counts
    }

    /// Looks up how many offsets of each restore are in the gaps of reverts. A status doesn't have the gaps, so this asks for those of each
    /// stream. After a failure, a count is only an upper bound.
    pub async fn look_up<'a>(
        client: &Client,
        restores: impl IntoIterator<Item = &'a StreamRestore>,
        to: &Connection,
    ) -> Self {
        let look_up = async |restore: &StreamRestore| {
            if restore.partitions > 1 || restore.offsets.is_empty() {
                return Some((key(restore), 0));
            }
            let (name, time) = version_with_gaps(restore);
            let described =
                tokio::time::timeout(describe_timeout(to), compaction::describe(client, name, time));
            let statuses = described.await.ok()?.ok()?;
            Some((
                key(restore),
                statuses.first().map_or(0, |status| status.reverted.count_within(restore.offsets.clone())),
            ))
        };
        let found: Vec<_> = stream::iter(restores).map(look_up).buffered(CONCURRENT_LOOKUPS).collect().await;
        Self(found.into_iter().flatten().collect())
    }

    pub fn reverted_offsets(&self, restore: &StreamRestore) -> Option<u64> {
        self.0.get(&key(restore)).copied()
    }

    pub fn records(&self, restore: &StreamRestore) -> u64 {
        let offsets = restore.offsets.end.since(restore.offsets.start);
        offsets.saturating_sub(self.reverted_offsets(restore).unwrap_or_default())
    }

    /// Describes the restored records, as in "60 records (offsets 40 to 99)".
    pub fn describe(&self, restore: &StreamRestore) -> String {
        let Range { start, end } = restore.offsets;
        let bound = if self.reverted_offsets(restore).is_some() { "" } else { "up to " };
        let records = counted(self.records(restore), "record");
        match end.since(start) {
            _ if restore.partitions > 1 => records,
            0 => "no records".to_owned(),
            1 => format!("{bound}{records} (offset {start})"),
            _ => format!("{bound}{records} (offsets {start} to {})", end.get() - 1),
        }
    }
}

fn key(restore: &StreamRestore) -> (StreamName, Option<StreamId>) {
    (restore.stream.clone(), restore.id)
}

/// A stream that has the same gaps as the restored records, and the time at which it has them.
fn version_with_gaps(restore: &StreamRestore) -> (&StreamName, Option<HybridTime>) {
    match (restore.state, restore.mode) {
        (RestoreState::Finished, _) | (_, RestoreMode::Untrim) => (&restore.stream, restore.ended),
        _ => (&restore.source, Some(restore.as_of)),
    }
}

/// Describes the discarded records, as in "2 records from offset 100 on".
pub fn discarded(restore: &StreamRestore) -> String {
    let Range { start, end } = restore.discarded;
    match end.since(start) {
        count if restore.partitions > 1 => counted(count, "record"),
        0 => "no records".to_owned(),
        count => format!("{} from offset {start} on", counted(count, "record")),
    }
}
