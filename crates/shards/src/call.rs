//! The client call that a task serves. Other tasks can see whether it makes progress, and end it if it holds resources without doing so.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::TenantName;
use futures::future::{AbortHandle, Abortable, abortable};
use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;

/// How often server-side work reports progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

tokio::task_local! {
    static CURRENT: Arc<Call>;
}

/// A call that is being served.
#[derive(Debug)]
pub struct Call {
    client: SocketAddr,
    end: AbortHandle,
    went_on: Mutex<Instant>,
    /// The tenant of its token.
    #[doc(hidden)]
    pub tenant: Mutex<Option<TenantName>>,
}

/// Wraps the future that serves a client's call, including its response, so that [`Call::end`] aborts it.
pub fn interruptible<F: Future>(client: SocketAddr, serve: F) -> TaskLocalFuture<Arc<Call>, Abortable<F>> {
    let (serve, end) = abortable(serve);
    CURRENT.scope(
        Arc::new(Call { client, end, went_on: Mutex::new(Instant::now()), tenant: Mutex::default() }),
        serve,
    )
}

/// Runs work that the client has to wait for. The call counts as making progress while the work is polled.
pub async fn attended<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(done) = tokio::time::timeout(PROGRESS_INTERVAL, work.as_mut()).await {
            return done;
        }
        Call::goes_on();
    }
}

impl Call {
    /// The call that the current task serves, if any.
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Records progress: the client has just consumed something, or the call is waiting for something other than the client.
    pub fn goes_on() {
        // Background tasks have no call.
        let _ = CURRENT.try_with(|call| *call.went_on.lock() = Instant::now());
    }

    /// The client's address.
    pub const fn client(&self) -> SocketAddr {
        self.client
    }

    /// When the call last made progress.
    pub fn went_on(&self) -> Instant {
        *self.went_on.lock()
    }

    pub fn end(&self) {
        self.end.abort();
    }
}
