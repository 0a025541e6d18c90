//! One shard's archived history, for a reader that plans its own downloads.

use std::ops::Range;
use std::sync::Arc;

use duramen_api::{Code, Error, Result};
use duramen_archive::{Block, BlockSlice, HistoryError, Scan, ShardView};
use duramen_types::{HybridTime, Index, Offset, Piece, StreamId};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::context::{Context, STORE_TIMEOUT};
use super::restored::Readable;

#[derive(Debug)]
pub struct ColdShard {
    pub(super) context: Arc<Context>,
    pub(super) readable: Readable,
    pub(super) view: ShardView,
}

impl ColdShard {
    /// The reason why the archive may have more records than this history, if there is one.
    pub const fn rest(&self) -> Option<&Error> {
        self.readable.rest.as_ref()
    }

    /// Converts the error of a read, and records any damage that it shows.
    pub fn error(&self, error: &HistoryError) -> Error {
        self.context.partial_read_error(error, self.rest())
    }

    /// Whether the WAL has all entries from `index` on.
    pub fn is_local_from(&self, index: Index) -> bool {
        self.context.continues(self.view.shard(), index)
    }

    /// Like [`History::scan`](duramen_archive::History::scan). It has a timeout.
    pub async fn scan(
        &self,
        stream: StreamId,
        until: Option<Index>,
        offsets: Range<Offset>,
        from: Option<Index>,
        segments: usize,
    ) -> (Vec<BlockSlice>, Result<Option<Index>>) {
        let view = self.view.until(until);
        let scan = self.readable.history.scan(&view, stream, offsets, from, segments);
        let Ok(Scan { slices, next }) = timeout(STORE_TIMEOUT, scan).await else {
            return (Vec::new(), Err(self.context.store_timeout()));
        };
        match next {
            Ok(next) => (slices, Ok(next)),
            Err(error) => (slices, Err(self.context.past_read_error(&error, self.rest()).await)),
        }
    }

    /// The base of the stream's first batch in `offsets` that was appended after `time`. Those offsets precede the entry at `end`.
    pub async fn first_later(
        &self,
        piece: Piece,
        offsets: Range<Offset>,
        time: HybridTime,
        end: Index,
    ) -> Result<Option<Offset>> {
        let view = self.view.until(piece.until);
        let found = self.readable.history.first_later(&view, piece.stream, offsets, time);
        self.complete(timeout(STORE_TIMEOUT, found).await.map_err(|_| self.context.store_timeout())?, end)
    }

    /// Like [`Self::first_later`], but it reads no records, and so has to interpolate. Without a later batch, it is the end of `offsets`.
    pub async fn estimate_tail(
        &self,
        stream: StreamId,
        offsets: Range<Offset>,
        time: HybridTime,
        end: Index,
    ) -> Result<Offset> {
        let history = &self.readable.history;
        let estimate = async {
            match history.estimate_first_later(&self.view, stream, time).await {
                Err(error) if matches!(history.has_expired(&error).await, Ok(true)) => {
                    Err(Error::new(Code::NotCovered, "the archive has expired this period"))
                }
                found => self.complete(found, end),
            }
        };
        let found = timeout(STORE_TIMEOUT, estimate).await.map_err(|_| self.context.store_timeout())??;
        Ok(found.map_or(offsets.end, |tail| tail.clamp(offsets.start, offsets.end)))
    }

    /// Converts the result of a search in the archive. Finding nothing is an error unless the history reaches the entry at `end`.
    fn complete(
        &self,
        found: std::result::Result<Option<Offset>, HistoryError>,
        end: Index,
    ) -> Result<Option<Offset>> {
        match found.map_err(|error| self.error(&error))? {
            None if self.view.tip().end < end => Err(self.rest().cloned().unwrap_or_else(|| {
                Error::new(
                    Code::Unavailable,
                    "an index file is missing, and its records are not archived yet",
                )
            })),
            found => Ok(found),
        }
    }

    /// Returns a result for each of `count` adjacent blocks, starting with that of `first`.
    pub async fn download(
        &self,
        first: &BlockSlice,
        count: usize,
        decoders: &Arc<Semaphore>,
    ) -> Vec<Result<Arc<Block>>> {
        match timeout(STORE_TIMEOUT, self.readable.history.download(first, count, decoders)).await {
            Ok(Ok(blocks)) => {
                let mut results = Vec::with_capacity(count);
                for block in blocks {
                    results.push(match block {
                        Ok(block) => Ok(block),
                        Err(error) => Err(self.download_error(&error).await),
                    });
                }
                results
            }
            Ok(Err(error)) => vec![Err(self.download_error(&error).await); count],
            Err(_) => vec![Err(self.context.store_timeout()); count],
        }
    }

    /// Converts the error of a download. If other objects hold the same records, the reader only has to locate them again.
    async fn download_error(&self, error: &HistoryError) -> Error {
        match timeout(STORE_TIMEOUT, self.view.avoiding(error)).await {
            Ok(Some(_)) => Error::new(
                Code::Unavailable,
                format!("the records have moved within the archive, so try again: {error}"),
            ),
            _ => self.context.past_read_error(error, self.rest()).await,
        }
    }
}
