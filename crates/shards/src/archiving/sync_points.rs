//! Tells which of each mirror's sync points is in the archive. That is the last one that was stored by the archive's closed timestamp.

use std::collections::{BTreeMap, VecDeque};

use duramen_api::MirrorRecovery;
use duramen_types::HybridTime;
use duramen_types::mirror::MirrorStatus;

/// The most sync points of one mirror that wait for the archive. Dropping one only makes the recovery point older for a while.
const MAX_UNARCHIVED: usize = 64;

/// One mirror's sync points, as this node has sampled them. `None` stands for a time without one.
#[derive(Debug)]
struct History {
    archived: MirrorRecovery,
    /// Oldest first, each with a time by which it was stored.
    unarchived: VecDeque<(HybridTime, Option<HybridTime>)>,
}

#[derive(Debug)]
pub(super) struct SyncPoints<K>(BTreeMap<K, History>);

impl<K> Default for SyncPoints<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> SyncPoints<K> {
    /// Notes the statuses, which were all stored by the time `stored`, and returns what the archive has at its closed timestamp.
    pub(super) fn sample(
        &mut self,
        statuses: &BTreeMap<K, MirrorStatus>,
        stored: HybridTime,
        closed: Option<HybridTime>,
    ) -> BTreeMap<K, MirrorRecovery> {
        self.0.retain(|mirror, _| statuses.contains_key(mirror));
        for (mirror, status) in statuses {
            let history = self.0.entry(mirror.clone()).or_insert_with(|| History {
                archived: MirrorRecovery { point: None, since: stored },
                unarchived: VecDeque::new(),
            });
            history.note(stored, status.sync_point);
            history.advance(closed.unwrap_or_default());
        }
        self.0.iter().map(|(mirror, history)| (mirror.clone(), history.archived)).collect()
    }
}

impl History {
    fn note(&mut self, stored: HybridTime, point: Option<HybridTime>) {
        if self.unarchived.back().map_or(self.archived.point, |(_, last)| *last) != point {
            self.unarchived.truncate(MAX_UNARCHIVED - 1);
            self.unarchived.push_back((stored, point));
        }
    }

    fn advance(&mut self, closed: HybridTime) {
        while let Some((stored, point)) = self.unarchived.pop_front_if(|(stored, _)| *stored <= closed) {
            self.archived = MirrorRecovery { point, since: stored };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(points: &mut SyncPoints<()>, point: Option<u64>, stored: u64, closed: u64) -> Option<u64> {
        let mut status = MirrorStatus::default();
        status.sync_point = point.map(HybridTime::from_micros);
        let [stored, closed] = [stored, closed].map(HybridTime::from_micros);
        points.sample(&[((), status)].into(), stored, Some(closed))[&()].point.map(HybridTime::as_micros)
    }

    #[test]
    fn sync_point_counts_once_its_entry_is_before_the_closed_timestamp() {
        let mut points = SyncPoints::default();
        for (point, stored, closed, expected) in [
            (Some(10), 15, 12, None),
            (Some(10), 18, 15, Some(10)),
            (Some(20), 25, 22, Some(10)),
            (Some(30), 35, 22, Some(10)),
            (None, 40, 34, Some(20)),
            (None, 40, 39, Some(30)),
            (None, 41, 40, None),
        ] {
            assert_eq!(sample(&mut points, point, stored, closed), expected, "{stored} {closed}");
        }
    }

    #[test]
    fn long_outage_takes_bounded_memory_and_keeps_the_newest_point() {
        let mut points = SyncPoints::default();
        for point in 1..1000 {
            assert_eq!(sample(&mut points, Some(point), point + 1, 0), None);
        }
        assert_eq!(points.0[&()].unarchived.len(), MAX_UNARCHIVED);
        assert_eq!(sample(&mut points, Some(999), 1000, 999), Some(63));
        assert_eq!(sample(&mut points, Some(999), 1000, 1000), Some(999));
    }
}
