//! Reads the partitions of a topic. Each record's value is a unique number.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use bytes::Bytes;
use duramen_api::{Code, ReadFrom, ReadRequest, StreamRef};
use duramen_node::{Node, ReadSession};
use duramen_simulation::stream_ref;
use duramen_types::HybridTime;
use duramen_types::batch::{self, Batch};

use super::kafka;

pub const TOPIC: &str = "orders";
/// A cursor that only the operator moves, so that its position after a restore is predictable.
pub const BOOKMARK: &str = "bookmark";

/// Values by offset.
pub type Records = BTreeMap<u64, u64>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Partition {
    pub records: Records,
    pub tail: u64,
    pub bookmark: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub partition: u32,
    pub offset: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contents(pub Vec<Partition>);

impl Contents {
    pub async fn read(node: &Node, topic: &str, as_of: Option<HybridTime>) -> Result<Self> {
        let count = match as_of {
            Some(_) => u32::MAX,
            None => kafka::partition_count(node, topic).await?,
        };
        let mut partitions = Vec::new();
        for index in 0..count {
            let stream = partition_of(topic, index);
            let request = ReadRequest { as_of, ..read_request(&stream, ReadFrom::Earliest) };
            let mut session = match node.read(request).await {
                Err(error) if error.code == Code::UnknownStream && as_of.is_some() => break,
                session => session?,
            };
            let records = read_to_end(&mut session).await?;
            let cursors = match as_of {
                Some(time) => node.cursors_as_of(&stream, "", usize::MAX, time).await?,
                None => node.cursors(&stream).await?,
            };
            let bookmark = cursors.iter().find(|found| found.cursor.as_str() == BOOKMARK);
            let bookmark = bookmark.map(|found| found.offset.get());
            partitions.push(Partition { records, tail: session.position().get(), bookmark });
        }
        Ok(Self(partitions))
    }

    /// Each value with its location.
    pub fn values(&self) -> impl Iterator<Item = (u64, Location)> {
        (0..).zip(&self.0).flat_map(|(partition, found)| {
            found.records.iter().map(move |(&offset, &value)| (value, Location { partition, offset }))
        })
    }

    /// Checks that this is `earlier` with any number of further records.
    pub fn check_continues(&self, earlier: &Self) -> Result<()> {
        ensure!(self.0.len() == earlier.0.len(), "{} of {} partitions exist", self.0.len(), earlier.0.len());
        for (index, (now, then)) in self.0.iter().zip(&earlier.0).enumerate() {
            let has_same_records = now.records.range(..then.tail).eq(&then.records);
            ensure!(
                has_same_records && now.bookmark == then.bookmark,
                "partition {index} is {now:?}, which doesn't continue {then:?}"
            );
        }
        Ok(())
    }
}

pub fn partition_of(topic: &str, index: u32) -> StreamRef {
    let topic = stream_ref(topic);
    StreamRef { name: topic.name.partition(index), ..topic }
}

pub fn read_request(stream: &StreamRef, from: ReadFrom) -> ReadRequest {
    ReadRequest {
        stream: stream.clone(),
        from,
        max_records: None,
        max_bytes: None,
        follow: false,
        as_of: None,
        seen: HybridTime::ZERO,
    }
}

pub async fn read_to_end(session: &mut ReadSession) -> Result<Records> {
    let mut records = Records::new();
    while let Some(served) = session.next().await {
        let served = served?;
        records.extend(decode(served.batch)?.range(served.from.get()..served.end.get()));
    }
    Ok(records)
}

pub fn decode(served: Bytes) -> Result<Records> {
    let (base, bytes) = batch::normalise(served)?;
    let mut records = Records::new();
    for record in &Batch::from_trusted(bytes)?.records(base)? {
        let record = record?;
        records.insert(record.offset.get(), str::from_utf8(record.value.unwrap_or_default())?.parse()?);
    }
    Ok(records)
}
