//! Tests of the memory that read results retain.

use duramen_types::Index;

use super::fixture::{entry, fresh, shard, write};
use crate::sim::SimDisk;

#[test]
fn read_entries_do_not_pin_other_shards_bytes() {
    let disk = SimDisk::new(1);
    let wal = fresh(&disk);
    for index in 0..20 {
        write(&wal, (1..=8).map(|n| entry(n, index, 1, 100)).collect()).unwrap();
    }
    let entries = wal.entries(shard(3), Index::ZERO..Index::new(18), u64::MAX).unwrap();
    assert_eq!(entries.len(), 18);
    let places = entries.iter().map(|(_, payload)| payload.as_ptr_range());
    let apart = places.clone().zip(places.skip(1)).filter(|(one, next)| one.end != next.start).count();
    assert!(apart < 3, "{apart} of {} have something else before the next", entries.len());
}
