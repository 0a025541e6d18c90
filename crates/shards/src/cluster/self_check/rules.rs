//! The self-checks as pure functions of what the peers report.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use duramen_replication::peers::{Fence, ReplicaId};
use duramen_types::{HybridTime, Index, ShardId};

/// Seconds by which a clock may differ from those of a majority.
pub(super) const MAX_CLOCK_LEAD: f64 = 0.25;

/// Seconds by which this node's clock is at least ahead, or behind if negative. A peer read `theirs` at some moment `during` a request.
pub(super) fn clock_lead(during: Range<HybridTime>, theirs: HybridTime) -> f64 {
    during.start.since(theirs).as_secs_f64() - theirs.since(during.end).as_secs_f64()
}

/// This node's lead over the clocks of a majority, if it is too large. `leads` has one value for each voter, including this node.
pub(super) fn clock_error(mut leads: Vec<f64>) -> Option<f64> {
    leads.sort_by(f64::total_cmp);
    let low = *leads.get(leads.len().checked_sub(1)? / 2)?;
    let high = *leads.get(leads.len() / 2)?;
    (low > MAX_CLOCK_LEAD).then_some(low).or((high < -MAX_CLOCK_LEAD).then_some(high))
}

/// The fence for a replica that ends at `end`, although the node `witness` knows that it once `reached` further.
pub(super) fn rollback(
    shard: ShardId,
    end: Index,
    reached: Index,
    witness: ReplicaId,
    leads_alone: impl FnOnce() -> bool,
) -> Option<Fence> {
    (end < reached).then(|| {
        // A sole voter commits alone, so it may have acknowledged records that its former peers never saw.
        if leads_alone() {
            Fence::Contradicted { shard }
        } else {
            Fence::MissingEntries { shard, end, reached, witness }
        }
    })
}

/// Which peers have the same history of each shard as this node.
#[derive(Debug, Default)]
pub(super) struct Histories {
    /// By shard and node: the result of the last comparison.
    agrees: BTreeMap<(ShardId, ReplicaId), bool>,
    /// The shards whose local history no majority confirms, each with a voter that has another one.
    disputed: BTreeMap<ShardId, ReplicaId>,
}

impl Histories {
    /// Records a comparison with `node`; `agrees` is `None` if none was possible. Returns a fence if a majority has another history.
    pub(super) fn record(
        &mut self,
        shard: ShardId,
        node: ReplicaId,
        agrees: Option<bool>,
        voters: &BTreeSet<ReplicaId>,
    ) -> Option<Fence> {
        self.agrees.extend(agrees.map(|agrees| ((shard, node), agrees)));
        let [same, different] = [true, false].map(|result| {
            let has_result = |voter: &ReplicaId| self.agrees.get(&(shard, *voter)) == Some(&result);
            voters.iter().copied().filter(has_result).collect::<Vec<_>>()
        });
        match different.first() {
            Some(other) if same.len() < voters.len() / 2 => self.disputed.insert(shard, *other),
            _ => self.disputed.remove(&shard),
        };
        (different.len() > voters.len() / 2).then_some(Fence::Contradicted { shard })
    }

    /// A voter with another history of the shard, while no majority confirms this node's.
    pub(super) fn disputed_by(&self, shard: ShardId) -> Option<ReplicaId> {
        self.disputed.get(&shard).copied()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    const SHARD: ShardId = ShardId::new(1);

    #[test]
    fn slow_response_makes_no_clock_look_wrong() {
        let at = |seconds: u64| HybridTime::from_micros(seconds * 1_000_000);
        let leads = [8, 10, 13, 15, 16].map(|theirs| clock_lead(at(10)..at(15), at(theirs)));
        assert_eq!(leads, [2.0, 0.0, 0.0, 0.0, -1.0]);
    }

    #[test]
    fn clock_is_wrong_only_against_a_majority() {
        let cases: [(&[f64], Option<f64>); 7] = [
            (&[], None),
            (&[0.0, 9.0], None),
            (&[0.0, 0.0, 9.0], None),
            (&[0.0, 0.25, 9.0], None),
            (&[0.0, -9.0, 9.0], None),
            (&[0.0, 9.0, 3.0], Some(3.0)),
            (&[0.0, 0.0, -2.0, -3.0, -9.0], Some(-2.0)),
        ];
        for (leads, error) in cases {
            assert_eq!(clock_error(leads.to_vec()), error, "{leads:?}");
        }
    }

    #[test]
    fn rolled_back_replica_rejoins_unless_it_led_alone() {
        let end = Index::new(6);
        let reached = Index::new(7);
        let witness = ReplicaId::new(2);
        assert!(rollback(SHARD, reached, reached, witness, || false).is_none());
        let fence = rollback(SHARD, end, reached, witness, || false).unwrap();
        assert_eq!(fence, Fence::MissingEntries { shard: SHARD, end, reached, witness });
        assert!(fence.allows_rejoin());
        assert!(!rollback(SHARD, end, reached, witness, || true).unwrap().allows_rejoin());
    }

    #[test]
    fn history_is_disputed_until_a_majority_decides() {
        let voters = BTreeSet::from([1, 2, 3].map(ReplicaId::new));
        let mut histories = Histories::default();
        let mut record = |node, agrees| {
            let is_fenced = histories.record(SHARD, ReplicaId::new(node), agrees, &voters).is_some();
            (is_fenced, histories.disputed_by(SHARD).map(ReplicaId::get))
        };
        assert_eq!(record(4, Some(false)), (false, None), "a learner doesn't count");
        assert_eq!(record(2, Some(false)), (false, Some(2)));
        assert_eq!(record(2, None), (false, Some(2)), "the last comparison stays");
        assert_eq!(record(3, Some(true)), (false, None));
        assert_eq!(record(3, Some(false)), (true, Some(2)));
    }
}
