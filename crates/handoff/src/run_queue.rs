//! The tasks that the current thread has woken, and is about to run.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime;
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

use crate::task::Task;

/// After this time, the remaining tasks go to the runtime. There is then enough work to be worth waking another thread.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// Further tasks go to the runtime at once, so that a large fan-out uses all cores.
const MAX_TASKS: usize = 32;

thread_local! {
    /// The runtime whose tasks this thread currently accepts.
    static RUNTIME: Cell<Option<runtime::Id>> = const { Cell::new(None) };
    static TASKS: RefCell<VecDeque<Arc<Task>>> = const { RefCell::new(VecDeque::new()) };
}

/// While it exists, the current thread collects the tasks that it wakes. Dropping it gives those that have not run to their hosts.
pub(crate) struct RunQueue(());

impl RunQueue {
    pub(crate) fn enter(runtime: runtime::Id) -> Self {
        RUNTIME.set(Some(runtime));
        Self(())
    }

    /// Queues a woken task. Returns false if this thread won't run it.
    pub(crate) fn push(task: &Arc<Task>) -> bool {
        let is_accepted = RUNTIME.get() == Some(task.runtime) && TASKS.with_borrow(VecDeque::len) < MAX_TASKS;
        if is_accepted {
            TASKS.with_borrow_mut(|tasks| tasks.push_back(Arc::clone(task)));
        }
        is_accepted
    }

    /// Runs the tasks in the order in which they were woken, for at most one time slice.
    pub(crate) fn run(self) {
        let until = Instant::now() + TIME_SLICE;
        while has_budget_remaining()
            && let Some(task) = TASKS.with_borrow_mut(VecDeque::pop_front)
        {
            task.run();
            if Instant::now() > until {
                break;
            }
        }
    }

    /// Stops collecting tasks, and gives the queued ones to their hosts. Returns whether the thread was collecting.
    pub(crate) fn close() -> bool {
        let was_open = RUNTIME.take().is_some();
        while let Some(task) = TASKS.with_borrow_mut(VecDeque::pop_front) {
            task.wake_host();
        }
        was_open
    }
}

impl Drop for RunQueue {
    fn drop(&mut self) {
        Self::close();
    }
}
