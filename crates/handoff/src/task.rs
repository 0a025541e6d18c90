//! A future that either its host or the thread that woke it may poll.

use std::sync::Arc;
use std::task::{Context, Waker};

use futures::future::BoxFuture;
use futures::task::{ArcWake, AtomicWaker, waker_ref};
use parking_lot::Mutex;
use tokio::runtime;

use crate::run_queue::RunQueue;
use crate::wake_state::WakeState;

/// Invariant: a woken task that no thread is polling is in a run queue, or its host has been woken.
pub(crate) struct Task {
    pub(crate) runtime: runtime::Id,
    state: WakeState,
    /// `None` once it has finished or was aborted.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    host: AtomicWaker,
}

impl Task {
    /// Polls the future, if it was woken and no other thread is polling it.
    pub(crate) fn run(self: &Arc<Self>) {
        if !self.state.begin_poll() {
            return;
        }
        let waker = waker_ref(self);
        self.future
            .lock()
            .take_if(|future| future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
        if self.state.end_poll() {
            self.schedule();
        }
    }

    fn schedule(self: &Arc<Self>) {
        if !RunQueue::push(self) {
            self.wake_host();
        }
    }

    pub(crate) fn wake_host(&self) {
        self.host.wake();
    }
}

impl ArcWake for Task {
    fn wake_by_ref(task: &Arc<Self>) {
        if task.state.wake() {
            task.schedule();
        }
    }
}

/// The owner of a task. Dropping it drops the future, after waiting for a poll that is in progress on another thread.
pub(crate) struct Host(Arc<Task>);

impl Host {
    pub(crate) fn new(runtime: runtime::Id, future: BoxFuture<'static, ()>) -> Self {
        let state = WakeState::new();
        let future = Mutex::new(Some(future));
        Self(Arc::new(Task { runtime, state, future, host: AtomicWaker::new() }))
    }

    /// Runs the task, and then the tasks that it wakes.
    pub(crate) fn poll(&self, waker: &Waker) {
        self.0.host.register(waker);
        let queue = RunQueue::enter(self.0.runtime);
        self.0.run();
        queue.run();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let future = self.0.future.lock().take();
        drop(future);
    }
}
