//! Which producer ids are issued, and which are accepted (ADR 5).
//!
//! An id must never be issued twice, or a stream drops one producer's batches as duplicates of another's. A restore
//! rewinds the log's indexes while producers keep their ids, so an index is an id only when a member needs that.
//!
//! | range | id |
//! | --- | --- |
//! | below the end of shard 0 | the index of the allocating entry |
//! | 2⁴⁷..2⁴⁸ | never issued; it stands for an id from another Kafka cluster |
//! | 2⁴⁸..2⁵² | the hybrid time of the allocating entry, in microseconds |
//! | 2⁵²..2⁵³ | random |
//!
//! The ranges don't overlap, and every id is exact as a JSON number.

use std::ops::Range;
use std::time::Duration;

use duramen_types::{HybridTime, Index, ProducerId};

const FOREIGN_IDS_START: u64 = 1 << 47;
/// The years 1978 to 2112.
const TIME_IDS: Range<u64> = 1 << 48..1 << 52;
const RANDOM_IDS: Range<u64> = 1 << 52..1 << 53;

/// A log that is ahead of the clock stamps consecutive microseconds, and would stamp the same ones after a restore.
const MAX_TIME_AHEAD: Duration = Duration::from_millis(500);

/// The version that the binaries of release 0.2.0 and earlier report. They accept only indexes.
const INDEX_ONLY_VERSION: &str = "0.1.0";

/// A committed `AllocateProducer` entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allocation {
    /// The entry's index, as the state machine returns it.
    pub(super) index_id: ProducerId,
    pub(super) time: HybridTime,
}

impl Allocation {
    /// The id to return to the producer.
    ///
    /// `member_versions` has the last reported version of each other member, or `None` if it has not been heard from.
    /// Such a member counts as current: an old node rejects a new id with an error, but an index can lose records silently.
    pub(super) fn id<V: AsRef<str>>(
        self,
        wall: HybridTime,
        member_versions: impl IntoIterator<Item = Option<V>>,
        random: impl FnOnce() -> u64,
    ) -> ProducerId {
        if member_versions.into_iter().flatten().any(|version| version.as_ref() == INDEX_ONLY_VERSION) {
            return self.index_id;
        }
        let micros = self.time.as_micros();
        if TIME_IDS.contains(&micros) && self.time.since(wall) <= MAX_TIME_AHEAD {
            return ProducerId::new(micros);
        }
        ProducerId::new(RANDOM_IDS.start + random() % (RANDOM_IDS.end - RANDOM_IDS.start))
    }
}

/// Whether `id` can have been issued, in this history or in one that a restore rolled back, and won't be issued again.
pub fn is_accepted(id: ProducerId, meta_end: Index) -> bool {
    id.get() < meta_end.get() || (TIME_IDS.start..RANDOM_IDS.end).contains(&id.get())
}

/// The id under which a stream tracks a Kafka producer. Kafka counts ids from 0, so one from another cluster could equal an index.
pub const fn of_kafka_producer(id: ProducerId) -> ProducerId {
    if id.get() < FOREIGN_IDS_START { ProducerId::new(FOREIGN_IDS_START + id.get()) } else { id }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: u64 = 17;
    const NOW: u64 = 1_767_225_600_000_000;
    const RANDOM_ID: u64 = (1 << 52) + 5;

    fn issue(time: u64, wall: u64, versions: &[Option<&str>], random: u64) -> u64 {
        let allocation = Allocation { index_id: ProducerId::new(INDEX), time: HybridTime::from_micros(time) };
        allocation.id(HybridTime::from_micros(wall), versions.iter().copied(), || random).get()
    }

    #[test]
    fn id_is_the_entry_time_unless_a_restore_could_repeat_it() {
        let cases = [
            // The entry's time, the wall clock, the id.
            (NOW, NOW, NOW),
            (NOW, NOW + 60_000_000, NOW),
            (NOW + 500_000, NOW, NOW + 500_000),
            (NOW + 500_001, NOW, RANDOM_ID),
            // A machine that boots in 1970 must not issue ids that look like indexes.
            (INDEX, INDEX, RANDOM_ID),
            ((1 << 48) - 1, 1 << 48, RANDOM_ID),
            (1 << 48, 1 << 48, 1 << 48),
            ((1 << 52) - 1, 1 << 52, (1 << 52) - 1),
            (1 << 52, 1 << 52, RANDOM_ID),
            (u64::MAX, u64::MAX, RANDOM_ID),
        ];
        for (time, wall, id) in cases {
            assert_eq!(issue(time, wall, &[], 5), id, "time {time}, wall clock {wall}");
        }
    }

    #[test]
    fn random_ids_stay_in_their_range() {
        for (random, id) in [(0, 1 << 52), (1 << 52, 1 << 52), (u64::MAX, (1 << 53) - 1)] {
            assert_eq!(issue(0, 0, &[], random), id);
        }
    }

    #[test]
    fn id_is_an_index_only_while_a_member_reports_the_old_version() {
        let cases: [(&[Option<&str>], u64); 5] = [
            (&[Some("0.3.0"), Some("0.10.0")], NOW),
            (&[Some("0.3.0"), Some("0.1.0")], INDEX),
            (&[None, Some("0.1.0")], INDEX),
            (&[None, Some("0.3.0")], NOW),
            (&[None, None], NOW),
        ];
        for (versions, id) in cases {
            assert_eq!(issue(NOW, NOW, versions, 5), id, "{versions:?}");
        }
        assert_eq!(issue(NOW + 500_001, NOW, &[Some("0.1.0")], 5), INDEX, "nor does it accept a random id");
    }

    #[test]
    fn past_indexes_times_and_random_ids_are_accepted() {
        let cases = [
            (INDEX, true),
            (INDEX + 1, false),
            ((1 << 48) - 1, false),
            (1 << 48, true),
            (1 << 52, true),
            ((1 << 53) - 1, true),
            (1 << 53, false),
            (u64::MAX, false),
        ];
        for (id, expected) in cases {
            assert_eq!(is_accepted(ProducerId::new(id), Index::new(INDEX + 1)), expected, "{id}");
        }
    }
}
