//! Runs clients outside of the nodes. Like Kafka clients, they carry no time from one node to the next.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use anyhow::Result;
use duramen_node::Node;
use duramen_node::kafka::{ErrorCode, KafkaResult, Session};
use duramen_simulation::cluster::Cluster;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, LocalBoxFuture, poll_fn, select};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::topics::kafka::connect;

/// An abandoned request may still take effect.
const REQUEST_TIMEOUT_MS: Range<u64> = 1500..2500;

type Delivery = Box<dyn FnOnce(Node) -> BoxFuture<'static, ()>>;

pub struct Network {
    now: Cell<Duration>,
    random: RefCell<StdRng>,
    /// Each request with the time at which it reaches a random node.
    in_flight: RefCell<Vec<(Duration, Delivery)>>,
    pub clients: RefCell<Vec<LocalBoxFuture<'static, Result<()>>>>,
}

impl Network {
    pub fn new(seed: u64) -> Rc<Self> {
        let random = StdRng::seed_from_u64(seed).into();
        Rc::new(Self {
            now: Cell::default(),
            random,
            in_flight: RefCell::default(),
            clients: RefCell::default(),
        })
    }

    pub fn pick(&self, range: Range<u64>) -> u64 {
        self.random.borrow_mut().random_range(range)
    }

    pub fn turn(&self, cluster: &Cluster) -> Result<()> {
        self.now.set(cluster.now());
        // A client ends only with a violation.
        self.clients
            .borrow_mut()
            .iter_mut()
            .filter_map(|client| client.now_or_never())
            .collect::<Result<()>>()?;
        for (_, deliver) in self.in_flight.borrow_mut().extract_if(.., |(due, _)| *due <= cluster.now()) {
            let running = cluster.machines.iter().filter_map(|machine| Some((machine, machine.node()?)));
            if let Some((machine, node)) = running.choose(&mut *self.random.borrow_mut()) {
                machine.spawn(deliver(node));
            }
        }
        Ok(())
    }

    /// Kills the clients, and loses their requests.
    pub fn stop(&self) {
        self.clients.take();
        self.in_flight.take();
    }

    pub fn sleep(&self, millis: Range<u64>) -> impl Future<Output = ()> + Unpin {
        let end = self.now.get() + Duration::from_millis(self.pick(millis));
        poll_fn(move |_| if self.now.get() >= end { Poll::Ready(()) } else { Poll::Pending })
    }

    /// Sends a request on a new connection. The response is lost if the node is down.
    pub fn send<T, F>(
        &self,
        delay_ms: u64,
        request: impl FnOnce(Session) -> F + Send + 'static,
    ) -> oneshot::Receiver<KafkaResult<T>>
    where
        T: Send + 'static,
        F: Future<Output = KafkaResult<T>> + Send,
    {
        let (sender, response) = oneshot::channel();
        let deliver: Delivery = Box::new(move |node| {
            Box::pin(async move {
                if let Ok(session) = connect(&node).await {
                    drop(sender.send(request(session).await));
                }
            })
        });
        self.in_flight.borrow_mut().push((self.now.get() + Duration::from_millis(delay_ms), deliver));
        response
    }

    /// Repeats a request until some node gives a final response.
    pub async fn call<T, F>(
        &self,
        request: impl FnOnce(Session) -> F + Clone + Send + 'static,
    ) -> KafkaResult<T>
    where
        T: Send + 'static,
        F: Future<Output = KafkaResult<T>> + Send,
    {
        let mut failures = 0;
        loop {
            match select(self.send(0, request.clone()), self.sleep(REQUEST_TIMEOUT_MS)).await {
                Either::Left((Ok(Err(error)), _))
                    if error.code.is_transient() || error.code == ErrorCode::UnstableOffsetCommit => {}
                Either::Left((Ok(result), _)) => return result,
                _ => {}
            }
            failures += 1;
            self.sleep(0..if failures > 12 { 60 } else { 1 }).await;
        }
    }
}
