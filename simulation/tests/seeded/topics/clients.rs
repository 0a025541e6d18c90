//! Runs the clients' requests in the processes of the nodes.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use duramen_api::{Code, StreamRef};
use duramen_node::Node;
use duramen_node::kafka::ErrorCode;
use duramen_simulation::cluster::{Cluster, Machine};
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::kafka;
use super::ledger::Ledger;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// Consumers sometimes sleep long enough to miss a whole restore.
    Normal,
    /// Producers don't pause, so that their appends race with the operator.
    Burst,
    /// Consumers are disconnected.
    ProducersOnly,
    Disconnected,
    /// Only consumers run, and they don't sleep.
    CatchUp,
}

impl Pace {
    /// Whether a consumer sends a request in this millisecond. It may instead fall asleep for the milliseconds in `sleep`.
    pub fn consumer_is_due(self, sleep: &mut u32, random: &mut StdRng) -> bool {
        match self {
            Self::CatchUp => return random.random_ratio(1, 10),
            Self::ProducersOnly | Self::Disconnected => return false,
            Self::Normal | Self::Burst => {}
        }
        *sleep = sleep.saturating_sub(1);
        if *sleep == 0 && random.random_ratio(1, 700) {
            *sleep = 100 << random.random_range(0..6);
        }
        *sleep == 0 && random.random_ratio(1, 20)
    }
}

#[async_trait]
pub trait Role: Debug + Send {
    /// Decides whether to send a request in this millisecond. Returns the stream whose leader should get it.
    fn prepare(&mut self, pace: Pace, partitions: u32, random: &mut StdRng) -> Option<StreamRef>;

    /// Sends the request. It is cancelled if the node's process ends. An error that clients don't retry fails the history.
    async fn request(&mut self, node: &Node, ledger: &Mutex<Ledger>) -> Result<()>;
}

/// A client's state, which is locked during a request.
pub type Shared<R> = Arc<tokio::sync::Mutex<R>>;

#[derive(Debug)]
struct Client {
    role: Shared<dyn Role>,
    response: Option<oneshot::Receiver<Result<()>>>,
}

#[derive(Debug, Default)]
pub struct Clients(Vec<Client>);

impl Clients {
    pub fn add<R: Role + 'static>(&mut self, role: R) -> Shared<R> {
        let role = Arc::new(tokio::sync::Mutex::new(role));
        self.0.push(Client { role: role.clone(), response: None });
        role
    }

    pub fn turn(
        &mut self,
        cluster: &Cluster,
        ledger: &Arc<Mutex<Ledger>>,
        pace: Pace,
        random: &mut StdRng,
    ) -> Result<()> {
        let partitions = ledger.lock().partitions;
        for client in &mut self.0 {
            match client.response.as_mut().map(oneshot::Receiver::try_recv) {
                Some(Err(TryRecvError::Empty)) => continue,
                Some(Ok(Err(error))) if !is_retried(&error) => {
                    return Err(error.context(format!("{:?}", client.role)));
                }
                _ => client.response = None,
            }
            let mut role = client.role.clone().try_lock_owned()?;
            let Some(stream) = role.prepare(pace, partitions, random) else { continue };
            let machine = route(cluster, &stream, random)?;
            let Some(node) = machine.node() else { continue };
            let (sender, response) = oneshot::channel();
            let ledger = ledger.clone();
            client.response = Some(response);
            machine.spawn(async move {
                let result = tokio::time::timeout(REQUEST_TIMEOUT, role.request(&node, &ledger)).await;
                let _ = sender.send(result.unwrap_or(Ok(())));
            });
        }
        Ok(())
    }
}

/// Usually finds the stream's leader, but sometimes acts on outdated metadata.
fn route<'a>(cluster: &'a Cluster, stream: &StreamRef, random: &mut StdRng) -> Result<&'a Machine> {
    let leader =
        cluster.machines.iter().find(|machine| machine.look(|node| node.leads(stream)) == Some(true));
    let leader = leader.filter(|_| random.random_ratio(7, 8));
    leader.or_else(|| cluster.machines.choose(random)).context("there are machines")
}

fn is_retried(error: &anyhow::Error) -> bool {
    if let Some(error) = error.downcast_ref::<duramen_api::Error>() {
        return error.code.is_retryable() || error.code == Code::UnknownStream;
    }
    kafka::code_of(error)
        .is_some_and(|code| code.is_transient() || code == ErrorCode::UnknownTopicOrPartition)
}
