//! Results that a background task produces for a connection. The task is aborted when none of them is wanted any more.

use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

#[derive(Debug)]
struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Debug)]
pub(super) struct Pending<T> {
    result: Arc<Mutex<Option<T>>>,
    task: OnceLock<Arc<Task>>,
}

/// The task's end of a [`Pending`].
#[derive(Debug)]
pub(super) struct Promise<T> {
    result: Weak<Mutex<Option<T>>>,
    changed: Arc<Notify>,
}

impl<T> Promise<T> {
    pub(super) fn is_wanted(&self) -> bool {
        self.result.strong_count() > 0
    }

    pub(super) fn fulfil(self, value: T) {
        if let Some(result) = self.result.upgrade() {
            *result.lock() = Some(value);
            self.changed.notify_waiters();
        }
    }
}

impl<T> Pending<T> {
    pub(super) fn new() -> Self {
        Self { result: Arc::new(Mutex::new(None)), task: OnceLock::new() }
    }

    /// Spawns the one task that produces all of `results`. It gets their promises in order, and each of them notifies `changed`.
    pub(super) fn start<F>(results: &[&Self], changed: &Arc<Notify>, work: impl FnOnce(Vec<Promise<T>>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let promise = |pending: &&Self| Promise {
            result: Arc::downgrade(&pending.result),
            changed: Arc::clone(changed),
        };
        let task = Arc::new(Task(tokio::spawn(work(results.iter().map(promise).collect())).abort_handle()));
        for pending in results {
            pending.task.set(Arc::clone(&task)).expect("a result has only one task");
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.result.lock().is_some()
    }

    pub(super) fn take(&self) -> Option<T> {
        self.result.lock().take()
    }

    pub(super) fn get(&self) -> Option<T>
    where
        T: Clone,
    {
        self.result.lock().clone()
    }
}
