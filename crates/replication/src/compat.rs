//! Names and signatures of release 0.2.0 that only remain for programs written against it. They take ids as `u64` and errors as text.

pub mod index {
    use std::path::Path;

    use duramen_wal::Disk;

    pub fn check_file(disk: &dyn Disk, path: &Path, name: &str) -> Result<(), String> {
        crate::index::verify_file(disk, path, name).map_err(|error| error.to_string())
    }
}

pub mod peers {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use duramen_types::{ClusterId, DecodeError, HybridTime, Index, ShardId};
    use tokio::sync::OwnedSemaphorePermit;

    use crate::peers::{
        Envelope, Hello, Levels, MessageKind, Peer, Peers, ReplicaId, Transport, send_anonymously,
    };
    pub use crate::peers::{
        KnownPeer as Known, LocalIdentity as Me, PeerResponse as Answer, PeerStatus as Greeting,
        ReplicaReport as Report, RequestHandler as Answers, RequestKind as Kind, RpcError as Failed,
        UNREACHABLE_AFTER as AWAY_AFTER, encode_response as encode_answer,
    };

    /// An [`Envelope`] with one of the request types of 0.2.0.
    #[derive(Debug)]
    pub struct Request {
        pub kind: Kind,
        pub cluster: Option<ClusterId>,
        pub to: u64,
        pub from: u64,
        pub time: HybridTime,
        pub body: Bytes,
    }

    impl Request {
        pub fn encode(&self) -> Bytes {
            let &Self { kind, cluster, to, from, time, ref body } = self;
            Envelope { kind: kind.into(), cluster, to, from, time, body: body.clone() }.encode()
        }

        pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
            match Envelope::decode(bytes)? {
                Envelope { kind: MessageKind::Base(kind), cluster, to, from, time, body } => {
                    Ok(Self { kind, cluster, to, from, time, body })
                }
                other => Err(DecodeError::invalid(
                    "peer message",
                    format!("unknown request kind {:?}", other.kind),
                )),
            }
        }
    }

    pub const fn joined(index: u64) -> u64 {
        ReplicaId::joined_at(Index::new(index)).get()
    }

    pub const fn shown(replica: u64) -> u64 {
        ReplicaId::new(replica).number()
    }

    pub async fn who_is(
        transport: &dyn Transport,
        address: &str,
        kind: Kind,
        limit: Duration,
    ) -> Result<Bytes, Failed> {
        send_anonymously(transport, address, kind.into(), Greeting::default().encode(), limit).await
    }

    #[doc(hidden)]
    impl Peers {
        pub async fn ask(
            &self,
            replica: u64,
            kind: Kind,
            body: Bytes,
            limit: Duration,
        ) -> Result<Bytes, Failed> {
            self.send_encoded(ReplicaId::new(replica), kind, body, limit).await
        }

        pub async fn beat(
            self: &Arc<Self>,
            replica: u64,
            body: Bytes,
            limit: Duration,
        ) -> Result<Bytes, Failed> {
            self.send_heartbeat(ReplicaId::new(replica), body, limit).await
        }

        pub async fn greet(
            &self,
            address: &str,
            greeting: Bytes,
            limit: Duration,
        ) -> Result<Greeting, Failed> {
            let status = Greeting::decode(&greeting).map_err(|error| Failed::Unsent(error.to_string()))?;
            let own = Hello::new(status, Levels::default());
            Ok(self.exchange_status(address, &own, limit).await?.status)
        }

        pub fn met(&self, greeting: Arc<Greeting>, at: Option<&str>) -> Result<(), String> {
            self.record_status(greeting, Levels::default(), at).map_err(|conflict| conflict.to_string())
        }

        pub fn heard_of(&self, peer: &Known) {
            self.merge(peer);
        }

        pub fn kept(&self, replica: u64, shard: ShardId) -> u64 {
            self.committed_end(ReplicaId::new(replica), shard).get()
        }

        pub fn acknowledged(&self, replica: u64, shard: ShardId, end: u64) {
            self.record_committed_end(ReplicaId::new(replica), shard, Index::new(end));
        }

        pub fn note_awaiting(&self, replica: u64) {
            self.note_commit_interest(ReplicaId::new(replica));
        }

        pub fn awaits_commits(&self, replica: u64) -> bool {
            self.has_commit_interest(ReplicaId::new(replica))
        }

        pub async fn turn_to_catch_up(&self, replica: u64) -> Option<OwnedSemaphorePermit> {
            self.catch_up_permit(ReplicaId::new(replica)).await
        }

        pub fn forget(&self, replica: u64) {
            self.remove(ReplicaId::new(replica));
        }

        pub fn greeting(&self, replica: u64) -> Option<Arc<Greeting>> {
            self.status_of(ReplicaId::new(replica))
        }

        pub fn all(&self) -> BTreeMap<u64, Peer> {
            self.table().into_iter().map(|(id, peer)| (id.get(), peer)).collect()
        }

        pub fn is_silent(&self, replica: u64, age: Duration) -> bool {
            self.is_silent_for(ReplicaId::new(replica), age)
        }

        pub fn is_near(&self, peer: &Peer, age: Duration) -> bool {
            self.was_heard_within(peer, age)
        }
    }
}

pub mod shard {
    use std::collections::{BTreeMap, BTreeSet};
    use std::io;
    use std::time::Duration;

    use bytes::Bytes;
    use duramen_state::ShardState;
    use duramen_types::Index;

    use crate::peers::{ReplicaId, RequestKind, ShardRpc};
    pub use crate::shard::{
        DiskSpace as Room, ShardContext as Surroundings, Waiter as Waiting,
        is_leadership_transfer as is_handed_over,
    };
    use crate::shard::{NotProposed, ReplicaSet, Shard, StateLoader};

    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct Members {
        pub voters: BTreeSet<u64>,
        pub replicas: BTreeSet<u64>,
        pub is_changing: bool,
    }

    fn raw(ids: BTreeSet<ReplicaId>) -> BTreeSet<u64> {
        ids.into_iter().map(ReplicaId::get).collect()
    }

    fn typed(ids: BTreeSet<u64>) -> BTreeSet<ReplicaId> {
        ids.into_iter().map(ReplicaId::new).collect()
    }

    #[doc(hidden)]
    impl Shard {
        pub const fn has_others(&self) -> bool {
            self.has_peers()
        }

        pub fn leader(&self) -> Option<u64> {
            self.leader_id().map(ReplicaId::get)
        }

        pub async fn settle(&self) -> Result<(), NotProposed> {
            self.read_barrier().await
        }

        pub async fn has_all(&self) -> bool {
            self.is_up_to_date().await
        }

        pub async fn answer(&self, kind: RequestKind, body: Bytes) -> Result<Bytes, String> {
            let rpc =
                ShardRpc::of_kind(kind).ok_or_else(|| format!("{kind:?} is not a request for a replica"))?;
            let no_archive: &StateLoader<'_> =
                &|_| Box::pin(async { Err("installing a snapshot requires an archive".into()) });
            self.handle(rpc, body, no_archive).await.map_err(|rejection| rejection.to_string())
        }

        pub async fn go_on_from<F>(
            &self,
            body: &[u8],
            state: impl FnOnce(Index) -> F,
        ) -> Result<Bytes, String>
        where
            F: Future<Output = Result<ShardState, String>>,
        {
            self.install_snapshot(&Bytes::copy_from_slice(body), state)
                .await
                .map_err(|rejection| rejection.to_string())
        }

        pub fn members(&self) -> Members {
            let ReplicaSet { voters, replicas, is_changing } = self.replica_set();
            Members { voters: raw(voters), replicas: raw(replicas), is_changing }
        }

        pub fn committed_replicas(&self) -> BTreeSet<u64> {
            raw(self.committed_replica_ids())
        }

        pub fn acknowledged(&self) -> Vec<(u64, u64)> {
            self.acknowledged_ends().into_iter().map(|(id, end)| (id.get(), end.get())).collect()
        }

        pub fn behind(&self) -> BTreeMap<u64, u64> {
            self.replication_lag().into_iter().map(|(id, lag)| (id.get(), lag)).collect()
        }

        pub fn near(&self) -> BTreeSet<u64> {
            raw(self.caught_up_replicas())
        }

        pub fn answering(&self, age: Duration) -> BTreeSet<u64> {
            raw(self.responsive_replicas(age))
        }

        pub async fn refer(&self, replica: u64) -> io::Result<()> {
            self.send_initial_snapshot(ReplicaId::new(replica)).await
        }

        pub async fn add(&self, replica: u64) -> io::Result<()> {
            self.add_learner(ReplicaId::new(replica)).await
        }

        pub async fn vote_by(&self, voters: BTreeSet<u64>) -> io::Result<()> {
            self.change_voters(typed(voters)).await
        }

        pub async fn drop_learners(&self, learners: BTreeSet<u64>) -> io::Result<()> {
            self.remove_learners(typed(learners)).await
        }

        pub async fn hand_over(&self, heir: Option<u64>) {
            self.resign(heir.map(ReplicaId::new)).await;
        }

        pub async fn step_back(&self, is_fit: impl Fn(u64) -> bool + Sync) {
            self.transfer_leadership(|id| is_fit(id.get())).await;
        }

        pub async fn close_window_for_good(&self) {
            self.close_window_permanently().await;
        }
    }
}
