//! Keeps kafka-python from forgetting the leader epoch of its position (ADR 37).
//!
//! Release 3 of that client takes the epoch from the last batch of each fetch response, and drops it if a partition has no batch. It can't
//! detect a restore after that. Such a partition therefore gets an empty batch, which ends at the position and has the client's own epoch.
//! A client that has received no record yet gets the epoch of its position.

use duramen_streams::topics::lookup::Items;
use duramen_types::{Offset, batch};

use super::{FetchPosition, Fetched};

/// `positions` are those of the request, each with the epoch of the record before it.
pub(crate) fn add_empty_batches(fetched: &mut Fetched, positions: &Items<(FetchPosition, i32)>) {
    for (result, requested) in fetched.partitions.iter_mut().zip(positions) {
        if let (Ok(partition), Ok((_, (position, epoch)))) = (result, requested)
            && partition.records.is_empty()
            && let Ok(last) = u64::try_from(position.offset.saturating_sub(1))
        {
            let epoch = if *epoch >= 1 { *epoch } else { partition.preceding_epoch };
            partition.records.push(batch::served_empty(Offset::new(last), epoch));
        }
    }
}
