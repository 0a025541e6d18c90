//! One message for the heartbeats of all shards.
//!
//! Request and response are `count u32 | (length u32 | bytes)…`, in the same order. An empty part means that the shard didn't respond.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{DecodeError, Reader, Writer};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Peers, ReplicaId, RequestKind, RpcError};

/// How long the first heartbeat waits for those of the other shards, which the same timer triggers.
const BUNDLING_DELAY: Duration = Duration::from_millis(1);
/// A bundle waits this many times as long as its heartbeats, because a late response still shows that the peer is reachable.
const LATE_RESPONSE_FACTOR: u32 = 8;

type Heartbeat = (Bytes, oneshot::Sender<Bytes>);

#[derive(Debug, Default)]
pub(super) struct Bundles {
    /// Heartbeats that wait to be sent, by recipient.
    pending: Mutex<BTreeMap<ReplicaId, Vec<Heartbeat>>>,
    /// When each peer's last response arrived.
    responded: Mutex<BTreeMap<ReplicaId, Instant>>,
}

impl Peers {
    /// Like [`Self::send_encoded`] with [`RequestKind::Append`], in one message with the heartbeats of other shards.
    pub(crate) async fn send_heartbeat(
        self: &Arc<Self>,
        replica: ReplicaId,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, RpcError> {
        let (reply, response) = oneshot::channel();
        let begin = || {
            tokio::spawn(Arc::clone(self).send_bundle(replica, limit * LATE_RESPONSE_FACTOR));
            Vec::new()
        };
        self.heartbeats.pending.lock().entry(replica).or_insert_with(begin).push((body, reply));
        let response = response.await.ok().filter(|response| !response.is_empty());
        response.ok_or_else(|| RpcError::Lost("no response to the heartbeat".to_owned()))
    }

    /// When the peer last responded to heartbeats of any shard, even if that was too late for a lease.
    pub(crate) fn last_heartbeat_response(&self, replica: ReplicaId) -> Option<Instant> {
        self.heartbeats.responded.lock().get(&replica).copied()
    }

    async fn send_bundle(self: Arc<Self>, replica: ReplicaId, limit: Duration) {
        tokio::time::sleep(BUNDLING_DELAY).await;
        let gathered = self.heartbeats.pending.lock().remove(&replica).unwrap_or_default();
        let (bodies, waiting): (Vec<_>, Vec<_>) = gathered.into_iter().unzip();
        let Ok(responses) = self.send_encoded(replica, RequestKind::Heartbeats, bundle(&bodies), limit).await
        else {
            return;
        };
        self.heartbeats.responded.lock().insert(replica, Instant::now());
        for (reply, response) in waiting.into_iter().zip(unbundle(&responses).unwrap_or_default()) {
            // The shard may have stopped waiting.
            let _ = reply.send(response);
        }
    }
}

pub fn bundle(parts: &[Bytes]) -> Bytes {
    let mut out = Writer::new();
    out.count(parts.len());
    for part in parts {
        out.long_bytes(part);
    }
    out.into_bytes().into()
}

pub fn unbundle(bytes: &Bytes) -> Result<Vec<Bytes>, DecodeError> {
    let mut reader = Reader::new("heartbeats", bytes);
    (0..reader.count(4)?).map(|_| Ok(bytes.slice_ref(reader.long_bytes()?))).collect()
}
