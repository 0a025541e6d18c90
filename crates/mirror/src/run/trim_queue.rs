//! Holds trims back while a topic is behind. Kafka may have purged a record whose output is in that topic.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::StreamName;
use duramen_types::mirror::{PartitionSync, TopicCopy};

/// A restart loses the queue, and the next cycle then plans the same trims again.
#[derive(Debug, Default)]
pub(super) struct TrimQueue {
    /// Oldest first, each with the topics that it waits for. Each of these sets is a proper subset of the next.
    waiting: Vec<(BTreeSet<StreamName>, Vec<PartitionSync>)>,
}

impl TrimQueue {
    /// Adds a cycle's trims, and returns the latest ones that wait for no topic any more. `counting` has the topics that this cycle has
    /// not covered, and `copies` those that are being copied.
    pub(super) fn release(
        &mut self,
        trims: Vec<PartitionSync>,
        counting: &BTreeSet<StreamName>,
        copies: &BTreeMap<StreamName, TopicCopy>,
    ) -> Vec<PartitionSync> {
        let mut released = self.advance(trims, counting);
        released.retain(|trim| {
            let (topic, index) = trim.stream.as_partition().unwrap_or_else(|| (trim.stream.clone(), 0));
            let stored = copies.get(&topic).and_then(|copy| copy.partitions.get(&index));
            !counting.contains(&topic) && stored.is_some_and(|stored| stored.id == trim.id)
        });
        released
    }

    fn advance(&mut self, trims: Vec<PartitionSync>, counting: &BTreeSet<StreamName>) -> Vec<PartitionSync> {
        self.waiting.push((counting.clone(), trims));
        for (mut topics, trims) in std::mem::take(&mut self.waiting) {
            topics.retain(|topic| counting.contains(topic));
            self.waiting.pop_if(|(earlier, _)| *earlier == topics);
            self.waiting.push((topics, trims));
        }
        if self.waiting[0].0.is_empty() { self.waiting.remove(0).1 } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::Offset;

    use super::*;

    #[test]
    fn trim_waits_only_for_the_topics_that_counted_when_it_was_read() {
        let mut queue = TrimQueue::default();
        for (start, counting, released, waiting) in [
            (1, "", Some(1), 0),
            (2, "a", None, 1),
            (3, "a", None, 1),
            (4, "a b", None, 2),
            (5, "b c", Some(3), 2),
            (6, "c", Some(4), 1),
            (7, "", Some(7), 0),
        ] {
            let trim = PartitionSync {
                stream: "t".parse().unwrap(),
                id: Default::default(),
                trim: Offset::new(start),
                cursors: BTreeMap::new(),
            };
            let counting = counting.split_whitespace().map(|name| name.parse().unwrap()).collect();
            let found = queue.advance(vec![trim], &counting).pop().map(|trim| trim.trim.get());
            assert_eq!((found, queue.waiting.len()), (released, waiting), "{start}");
        }
    }
}
