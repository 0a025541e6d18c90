//! The batches of transactions. A stored batch never has Kafka's transactional or control bit, because released readers reject those.

use bytes::Bytes;

use super::header::{self, CONTROL_BIT, TRANSACTIONAL_BIT};
use super::{Batch, BatchBuilder, Error, Limits, Options, into_mut};
use crate::{Producer, ProducerId};

/// The producer id in the batches that a node makes for transactions. It is never issued.
pub(crate) const NODE_PRODUCER: ProducerId = ProducerId::new(i64::MAX.unsigned_abs());

/// Clears the transactional bit of a producer's batch, and returns whether it was set. The checksum is verified before it is replaced.
pub fn take_transactional_bit(bytes: Bytes) -> Result<(bool, Bytes), Error> {
    let Some(bits) = header::attributes_of(&bytes).filter(|bits| bits & TRANSACTIONAL_BIT != 0) else {
        return Ok((false, bytes));
    };
    header::verify_checksum(&bytes)?;
    let mut bytes = into_mut(bytes);
    header::set_attributes(&mut bytes, bits & !TRANSACTIONAL_BIT);
    Ok((true, bytes.freeze()))
}

/// A normalised control batch that aborts nothing. It only moves a Kafka consumer past its offset.
pub fn abort_marker() -> Bytes {
    // The key has a version and the type 0. The value has a version and the coordinator's epoch.
    let mut bytes = into_mut(of_node(Some(&[0; 4]), &[0; 6]).into_bytes());
    header::set_attributes(&mut bytes, TRANSACTIONAL_BIT | CONTROL_BIT);
    bytes.freeze()
}

/// A batch with one small record. It has no timestamp, so no search by time finds it.
pub(crate) fn of_node(key: Option<&[u8]>, value: &[u8]) -> Batch {
    let producer = Some(Producer { id: NODE_PRODUCER, epoch: 0, sequence: 0 });
    let mut builder = BatchBuilder::new(Limits::default());
    let pushed = builder.push(-1, key, Some(value), []);
    pushed
        .and_then(|()| builder.finish(Options { producer, ..Options::default() }))
        .expect("the record is within the limits")
}
