//! Finds the newest records of many partitions. Reads go only forwards, so each round starts further before the partitions' ends.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_api::{FoundRecord, NewestRecords, Result, TopicPosition};
use duramen_shards::errors::corrupt;
use duramen_types::Offset;
use duramen_types::batch::Batch;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;

use super::PAGE_BYTES;
use super::filter::{copy, weight};
use super::span::{CONCURRENT_PARTITIONS, Span, last_time};
use crate::access_control::Throttle;
use crate::read::Reads;

/// Each round reads this many times as many records of a partition as the previous one.
const GROWTH: u64 = 4;

/// The newest records that were seen so far.
#[derive(Default)]
struct Selection {
    records: BTreeMap<TopicPosition, FoundRecord>,
    bytes: usize,
    limit: usize,
    /// The newest record for which there was no room. No older one may be added, because the page would have a gap.
    dropped: Option<TopicPosition>,
}

impl Selection {
    fn add(&mut self, found: FoundRecord) {
        if Some(found.position) > self.dropped {
            self.bytes += weight(&found);
            self.records.insert(found.position, found);
        }
        while (self.records.len() > self.limit || (self.bytes > PAGE_BYTES && self.records.len() > 1))
            && let Some((position, oldest)) = self.records.pop_first()
        {
            self.bytes -= weight(&oldest);
            self.dropped = Some(position);
        }
    }
}

/// The part of a span that is not read yet.
struct Unread {
    span: Arc<Span>,
    /// The end of the unread part, with an upper bound for its times.
    end: TopicPosition,
}

impl Unread {
    fn is_needed(&self, selection: &Mutex<Selection>) -> bool {
        self.end.offset > self.span.offsets.start && Some(self.end) > selection.lock().dropped
    }

    /// Reads the last `count` records, and returns the size of their batches.
    async fn read(&mut self, reads: &Arc<Reads>, count: u64, selection: &Mutex<Selection>) -> Result<u64> {
        let last = self.span.layout.piece_at(self.end.offset.previous().unwrap_or_default());
        if last.is_gap() {
            self.end.offset = last.start.max(self.span.offsets.start);
        }
        if !self.is_needed(selection) {
            return Ok(0);
        }
        let name = &self.span.stream.stream;
        let start = Offset::new(self.end.offset.get().saturating_sub(count)).max(self.span.offsets.start);
        let mut session = reads.raw_range(name, self.span.layout.clone(), start..self.end.offset);
        let mut bytes = 0;
        self.end.offset = start;
        while let Some(read) = session.next().await.transpose()? {
            bytes += read.batch.len() as u64;
            self.end.time = self.end.time.min(read.time);
            let records = Batch::from_trusted(read.batch).and_then(|batch| batch.records(read.base));
            for record in &records.map_err(|error| corrupt(name, &error))? {
                let record = record.map_err(|error| corrupt(name, &error))?;
                if (read.from..read.end).contains(&record.offset) {
                    selection.lock().add(copy(&self.span, read.time, &record));
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(bytes)
    }
}

pub(super) async fn read(
    reads: &Arc<Reads>,
    spans: Vec<Arc<Span>>,
    limit: usize,
    throttle: &mut Throttle,
) -> Result<NewestRecords> {
    let selection = Mutex::new(Selection { limit, ..Selection::default() });
    let held_records = spans.iter().map(|span| span.held_records).sum();
    let whole = |span: Arc<Span>| {
        let end = TopicPosition {
            time: last_time(&span.stream, &span.layout),
            partition: span.partition,
            offset: span.offsets.end,
        };
        Unread { span, end }
    };
    let mut unread = Vec::from_iter(spans.into_iter().map(whole));
    let mut count = 1;
    while !unread.is_empty() {
        unread.sort_by_key(|part| Reverse(part.end));
        let round = Vec::from_iter(unread.iter_mut().map(|part| part.read(reads, count, &selection).boxed()));
        let sizes: Vec<u64> = stream::iter(round).buffered(CONCURRENT_PARTITIONS).try_collect().await?;
        throttle.charge(sizes.iter().sum());
        unread.retain(|part| part.is_needed(&selection));
        count = GROWTH.saturating_mul(count);
    }
    let Selection { records, dropped, .. } = selection.into_inner();
    let mut newest = NewestRecords::default();
    newest.records = records.into_values().collect();
    newest.has_older = dropped.is_some();
    newest.held_records = held_records;
    Ok(newest)
}
