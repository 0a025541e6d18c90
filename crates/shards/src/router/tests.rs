use duramen_replication::peers::{LocalIdentity, NodePlacement, PeerStatus, Transport, encode_response};
use duramen_replication::time::HybridClock;
use duramen_types::{Clock, ClusterId, HybridTime, Term};
use parking_lot::Mutex;

use super::*;

const SHARD: ShardId = ShardId::new(1);
const LEASE: Duration = Duration::from_millis(250);

/// It follows the runtime's paused time.
#[derive(Debug)]
struct RuntimeClock(Instant);

impl Clock for RuntimeClock {
    fn now(&self) -> HybridTime {
        HybridTime::ZERO.after(self.monotonic())
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

/// The address of a node says what it does with a call. It records the addresses.
#[derive(Debug, Default)]
struct Nodes(Mutex<Vec<String>>);

impl Transport for Nodes {
    fn send(
        &self,
        address: &str,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, std::result::Result<Bytes, RpcError>> {
        self.0.lock().push(address.to_owned());
        Box::pin(std::future::ready(match address {
            "down" => Err(RpcError::Unsent(String::new())),
            "rejects" => Ok(encode_response(HybridTime::ZERO, &Err(String::new()))),
            "crashes" => Err(RpcError::Lost(String::new())),
            "frozen" => return Box::pin(std::future::pending()),
            _ => Ok(encode_response(HybridTime::ZERO, &Ok(Bytes::new()))),
        }))
    }
}

const fn leader(term: u64) -> ReplicaRole {
    ReplicaRole::Leader(Term::new(term))
}

fn announce(router: &Router, node: u64, role: ReplicaRole) {
    let mut placement = NodePlacement::default();
    placement.replicas.insert(SHARD, role);
    router.routes.record(ReplicaId::new(node), Some(placement));
}

/// A node without replicas in the zone "near". Its peers are numbered from 2, and their zone is their address.
fn router(replicas: &[(&str, ReplicaRole)]) -> (Router, Arc<Nodes>) {
    let nodes = Arc::new(Nodes::default());
    let me = LocalIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        replica: 1,
        address: String::new(),
        process: 1,
    };
    let clock = HybridClock::new(Arc::new(RuntimeClock(Instant::now())));
    let peers = Arc::new(Peers::new(me, nodes.clone(), Arc::new(clock)));
    let router = Router::new(
        ShardMap::new(peers.me.cluster, peers.id(), 1, Vec::new()),
        Some(peers.clone()),
        "near".to_owned(),
        LEASE,
    );
    for (replica, (address, role)) in (2..).zip(replicas) {
        let status = PeerStatus { replica, zone: address.to_string(), ..PeerStatus::default() };
        peers.record_status(Arc::new(status), Default::default(), Some(address)).unwrap();
        announce(&router, replica, *role);
    }
    (router, nodes)
}

async fn error_of(router: &Router, method: Method) -> Option<Code> {
    router.send(SHARD, method, Bytes::new()).await.err().map(|error| error.code)
}

#[tokio::test(start_paused = true)]
async fn call_prefers_the_newest_leader_and_a_fetch_its_zone() {
    let (router, nodes) = router(&[("old", leader(1)), ("near", ReplicaRole::Follower), ("new", leader(2))]);
    for method in [Method::ReadState, Method::FetchBatches] {
        assert_eq!(error_of(&router, method).await, None);
    }
    assert_eq!(*nodes.0.lock(), ["new", "near"]);
}

#[tokio::test(start_paused = true)]
async fn write_is_sent_again_only_if_it_had_no_effect() {
    for (first, method, error, attempts) in [
        ("down", Method::Append, None, 2),
        ("rejects", Method::Commit, None, 2),
        ("crashes", Method::ReadState, None, 2),
        ("crashes", Method::Append, Some(Code::UnknownOutcome), 1),
        ("crashes", Method::Commit, Some(Code::UnknownOutcome), 1),
        ("frozen", Method::Commit, Some(Code::UnknownOutcome), 1),
    ] {
        let (router, nodes) = router(&[(first, leader(1)), ("healthy", ReplicaRole::Follower)]);
        assert_eq!(error_of(&router, method).await, error, "{first} {method:?}");
        assert_eq!(nodes.0.lock().len(), attempts, "{first} {method:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn shard_without_a_reachable_voter_is_unavailable() {
    let (router, _) = router(&[("down", leader(1)), ("healthy", ReplicaRole::Learner)]);
    assert_eq!(error_of(&router, Method::ReadState).await, Some(Code::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn election_ends_the_wait_for_a_frozen_leader() {
    let (router, _) = router(&[("frozen", leader(1)), ("healthy", ReplicaRole::Follower)]);
    let started = Instant::now();
    let election = async {
        sleep(LEASE).await;
        announce(&router, 3, leader(2));
    };
    assert_eq!(futures::join!(error_of(&router, Method::ReadState), election).0, None);
    assert!(started.elapsed() < 3 * LEASE);
}
