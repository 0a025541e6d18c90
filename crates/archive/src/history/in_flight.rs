//! Lets the readers that miss the cache at the same time share one request.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};

use crate::SegmentError;

/// The table is not searched for abandoned requests while it is smaller than this.
const MIN_PRUNED_LEN: usize = 256;

/// A request has one result for each of its keys.
type Request<T> = BoxFuture<'static, Arc<[Result<T, SegmentError>]>>;

/// The requests for one kind of part. Any of its waiters drives a request, and it is cancelled when the last one is dropped.
pub(super) struct InFlight<K, T> {
    requests: HashMap<K, (WeakShared<Request<T>>, usize)>,
    prune_at: usize,
}

/// One reader's interest in a part.
pub(super) struct Waiter<T> {
    request: Shared<Request<T>>,
    position: usize,
}

impl<T: Clone> Waiter<T> {
    pub(super) async fn wait(self) -> Result<T, SegmentError> {
        self.request.await[self.position].clone()
    }
}

impl<K: Eq + Hash, T: Send + Sync + 'static> InFlight<K, T> {
    /// Waits for a request that another reader has started, unless that has ended.
    pub(super) fn join(&self, key: &K) -> Option<Waiter<T>> {
        let (request, position) = self.requests.get(key)?;
        let request = request.upgrade().filter(|request| request.peek().is_none())?;
        Some(Waiter { request, position: *position })
    }

    /// Registers a request for `keys`, and returns a waiter for each of them.
    pub(super) fn start(
        &mut self,
        keys: impl IntoIterator<Item = K>,
        request: impl Future<Output = Vec<Result<T, SegmentError>>> + Send + 'static,
    ) -> Vec<Waiter<T>> {
        if self.requests.len() >= self.prune_at {
            self.requests.retain(|_, (request, _)| request.upgrade().is_some());
            self.prune_at = MIN_PRUNED_LEN.max(2 * self.requests.len());
        }
        let request = request.map(Arc::from).boxed().shared();
        let register = |(position, key)| {
            self.requests.insert(key, (request.downgrade().expect("it was never polled"), position));
            Waiter { request: request.clone(), position }
        };
        keys.into_iter().enumerate().map(register).collect()
    }

    /// Joins the request for `key`, or starts one.
    pub(super) fn join_or_start<F>(&mut self, key: K, request: impl FnOnce() -> F) -> Waiter<T>
    where
        F: Future<Output = Result<T, SegmentError>> + Send + 'static,
    {
        self.join(&key).unwrap_or_else(|| self.start([key], request().map(|result| vec![result])).remove(0))
    }
}

impl<K, T> Default for InFlight<K, T> {
    fn default() -> Self {
        Self { requests: HashMap::new(), prune_at: MIN_PRUNED_LEN }
    }
}

impl<K, T> std::fmt::Debug for InFlight<K, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InFlight").finish_non_exhaustive()
    }
}
