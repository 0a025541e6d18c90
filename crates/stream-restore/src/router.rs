//! Assigns the kept records of an undelete to the restored partitions, and packs them into batches. There is no I/O here.
//!
//! The same records in the same order always get the same offsets. So a new leader starts again, and omits what the copies have already.
//!
//! No batch has records of two appends. Erasure removes only whole batches, so a trim at the end of an append must end a batch too.

use std::collections::BTreeSet;

use duramen_types::batch::{
    self, Batch, BatchBuilder, Limits, MAX_BATCH_BYTES, Options, RecordRef, TimestampType,
};
use duramen_types::{Offset, Partitioner};

/// What a batch takes besides its records, in bytes. It limits the number of tiny batches that are appended at once.
const BATCH_WEIGHT: usize = 512;

#[derive(Debug, thiserror::Error)]
pub(super) enum RouteError {
    #[error("a record has a key, and the partitioner is unknown")]
    UnknownPartitioner,
    #[error(transparent)]
    Batch(#[from] batch::Error),
}

/// The end of one restored partition.
#[derive(Debug)]
pub(super) struct Output {
    /// The offset of the next record that is routed here.
    next: Offset,
    /// The tail of the copy when the routing began.
    stored: Offset,
    /// The records before `next` that are in no batch yet.
    open: Option<(BatchBuilder, Options)>,
    /// The batches to append, each with its first offset.
    batches: Vec<(Offset, Batch)>,
}

impl Output {
    /// `restored` is the end of the restored records, and `stored` is the tail of the copy.
    pub(super) const fn new(restored: Offset, stored: Offset) -> Self {
        Self { next: restored, stored, open: None, batches: Vec::new() }
    }

    fn push(
        &mut self,
        record: &RecordRef<'_>,
        options: Options,
        batch_bytes: usize,
    ) -> Result<(), batch::Error> {
        if self.next >= self.stored {
            let push = |builder: &mut BatchBuilder| {
                builder.push(record.timestamp, record.key, record.value, record.headers())
            };
            // A push fails if the timestamps of one batch are too far apart.
            let is_added = self.open.as_mut().is_some_and(|(builder, _)| {
                builder.size() + record.encoded_len() <= batch_bytes && push(builder).is_ok()
            });
            if !is_added {
                self.close()?;
                // The record was acknowledged, so today's limits don't apply to it.
                let mut builder = BatchBuilder::new(Limits {
                    max_batch_bytes: MAX_BATCH_BYTES,
                    max_record_bytes: usize::MAX,
                    ..Limits::default()
                });
                push(&mut builder)?;
                self.open = Some((builder, options));
            }
        }
        self.next = self.next.next();
        Ok(())
    }

    fn close(&mut self) -> Result<(), batch::Error> {
        if let Some((builder, options)) = self.open.take() {
            let base = Offset::new(self.next.get() - u64::from(builder.count()));
            self.batches.push((base, builder.finish(options)?));
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct RecordRouter {
    pub(super) partitioner: Option<Partitioner>,
    /// One for each restored partition.
    pub(super) outputs: Vec<Output>,
    /// The size before compression at which a batch takes no further record.
    pub(super) batch_bytes: usize,
}

impl RecordRouter {
    /// Routes a batch of the live partition `index`, except for its first `trimmed` records. Each record keeps its codec and its kind of
    /// timestamp. Returns the decompressed size, and a weight for each partition that it has reached.
    pub(super) fn route(&mut self, index: u32, batch: &Batch, trimmed: u64) -> Result<usize, RouteError> {
        let partitions = self.outputs.len() as u32;
        let arrival = (batch.timestamp_type() == TimestampType::Arrival).then(|| batch.max_timestamp());
        let options = Options { compression: batch.compression(), producer: None, arrival };
        let records = batch.records(Offset::ZERO)?;
        let mut reached = BTreeSet::new();
        for record in &records {
            let record = record?;
            let hashed = match (record.key, self.partitioner) {
                _ if record.offset.get() < trimmed => continue,
                (Some(key), Some(partitioner)) => partitioner.partition_of(key, partitions),
                (Some([_, ..]), None) => return Err(RouteError::UnknownPartitioner),
                _ => None,
            };
            let partition = hashed.unwrap_or(index % partitions) as usize;
            self.outputs[partition].push(&record, options, self.batch_bytes)?;
            reached.insert(partition);
        }
        for partition in &reached {
            self.outputs[*partition].close()?;
        }
        Ok(records.size() + reached.len() * BATCH_WEIGHT)
    }

    /// Removes the batches so far, each with its partition and its first offset.
    pub(super) fn take_batches(&mut self) -> Vec<(usize, Offset, Batch)> {
        let mut all = Vec::new();
        for (index, output) in self.outputs.iter_mut().enumerate() {
            all.extend(output.batches.drain(..).map(|(base, batch)| (index, base, batch)));
        }
        all
    }

    /// Whether the routed records account for everything that the copies had.
    pub(super) fn covers_copies(&self) -> bool {
        self.outputs.iter().all(|output| output.next >= output.stored)
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::batch::{Codec, Record};

    use super::*;

    fn record(number: i64) -> Record {
        Record {
            key: (number % 5 > 0).then(|| format!("key-{}", number % 7).into()),
            value: (number % 3 > 0).then(|| number.to_string().into()),
            headers: vec![("h".to_owned(), None)],
            timestamp: number,
        }
    }

    /// Routes the records 2 to 59 of partition 4 to three partitions with ten restored records each.
    fn route(
        partitioner: Option<Partitioner>,
        stored: [u64; 3],
    ) -> Result<Vec<(usize, u64, Record)>, RouteError> {
        let mut builder = BatchBuilder::new(Limits::default());
        (0..60).try_for_each(|number| builder.push_record(&record(number)))?;
        let outputs = stored.map(|tail| Output::new(Offset::new(10), Offset::new(tail))).into();
        let mut router = RecordRouter { partitioner, outputs, batch_bytes: 150 };
        router.route(4, &builder.finish(Options { compression: Codec::Zstd, ..Options::default() })?, 2)?;
        let mut routed = Vec::new();
        for (index, base, batch) in router.take_batches() {
            assert_eq!(batch.compression(), Codec::Zstd);
            routed.extend(
                batch
                    .records(base)?
                    .iter()
                    .flatten()
                    .map(|found| (index, found.offset.get(), found.to_record())),
            );
        }
        Ok(routed)
    }

    #[test]
    fn records_keep_their_content_and_order_in_their_partition() {
        let home = |record: &Record| record.key.as_ref().map_or(1, |key| crc32fast::hash(key) as usize % 3);
        let expected = (0..3).flat_map(|index| {
            let own = (2..60).map(record).filter(move |record| home(record) == index);
            (10..).zip(own).map(move |(offset, record)| (index, offset, record))
        });
        assert_eq!(route(Some(Partitioner::Librdkafka), [10; 3]).unwrap(), expected.collect::<Vec<_>>());
        assert!(matches!(route(None, [10; 3]), Err(RouteError::UnknownPartitioner)));
    }

    #[test]
    fn records_of_two_appends_never_share_a_batch() {
        let outputs = vec![Output::new(Offset::ZERO, Offset::ZERO)];
        let mut router = RecordRouter { partitioner: Some(Partitioner::Java), outputs, batch_bytes: 1 << 20 };
        for numbers in [0..3, 3..4, 4..9] {
            let mut builder = BatchBuilder::new(Limits::default());
            numbers.for_each(|number| builder.push_record(&record(number)).unwrap());
            router.route(0, &builder.finish(Options::default()).unwrap(), 0).unwrap();
        }
        let bases = Vec::from_iter(router.take_batches().iter().map(|(_, base, _)| base.get()));
        assert_eq!(bases, [0, 3, 4]);
    }

    #[test]
    fn second_run_omits_the_records_that_the_copies_have() {
        let stored = [13, 21, 10];
        let mut expected = route(Some(Partitioner::Java), [10; 3]).unwrap();
        expected.retain(|(index, offset, _)| *offset >= stored[*index]);
        assert_eq!(route(Some(Partitioner::Java), stored).unwrap(), expected);
    }
}
