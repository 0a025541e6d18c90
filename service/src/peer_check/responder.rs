//! Responds to the checks that run on the other machines. Both the request and the response are a [`Description`] in JSON.

use std::collections::BTreeSet;

use bytes::Bytes;
use duramen_config::Config;
use duramen_replication::peers::RequestHandler;
use duramen_types::access::redacted_archive;
use duramen_types::{Clock as _, HybridTime, SystemClock};
use futures::FutureExt as _;
use futures::future::{BoxFuture, pending, ready};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const MAX_REQUEST_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Description {
    /// A random number.
    pub(super) process: u64,
    /// The advertised address.
    pub(super) address: String,
    /// `cluster.join`. A running node doesn't report it.
    pub(super) join: BTreeSet<String>,
    pub(super) shards: Option<u16>,
    /// The archive's location and branch, without parameters. A running node doesn't report it.
    pub(super) archive: Option<String>,
    pub(super) time: HybridTime,
}

impl Description {
    pub(super) fn of(config: &Config) -> Self {
        let join = config.cluster.join.iter().flat_map(|list| list.split(',')).map(str::trim);
        let url = redacted_archive(config.archive.url.as_deref().unwrap_or("none"));
        let location =
            url.split('?').next().unwrap_or_default().trim_start_matches("file://").trim_end_matches('/');
        Self {
            process: uuid::Uuid::new_v4().as_u64_pair().0,
            address: config
                .listen
                .advertise_peers
                .clone()
                .unwrap_or_else(|| config.peers_address().to_string()),
            join: join.filter(|address| !address.is_empty()).map(str::to_owned).collect(),
            shards: config.cluster.shards,
            archive: Some(format!(
                "{location}, branch {}",
                config.archive.branch.clone().unwrap_or_default()
            )),
            time: HybridTime::ZERO,
        }
    }

    /// Encodes it with the current time.
    pub(super) fn encode(&self) -> Bytes {
        let current = Self { time: SystemClock::new().now(), ..self.clone() };
        serde_json::to_vec(&current).expect("it has only text and numbers").into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= MAX_REQUEST_BYTES).then(|| serde_json::from_slice(bytes).ok())?
    }
}

pub(super) struct Responder {
    own: Description,
    callers: Mutex<BTreeSet<u64>>,
}

impl Responder {
    pub(super) fn new(own: Description) -> Self {
        Self { own, callers: Mutex::default() }
    }

    /// Whether another check is expected to probe this machine, and has not done so.
    pub(super) fn awaits(&self, other: &Description) -> bool {
        other.join.contains(&self.own.address) && !self.callers.lock().contains(&other.process)
    }
}

impl RequestHandler for Responder {
    fn answer(&self, request: Bytes) -> BoxFuture<'static, Bytes> {
        // A node gets no response, because it would take even a rejection for a sign that its cluster exists.
        let Some(caller) = Description::decode(&request) else { return pending().boxed() };
        self.callers.lock().insert(caller.process);
        ready(self.own.encode()).boxed()
    }
}
