//! Decides which blocks one connection downloads next, and in which order it serves them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::Result;
use duramen_telemetry::ReadSource;
use duramen_types::{Offset, ShardId};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::backlog::{Backlog, Served};
use super::budget::MIN_SHARE_BYTES;
use super::pending::Pending;
use super::window::{Part, Window};
use super::{CatchUps, ColdRequest, IDLE_TIMEOUT, Room, StreamKey, scans};
use crate::read::{RawBatch, Reads};

/// A partition that has got nothing for this long goes before the log order.
const STARVATION_TIME: Duration = Duration::from_secs(1);
/// How long a partition keeps its blocks while requests omit it. Clients omit those whose records they are still processing.
const OMISSION_TIME: Duration = Duration::from_secs(2);
/// How long a connection may keep a downloaded block while others wait for memory.
const MAX_TURN_TIME: Duration = Duration::from_secs(5);
/// How many segments the scans of one connection open at once, if its partitions share them.
const MAX_SCANNED_SEGMENTS: usize = 64;
/// For each of these in the window's limit, one slice is located ahead. That keeps the slices small beside the blocks.
const WINDOW_BYTES_PER_SLICE: usize = 4 << 10;

#[derive(Debug)]
pub(super) struct CatchUpPlan {
    pub(super) backlogs: BTreeMap<StreamKey, Backlog>,
    window: Window,
}

impl CatchUpPlan {
    pub(super) const fn new(window: Window) -> Self {
        Self { backlogs: BTreeMap::new(), window }
    }

    /// Keeps the backlogs that continue at the requested positions, and those that the request has omitted for a short time.
    pub(super) fn follow(&mut self, positions: &BTreeMap<StreamKey, Offset>) {
        let now = Instant::now();
        self.backlogs.retain(|key, backlog| {
            backlog.update();
            if let Some(position) = positions.get(key) {
                backlog.omitted_since = None;
                return *position == backlog.position() && !matches!(backlog.outcome(), Some(Ok(())));
            }
            now - *backlog.omitted_since.get_or_insert(now) < IDLE_TIMEOUT
        });
        // A client that takes little of each partition would need minutes to grow the window by finishing blocks.
        if self.requested().any(|backlog| backlog.has_served)
            && self.requested().any(|backlog| is_starving(backlog, now, STARVATION_TIME))
        {
            self.window.widen();
        }
    }

    /// Frees what only omitted partitions use, even while a request is waiting.
    pub(super) fn release_omitted(&mut self) {
        let now = Instant::now();
        let is_due = |backlog: &&mut Backlog| backlog.holds_blocks() && !is_wanted(backlog, now);
        for backlog in self.backlogs.values_mut().filter(is_due) {
            backlog.release();
            self.window.account.notify();
        }
        if self.backlogs.values().all(|backlog| backlog.omitted_since.is_some()) {
            self.window.account.skip_turn();
        }
    }

    /// Frees the memory of a client that keeps asking, but reads slowly. Call it while other connections queue.
    pub(super) fn end_long_turn(&mut self) {
        let oldest = self.backlogs.values().filter_map(Backlog::ready_block_since).min();
        if oldest.is_some_and(|since| since.elapsed() > MAX_TURN_TIME) {
            self.release();
            self.window.slow_down();
            self.window.account.notify();
        }
    }

    fn requested(&self) -> impl Iterator<Item = &Backlog> {
        self.backlogs.values().filter(|backlog| backlog.omitted_since.is_none())
    }

    pub(super) fn ready_bytes(&self) -> usize {
        self.requested().map(Backlog::ready_bytes).sum()
    }

    /// Whether little is ready, and a requested partition still waits for its next block.
    pub(super) fn is_loading(&self) -> bool {
        self.ready_bytes() < self.window.limit().min(MIN_SHARE_BYTES) / 2
            && self
                .requested()
                .any(|backlog| backlog.next_to_serve().is_none() && backlog.outcome().is_none())
    }

    /// Fills the window, and starts the downloads and scans that this needs.
    pub(super) fn advance(&mut self, shared: &CatchUps, changed: &Arc<Notify>) {
        let now = Instant::now();
        self.window.measure();
        if self.window.is_over_limit() && shared.budget.has_queue() {
            self.shrink();
        }
        self.hold_starving(now, STARVATION_TIME);
        self.hold_in_order(now);
        // Omitted partitions may have filled the window.
        if !self.requested().any(Backlog::holds_blocks) {
            self.clear_urgent_part();
            self.hold_starving(now, Duration::ZERO);
        }
        self.window.download(changed, shared);
        self.start_scans(shared, changed);
    }

    /// Call it if only omitted partitions hold blocks.
    fn clear_urgent_part(&mut self) {
        if self.requested().any(|backlog| backlog.next_to_hold().is_some()) {
            for backlog in self.backlogs.values_mut().filter(|backlog| backlog.holds_urgent_block()) {
                while backlog.release_last(&mut self.window) {}
            }
        }
    }

    fn shrink(&mut self) {
        let mut holders: Vec<_> = self.backlogs.values_mut().collect();
        while !holders.is_empty() {
            holders
                .retain_mut(|backlog| self.window.is_over_limit() && backlog.release_last(&mut self.window));
        }
    }

    fn hold_starving(&mut self, now: Instant, patience: Duration) {
        let mut starving: Vec<_> =
            self.backlogs.values_mut().filter(|backlog| is_starving(backlog, now, patience)).collect();
        starving.sort_by_key(|backlog| (backlog.waiting_since, backlog.next_to_hold()));
        for backlog in starving {
            backlog.hold_next(&mut self.window, Part::Urgent);
        }
    }

    fn hold_in_order(&mut self, now: Instant) {
        let mut wanted: Vec<_> =
            self.backlogs.values_mut().filter(|backlog| is_wanted(backlog, now)).collect();
        let entry = |number: usize, backlog: &Backlog| Some(Reverse((backlog.next_to_hold()?, number)));
        let mut queue: BinaryHeap<_> =
            wanted.iter().enumerate().filter_map(|(number, backlog)| entry(number, backlog)).collect();
        // Once the window is full, the other partitions can still refer to the blocks that it has.
        while let Some(Reverse((_, number))) = queue.pop() {
            if wanted[number].hold_next(&mut self.window, Part::InOrder) {
                wanted[number].hold_adjacent(&mut self.window);
                queue.extend(entry(number, wanted[number]));
            }
        }
    }

    fn start_scans(&mut self, shared: &CatchUps, changed: &Arc<Notify>) {
        let shards = BTreeSet::from_iter(self.backlogs.keys().map(|(shard, _)| *shard)).len().max(1);
        let slices = self.window.limit() / WINDOW_BYTES_PER_SLICE / self.backlogs.len().max(1);
        let max_segments = (MAX_SCANNED_SEGMENTS / shards).min(slices).max(1);
        let mut due = BTreeMap::<ShardId, Vec<_>>::new();
        for ((shard, _), backlog) in &mut self.backlogs {
            if let Some(scan) = backlog.next_scan(max_segments) {
                due.entry(*shard).or_default().push(scan);
            }
        }
        for (shard, due) in due {
            let (requests, results): (Vec<_>, Vec<_>) = due.into_iter().unzip();
            let local = Arc::clone(&shared.reads.local);
            Pending::start(&results, changed, |promises| scans::run(local, shard, requests, promises));
        }
    }

    /// Takes the batches that are ready for each request: first for starving partitions, and then in log order.
    pub(super) fn serve(
        &mut self,
        reads: &Reads,
        requests: &[ColdRequest],
        room: &mut Room,
    ) -> Vec<Result<Vec<RawBatch>>> {
        let now = Instant::now();
        let mut responses: Vec<_> = requests.iter().map(Response::new).collect();
        let entry = |number: usize, backlog: &Backlog| {
            let starving_since = Some(backlog.waiting_since).filter(|since| now - *since >= STARVATION_TIME);
            Some(Reverse((starving_since.unwrap_or(now), backlog.next_to_serve()?, number)))
        };
        let first_entry =
            |(number, request): (usize, &ColdRequest)| entry(number, self.backlogs.get(&request.key)?);
        let mut queue: BinaryHeap<_> = requests.iter().enumerate().filter_map(first_entry).collect();
        while let Some(Reverse((.., number))) = queue.pop() {
            let response = &mut responses[number];
            let backlog = self.backlogs.get_mut(&response.request.key).expect("it was found above");
            // A request may name a partition twice.
            if backlog.position() != response.next || backlog.next_to_serve().is_none() {
                continue;
            }
            let is_first = !backlog.has_served;
            let block_bytes = backlog.next_block_bytes();
            let earlier = response.batches.len();
            let served = backlog.serve_slice(&mut self.window, |batch| response.accept(batch, room));
            RawBatch::keep_together(&mut response.batches[earlier..], block_bytes);
            if backlog.position() > response.next {
                if is_first {
                    let latency = now - backlog.waiting_since;
                    reads.local.metrics.read_answered(ReadSource::Archive, latency.as_secs_f64());
                }
                backlog.waiting_since = now;
                response.next = backlog.position();
            }
            if served == Served::WholeSlice {
                queue.extend(entry(number, backlog));
            } else if response.has_overflowed {
                break;
            }
        }
        responses.into_iter().map(|response| self.finish(reads, response)).collect()
    }

    /// An error is reported only after all batches before it, and the next request tries again.
    fn finish(&mut self, reads: &Reads, response: Response<'_>) -> Result<Vec<RawBatch>> {
        let ColdRequest { key, offsets, .. } = response.request;
        if response.batches.is_empty()
            && let Some(backlog) =
                self.backlogs.get(key).filter(|backlog| backlog.position() == offsets.start)
            && let Some(Err(error)) = backlog.outcome()
        {
            let error = backlog.miss.error(reads, error);
            self.backlogs.remove(key);
            return Err(error);
        }
        let records = response.next.since(offsets.start);
        reads.local.metrics.read_served(ReadSource::Archive, records, response.bytes as u64);
        Ok(response.batches)
    }

    /// Frees the connection's memory for others, and keeps its positions.
    pub(super) fn release(&mut self) {
        self.backlogs.values_mut().for_each(Backlog::release);
        self.window.account.skip_turn();
    }
}

fn is_starving(backlog: &Backlog, now: Instant, patience: Duration) -> bool {
    backlog.omitted_since.is_none() && !backlog.holds_blocks() && now - backlog.waiting_since >= patience
}

fn is_wanted(backlog: &Backlog, now: Instant) -> bool {
    backlog.omitted_since.is_none_or(|since| now - since < OMISSION_TIME)
}

/// The batches for one [`ColdRequest`].
struct Response<'a> {
    request: &'a ColdRequest,
    batches: Vec<RawBatch>,
    bytes: usize,
    next: Offset,
    /// A batch had no room in the whole response.
    has_overflowed: bool,
}

impl<'a> Response<'a> {
    const fn new(request: &'a ColdRequest) -> Self {
        Self { request, batches: Vec::new(), bytes: 0, next: request.offsets.start, has_overflowed: false }
    }

    fn accept(&mut self, batch: RawBatch, room: &mut Room) -> bool {
        let size = batch.bytes.len();
        if batch.base >= self.request.offsets.end {
            return false;
        }
        if !room.at_least_one {
            if self.bytes + size > self.request.max_bytes {
                return false;
            }
            self.has_overflowed = size > room.bytes;
            if self.has_overflowed {
                return false;
            }
        }
        *room = Room { bytes: room.bytes.saturating_sub(size), at_least_one: false };
        self.bytes += size;
        self.batches.push(batch);
        true
    }
}
