//! The requests that have no encoder of their own, recorded between two running nodes.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{AppendPayload, AppendRequest, StreamRef};
use duramen_config::Config;
use duramen_golden::{Golden, golden};
use duramen_replication::peers::{
    Envelope, Message, Network, PeerResponse, Port, RequestKind, RpcError, Tcp, Transport, decode_response,
};
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, StreamName, TenantName};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;

use crate::{Environment, Node};

const GOLDEN: Golden = golden!();
const TIMEOUT: Duration = Duration::from_secs(120);

/// TCP that keeps every request with its response.
#[derive(Debug, Default)]
struct Recorder {
    tcp: Tcp,
    exchanges: Arc<Mutex<Vec<(Envelope, PeerResponse)>>>,
}

impl Transport for Recorder {
    fn send(
        &self,
        address: &str,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        let decoded = Envelope::decode(&request).unwrap();
        let exchanges = Arc::clone(&self.exchanges);
        let sending = self.tcp.send(address, request, limit);
        Box::pin(async move {
            let response = sending.await?;
            exchanges.lock().push((decoded, decode_response(&response).unwrap().1));
            Ok(response)
        })
    }
}

impl Network for Recorder {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Port>>> {
        self.tcp.bind(address)
    }
}

impl Recorder {
    /// Repeats `action` until it has caused a request of this kind that `is_wanted` accepts. Returns its body and its response.
    async fn record<T>(
        &self,
        kind: RequestKind,
        is_wanted: impl Fn(&Bytes, &PeerResponse) -> bool,
        action: impl AsyncFn() -> T,
    ) -> (Bytes, PeerResponse) {
        let recording = async {
            loop {
                action().await;
                let found = self.exchanges.lock().iter().rev().find_map(|(request, response)| {
                    (request.kind == kind.into() && is_wanted(&request.body, response))
                        .then(|| (request.body.clone(), response.clone()))
                });
                match found {
                    Some(exchange) => return exchange,
                    None => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        };
        let exchange = tokio::time::timeout(TIMEOUT, recording).await;
        exchange.unwrap_or_else(|_| panic!("the node sent no such {kind:?} request"))
    }
}

fn config(directory: &Path, name: &str) -> Config {
    let mut config = Config::default();
    config.node.data = directory.join(name);
    config.archive.url = Some(format!("file://{}", directory.join("archive").display()));
    config.listen.peers = Some("127.0.0.1:0".to_owned());
    config.cluster.shards = Some(1);
    config.cluster.lease = Duration::from_secs(1);
    config.cluster.spread_leaders = false;
    config.log.batch_limit = bytesize::ByteSize::kib(512);
    config.wal.segment_size = bytesize::ByteSize::mib(1);
    config.wal.reserve = bytesize::ByteSize::mib(1);
    config
}

fn number(response: PeerResponse) -> u64 {
    u64::from_le_bytes(response.unwrap()[..].try_into().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_a_follower_match_golden_files() {
    let directory = tempfile::tempdir().unwrap();
    let leader = Node::start(&config(directory.path(), "leader")).await.unwrap();
    let mut joining = config(directory.path(), "follower");
    joining.cluster.join = Some(leader.0.cluster.peers().unwrap().address());
    let recorder = Arc::new(Recorder::default());
    let follower = Node::start_among(Environment::machine(), recorder.clone(), &joining).await.unwrap();
    let succeeded = |_: &Bytes, response: &PeerResponse| response.is_ok();

    let (body, response) = recorder.record(RequestKind::Enrol, succeeded, async || ()).await;
    GOLDEN.assert_golden("peer-enrol.bin", &body);
    assert_eq!(number(response), follower.0.local.description.node.get());

    let tenant = TenantName::parse("acme").unwrap();
    let is_logged = |body: &Bytes, response: &PeerResponse| {
        body.windows(4).any(|part| part == b"acme") && response.as_ref().is_ok_and(|body| body[0] == 0)
    };
    let (body, _) = recorder
        .record(RequestKind::Propose, is_logged, async || follower.create_tenant(tenant.clone()).await)
        .await;
    GOLDEN.assert_golden("peer-propose.bin", &body);

    // An append that waits for the archive asks the shard's leader to upload soon.
    let stream = StreamRef { tenant, name: StreamName::parse("orders").unwrap() };
    let append = async || {
        let mut request = AppendRequest::new(stream.clone(), AppendPayload::Records(vec![Record::default()]));
        request.acknowledgement = Some(Acknowledgement::Archived);
        follower.append_and_wait(request).await
    };
    let names_data_shard = |body: &Bytes, response: &PeerResponse| body.contains(&1) && response.is_ok();
    let (body, response) = recorder.record(RequestKind::Flush, names_data_shard, append).await;
    GOLDEN.assert_golden("peer-flush-shard.bin", &body);
    assert_eq!(response, Ok(Bytes::new()));

    let describe = async || follower.describe_stream(&stream).await;
    let (body, response) = recorder.record(RequestKind::Committed, names_data_shard, describe).await;
    GOLDEN.assert_golden("peer-committed.bin", &body);
    let end = leader.status().await.shards[1].committed;
    assert!((1..=end).contains(&number(response)));

    // Without a body, these two apply to all shards that the receiver leads.
    let is_empty = |body: &Bytes, response: &PeerResponse| body.is_empty() && response.is_ok();
    let (_, response) =
        recorder.record(RequestKind::Flush, is_empty, async || follower.archive_flush().await).await;
    assert_eq!(response, Ok(Bytes::new()));
    let has_snapshots = |body: &Bytes, response: &PeerResponse| {
        is_empty(body, response) && response.as_ref().is_ok_and(|json| json.iter().any(u8::is_ascii_digit))
    };
    let (_, response) =
        recorder.record(RequestKind::Snapshot, has_snapshots, async || follower.snapshot().await).await;
    let mut response: Value = serde_json::from_slice(&response.unwrap()).unwrap();
    // The numbers depend on timing.
    let snapshots = response["snapshots"].as_array_mut().unwrap();
    snapshots.truncate(1);
    for field in snapshots[0].as_object_mut().unwrap().values_mut().filter(|field| field.is_u64()) {
        *field = 0.into();
    }
    response.sort_all_objects();
    GOLDEN.assert_golden("peer-snapshot-response.json", response.to_string().as_bytes());

    // The golden request names a node that doesn't exist. The follower's own number depends on timing.
    let golden = GOLDEN.assert_golden("peer-leave.bin", &4711_u64.to_le_bytes());
    let peers = follower.0.cluster.peers().unwrap();
    let to = leader.0.local.id();
    let response =
        peers.send(to, &Message::decode(RequestKind::Leave.into(), golden.into()).unwrap(), TIMEOUT).await;
    assert!(matches!(&response, Err(RpcError::Refused(reason)) if reason.contains("4711")), "{response:?}");
    let own = follower.number();
    let is_own = |body: &Bytes, _: &PeerResponse| body[..] != 4711_u64.to_le_bytes();
    let (body, _) =
        recorder.record(RequestKind::Leave, is_own, async || follower.remove_node(own).await).await;
    assert_eq!(body[..], own.to_le_bytes());

    for node in [follower, leader] {
        node.shutdown(Duration::from_secs(5)).await.unwrap();
    }
}
