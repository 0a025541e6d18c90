//! Finds the batches of aborted transactions. Every reader in a node uses it, whichever tier its batches come from.

use std::collections::VecDeque;
use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_shards::errors::corrupt;
use duramen_shards::shard_map::ShardRef;
use duramen_state::Layout;
use duramen_types::batch::{self, Batch};
use duramen_types::transaction::Page;
use duramen_types::{HybridTime, Offset, Piece};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::{Reads, StreamKey};

/// A page takes up to 24 KiB.
const CACHED_PAGES: usize = 1024;

/// The page's offset and stream, and the start of the cluster's history, because another history may reuse both.
type PageKey = (Offset, StreamKey, HybridTime);

/// The most recently used page is the first one.
#[derive(Debug, Default)]
pub(super) struct PageCache(Mutex<VecDeque<(PageKey, Arc<Page>)>>);

impl PageCache {
    fn get(&self, key: PageKey) -> Option<Arc<Page>> {
        let mut pages = self.0.lock();
        let position = pages.iter().position(|(cached, _)| *cached == key)?;
        let (_, page) = pages.remove(position)?;
        pages.push_front((key, Arc::clone(&page)));
        Some(page)
    }

    fn insert(&self, key: PageKey, page: Arc<Page>) {
        let mut pages = self.0.lock();
        pages.push_front((key, page));
        pages.truncate(CACHED_PAGES);
    }
}

#[derive(Debug)]
pub struct AbortFilter<'a> {
    pub reads: &'a Arc<Reads>,
    pub shard: &'a ShardRef,
    pub name: &'a StreamRef,
    pub layout: &'a Layout,
}

impl AbortFilter<'_> {
    pub fn is_page(&self, base: Offset, batch: &[u8]) -> bool {
        self.layout
            .aborted()
            .zip(batch::producer_of(batch))
            .is_some_and(|(aborted, producer)| aborted.is_page(producer, base))
    }

    /// Whether the batch is aborted or a page. It fails if a page is unreadable, and is cancel-safe.
    pub async fn hides(&self, base: Offset, batch: &[u8]) -> Result<bool> {
        let Some((aborted, producer)) = self.layout.aborted().zip(batch::producer_of(batch)) else {
            return Ok(false);
        };
        if aborted.hides(producer, base) {
            return Ok(true);
        }
        for at in aborted.pages_at(base) {
            if self.page(at).await?.covers(producer, base) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn page(&self, at: Offset) -> BoxFuture<'_, Result<Arc<Page>>> {
        Box::pin(async move {
            let Piece { stream, until, .. } = self.layout.piece_at(at);
            let key = (at, (self.shard.id(), stream), self.reads.local.history.id().start);
            if let Some(page) = self.reads.pages.get(key) {
                return Ok(page);
            }
            let mut source = self
                .reads
                .range_source(self.shard.clone(), self.name, Layout::stored(stream, until), at..at.next())
                .raw();
            let stored = source.fetch(at.next()).await?.batch;
            let batch = Batch::from_trusted(stored).map_err(|error| corrupt(self.name, &error))?;
            let page = Arc::new(Page::from_batch(&batch).map_err(|error| corrupt(self.name, &error))?);
            self.reads.pages.insert(key, Arc::clone(&page));
            Ok(page)
        })
    }
}
