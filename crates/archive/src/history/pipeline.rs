//! An ordered read-ahead pipeline. A producer starts tasks, and the consumer receives their results in the same order.

use std::future::Future;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::{HistoryError, Result};
use crate::Blocking;

/// The consumer's end of a pipeline. Dropping it aborts the producer and all tasks that the producer started.
#[derive(Debug)]
pub(super) struct Pipeline<T> {
    tasks: mpsc::Receiver<AbortOnDrop<T>>,
    /// The task currently being awaited. Keeping it here makes [`Pipeline::next`] cancel-safe.
    current: Option<AbortOnDrop<T>>,
    producer: JoinHandle<()>,
}

/// The producer's end of a pipeline.
#[derive(Debug)]
pub(super) struct Feeder<T> {
    tasks: mpsc::Sender<AbortOnDrop<T>>,
}

/// A running task that is aborted when this handle is dropped.
#[derive(Debug)]
pub(super) struct AbortOnDrop<T, E = HistoryError>(pub JoinHandle<Result<T, E>>);

impl<T, E> Drop for AbortOnDrop<T, E> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<T: Send + 'static> Pipeline<T> {
    /// Spawns `produce`, which submits work. At most about `ahead` results are queued for the consumer.
    ///
    /// If `produce` fails, its error is delivered after the results of the work that it had already submitted.
    pub(super) fn spawn<F, P>(ahead: usize, produce: P) -> Self
    where
        P: FnOnce(Feeder<T>) -> F,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let (sender, tasks) = mpsc::channel(ahead.max(1));
        let feeder = Feeder { tasks: sender };
        let producing = produce(Feeder { tasks: feeder.tasks.clone() });
        let producer = tokio::spawn(async move {
            if let Err(error) = producing.await {
                feeder.submit(async { Err(error) }).await;
            }
        });
        Self { tasks, current: None, producer }
    }

    /// The next result; `None` at the end. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<T>> {
        if self.current.is_none() {
            self.current = self.tasks.recv().await;
        }
        let Some(current) = &mut self.current else { return Ok(None) };
        let result = (&mut current.0).await;
        self.current = None;
        flatten(result).map(Some)
    }
}

impl<T> Drop for Pipeline<T> {
    fn drop(&mut self) {
        self.producer.abort();
    }
}

impl<T: Send + 'static> Feeder<T> {
    /// Starts `work` once the queue has a free slot. Returns `false` if the consumer has been dropped.
    pub(super) async fn submit(&self, work: impl Future<Output = Result<T>> + Send + 'static) -> bool {
        let Ok(slot) = self.tasks.reserve().await else { return false };
        slot.send(AbortOnDrop(tokio::spawn(work)));
        true
    }
}

/// Runs CPU-heavy work where `blocking` says, and propagates its panic.
pub(super) async fn compute<T: Send + 'static>(
    blocking: Blocking,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    flatten(blocking.run(work).await)
}

/// Returns a task's result, and propagates its panic.
pub(super) fn flatten<T, E: From<HistoryError>>(
    result: Result<Result<T, E>, tokio::task::JoinError>,
) -> Result<T, E> {
    match result {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_cancelled) => Err(HistoryError::Interrupted.into()),
        },
    }
}
