//! The block cache: decoded parts of archived segments in bounded memory, shared by all readers of a process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_types::SegmentId;
use foyer_memory::{Cache, CacheBuilder};

use crate::{Block, SegmentIndex, StreamRow};

/// A bounded cache of blocks, stream pages and directories. Clones are cheap and share the same cache.
///
/// Entries are weighted by their size in memory. An evicted entry stays alive while a reader holds it, so memory use can exceed the
/// capacity.
#[derive(Clone)]
pub struct SegmentCache {
    blocks: Cache<CacheKey, CachedPart>,
    /// Directories and stream pages have a quarter of the capacity to themselves, because a stream of blocks would evict them.
    indexes: Cache<CacheKey, CachedPart>,
    lookups: Arc<Lookups>,
}

#[derive(Debug, Default)]
struct Lookups {
    hits: AtomicU64,
    misses: AtomicU64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct CacheKey {
    segment: SegmentId,
    part: PartKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum PartKey {
    Index,
    StreamPage(usize),
    Block(u32),
}

#[derive(Debug, Clone)]
enum CachedPart {
    Index(Arc<SegmentIndex>),
    StreamPage(Arc<[StreamRow]>),
    Block(Arc<Block>),
}

/// The smallest capacity at which the cache is sharded. In a smaller cache, a single block could fill a cache shard.
const MIN_SHARDED_CAPACITY: usize = 64 << 20;

impl SegmentCache {
    /// A cache of about `capacity` bytes.
    pub fn new(capacity: usize) -> Self {
        let cache = |name: &'static str, capacity: usize| {
            CacheBuilder::new(capacity)
                .with_name(name)
                .with_shards(if capacity < MIN_SHARDED_CAPACITY { 1 } else { 8 })
                .with_weighter(|_: &CacheKey, part: &CachedPart| part.weight())
                .build()
        };
        Self {
            blocks: cache("archive blocks", capacity - capacity / 4),
            indexes: cache("archive indexes", capacity / 4),
            lookups: Arc::default(),
        }
    }

    /// The bytes in use.
    pub fn usage(&self) -> usize {
        self.blocks.usage() + self.indexes.usage()
    }

    pub fn capacity(&self) -> usize {
        self.blocks.capacity() + self.indexes.capacity()
    }

    /// Returns the number of cache hits and misses, in that order.
    pub fn lookups(&self) -> (u64, u64) {
        let Lookups { hits, misses } = &*self.lookups;
        (hits.load(Ordering::Relaxed), misses.load(Ordering::Relaxed))
    }

    pub(crate) fn index(&self, segment: SegmentId) -> Option<Arc<SegmentIndex>> {
        match self.get(segment, PartKey::Index)? {
            CachedPart::Index(index) => Some(index),
            CachedPart::StreamPage(_) | CachedPart::Block(_) => None,
        }
    }

    pub(crate) fn put_index(&self, segment: SegmentId, index: Arc<SegmentIndex>) {
        self.put(segment, PartKey::Index, CachedPart::Index(index));
    }

    pub(crate) fn stream_page(&self, segment: SegmentId, number: usize) -> Option<Arc<[StreamRow]>> {
        match self.get(segment, PartKey::StreamPage(number))? {
            CachedPart::StreamPage(page) => Some(page),
            CachedPart::Index(_) | CachedPart::Block(_) => None,
        }
    }

    pub(crate) fn put_stream_page(&self, segment: SegmentId, number: usize, page: Arc<[StreamRow]>) {
        self.put(segment, PartKey::StreamPage(number), CachedPart::StreamPage(page));
    }

    pub(crate) fn block(&self, segment: SegmentId, number: u32) -> Option<Arc<Block>> {
        match self.get(segment, PartKey::Block(number))? {
            CachedPart::Block(block) => Some(block),
            CachedPart::Index(_) | CachedPart::StreamPage(_) => None,
        }
    }

    pub(crate) fn put_block(&self, segment: SegmentId, number: u32, block: Arc<Block>) {
        self.put(segment, PartKey::Block(number), CachedPart::Block(block));
    }

    fn get(&self, segment: SegmentId, part: PartKey) -> Option<CachedPart> {
        let found = self.cache_of(part).get(&CacheKey { segment, part }).map(|entry| entry.value().clone());
        let counter = if found.is_some() { &self.lookups.hits } else { &self.lookups.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        found
    }

    fn put(&self, segment: SegmentId, part: PartKey, cached: CachedPart) {
        self.cache_of(part).insert(CacheKey { segment, part }, cached);
    }

    const fn cache_of(&self, part: PartKey) -> &Cache<CacheKey, CachedPart> {
        match part {
            PartKey::Block(_) => &self.blocks,
            PartKey::Index | PartKey::StreamPage(_) => &self.indexes,
        }
    }
}

impl std::fmt::Debug for SegmentCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SegmentCache")
            .field("usage", &self.usage())
            .field("capacity", &self.capacity())
            .finish_non_exhaustive()
    }
}

impl CachedPart {
    fn weight(&self) -> usize {
        match self {
            Self::Index(index) => index.weight(),
            Self::StreamPage(page) => size_of_val(&**page),
            Self::Block(block) => block.weight(),
        }
    }
}
