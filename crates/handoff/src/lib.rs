//! Direct handoff between tasks: a task that another one wakes runs next on the same thread, without waking a second thread.
//!
//! An append passes through about ten tasks, each of which works for a few microseconds. Tokio would wake another worker at several of
//! these steps, which costs more than the steps themselves. See ADR 30.
//!
//! Every task still has a Tokio task, its *host*, which owns it. Joining, aborting, panics and runtime shutdown therefore work as usual.
//! The host polls the task whenever no handoff is possible, for example after an I/O event or a timer.

#[cfg(test)]
mod model;
mod run_queue;
mod task;
#[cfg(test)]
mod tests;
mod wake_state;

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::atomic::AtomicU8;

use futures::FutureExt as _;
use futures::channel::oneshot;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

use self::run_queue::RunQueue;
use self::task::Host;

/// Like [`tokio::spawn`], for a task that takes part in handoffs.
///
/// The task must never block while it waits for a thread that calls [`run_woken`], because it may be running on that thread.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(host(future))
}

/// Returns the host of a task that takes part in handoffs, for example to spawn it in a `JoinSet`.
///
/// Spawn the result as it is. Other tasks run while it is polled, so spans and task-local values belong inside `future`.
pub fn host<F>(future: F) -> impl Future<Output = F::Output> + Send
where
    F: Future<Output: Send> + Send + 'static,
{
    let future = future.boxed();
    async move {
        let runtime = Handle::current();
        if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
            return future.await;
        }
        let (sender, mut outcome) = oneshot::channel();
        // A panic must end this task, and not the one whose thread it runs on.
        let future = AssertUnwindSafe(future).catch_unwind().map(|outcome| drop(sender.send(outcome)));
        let host = Host::new(runtime.id(), future.boxed());
        let outcome = std::future::poll_fn(|context| {
            host.poll(context.waker());
            outcome.poll_unpin(context)
        });
        outcome.await.expect("only its host drops a task").unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Lets a thread outside `runtime` continue with the tasks that `work` wakes, if `work` returns true. Otherwise the runtime runs them.
///
/// Either happens only after `work` has returned, so `work` should not block after it has woken a task.
pub fn run_woken(runtime: &Handle, work: impl FnOnce() -> bool) {
    let queue = RunQueue::enter(runtime.id());
    if work() {
        // This gives the tasks their runtime's context and a cooperative budget. It never waits.
        runtime.block_on(async { queue.run() });
    }
}

/// Returns this task, and those that wait for its thread, to the runtime. Call it before work that may take milliseconds.
pub async fn yield_to_runtime() {
    if RunQueue::close() {
        tokio::task::yield_now().await;
    }
}
