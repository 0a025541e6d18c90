//! Permits that limit the number of concurrent client reads, and so their memory.
//!
//! A read holds records in memory, and its client may stop consuming at any time. So a read holds a permit from before it fetches records
//! until its connection has taken them. It holds none while it waits at the tail. If all permits are taken and another read needs one,
//! stalled calls are ended.
//!
//! A released permit goes to the tenant with the fewest (without tokens, to the host), and there to the connection with the fewest. So a
//! client with a thousand reads barely delays others. Occasionally a permit goes to the longest waiter, so that no read starves.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use duramen_shards::call::Call;
use duramen_types::TenantName;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// How long ended calls may take to release their permits, before more calls are ended.
const RELEASE_GRACE: Duration = Duration::from_millis(100);

/// The permits for reads from one source.
#[derive(Debug)]
pub(super) struct ReadPermits {
    stall_timeout: Duration,
    reads: Mutex<PoolState>,
}

/// The reads that hold a permit or wait for one.
#[derive(Debug)]
struct PoolState {
    free: usize,
    next: u64,
    by_number: HashMap<u64, Read>,
    by_client: HashMap<SocketAddr, Client>,
    waiting: usize,
    /// When stalled calls were last searched for.
    looked: Instant,
    /// When a permit last went to the longest waiter.
    turn: Instant,
}

#[derive(Debug)]
struct Read {
    call: Arc<Call>,
    /// Notified when the read gets a permit, and `None` afterwards.
    waits: Option<oneshot::Sender<()>>,
    is_ended: bool,
}

/// The reads of one connection.
#[derive(Debug, Default)]
struct Client {
    tenant: Option<TenantName>,
    permits: usize,
    /// The numbers of its waiting reads.
    waiting: BTreeSet<u64>,
}

/// A permit, or a position in the queue for one.
#[derive(Debug)]
pub(super) struct ReadPermit {
    permits: Arc<ReadPermits>,
    number: u64,
    granted: Option<oneshot::Receiver<()>>,
}

impl ReadPermits {
    /// Creates `count` permits. A call that makes no progress for `stall_timeout` loses its permit if others are waiting.
    pub(super) fn new(count: usize, stall_timeout: Duration) -> Arc<Self> {
        let reads = PoolState {
            free: count,
            next: 0,
            by_number: HashMap::new(),
            by_client: HashMap::new(),
            waiting: 0,
            looked: Instant::now(),
            turn: Instant::now(),
        };
        Arc::new(Self { stall_timeout, reads: Mutex::new(reads) })
    }

    /// Takes a free permit, or queues for one.
    pub(super) fn claim(self: &Arc<Self>, call: &Arc<Call>) -> ReadPermit {
        Call::goes_on();
        let mut reads = self.reads.lock();
        let number = reads.next;
        reads.next = number.wrapping_add(1);
        let is_free = reads.free > 0;
        let client = reads.by_client.entry(call.client()).or_default();
        client.tenant.clone_from(&call.tenant.lock());
        let (waits, granted) = if is_free {
            client.permits += 1;
            reads.free -= 1;
            (None, None)
        } else {
            client.waiting.insert(number);
            reads.waiting += 1;
            let (waits, granted) = oneshot::channel();
            (Some(waits), Some(granted))
        };
        reads.by_number.insert(number, Read { call: Arc::clone(call), waits, is_ended: false });
        drop(reads);
        ReadPermit { permits: Arc::clone(self), number, granted }
    }

    /// Ends one stalled call per waiter, starting with the longest stall. A permit becomes free when its call has been dropped.
    fn end_stalled(&self) {
        let mut reads = self.reads.lock();
        if reads.looked.elapsed() < RELEASE_GRACE {
            return;
        }
        reads.looked = Instant::now();
        let waiting = reads.waiting;
        let with_permit = reads.by_number.values_mut().filter(|read| read.waits.is_none() && !read.is_ended);
        let stalled = with_permit.map(|read| (read.call.went_on(), read));
        let mut stalled: Vec<_> =
            stalled.filter(|(since, _)| since.elapsed() >= self.stall_timeout).collect();
        stalled.sort_unstable_by_key(|(since, _)| *since);
        for (since, read) in stalled.into_iter().take(waiting) {
            let seconds = since.elapsed().as_secs();
            tracing::warn!(
                seconds,
                "cancelling a stalled read: its client is not consuming records, and other reads are \
                 waiting for a slot (listen.readers)"
            );
            read.is_ended = true;
            read.call.end();
        }
    }
}

impl PoolState {
    /// Grants the free permits to waiters. Once per `stall_timeout`, the longest waiter goes first.
    fn grant_free_permits(&mut self, stall_timeout: Duration) {
        while self.free > 0 && self.waiting > 0 {
            let is_turn = self.turn.elapsed() >= stall_timeout;
            if is_turn {
                self.turn = Instant::now();
            }
            let next = if is_turn { self.oldest() } else { self.fairest() };
            let Some((number, read)) =
                next.and_then(|number| Some((number, self.by_number.get_mut(&number)?)))
            else {
                return;
            };
            // A waiter that has left in the meantime releases the permit when it is dropped.
            let _ = read.waits.take().map(|waits| waits.send(()));
            let client = self.by_client.entry(read.call.client()).or_default();
            client.waiting.remove(&number);
            client.permits += 1;
            self.waiting -= 1;
            self.free -= 1;
        }
    }

    /// The read that has waited for longest.
    fn oldest(&self) -> Option<u64> {
        self.by_client.values().filter_map(|client| client.waiting.first().copied()).min()
    }

    /// The longest waiter of the tenant or host, and then the connection, with the fewest permits.
    fn fairest(&self) -> Option<u64> {
        let mut of_host = HashMap::new();
        for (address, client) in &self.by_client {
            *of_host.entry(client.tenant.as_ref().ok_or(address.ip())).or_insert(0) += client.permits;
        }
        let waiting = self.by_client.iter().filter_map(|(address, client)| {
            Some((
                of_host.get(&client.tenant.as_ref().ok_or(address.ip())).copied(),
                client.permits,
                *client.waiting.first()?,
            ))
        });
        waiting.min().map(|(.., number)| number)
    }
}

impl ReadPermit {
    /// Whether it belongs to this pool.
    pub(super) fn is_of(&self, permits: &Arc<ReadPermits>) -> bool {
        Arc::ptr_eq(&self.permits, permits)
    }

    /// Whether the permit has been granted.
    pub(super) fn is_granted(&mut self) -> bool {
        self.granted = self.granted.take().filter(|granted| granted.is_empty());
        self.granted.is_none()
    }

    /// Waits until the permit is granted.
    pub(super) async fn granted(&mut self) {
        // Report progress while waiting. A waiter that isn't polled, because its client consumes nothing, counts as stalled.
        while let Some(granted) = &mut self.granted {
            Call::goes_on();
            match tokio::time::timeout(self.permits.stall_timeout / 8, granted).await {
                Ok(_) => self.granted = None,
                Err(_) => self.permits.end_stalled(),
            }
        }
        Call::goes_on();
    }
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        let mut reads = self.permits.reads.lock();
        let Some(read) = reads.by_number.remove(&self.number) else { return };
        let address = read.call.client();
        let client = reads.by_client.entry(address).or_default();
        if read.waits.is_some() {
            client.waiting.remove(&self.number);
        } else {
            client.permits -= 1;
        }
        if client.permits == 0 && client.waiting.is_empty() {
            reads.by_client.remove(&address);
        }
        if read.waits.is_some() {
            reads.waiting -= 1;
        } else {
            reads.free += 1;
            reads.grant_free_permits(self.permits.stall_timeout);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::SocketAddr;

    use duramen_shards::call::{attended, interruptible};
    use futures::future::Aborted;
    use tokio::task::JoinHandle;

    use super::*;

    const STALL_TIMEOUT: Duration = Duration::from_secs(10);

    fn call_from<F>(client: SocketAddr, serve: F) -> JoinHandle<Result<F::Output, Aborted>>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        tokio::spawn(interruptible(client, serve))
    }

    fn call<F>(serve: F) -> JoinHandle<Result<F::Output, Aborted>>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        call_from(([192, 0, 2, 1], 1).into(), serve)
    }

    async fn permit(permits: &Arc<ReadPermits>) -> ReadPermit {
        let mut permit = permits.claim(&Call::current().unwrap());
        permit.granted().await;
        permit
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_call_is_ended_when_its_permit_is_needed() {
        let permits = ReadPermits::new(2, STALL_TIMEOUT);
        let stalled = |after: Duration| {
            let permits = Arc::clone(&permits);
            call(async move {
                tokio::time::sleep(after).await;
                let _permit = permit(&permits).await;
                pending::<()>().await;
            })
        };
        let first = stalled(Duration::ZERO);
        let second = stalled(STALL_TIMEOUT / 2);
        tokio::time::sleep(100 * STALL_TIMEOUT).await;
        assert!(!first.is_finished() && !second.is_finished(), "nobody needs their places");

        let needing = Arc::clone(&permits);
        call(async move { drop(permit(&needing).await) }).await.unwrap().unwrap();
        assert!(first.await.unwrap().is_err());
        assert!(!second.is_finished(), "one place was needed");
    }

    #[tokio::test(start_paused = true)]
    async fn unpolled_waiter_is_ended_after_its_grant() {
        let permits = ReadPermits::new(1, STALL_TIMEOUT);
        let holding = Arc::clone(&permits);
        let waiting = Arc::clone(&permits);
        let needing = Arc::clone(&permits);
        let holder = call(async move {
            let _permit = permit(&holding).await;
            attended(tokio::time::sleep(3 * STALL_TIMEOUT)).await;
        });
        let stalled = call(async move {
            tokio::task::yield_now().await;
            // Poll once and then stop, as a server does when the client's window is full.
            let mut permit = std::pin::pin!(permit(&waiting));
            assert!(futures::poll!(permit.as_mut()).is_pending());
            pending::<()>().await;
        });
        holder.await.unwrap().expect("the read continues");
        call(async move { drop(permit(&needing).await) }).await.unwrap().unwrap();
        assert!(stalled.await.unwrap().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn progressing_call_keeps_its_permit() {
        let permits = ReadPermits::new(1, STALL_TIMEOUT);
        let calls: Vec<_> = (0..20)
            .map(|_| {
                let permits = Arc::clone(&permits);
                call(async move {
                    let _permit = permit(&permits).await;
                    for _ in 0..5 {
                        tokio::time::sleep(STALL_TIMEOUT * 9 / 10).await;
                        Call::goes_on();
                    }
                })
            })
            .collect();
        for call in calls {
            call.await.unwrap().unwrap();
        }
        let reads = permits.reads.lock();
        assert!(reads.by_number.is_empty() && reads.by_client.is_empty(), "{reads:?}");
        assert!(reads.waiting == 0 && reads.free == 1, "{reads:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn uncontended_permit_returns_to_its_holder() {
        let permits = ReadPermits::new(1, STALL_TIMEOUT);
        call(async move {
            let held = permit(&permits).await;
            let mut next = permits.claim(&Call::current().unwrap());
            assert!(!next.is_granted());
            drop(held);
            assert!(next.is_granted());
        })
        .await
        .unwrap()
        .unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_client_delays_only_its_own_reads() {
        for other in [([192, 0, 2, 1], 2), ([192, 0, 2, 2], 1)] {
            let permits = ReadPermits::new(8, STALL_TIMEOUT);
            let stalled: Vec<_> = (0..1000)
                .map(|_| {
                    let permits = Arc::clone(&permits);
                    call(async move {
                        let _permit = permit(&permits).await;
                        pending::<()>().await;
                    })
                })
                .collect();
            tokio::task::yield_now().await;
            let start = Instant::now();
            let reading = Arc::clone(&permits);
            let read = async move {
                let mut held = permit(&reading).await;
                for _ in 0..100 {
                    let mut next = reading.claim(&Call::current().unwrap());
                    drop(held);
                    next.granted().await;
                    held = next;
                }
            };
            call_from(other.into(), read).await.unwrap().unwrap();
            assert!(start.elapsed() < 4 * STALL_TIMEOUT, "{:?}", start.elapsed());
            stalled.iter().for_each(JoinHandle::abort);
        }
    }
}
