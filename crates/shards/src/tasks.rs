//! Owns a node's background tasks, and notices when one of them stops.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::task::{Id, JoinSet};
use tokio_util::sync::CancellationToken;

/// A background task that has stopped although the node still needs it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    #[error("the background task `{name}` failed: {reason}. Restart the node, and report this as a bug")]
    Panicked { name: &'static str, reason: String },
    #[error("the background task `{name}` stopped unexpectedly. Restart the node, and report this as a bug")]
    Returned { name: &'static str },
}

/// Dropping it aborts all tasks.
#[derive(Debug)]
pub struct Tasks {
    /// Once it is cancelled, any task may return.
    closing: CancellationToken,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    running: JoinSet<()>,
    roles: HashMap<Id, Role>,
    failure: Option<TaskError>,
}

#[derive(Debug)]
struct Role {
    name: &'static str,
    may_return: bool,
}

impl Tasks {
    pub fn new(closing: CancellationToken) -> Self {
        Self { closing, state: Mutex::default() }
    }

    /// Spawns a task that must run until the node shuts down.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.add(Role { name, may_return: false }, task);
    }

    /// Spawns a task that may return at any time.
    pub fn spawn_finite(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.add(Role { name, may_return: true }, task);
    }

    fn add(&self, role: Role, task: impl Future<Output = ()> + Send + 'static) {
        let mut state = self.state.lock();
        let id = state.running.spawn(task).id();
        state.roles.insert(id, role);
    }

    /// The first task that has panicked, or has returned too early.
    pub fn failure(&self) -> Option<TaskError> {
        let mut state = self.state.lock();
        while state.failure.is_none() {
            let finished = state.running.try_join_next_with_id()?;
            let id = finished.as_ref().map_or_else(tokio::task::JoinError::id, |(id, ())| *id);
            let Role { name, may_return } = state.roles.remove(&id).expect("`add` recorded every task");
            state.failure = match finished {
                Err(error) => Some(TaskError::Panicked { name, reason: error.to_string() }),
                Ok(_) if may_return || self.closing.is_cancelled() => None,
                Ok(_) => Some(TaskError::Returned { name }),
            };
        }
        state.failure.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// With the clock paused, a sleep ends only when all other tasks are idle.
    async fn failure_when_idle(tasks: &Tasks) -> Option<TaskError> {
        tokio::time::sleep(Duration::from_secs(1)).await;
        tasks.failure()
    }

    #[tokio::test(start_paused = true)]
    async fn panic_is_reported_on_every_call() {
        let tasks = Tasks::new(CancellationToken::new());
        tasks.spawn("healthy", std::future::pending());
        tasks.spawn_finite("faulty", async { panic!("on purpose") });
        for _ in 0..2 {
            let failure = failure_when_idle(&tasks).await;
            assert!(matches!(failure, Some(TaskError::Panicked { name: "faulty", .. })), "{failure:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn early_return_fails_unless_finite_or_closing() {
        let tasks = Tasks::new(CancellationToken::new());
        tasks.spawn_finite("finite", async {});
        assert_eq!(failure_when_idle(&tasks).await, None);
        tasks.spawn("loop", async {});
        assert_eq!(failure_when_idle(&tasks).await, Some(TaskError::Returned { name: "loop" }));

        let tasks = Tasks::new(CancellationToken::new());
        tasks.closing.cancel();
        tasks.spawn("loop", async {});
        assert_eq!(failure_when_idle(&tasks).await, None);
    }
}
