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

use duramen_types::TenantName;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::call::Call;

/// How long ended calls may take to release their permits, before more calls are ended.
const CLEARING: Duration = Duration::from_millis(100);

/// The permits for reads from one source.
#[derive(Debug)]
pub(super) struct Places {
    patience: Duration,
    reads: Mutex<Reads>,
}

/// The reads that hold a permit or wait for one.
#[derive(Debug)]
struct Reads {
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
    places: usize,
    /// The numbers of its waiting reads.
    waiting: BTreeSet<u64>,
}

/// A permit, or a position in the queue for one.
#[derive(Debug)]
pub(super) struct Place {
    places: Arc<Places>,
    number: u64,
    given: Option<oneshot::Receiver<()>>,
}

impl Places {
    /// Creates `count` permits. A call that makes no progress for `patience` loses its permit if others are waiting.
    pub(super) fn new(count: usize, patience: Duration) -> Arc<Self> {
        let reads = Reads {
            free: count,
            next: 0,
            by_number: HashMap::new(),
            by_client: HashMap::new(),
            waiting: 0,
            looked: Instant::now(),
            turn: Instant::now(),
        };
        Arc::new(Self { patience, reads: Mutex::new(reads) })
    }

    /// Takes a free permit, or queues for one.
    pub(super) fn claim(self: &Arc<Self>, call: &Arc<Call>) -> Place {
        Call::goes_on();
        let mut reads = self.reads.lock();
        let number = reads.next;
        reads.next = number.wrapping_add(1);
        let is_free = reads.free > 0;
        let client = reads.by_client.entry(call.client()).or_default();
        client.tenant.clone_from(&call.tenant.lock());
        let (waits, given) = if is_free {
            client.places += 1;
            reads.free -= 1;
            (None, None)
        } else {
            client.waiting.insert(number);
            reads.waiting += 1;
            let (waits, given) = oneshot::channel();
            (Some(waits), Some(given))
        };
        reads.by_number.insert(number, Read { call: Arc::clone(call), waits, is_ended: false });
        drop(reads);
        Place { places: Arc::clone(self), number, given }
    }

    /// Ends one stalled call per waiter, starting with the longest stall. A permit becomes free when its call has been dropped.
    fn end_stalled(&self) {
        let mut reads = self.reads.lock();
        if reads.looked.elapsed() < CLEARING {
            return;
        }
        reads.looked = Instant::now();
        let waiting = reads.waiting;
        let with_place = reads.by_number.values_mut().filter(|read| read.waits.is_none() && !read.is_ended);
        let stalled = with_place.map(|read| (read.call.went_on(), read));
        let mut stalled: Vec<_> = stalled.filter(|(since, _)| since.elapsed() >= self.patience).collect();
        stalled.sort_unstable_by_key(|(since, _)| *since);
        for (since, read) in stalled.into_iter().take(waiting) {
            let seconds = since.elapsed().as_secs();
            tracing::warn!(
                seconds,
                "a read is ended: its client takes nothing, and others need its place (listen.readers)"
            );
            read.is_ended = true;
            read.call.end();
        }
    }
}

impl Reads {
    /// Grants the free permits to waiters. Once per `patience`, the longest waiter goes first.
    fn pass_on(&mut self, patience: Duration) {
        while self.free > 0 && self.waiting > 0 {
            let is_turn = self.turn.elapsed() >= patience;
            if is_turn {
                self.turn = Instant::now();
            }
            let next = if is_turn { self.oldest() } else { self.of_fewest() };
            let Some((number, read)) =
                next.and_then(|number| Some((number, self.by_number.get_mut(&number)?)))
            else {
                return;
            };
            // A waiter that has left in the meantime releases the permit when it is dropped.
            let _ = read.waits.take().map(|waits| waits.send(()));
            let client = self.by_client.entry(read.call.client()).or_default();
            client.waiting.remove(&number);
            client.places += 1;
            self.waiting -= 1;
            self.free -= 1;
        }
    }

    /// The read that has waited for longest.
    fn oldest(&self) -> Option<u64> {
        self.by_client.values().filter_map(|client| client.waiting.first().copied()).min()
    }

    /// The longest waiter of the tenant or host, and then the connection, with the fewest permits.
    fn of_fewest(&self) -> Option<u64> {
        let mut of_host = HashMap::new();
        for (address, client) in &self.by_client {
            *of_host.entry(client.tenant.as_ref().ok_or(address.ip())).or_insert(0) += client.places;
        }
        let waiting = self.by_client.iter().filter_map(|(address, client)| {
            Some((
                of_host.get(&client.tenant.as_ref().ok_or(address.ip())).copied(),
                client.places,
                *client.waiting.first()?,
            ))
        });
        waiting.min().map(|(.., number)| number)
    }
}

impl Place {
    /// Whether it belongs to this pool.
    pub(super) fn is_of(&self, places: &Arc<Places>) -> bool {
        Arc::ptr_eq(&self.places, places)
    }

    /// Whether the permit has been granted.
    pub(super) fn is_given(&mut self) -> bool {
        self.given = self.given.take().filter(|given| given.is_empty());
        self.given.is_none()
    }

    /// Waits until the permit is granted.
    pub(super) async fn given(&mut self) {
        // Report progress while waiting. A waiter that isn't polled, because its client consumes nothing, counts as stalled.
        while let Some(given) = &mut self.given {
            Call::goes_on();
            match tokio::time::timeout(self.places.patience / 8, given).await {
                Ok(_) => self.given = None,
                Err(_) => self.places.end_stalled(),
            }
        }
        Call::goes_on();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut reads = self.places.reads.lock();
        let Some(read) = reads.by_number.remove(&self.number) else { return };
        let address = read.call.client();
        let client = reads.by_client.entry(address).or_default();
        if read.waits.is_some() {
            client.waiting.remove(&self.number);
        } else {
            client.places -= 1;
        }
        if client.places == 0 && client.waiting.is_empty() {
            reads.by_client.remove(&address);
        }
        if read.waits.is_some() {
            reads.waiting -= 1;
        } else {
            reads.free += 1;
            reads.pass_on(self.places.patience);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::SocketAddr;

    use futures::future::Aborted;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::call::{attended, interruptible};

    const PATIENCE: Duration = Duration::from_secs(10);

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

    async fn place(places: &Arc<Places>) -> Place {
        let mut place = places.claim(&Call::current().unwrap());
        place.given().await;
        place
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_takes_nothing_is_ended_when_its_place_is_needed() {
        let places = Places::new(2, PATIENCE);
        let stalled = |after: Duration| {
            let places = Arc::clone(&places);
            call(async move {
                tokio::time::sleep(after).await;
                let _place = place(&places).await;
                pending::<()>().await;
            })
        };
        let (first, second) = (stalled(Duration::ZERO), stalled(PATIENCE / 2));
        tokio::time::sleep(100 * PATIENCE).await;
        assert!(!first.is_finished() && !second.is_finished(), "nobody needs their places");

        let needing = Arc::clone(&places);
        call(async move { drop(place(&needing).await) }).await.unwrap().unwrap();
        assert!(first.await.unwrap().is_err());
        assert!(!second.is_finished(), "one place was needed");
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_is_given_a_place_and_does_not_notice_is_ended_too() {
        let places = Places::new(1, PATIENCE);
        let (holding, waiting, needing) = (Arc::clone(&places), Arc::clone(&places), Arc::clone(&places));
        let holder = call(async move {
            let _place = place(&holding).await;
            attended(tokio::time::sleep(3 * PATIENCE)).await;
        });
        let stalled = call(async move {
            tokio::task::yield_now().await;
            // Poll once and then stop, as a server does when the client's window is full.
            let mut place = std::pin::pin!(place(&waiting));
            assert!(futures::poll!(place.as_mut()).is_pending());
            pending::<()>().await;
        });
        holder.await.unwrap().expect("it goes on");
        call(async move { drop(place(&needing).await) }).await.unwrap().unwrap();
        assert!(stalled.await.unwrap().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn who_goes_on_taking_keeps_its_place_however_many_wait() {
        let places = Places::new(1, PATIENCE);
        let calls: Vec<_> = (0..20)
            .map(|_| {
                let places = Arc::clone(&places);
                call(async move {
                    let _place = place(&places).await;
                    for _ in 0..5 {
                        tokio::time::sleep(PATIENCE * 9 / 10).await;
                        Call::goes_on();
                    }
                })
            })
            .collect();
        for call in calls {
            call.await.unwrap().unwrap();
        }
        let reads = places.reads.lock();
        assert!(reads.by_number.is_empty() && reads.by_client.is_empty(), "{reads:?}");
        assert!(reads.waiting == 0 && reads.free == 1, "{reads:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_place_that_nobody_else_waits_for_is_given_back_to_whoever_had_it() {
        let places = Places::new(1, PATIENCE);
        call(async move {
            let held = place(&places).await;
            let mut next = places.claim(&Call::current().unwrap());
            assert!(!next.is_given());
            drop(held);
            assert!(next.is_given());
        })
        .await
        .unwrap()
        .unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_with_many_stalled_reads_holds_up_none_but_its_own() {
        for other in [([192, 0, 2, 1], 2), ([192, 0, 2, 2], 1)] {
            let places = Places::new(8, PATIENCE);
            let stalled: Vec<_> = (0..1000)
                .map(|_| {
                    let places = Arc::clone(&places);
                    call(async move {
                        let _place = place(&places).await;
                        pending::<()>().await;
                    })
                })
                .collect();
            tokio::task::yield_now().await;
            let start = Instant::now();
            let reading = Arc::clone(&places);
            let read = async move {
                let mut held = place(&reading).await;
                for _ in 0..100 {
                    let mut next = reading.claim(&Call::current().unwrap());
                    drop(held);
                    next.given().await;
                    held = next;
                }
            };
            call_from(other.into(), read).await.unwrap().unwrap();
            assert!(start.elapsed() < 4 * PATIENCE, "{:?}", start.elapsed());
            stalled.iter().for_each(JoinHandle::abort);
        }
    }
}
