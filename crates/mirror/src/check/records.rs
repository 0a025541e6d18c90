//! Compares the records of one partition.

use std::collections::HashMap;
use std::ops::Range;

use duramen_client::{Client, ReadFrom, ReadOptions, Reader};
use duramen_types::batch::Record;
use duramen_types::{HybridTime, Offset, ReadView};
use kafka_protocol::ResponseError;

use crate::Result;
use crate::error::retry;
use crate::kafka::fetch::RecordReader;
use crate::kafka::offsets::{self, Bound};
use crate::kafka::{Kafka, Partition};

const SAMPLE_OFFSETS: u64 = 100;

/// The number of compared records, and the first difference.
type Outcome = (u64, Option<String>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    /// The start, the middle and the end.
    Samples,
    End,
}

pub(crate) struct Comparison<'a> {
    pub(crate) client: &'a Client,
    pub(crate) kafka: &'a Kafka,
    pub(crate) partition: Partition,
    pub(crate) end: Offset,
    /// The copy is read as of this time, so that later trims and compaction don't change it.
    pub(crate) time: HybridTime,
    pub(crate) is_compacted: bool,
}

impl Comparison<'_> {
    pub(crate) async fn run(&self, extent: Extent) -> Result<Outcome> {
        let mut start = retry(async || self.source_start().await).await?;
        loop {
            let error = match self.compare_from(start.min(self.end), extent).await {
                Err(error) if error.is(ResponseError::OffsetOutOfRange) => error,
                result => {
                    return result.map(|(records, found)| {
                        (records, found.map(|what| format!("{}: {what}", self.partition)))
                    });
                }
            };
            // Retention may have overtaken the comparison.
            let later = retry(async || self.source_start().await).await?;
            if std::mem::replace(&mut start, later) >= later {
                return Err(error);
            }
        }
    }

    async fn source_start(&self) -> Result<Offset> {
        let topic = self.kafka.topic(&self.partition.topic).await?;
        let leader = topic.leader(&self.partition)?;
        Ok(offsets::list_at(self.kafka, &leader.address, &[(&self.partition, leader.epoch)], Bound::Start)
            .await?[&self.partition])
    }

    async fn compare_from(&self, start: Offset, extent: Extent) -> Result<Outcome> {
        let offsets = self.end.since(start);
        if extent == Extent::End {
            return self.compare(start.plus(offsets.saturating_sub(SAMPLE_OFFSETS))..self.end, false).await;
        } else if extent == Extent::Whole || offsets <= 3 * SAMPLE_OFFSETS {
            return self.compare(start..self.end, true).await;
        }
        let mut total = (0, None);
        for first in [0, offsets / 2, offsets - SAMPLE_OFFSETS].map(|skipped| start.plus(skipped)) {
            let (records, difference) = self.compare(first..first.plus(SAMPLE_OFFSETS), false).await?;
            total = (total.0 + records, total.1.or(difference));
        }
        Ok(total)
    }

    async fn compare(&self, offsets: Range<Offset>, is_whole: bool) -> Result<Outcome> {
        if offsets.is_empty() {
            return Ok((0, None));
        }
        let compares_keys = self.is_compacted && is_whole;
        let limit_records = Some(offsets.end.since(offsets.start));
        let options = ReadOptions {
            from: ReadFrom::Offset(offsets.start),
            as_of: Some(self.time),
            limit_records,
            ..ReadOptions::default()
        };
        let mut copy = self.client.reader(&self.partition.stream(), options).with_view(ReadView::Compacted);
        let next_copied = async |copy: &mut Reader| {
            copy.next().await.map(|read| {
                read.map(|read| (read.offset, read.record)).filter(|(offset, _)| *offset < offsets.end)
            })
        };
        let mut source = RecordReader::new(self.kafka, &self.partition, offsets.clone());
        let mut heads = [next_copied(&mut copy).await?, source.next().await?];
        let mut latest = LatestValues::default();
        let mut records = 0;
        while let Some(offset) = heads.iter().flatten().map(|(offset, _)| *offset).min() {
            let pair = heads
                .each_mut()
                .map(|head| head.take_if(|(own, _)| *own == offset).map(|(_, record)| record));
            if let Some(problem) = difference(&pair, self.is_compacted) {
                return Ok((records, Some(format!("the record at offset {offset} {problem}"))));
            }
            records += 1;
            if compares_keys {
                latest.note(offset, &pair);
            }
            if pair[0].is_some() {
                heads[0] = next_copied(&mut copy).await?;
            }
            if pair[1].is_some() {
                heads[1] = source.next().await?;
            }
        }

        // Either side may have removed a value because of a record after the compared ones.
        latest.0.retain(|_, [ours, theirs]| ours != theirs);
        let mut later = RecordReader::new(self.kafka, &self.partition, offsets.end..Offset::MAX);
        while !latest.0.is_empty()
            && let Some((_, record)) = later.next().await?
        {
            record.key.inspect(|key| _ = latest.0.remove(&blake3::hash(key)));
        }
        let first = latest.0.values().flatten().flatten().min();
        Ok((
            records,
            first.map(|offset| {
                format!("the key of the record at offset {offset} has different latest values")
            }),
        ))
    }
}

/// Compares what the copy and Kafka have at one offset. Kafka's cleaner removes records without a key, but our compaction never does.
fn difference(pair: &[Option<Record>; 2], is_compacted: bool) -> Option<&'static str> {
    match pair {
        [Some(ours), Some(theirs)] => (ours != theirs).then_some("differs"),
        [Some(_), None] if !is_compacted => Some("is only in the copy"),
        [None, Some(theirs)] if !is_compacted || theirs.key.is_none() => Some("is only on Kafka"),
        _ => None,
    }
}

/// For each key's hash, the offset of its latest value in the copy and on Kafka.
#[derive(Default)]
struct LatestValues(HashMap<blake3::Hash, [Option<Offset>; 2]>);

impl LatestValues {
    fn note(&mut self, offset: Offset, pair: &[Option<Record>; 2]) {
        for (side, record) in pair.iter().enumerate() {
            if let Some(Record { key: Some(key), value, .. }) = record {
                self.0.entry(blake3::hash(key)).or_default()[side] = value.as_ref().map(|_| offset);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_excuses_no_keyless_record_that_the_copy_lacks() {
        let keyless = Record::default();
        let keyed = Record { key: Some("key".into()), ..Record::default() };
        let pairs = [[None, Some(keyless.clone())], [Some(keyless), None], [None, Some(keyed)]];
        assert_eq!(pairs.map(|pair| difference(&pair, true).is_some()), [true, false, false]);
    }
}
