//! The commits of groups that read the past. They exist only in their coordinator's memory.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_streams::topics::{ErrorCode, KafkaResult};
use duramen_types::StreamName;
use duramen_types::kafka::CommittedOffset;
use tokio::time::Instant;

use crate::coordinator::GroupKey;

/// The commits of a group are dropped when it has committed nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of offsets in all groups. Each may have 4 KiB of metadata.
const MAX_OFFSETS: usize = 20_000;

/// A group's offsets by stream. `None` hides the offset that the group had at that time.
pub(super) type Overlay = BTreeMap<StreamName, Option<CommittedOffset>>;

#[derive(Debug, Default)]
pub(super) struct PastOffsets {
    groups: BTreeMap<GroupKey, (Instant, Overlay)>,
    count: usize,
}

impl PastOffsets {
    pub(super) fn of(&self, group: &GroupKey) -> Overlay {
        self.groups.get(group).map(|(_, offsets)| offsets.clone()).unwrap_or_default()
    }

    pub(super) fn commit(
        &mut self,
        group: &GroupKey,
        stream: StreamName,
        offset: Option<CommittedOffset>,
    ) -> KafkaResult<()> {
        if self.groups.get(group).is_none_or(|(_, offsets)| !offsets.contains_key(&stream)) {
            if self.count >= MAX_OFFSETS {
                return Err(ErrorCode::PolicyViolation
                    .with("groups that read the past have committed too many offsets"));
            }
            self.count += 1;
        }
        let (used, offsets) =
            self.groups.entry(group.clone()).or_insert_with(|| (Instant::now(), Overlay::new()));
        *used = Instant::now();
        offsets.insert(stream, offset);
        Ok(())
    }

    pub(super) fn sweep(&mut self) {
        self.groups.retain(|_, (used, _)| used.elapsed() < IDLE_TIMEOUT);
        self.count = self.groups.values().map(|(_, offsets)| offsets.len()).sum();
    }
}
