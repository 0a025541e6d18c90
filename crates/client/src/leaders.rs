//! Tracks which node leads each stream's shard. Any node accepts a stream's appends, but the leader is fastest.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use duramen_proto::{LEADS_HEADER, v1};
use duramen_types::{StreamName, TenantName, Term};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::Client;
use crate::connections::Connections;
use crate::nodes::Nodes;

/// The client looks up a stream's leader after this many acknowledgements in one term, and again each time their number doubles.
const MIN_ACKS_FOR_LOOKUP: u64 = 8;
/// The maximum number of streams in the cache. If it is exceeded, the cache is cleared.
const MAX_CACHED_STREAMS: usize = 10_000;
/// How long a node may take to report whether it is the leader.
const LEADER_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Leaders {
    /// A separate connector and connection pool for each node. This is empty if there is only one node.
    nodes: Vec<(Nodes, OnceLock<Arc<Connections>>)>,
    streams: Mutex<HashMap<(TenantName, StreamName), LeaderEntry>>,
}

#[derive(Debug, Default)]
struct LeaderEntry {
    term: Term,
    acks: u64,
    /// The leader's index in `Leaders::nodes`.
    leader: Option<usize>,
}

impl Leaders {
    pub(crate) fn among(nodes: &Nodes) -> Self {
        Self { nodes: nodes.each().map(|node| (node, OnceLock::new())).collect(), streams: Mutex::default() }
    }

    pub(crate) const fn is_multi_node(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub(crate) fn connections(&self, node: usize) -> &Arc<Connections> {
        let (node, connections) = &self.nodes[node];
        connections.get_or_init(|| Connections::new(node.clone(), node.connect_lazy()))
    }
}

impl Client {
    /// Calls `look` with the stream's cache entry. Returns `None` if there is only one node.
    fn with_entry<T>(&self, stream: &StreamName, look: impl FnOnce(&mut LeaderEntry) -> T) -> Option<T> {
        self.leaders().is_multi_node().then(|| {
            let mut streams = self.leaders().streams.lock();
            if streams.len() > MAX_CACHED_STREAMS {
                streams.clear();
            }
            look(streams.entry((self.tenant().clone(), stream.clone())).or_default())
        })
    }

    pub(crate) fn leader_of(&self, stream: &StreamName) -> Option<usize> {
        self.with_entry(stream, |entry| entry.leader)?
    }

    pub(crate) fn forget_leader(&self, stream: &StreamName) {
        self.with_entry(stream, std::mem::take);
    }

    /// Counts an acknowledgement in `term`. If a leader lookup is due, it runs in the background, so no append waits for it.
    pub(crate) fn note_term(&self, stream: &StreamName, term: Term) {
        let is_due = self.with_entry(stream, |entry| {
            entry.acks = if term > entry.term { 1 } else { entry.acks + 1 };
            entry.term = entry.term.max(term);
            entry.acks >= MIN_ACKS_FOR_LOOKUP && entry.acks.is_power_of_two()
        });
        if is_due == Some(true) {
            let client = self.clone();
            let stream = stream.clone();
            tokio::spawn(async move { client.find_leader(&stream).await });
        }
    }

    /// Asks all nodes whether they lead the stream's shard, and caches the first one that does.
    pub(crate) async fn find_leader(&self, stream: &StreamName) -> Option<usize> {
        let ask = |node| async move {
            let message = v1::DescribeStreamRequest {
                tenant: self.tenant().to_string(),
                stream: stream.to_string(),
                as_of: None,
            };
            let mut log = self.leaders().connections(node).log();
            let response =
                tokio::time::timeout(LEADER_QUERY_TIMEOUT, log.describe_stream(self.request(message, None)))
                    .await
                    .ok()?
                    .ok()?;
            response.metadata().contains_key(LEADS_HEADER).then_some(node)
        };
        let mut responses: FuturesUnordered<_> = (0..self.leaders().nodes.len()).map(ask).collect();
        loop {
            if let Some(node) = responses.next().await? {
                self.with_entry(stream, |entry| entry.leader = Some(node));
                return Some(node);
            }
        }
    }
}
