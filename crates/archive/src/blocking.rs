//! Runs blocking and CPU-heavy work, either on a thread pool or inline.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, JoinHandle};

/// Selects where blocking or CPU-heavy work runs.
///
/// A simulation must run everything on one thread, in an order that its seed determines. A production binary must keep its async threads
/// free. The caller chooses once when it opens a component, and the component passes the choice on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Blocking {
    /// On the runtime's blocking thread pool.
    #[default]
    Threads,
    /// Immediately, on the calling task.
    Inline,
}

impl Blocking {
    /// The choice for a tool that is not given one: inline on a single-threaded runtime, which a simulation uses, and threads otherwise.
    pub fn for_current_runtime() -> Self {
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::CurrentThread) => Self::Inline,
            _ => Self::Threads,
        }
    }

    /// Starts `work`. With [`Blocking::Inline`], the work has finished when this returns.
    pub fn start<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Work<T> {
        match self {
            Self::Threads => Work::Thread(tokio::task::spawn_blocking(work)),
            Self::Inline => Work::Done(work()),
        }
    }

    /// Runs `work` and returns its result. Fails if the work panicked, or if the runtime shut down before the work started.
    ///
    /// Dropping the future does not stop work that has started.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        self.start(work).finished().await
    }

    /// Like [`Blocking::run`], but at a low CPU priority. Use it for long computations that must not delay live traffic.
    pub async fn run_in_background<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        match self {
            // Use a dedicated thread, because a pool thread could not raise its priority again afterwards.
            Self::Threads => {
                let at_low_priority = || {
                    lower_thread_priority();
                    work()
                };
                let run = move || std::thread::scope(|scope| scope.spawn(at_low_priority).join());
                self.run(run).await.map(|done| done.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            }
            Self::Inline => self.run(work).await,
        }
    }
}

/// Lowers the scheduler weight of this thread, and of the threads that it starts, to a tenth of the normal weight.
fn lower_thread_priority() {
    // Only Linux has per-thread priorities. A failure is ignored, because it only slows other threads down.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(10);
}

/// A handle to started work. Dropping the handle does not cancel the work.
#[derive(Debug)]
pub enum Work<T> {
    Thread(JoinHandle<T>),
    Done(T),
}

impl<T> Work<T> {
    /// Returns whether [`Work::finished`] would return without waiting.
    pub fn is_finished(&self) -> bool {
        match self {
            Self::Thread(handle) => handle.is_finished(),
            Self::Done(_) => true,
        }
    }

    /// Waits for the result. Fails in the same cases as [`Blocking::run`].
    pub async fn finished(self) -> Result<T, JoinError> {
        match self {
            Self::Thread(handle) => handle.await,
            Self::Done(result) => Ok(result),
        }
    }
}
