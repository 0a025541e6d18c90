//! Decides whether a cycle waits for a topic that is behind. Otherwise one slow topic would delay every cycle by six intervals.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_types::StreamName;
use tokio::time::Instant;

use super::positions::Positions;
use crate::kafka::offsets::Offsets;

/// The number of sync intervals for which a cycle waits for a topic.
pub(super) const INTERVALS_UNTIL_BEHIND: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Patience {
    /// Recent watermarks that each topic has missed, and when they were read.
    missed: BTreeMap<StreamName, (Offsets, Instant)>,
}

impl Patience {
    /// A topic that has reached such watermarks lags by less than a cycle waits.
    pub(super) fn awaits(&self, topic: &StreamName, positions: &Positions) -> bool {
        self.missed.get(topic).is_none_or(|(watermarks, _)| positions.has_reached(watermarks))
    }

    /// Notes the topics that a cycle has not covered. Older watermarks stay for a while, because overlapping transactions may keep a
    /// topic from ever reaching those of the previous cycle.
    pub(super) fn note_behind(
        &mut self,
        topics: BTreeMap<StreamName, Offsets>,
        read: Instant,
        interval: Duration,
    ) {
        let mut earlier = std::mem::take(&mut self.missed);
        for (name, watermarks) in topics {
            let kept = earlier.remove(&name);
            let kept = kept.filter(|(_, then)| then.elapsed() < interval * (INTERVALS_UNTIL_BEHIND - 1));
            self.missed.insert(name, kept.unwrap_or((watermarks, read)));
        }
    }
}
