//! Applies revocations and limits on every reachable node and on its disk, without waiting for the log or a majority.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_config::Tokens;
use duramen_replication::peers::{Message, Peers, ReplicaId};
use duramen_shards::local::LocalNode;
use duramen_types::access::TokenHash;
use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::quotas::Quotas;
use super::store::TokenStore;
use super::table::{Restrictions, encode};

/// How long a restriction waits for the disk. It waits twice as long for another node.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's response when it has applied restrictions.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(super) struct RestrictResponse {
    /// The restrictions would survive a power cut on that node.
    pub(super) saved: bool,
    /// The responding node's bootstrap token, which that node accepts even if it is revoked.
    pub(super) first_token: Option<TokenHash>,
    pub(super) mode: Tokens,
}

/// Stores restrictions, and sends them to the peers.
#[derive(Debug)]
pub(super) struct Broadcast {
    local: Arc<LocalNode>,
    peers: Option<Arc<Peers>>,
    store: Arc<TokenStore>,
    quotas: Arc<Quotas>,
    /// The version in `access.json`.
    saved: Arc<Mutex<u64>>,
    /// By replica: the process that was told, the version, and its response.
    responses: parking_lot::Mutex<BTreeMap<ReplicaId, (u64, u64, RestrictResponse)>>,
}

impl Broadcast {
    pub(super) fn new(
        local: Arc<LocalNode>,
        peers: Option<Arc<Peers>>,
        store: Arc<TokenStore>,
        quotas: Arc<Quotas>,
    ) -> Self {
        Self { local, peers, store, quotas, saved: Arc::default(), responses: parking_lot::Mutex::default() }
    }

    /// Makes the next [`Self::send_to_peers`] ask every node.
    pub(super) fn forget_responses(&self) {
        self.responses.lock().clear();
    }

    /// Writes `access.json` if it is behind.
    pub(super) async fn save(&self) -> RestrictResponse {
        let write = async {
            let mut saved = Arc::clone(&self.saved).lock_owned().await;
            let news = Some(self.store.known.read())
                .filter(|known| known.version != *saved)
                .map(|known| (known.version, known.stored.clone()));
            let Some((version, stored)) = news else { return true };
            let files = self.store.files.clone();
            let written = self.local.blocking.run(move || files.save(&stored).map(|()| *saved = version));
            matches!(written.await, Ok(Ok(())))
        };
        let saved = timeout(SAVE_TIMEOUT, write).await.unwrap_or_default();
        RestrictResponse {
            saved,
            mode: self.store.mode,
            first_token: self.store.known.read().own.as_ref().map(|own| own.hash),
        }
    }

    /// Sends the restrictions to each peer that may lack some. Returns the peers' numbers and responses.
    pub(super) async fn send_to_peers(&self) -> Vec<(u64, Option<RestrictResponse>)> {
        let Some(peers) = &self.peers else { return Vec::new() };
        let tell = async |replica| {
            let process = peers.status_of(replica)?.process;
            let version = self.store.known.read().version;
            let last = self.responses.lock().get(&replica).copied();
            if let Some((.., response)) = last.filter(|last| (last.0, last.1) == (process, version)) {
                return Some(response);
            }
            let request = Message::Restrict(encode(&self.store.known.read().stored.restrictions).into());
            let response =
                serde_json::from_slice(&peers.send(replica, &request, SAVE_TIMEOUT * 2).await.ok()?).ok()?;
            self.responses.lock().insert(replica, (process, version, response));
            Some(response)
        };
        let others = &self.local.shards.members().replicas - &[peers.id()].into();
        let responses = join_all(others.clone().into_iter().map(tell)).await;
        others.into_iter().map(ReplicaId::number).zip(responses).collect()
    }

    /// Handles a peer's `Restrict` request.
    pub(super) async fn receive(&self, body: &Bytes) -> serde_json::Result<Bytes> {
        self.restrict(&serde_json::from_slice(body)?);
        Ok(encode(&self.save().await).into())
    }

    /// Applies restrictions on this node, to open calls too.
    pub(super) fn restrict(&self, restrictions: &Restrictions) {
        self.store.known.write().restrict(restrictions);
        self.quotas.sweep();
    }
}
