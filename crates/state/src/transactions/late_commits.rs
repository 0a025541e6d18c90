//! What transactions had written to a deleted stream, if their commit markers came after its deletion.
//!
//! An undelete is planned from the state before the deletion, in which these transactions were undecided and so count as aborted. Its swap
//! corrects that. No further commit can follow, because the swap waits until the deleted stream has no open transaction.

use std::collections::VecDeque;
use std::sync::Arc;

use duramen_types::transaction::{Aborted, AbortedRange};
use duramen_types::{DecodeError, HybridTime, ProducerId, Reader, StreamId, Writer};

use super::open::Writes;
use crate::Restore;

/// The limit for one shard.
const MAX_LATE_COMMITS: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LateCommit {
    pub(super) stream: StreamId,
    pub(super) producer: ProducerId,
    pub(super) marked: HybridTime,
    pub(super) writes: Writes,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LateCommits {
    /// Oldest first. An undelete doesn't remove them, because it can be repeated after another deletion.
    commits: VecDeque<LateCommit>,
    evicted_through: HybridTime,
}

impl LateCommits {
    /// Whether a stream that was deleted after this time still has all its late commits.
    pub fn are_complete_after(&self, time: HybridTime) -> bool {
        self.evicted_through <= time
    }

    pub(super) fn add(&mut self, commit: LateCommit) {
        self.commits.push_back(commit);
        if self.commits.len() > MAX_LATE_COMMITS
            && let Some(oldest) = self.commits.pop_front()
        {
            self.evicted_through = oldest.marked;
        }
    }

    /// Makes the records of its source's late commits visible in an undelete, and gives it their cursors.
    pub(crate) fn add_to(&self, job: &mut Restore, aborted: &mut Option<Arc<Aborted>>) {
        let source = job.spec.source;
        if !job.spec.undoes_deletion() {
            return;
        }
        let Some(topic) = job.spec.topic.as_mut() else { return };
        let mut cursors = Vec::new();
        for LateCommit { producer, writes, .. } in self.commits.iter().filter(|late| late.stream == source) {
            if let Some((offsets, aborted)) = writes.offsets.as_ref().zip(aborted.as_mut()) {
                let range = AbortedRange { producer: *producer, first: offsets.start, end: offsets.end };
                Arc::make_mut(aborted).remove(&range);
            }
            cursors.extend(&writes.cursors);
        }
        cursors.sort_by_key(|(_, pending)| pending.written);
        for (name, pending) in cursors {
            job.cursors.remove(name);
            topic.metadata.remove(name);
            let Some(committed) = &pending.offset else { continue };
            job.cursors.insert(name.clone(), committed.offset);
            if !committed.metadata.is_empty() {
                topic.metadata.insert(name.clone(), committed.metadata.clone());
            }
        }
    }

    /// Only the state machine needs the commits themselves.
    pub(super) fn excerpt(&self) -> Self {
        Self { commits: VecDeque::new(), evicted_through: self.evicted_through }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(&self.commits, |out, late| {
            late.writes.encode(out.u64(late.stream.get()).u64(late.producer.get()).time(late.marked))
        });
        out.time(self.evicted_through);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let commits = reader.list(|reader| {
            Ok(LateCommit {
                stream: StreamId::new(reader.u64()?),
                producer: ProducerId::new(reader.u64()?),
                marked: reader.time()?,
                writes: Writes::decode(reader)?,
            })
        })?;
        Ok(Self { commits: commits.into(), evicted_through: reader.time()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_makes_only_earlier_deletions_incomplete() {
        let mut late = LateCommits::default();
        for micros in 10..=10 + MAX_LATE_COMMITS as u64 {
            assert!(late.are_complete_after(HybridTime::ZERO));
            let marked = HybridTime::from_micros(micros);
            let producer = ProducerId::new(1);
            late.add(LateCommit { stream: StreamId::new(1), producer, marked, writes: Writes::default() });
        }
        assert_eq!(late.commits.len(), MAX_LATE_COMMITS);
        let complete =
            [9, 10].map(|micros| late.excerpt().are_complete_after(HybridTime::from_micros(micros)));
        assert_eq!(complete, [false, true]);
    }
}
