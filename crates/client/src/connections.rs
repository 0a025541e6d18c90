//! A pool of connections, with slots for long-lived streaming calls.
//!
//! Nodes and proxies limit the number of concurrent calls on an HTTP/2 connection. A call over the limit waits until another call ends,
//! which a streaming call may never do. Each connection therefore takes a limited number of streaming calls, and more connections are
//! opened as needed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_proto::v1::log_client::LogClient;
use duramen_types::batch::MAX_BATCH_BYTES;
use parking_lot::Mutex;
use tonic::transport::Channel;

use crate::nodes::Nodes;

/// The maximum number of streaming calls on one connection. HTTP/2 recommends that servers allow at least 100 concurrent calls. The
/// remainder is left for unary calls.
const MAX_STREAMING_CALLS: usize = 64;

/// The maximum size of a received message: the largest possible batch plus its metadata.
const MAX_MESSAGE_BYTES: usize = MAX_BATCH_BYTES + (64 << 10);

/// A pool of connections. The first connection also carries the unary calls, and is never removed from the pool.
#[derive(Debug)]
pub(crate) struct Connections {
    nodes: Nodes,
    /// The number of failovers so far.
    failovers: AtomicU64,
    pool: Mutex<Vec<Connection>>,
}

#[derive(Debug)]
struct Connection {
    log: LogClient<Channel>,
    open_calls: usize,
}

/// A reservation for one streaming call on a connection. Keep it for as long as the call is open.
#[derive(Debug)]
pub(crate) struct CallSlot {
    connections: Arc<Connections>,
    /// The index of the connection. It stays valid, because connections are removed only from the end of the pool.
    number: usize,
}

impl Connections {
    pub(crate) fn new(nodes: Nodes, first: Channel) -> Arc<Self> {
        let pool = Mutex::new(vec![Connection { log: log(first), open_calls: 0 }]);
        Arc::new(Self { nodes, failovers: AtomicU64::new(0), pool })
    }

    /// Returns the gRPC client for unary calls.
    pub(crate) fn log(&self) -> LogClient<Channel> {
        self.pool.lock()[0].log.clone()
    }

    pub(crate) fn failovers(&self) -> u64 {
        self.failovers.load(Ordering::Acquire)
    }

    /// Sends later calls to another node, unless a failover has happened since `failovers` was read. Calls in flight stay on their connections.
    pub(crate) fn fail_over(&self, failovers: u64) {
        let mut pool = self.pool.lock();
        if self.nodes.is_multi_node() && self.failovers() == failovers {
            pool.iter_mut().for_each(|connection| connection.log = log(self.nodes.connect_lazy()));
            self.failovers.store(failovers + 1, Ordering::Release);
        }
    }

    /// Like [`Self::fail_over`], but tries `node` last.
    pub(crate) fn fail_over_from(&self, node: usize, failovers: u64) {
        self.nodes.avoid(node);
        self.fail_over(failovers);
    }

    /// Reserves a slot for one streaming call. If that needs a new connection, the call itself establishes it.
    pub(crate) fn reserve_slot(self: &Arc<Self>) -> (LogClient<Channel>, CallSlot) {
        let mut pool = self.pool.lock();
        let free = pool.iter().position(|connection| connection.open_calls < MAX_STREAMING_CALLS);
        let number = free.unwrap_or_else(|| {
            pool.push(Connection { log: log(self.nodes.connect_lazy()), open_calls: 0 });
            pool.len() - 1
        });
        let connection = &mut pool[number];
        connection.open_calls += 1;
        (connection.log.clone(), CallSlot { connections: Arc::clone(self), number })
    }
}

impl Drop for CallSlot {
    fn drop(&mut self) {
        let mut pool = self.connections.pool.lock();
        if let Some(connection) = pool.get_mut(self.number) {
            connection.open_calls -= 1;
        }
        // Keep one idle connection, so that short-lived calls don't each open a new one.
        while let [_, .., before, last] = pool.as_slice()
            && before.open_calls + last.open_calls == 0
        {
            pool.pop();
        }
    }
}

fn log(channel: Channel) -> LogClient<Channel> {
    LogClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}
