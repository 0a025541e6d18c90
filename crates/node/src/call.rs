//! The call of a client that a task serves: others can see whether it goes on, and end it where it only holds what they need.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::TenantName;
use futures::future::{AbortHandle, Abortable, abortable};
use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;

/// How often work shows that it goes on.
const SIGN: Duration = Duration::from_millis(250);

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
    pub(crate) tenant: Mutex<Option<TenantName>>,
}

/// Makes what serves a client's call, answer and all, end with [`Call::end`]. Whoever awaits it learns so.
pub fn interruptible<F: Future>(client: SocketAddr, serve: F) -> TaskLocalFuture<Arc<Call>, Abortable<F>> {
    let (serve, end) = abortable(serve);
    CURRENT.scope(
        Arc::new(Call { client, end, went_on: Mutex::new(Instant::now()), tenant: Mutex::default() }),
        serve,
    )
}

/// Does what the client has to wait for: meanwhile the call goes on, as long as somebody polls it.
pub async fn attended<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(done) = tokio::time::timeout(SIGN, work.as_mut()).await {
            return done;
        }
        Call::goes_on();
    }
}

impl Call {
    /// The one that this runs in, if it is for a client.
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Notes that the client has just taken something, or that it is not the client that the call waits for.
    pub fn goes_on() {
        // Nobody waits for what is not for a client.
        let _ = CURRENT.try_with(|call| *call.went_on.lock() = Instant::now());
    }

    /// Where its connection comes from.
    pub const fn client(&self) -> SocketAddr {
        self.client
    }

    /// When it last went on.
    pub fn went_on(&self) -> Instant {
        *self.went_on.lock()
    }

    pub fn end(&self) {
        self.end.abort();
    }
}
