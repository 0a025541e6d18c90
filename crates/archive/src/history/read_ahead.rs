//! Hides the latency of many small requests, by starting them before their results are needed.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::HistoryError;
use super::pipeline::{AbortOnDrop, flatten};

/// The maximum number of requests that one reader has started and not yet consumed.
const MAX_REQUESTS: usize = 32;
/// How many opened segments (64 KiB each) take the memory of one block.
const SEGMENTS_PER_BLOCK: usize = 16;

/// Runs up to 32 requests concurrently, and returns their results in order.
///
/// It starts with one request and allows one more for each consumed result, which doubles their number in each round trip. A consumer
/// that stops early therefore wastes fewer requests than it used, and never sees their errors.
#[derive(Debug, Clone)]
pub struct ReadAhead {
    limit: usize,
    /// The blocks that all readers of a [`History`](super::History) share.
    budget: Option<Arc<Semaphore>>,
}

impl Default for ReadAhead {
    fn default() -> Self {
        Self::up_to(MAX_REQUESTS)
    }
}

impl ReadAhead {
    /// Lowers the limit on concurrent requests.
    pub fn up_to(requests: usize) -> Self {
        Self { limit: requests.clamp(1, MAX_REQUESTS), budget: None }
    }

    /// Charges opened segments to `budget`. If it is exhausted, the reader continues with one request at a time.
    pub(super) const fn within(budget: Arc<Semaphore>) -> Self {
        Self { limit: MAX_REQUESTS, budget: Some(budget) }
    }

    /// Returns the results of `requests`, up to and including the first error. The caller must bound the size of each result.
    ///
    /// Each request is a task, so that it doesn't time out while the consumer is busy. Dropping the stream aborts the tasks.
    pub fn run<T, E, F>(
        self,
        requests: impl Stream<Item = Result<F, E>> + Send + 'static,
    ) -> BoxStream<'static, Result<T, E>>
    where
        T: Send + 'static,
        E: From<HistoryError> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let waiting = Some(requests.map_ok(|request| request.boxed()).boxed());
        let queue =
            Queue { options: self, waiting, started: VecDeque::new(), allowed: 1, permits: Vec::new() };
        let results = stream::try_unfold(queue, |mut queue| async move {
            Ok(queue.next().await?.map(|result| (result, queue)))
        });
        results.boxed()
    }
}

type Requests<T, E> = BoxStream<'static, Result<BoxFuture<'static, Result<T, E>>, E>>;

struct Queue<T, E> {
    options: ReadAhead,
    /// `None` after the last request.
    waiting: Option<Requests<T, E>>,
    started: VecDeque<AbortOnDrop<T, E>>,
    allowed: usize,
    /// With a budget, `started.len() ≤ 1 + permits.len() × SEGMENTS_PER_BLOCK`.
    permits: Vec<OwnedSemaphorePermit>,
}

impl<T: Send + 'static, E: From<HistoryError> + Send + 'static> Queue<T, E> {
    async fn next(&mut self) -> Result<Option<T>, E> {
        while self.started.len() < self.allowed
            && self.reserve()
            && let Some(waiting) = &mut self.waiting
        {
            let request = waiting.next().await;
            if !matches!(request, Some(Ok(_))) {
                self.waiting = None;
            }
            self.started.extend(request.map(|request| AbortOnDrop(tokio::spawn(async { request?.await }))));
        }
        let Some(mut first) = self.started.pop_front() else { return Ok(None) };
        self.permits.truncate(self.started.len().div_ceil(SEGMENTS_PER_BLOCK));
        self.allowed = (self.allowed + 1).min(self.options.limit);
        flatten((&mut first.0).await).map(Some)
    }

    /// Reserves the memory for one more request, without waiting. The first request needs no reservation.
    fn reserve(&mut self) -> bool {
        match &self.options.budget {
            Some(budget) if self.started.len() > self.permits.len() * SEGMENTS_PER_BLOCK => {
                Arc::clone(budget).try_acquire_owned().map(|permit| self.permits.push(permit)).is_ok()
            }
            _ => true,
        }
    }
}
