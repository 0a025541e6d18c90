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
const OPEN_CALLS: usize = 64;

/// The maximum size of a received message: the largest possible batch plus its metadata.
const MESSAGE_BYTES: usize = MAX_BATCH_BYTES + (64 << 10);

/// A pool of connections. The first connection also carries the unary calls, and is never removed from the pool.
#[derive(Debug)]
pub(crate) struct Connections {
    nodes: Nodes,
    /// The number of failovers so far.
    moves: AtomicU64,
    places: Mutex<Vec<Connection>>,
}

#[derive(Debug)]
struct Connection {
    log: LogClient<Channel>,
    open_calls: usize,
}

/// A reservation for one streaming call on a connection. Keep it for as long as the call is open.
#[derive(Debug)]
pub(crate) struct Place {
    connections: Arc<Connections>,
    /// The index of the connection. It stays valid, because connections are removed only from the end of the pool.
    number: usize,
}

impl Connections {
    pub(crate) fn new(nodes: Nodes, first: Channel) -> Arc<Self> {
        let places = Mutex::new(vec![Connection { log: log(first), open_calls: 0 }]);
        Arc::new(Self { nodes, moves: AtomicU64::new(0), places })
    }

    /// Returns the gRPC client for unary calls.
    pub(crate) fn log(&self) -> LogClient<Channel> {
        self.places.lock()[0].log.clone()
    }

    pub(crate) fn moves(&self) -> u64 {
        self.moves.load(Ordering::Acquire)
    }

    /// Sends later calls to another node, unless a failover has happened since `moves` was read. Calls in flight stay on their connections.
    pub(crate) fn move_on(&self, moves: u64) {
        let mut places = self.places.lock();
        if self.nodes.are_several() && self.moves() == moves {
            places.iter_mut().for_each(|connection| connection.log = log(self.nodes.connect_lazy()));
            self.moves.store(moves + 1, Ordering::Release);
        }
    }

    /// Like [`Self::move_on`], but tries `node` last.
    pub(crate) fn move_from(&self, node: usize, moves: u64) {
        self.nodes.avoid(node);
        self.move_on(moves);
    }

    /// Reserves a slot for one streaming call. If that needs a new connection, the call itself establishes it.
    pub(crate) fn place(self: &Arc<Self>) -> (LogClient<Channel>, Place) {
        let mut places = self.places.lock();
        let free = places.iter().position(|connection| connection.open_calls < OPEN_CALLS);
        let number = free.unwrap_or_else(|| {
            places.push(Connection { log: log(self.nodes.connect_lazy()), open_calls: 0 });
            places.len() - 1
        });
        let connection = &mut places[number];
        connection.open_calls += 1;
        (connection.log.clone(), Place { connections: Arc::clone(self), number })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = self.connections.places.lock();
        if let Some(connection) = places.get_mut(self.number) {
            connection.open_calls -= 1;
        }
        // Keep one idle connection, so that short-lived calls don't each open a new one.
        while let [_, .., before, last] = places.as_slice()
            && before.open_calls + last.open_calls == 0
        {
            places.pop();
        }
    }
}

fn log(channel: Channel) -> LogClient<Channel> {
    LogClient::new(channel).max_decoding_message_size(MESSAGE_BYTES)
}
