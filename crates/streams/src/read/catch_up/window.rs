//! The blocks that one connection holds or is downloading.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use duramen_api::Result;
use duramen_archive::{Block, BlockKey, BlockSlice};
use duramen_shards::archiving::ColdShard;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::CatchUps;
use super::budget::{Account, MIN_SHARE_BYTES};
use super::pending::Pending;

const MAX_WINDOW_BYTES: usize = 32 << 20;
/// For compressed blocks, a window and its requests are up to this many times as large, so that enough stored bytes are in flight.
const MAX_EXPANSION: usize = 3;
/// The window of a client that was too slow to use its blocks.
const SLOW_WINDOW_BYTES: usize = 128 << 10;
const MAX_REQUESTS: usize = 64;
/// The size up to which adjacent blocks are downloaded in one request.
const MAX_REQUEST_BYTES: usize = 4 << 20;
/// The memory that a block is assumed to take in addition to its contents, mostly for the task that downloads it.
const BLOCK_OVERHEAD_BYTES: usize = 4 << 10;

/// The part of a window in which a block is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// Seven eighths, for the blocks that come next in log order.
    InOrder,
    /// One eighth, for partitions that would otherwise starve.
    Urgent,
}

/// A block stays in the window for as long as a partition refers to it.
#[derive(Debug)]
pub(super) struct HeldBlock {
    pub(super) download: Pending<Result<Arc<Block>>>,
    pub(super) bytes: usize,
    pub(super) part: Part,
    pub(super) since: Instant,
    _memory: OwnedSemaphorePermit,
}

/// A block whose download has not started.
#[derive(Debug)]
struct Missing {
    slice: BlockSlice,
    shard: Arc<ColdShard>,
    block: Arc<HeldBlock>,
}

#[derive(Debug)]
pub(super) struct Window {
    pub(super) account: Account,
    blocks: BTreeMap<BlockKey, Weak<HeldBlock>>,
    missing: Vec<Missing>,
    /// The window's size in bytes. It doubles whenever this much has been served, so that a client that stops early wastes little.
    size: usize,
    served: usize,
    /// The totals of all blocks that were held, in memory and in the store.
    decoded_bytes: usize,
    stored_bytes: usize,
    /// The expanded size, or the account's share if that is lower.
    limit: usize,
    /// The bytes in each [`Part`].
    held: [usize; 2],
    /// [`Part::InOrder`] has room for an eighth of the window. Replacing each block as it is served would take a request for each.
    is_refilling: bool,
    largest_block: usize,
    requests: Arc<Semaphore>,
}

impl Window {
    pub(super) fn new(account: Account) -> Self {
        Self {
            account,
            blocks: BTreeMap::new(),
            missing: Vec::new(),
            size: MIN_SHARE_BYTES,
            served: 0,
            decoded_bytes: 0,
            stored_bytes: 0,
            limit: MIN_SHARE_BYTES,
            held: [0; 2],
            is_refilling: true,
            largest_block: 0,
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
        }
    }

    pub(super) const fn limit(&self) -> usize {
        self.limit
    }

    pub(super) const fn slow_down(&mut self) {
        self.size = SLOW_WINDOW_BYTES;
        self.served = 0;
    }

    /// Makes room for more partitions, unless the client has proved too slow.
    pub(super) fn widen(&mut self) {
        if self.size >= MIN_SHARE_BYTES {
            self.size = MAX_WINDOW_BYTES.min(2 * self.size);
        }
    }

    /// Returns the bytes that this has freed.
    pub(super) fn release(&mut self, block: Arc<HeldBlock>) -> usize {
        let Some(block) = Arc::into_inner(block) else { return 0 };
        self.held[block.part as usize] -= block.bytes;
        block.bytes
    }

    /// Releases a block whose slice has been served.
    pub(super) fn release_served(&mut self, block: Arc<HeldBlock>) {
        self.served += self.release(block);
        if self.served >= self.size {
            self.served = 0;
            self.size = MAX_WINDOW_BYTES.min(2 * self.size);
        }
    }

    /// The blocks' compression ratio. It is 1 for a slow client, whose window should stay small.
    fn expansion(&self) -> usize {
        let most = if self.size < MIN_SHARE_BYTES { 1 } else { MAX_EXPANSION };
        (self.decoded_bytes / self.stored_bytes.max(1)).clamp(1, most)
    }

    /// Finds out how much room there is. Call it before [`Self::hold`].
    pub(super) fn measure(&mut self) {
        self.limit = (self.size * self.expansion()).min(self.account.share());
        self.account.collect_credit();
        self.held = [0; 2];
        self.largest_block = 0;
        self.blocks.retain(|_, block| {
            let Some(block) = block.upgrade() else { return false };
            self.held[block.part as usize] += block.bytes;
            self.largest_block = self.largest_block.max(block.bytes);
            true
        });
        self.is_refilling = self.held[Part::InOrder as usize] <= self.limit / 8 * 6;
    }

    /// Whether it holds more than [`Self::hold`] allows, because its share has shrunk.
    pub(super) fn is_over_limit(&self) -> bool {
        self.held.iter().sum::<usize>() > self.limit + 2 * self.largest_block
    }

    /// Returns the slice's block if the window has it, or has room for it. Each part may be exceeded by one block.
    pub(super) fn hold(
        &mut self,
        slice: &BlockSlice,
        shard: &Arc<ColdShard>,
        part: Part,
    ) -> Option<Arc<HeldBlock>> {
        if let Some(block) = self.blocks.get(&slice.block()).and_then(Weak::upgrade) {
            return Some(block);
        }
        let eighths = if part == Part::Urgent { 1 } else { 7 };
        if self.held[part as usize] >= self.limit / 8 * eighths
            || (part == Part::InOrder && !self.is_refilling)
        {
            return None;
        }
        let bytes = slice.block_weight() + BLOCK_OVERHEAD_BYTES;
        let _memory = self.account.take(bytes)?;
        let block =
            Arc::new(HeldBlock { download: Pending::new(), bytes, part, since: Instant::now(), _memory });
        self.held[part as usize] += bytes;
        self.decoded_bytes += slice.block_weight();
        self.stored_bytes += slice.stored_bytes();
        self.blocks.insert(slice.block(), Arc::downgrade(&block));
        self.missing.push(Missing {
            slice: slice.clone(),
            shard: Arc::clone(shard),
            block: Arc::clone(&block),
        });
        Some(block)
    }

    /// Starts to download the blocks that [`Self::hold`] has added.
    pub(super) fn download(&mut self, changed: &Arc<Notify>, shared: &CatchUps) {
        self.account.return_credit();
        let mut missing = std::mem::take(&mut self.missing);
        missing.sort_by_key(|missing| missing.slice.block());
        let max_bytes = MAX_REQUEST_BYTES * self.expansion();
        let mut bytes = 0;
        let continues = |previous: &Missing, next: &Missing| {
            bytes += previous.block.bytes;
            let fits = bytes + next.block.bytes <= max_bytes;
            let continues = fits && previous.slice.block().is_followed_by(next.slice.block());
            bytes = if continues { bytes } else { 0 };
            continues
        };
        let mut runs: Vec<_> = missing.chunk_by(continues).collect();
        runs.sort_by_key(|run| (run[0].block.part == Part::InOrder, run[0].slice.order()));
        for run in runs {
            let first = run[0].slice.clone();
            let shard = Arc::clone(&run[0].shard);
            let requests = Arc::clone(&self.requests);
            let decoders = Arc::clone(&shared.decoders);
            let throttle = Arc::clone(&shared.throttle);
            let downloads = Vec::from_iter(run.iter().map(|missing| &missing.block.download));
            Pending::start(&downloads, changed, |promises| async move {
                let _request = requests.acquire().await;
                let blocks = throttle.run(Box::pin(shard.download(&first, promises.len(), &decoders))).await;
                promises.into_iter().zip(blocks).for_each(|(promise, block)| promise.fulfil(block));
            });
        }
    }
}
