//! Reads the partitions of one search in rounds. Archived records come through the read-ahead of Kafka consumers.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, FoundRecord, Result, StreamRef, TopicPosition};
use duramen_shards::errors::corrupt;
use duramen_types::Offset;
use duramen_types::batch::Batch;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::filter::{Filter, Matches, Unchecked, weight};
use super::merge::Merge;
use super::span::Span;
use super::{PAGE_BYTES, Searches};
use crate::access_control::Throttle;
use crate::read::{
    AbortFilter, CatchUp, Chunk, ChunkEnd, ColdRequest, Prefetched, RawBatch, Reads, Room, StreamKey,
};

/// A page ends after the first time if the search has advanced, and after the second in any case.
const PAGE_TIME: Duration = Duration::from_secs(1);
const MAX_PAGE_TIME: Duration = Duration::from_secs(10);
/// The memory for matches that wait for other partitions.
const MERGE_BYTES: usize = 32 << 20;
/// What a round reads from each tier, and how much it may find.
const ROUND_BYTES: usize = 4 << 20;
const ROUND_MATCH_BYTES: usize = 8 << 20;
/// What a round reads of one partition. It is the size of a block in the archive.
const CHUNK_BYTES: usize = 1 << 20;
/// Without conditions, the first chunks have only this many records, because one page may be all that the client wants.
const FIRST_CHUNK_RECORDS: u64 = 16;

#[derive(Debug)]
pub(super) struct Scan {
    reads: Arc<Reads>,
    catch_up: CatchUp,
    filter: Arc<Filter>,
    sources: BTreeMap<u32, Source>,
    pub(super) merge: Merge,
    first_unchecked: Option<Unchecked>,
}

#[derive(Debug)]
struct Source {
    span: Arc<Span>,
    /// The limit of a chunk and of its read-ahead, if the matches of a full chunk would exceed the partition's share.
    max_records: Option<u64>,
    is_searched: bool,
}

/// The batches of a round, by the positions from which they are searched.
type Round = BTreeMap<TopicPosition, (Arc<Span>, Vec<RawBatch>)>;

impl Scan {
    /// Creates a scan of the spans from `start` on. No record in the spans may be before `start`.
    pub(super) fn new(
        shared: &Searches,
        topic: &StreamRef,
        spans: Vec<Arc<Span>>,
        start: TopicPosition,
        filter: Filter,
    ) -> Self {
        let bounds = |span: &Arc<Span>| {
            let next =
                TopicPosition { time: start.time, partition: span.partition, offset: span.offsets.start };
            let time = if next < start { start.time.next() } else { start.time };
            (TopicPosition { time, ..next }, span.offsets.end)
        };
        let max_records = filter.conditions.is_empty().then_some(FIRST_CHUNK_RECORDS);
        let source = |span: Arc<Span>| (span.partition, Source { span, max_records, is_searched: false });
        Self {
            reads: Arc::clone(&shared.reads),
            catch_up: shared.catch_ups.connect(topic.tenant.clone()),
            filter: Arc::new(filter),
            merge: Merge::new(spans.iter().map(bounds), MERGE_BYTES),
            first_unchecked: None,
            sources: spans.into_iter().map(source).collect(),
        }
    }

    /// Whether the frontier has passed a record. Until then it only moves from one unread partition to the next, and a new scan from there
    /// would have to read all of them again.
    pub(super) fn is_under_way(&self) -> bool {
        self.merge.frontier().is_none_or(|frontier| self.sources[&frontier.partition].is_searched)
    }

    pub(super) fn remaining_records(&self) -> u64 {
        self.merge.remaining().map(|(index, offsets)| self.sources[&index].span.layout.count(offsets)).sum()
    }

    pub(super) fn held_records(&self) -> u64 {
        self.sources.values().map(|source| source.span.held_records).sum()
    }

    /// Why a match before the frontier may be missing.
    pub(super) fn incompleteness(&self) -> Option<String> {
        let (position, error) = self.first_unchecked.as_ref()?;
        let TopicPosition { partition, offset, .. } = position;
        let is_passed = self.merge.frontier().is_none_or(|frontier| *position < frontier);
        is_passed.then(|| {
            format!(
                "records could not be decoded, starting at offset {offset} of partition {partition}: {error}"
            )
        })
    }

    /// Adds the next matches to a page. After an error, they and the frontier are still right.
    pub(super) async fn fill(
        &mut self,
        page: &mut Vec<FoundRecord>,
        limit: usize,
        throttle: &mut Throttle,
    ) -> Result<()> {
        let began = Instant::now();
        let start = self.merge.frontier();
        let mut bytes = 0;
        while page.len() < limit && bytes < PAGE_BYTES && self.merge.frontier().is_some() {
            if let Some(found) = self.merge.pop() {
                bytes += weight(&found);
                page.push(found);
                continue;
            }
            let has_advanced = !page.is_empty() || (self.is_under_way() && self.merge.frontier() != start);
            let deadline = began + if has_advanced { PAGE_TIME } else { MAX_PAGE_TIME };
            if Instant::now() >= deadline || (has_advanced && throttle.is_due()) {
                break;
            }
            // Reading each partition once should take at most a second of the tenant's rate.
            let affordable = throttle.rate().unwrap_or(u64::MAX) / self.sources.len() as u64;
            let round = self.read(affordable.min(CHUNK_BYTES as u64) as usize, deadline).await?;
            throttle.charge(round.values().map(|(_, batches)| size_of_all(batches) as u64).sum());
            let results = self.search(round).await?;
            for found in &results {
                let source = self.sources.get_mut(&found.next.partition).expect("it was just read");
                source.adapt(found, self.merge.share().min(ROUND_MATCH_BYTES));
            }
            let unchecked = results.iter().filter_map(|found| found.first_unchecked.clone());
            self.first_unchecked =
                unchecked.chain(self.first_unchecked.take()).min_by_key(|(position, _)| *position);
            self.merge.add(results);
        }
        Ok(())
    }

    /// Reads the next chunks of the partitions that the merge waits for. The result is empty if it had to wait for the archive.
    async fn read(&self, chunk_bytes: usize, deadline: Instant) -> Result<Round> {
        let _request = self.catch_up.begin_request();
        let downloaded = self.catch_up.changed();
        let wanted = Vec::from_iter(
            self.merge.wanted().into_iter().map(|start| (start, &self.sources[&start.partition])),
        );
        let cold_keys = self
            .catch_up
            .follow(wanted.iter().map(|(start, source)| (source.key(start.offset), start.offset)));
        let (cold, local): (Vec<_>, Vec<_>) =
            wanted.into_iter().partition(|(start, source)| cold_keys.contains(&source.key(start.offset)));
        let mut round = Round::new();
        let mut bytes = 0;
        for (start, source) in local {
            let batches = self.read_local(source, source.request(start, chunk_bytes), deadline).await?;
            bytes += size_of_all(&batches);
            round.insert(start, (Arc::clone(&source.span), batches));
            if bytes >= ROUND_BYTES || Instant::now() >= deadline {
                break;
            }
        }
        let requests = Vec::from_iter(cold.iter().map(|(start, source)| source.request(*start, chunk_bytes)));
        let taken = self.catch_up.take(&requests, Room { bytes: ROUND_BYTES, at_least_one: true });
        for ((start, source), batches) in cold.into_iter().zip(taken) {
            round.insert(start, (Arc::clone(&source.span), batches?));
        }
        self.catch_up.read_ahead();
        round.retain(|_, (_, batches)| !batches.is_empty());
        for (span, batches) in round.values_mut() {
            self.hide_aborted(span, batches).await?;
        }
        if round.is_empty() && self.catch_up.ready_bytes() == 0 {
            let _ = timeout_at(deadline, downloaded).await;
        }
        Ok(round)
    }

    async fn hide_aborted(&self, span: &Span, batches: &mut [RawBatch]) -> Result<()> {
        let shard = self.reads.local.shards.route(span.stream.shard);
        let filter = AbortFilter {
            reads: &self.reads,
            shard: &shard,
            name: &span.stream.stream,
            layout: &span.layout,
        };
        for batch in batches {
            if filter.hides(batch.base, &batch.bytes).await? {
                batch.bytes = Batch::gap_for(&batch.bytes).into_bytes();
            }
        }
        Ok(())
    }

    /// Reads a chunk of one partition's batches. If the records are not local, it starts to read them from the archive, and returns none.
    async fn read_local(
        &self,
        source: &Source,
        request: ColdRequest,
        deadline: Instant,
    ) -> Result<Vec<RawBatch>> {
        let ColdRequest { key, offsets, max_bytes } = request;
        let name = &source.span.stream.stream;
        let shard = self.reads.local.shards.route_stream(name);
        let until = source.span.layout.piece_at(offsets.start).until;
        let chunk = Chunk {
            shard,
            name,
            key,
            until,
            offsets: offsets.clone(),
            max_bytes,
            at_least_one: true,
            deadline,
        };
        let mut batches = Vec::new();
        let end =
            self.reads.read_chunk(chunk, &mut Prefetched::default(), |batch| batches.push(batch)).await?;
        if let ChunkEnd::Cold(miss) = end {
            self.catch_up.add(miss, offsets)?;
        }
        Ok(batches)
    }

    /// Runs the filter at a low CPU priority. It stops early if it takes long, or if the request is cancelled.
    async fn search(&self, round: Round) -> Result<Vec<Matches>> {
        if round.is_empty() {
            return Ok(Vec::new());
        }
        let filter = Arc::clone(&self.filter);
        let share = self.merge.share().min(ROUND_MATCH_BYTES);
        let stop = CancellationToken::new();
        let running = stop.clone().drop_guard();
        let search = move || {
            let mut results = Vec::new();
            let mut bytes = 0;
            for (start, (span, batches)) in round {
                let found = filter.search(&span, start, batches, share, &stop);
                let found = found.map_err(|error| corrupt(&span.stream.stream, &error))?;
                bytes += found.bytes;
                results.push(found);
                if bytes >= ROUND_MATCH_BYTES || stop.is_cancelled() {
                    break;
                }
            }
            Ok(results)
        };
        let mut work = pin!(self.reads.local.blocking.run_in_background(search));
        let in_time = timeout(PAGE_TIME, &mut work).await;
        drop(running);
        let done = if let Ok(done) = in_time { done } else { work.await };
        done.map_err(|error| Error::new(Code::Unavailable, format!("the search was interrupted: {error}")))?
    }
}

impl Source {
    fn key(&self, offset: Offset) -> StreamKey {
        (self.span.stream.shard, self.span.layout.piece_at(offset).stream)
    }

    fn request(&self, start: TopicPosition, max_bytes: usize) -> ColdRequest {
        let end = self.span.layout.piece_at(start.offset).end.min(self.span.offsets.end);
        let records = end.since(start.offset).min(self.max_records.unwrap_or(u64::MAX));
        ColdRequest {
            key: self.key(start.offset),
            offsets: start.offset..start.offset.plus(records),
            max_bytes,
        }
    }

    /// Keeps a chunk's matches below the partition's `share`, because the rest of a chunk that exceeds it must be read again.
    fn adapt(&mut self, found: &Matches, share: usize) {
        self.is_searched = true;
        let stream = &self.span.stream;
        let record_bytes = stream.appended_bytes.div_ceil(stream.next.get());
        let fitting = (found.searched * share as u64).checked_div(found.bytes as u64);
        let is_too_few =
            |records: &u64| found.bytes >= share || records.saturating_mul(record_bytes) < CHUNK_BYTES as u64;
        self.max_records = fitting.filter(is_too_few).map(|records| records / 8 * 7 + 1);
    }
}

fn size_of_all(batches: &[RawBatch]) -> usize {
    batches.iter().map(|batch| batch.bytes.len()).sum()
}
