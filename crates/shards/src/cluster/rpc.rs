//! Handles the requests of peers.

use std::sync::Arc;

use bytes::Bytes;
use duramen_replication::peers::{
    Envelope, Hello, KnownPeer, Levels, Message, MessageKind, ReplicaId, RequestHandler, RequestKind,
    ShardMessage, ShardRpc, bundle, encode_number, encode_response,
};
use duramen_replication::shard::{Job, StateLoader, Waiter, heartbeat_timeout, is_leadership_transfer};
use duramen_types::{FeatureLevel, ShardId};
use duramen_wal::Keep;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use super::rejection::Rejection;
use super::{Cluster, Member, erasure};
use crate::local::LocalNode;

type Response = Result<Bytes, Rejection>;

/// Serves a request whose JSON a higher component encodes.
type JsonHandler = Box<dyn Fn(Bytes) -> BoxFuture<'static, serde_json::Result<Bytes>> + Send + Sync>;

/// What the peer port serves.
#[expect(missing_debug_implementations, reason = "its handlers are closures")]
pub struct RpcHandler(Arc<Handler>);

struct Handler {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    restrict: JsonHandler,
    groups: JsonHandler,
}

impl RpcHandler {
    pub fn new(cluster: Arc<Cluster>, restrict: JsonHandler, groups: JsonHandler) -> Self {
        Self(Arc::new(Handler { local: Arc::clone(&cluster.local), cluster, restrict, groups }))
    }
}

impl RequestHandler for RpcHandler {
    fn answer(&self, request: Bytes) -> BoxFuture<'static, Bytes> {
        let handler = Arc::clone(&self.0);
        Box::pin(async move {
            let response = match (&handler.cluster.member, Envelope::decode(&request)) {
                (_, Ok(request)) if !handler.knows(request.kind) => Err(Rejection::UnknownRequest),
                // The rejection goes inside a successful response, because the sender takes a rejected request for a sign of an older release.
                (Some(member), Ok(request)) if request.kind == MessageKind::Hello => {
                    let response = handler.handle(member, request).await;
                    Ok(response.unwrap_or_else(|rejection| Hello::encode_rejection(rejection.to_string())))
                }
                (Some(member), Ok(request)) => handler.handle(member, request).await,
                (_, Err(error)) => Err(error.into()),
                (None, _) => Err(Rejection::NoCluster),
            };
            encode_response(handler.local.latest_time(), &response.map_err(|rejection| rejection.to_string()))
        })
    }
}

impl Handler {
    /// A node that stands in for release 0.2.0 knows only the requests of that release.
    fn knows(&self, kind: MessageKind) -> bool {
        matches!(kind, MessageKind::Base(_)) || self.cluster.pin.supported() > FeatureLevel::BASE
    }

    async fn handle(&self, member: &Member, request: Envelope) -> Response {
        self.check_envelope(member, &request)?;
        let from = request.sender();
        let Envelope { kind, cluster, time, body, .. } = request;
        if cluster.is_some() {
            self.local.clock.adopt(time);
        }
        match Message::decode(kind, body)? {
            Message::Hello(hello) => Ok(Self::exchange_status(member, *hello).await?.encode()),
            Message::Status(status) => {
                let hello = Hello::new(*status, Levels::default());
                Ok(Self::exchange_status(member, hello).await?.status.encode())
            }
            Message::Pin(level) => Ok(self.cluster.pin.raise(level).await.map(|()| Bytes::new())?),
            Message::Enrol => self.enrol().await.map(|id| encode_number(id.get())),
            Message::RequestUpload(shard) => {
                self.local.archive.iter().for_each(|archive| archive.request_cut(shard));
                Ok(Bytes::new())
            }
            Message::FlushLedShards => {
                if let Some(archive) = &self.local.archive {
                    archive.flush().await?;
                }
                Ok(Bytes::new())
            }
            Message::SnapshotLedShards => {
                Ok(serde_json::to_vec(&self.local.archive()?.write_snapshots().await?)?.into())
            }
            // A removed node obeys its own bootstrap token, which the cluster has dropped.
            Message::Restrict(_) | Message::RemoveNode(_)
                if !self.local.shards.members().replicas.contains(&from) =>
            {
                Err(Rejection::UnknownMember(from))
            }
            Message::Restrict(json) => Ok((self.restrict)(json).await?),
            Message::RemoveNode(number) => {
                Ok(self.cluster.remove_node(number).await.map(|_| Bytes::new())?)
            }
            // A node that has only just started may have promised its vote to a leader that doesn't know of the restart.
            Message::Shard(ShardMessage { rpc: ShardRpc::Vote | ShardRpc::PreVote, body, .. })
                if self.local.uptime() < member.roster.lease && !is_leadership_transfer(&body) =>
            {
                Err(Rejection::JustStarted)
            }
            _ if member.peers.status_of(from).is_none() => Err(Rejection::NoHandshake(from)),
            Message::OldFiles => Ok(serde_json::to_vec(&erasure::of_this_node(&self.local).await)?.into()),
            Message::ShardCall(call) => {
                let response = self
                    .cluster
                    .router
                    .handlers
                    .execute(call, |shard, executor| member.replica_for_calls(shard, executor));
                response.await.ok_or(Rejection::CallNotAccepted)
            }
            Message::Groups(json) => Ok((self.groups)(json).await?),
            Message::Heartbeats(heartbeats) => {
                // One busy shard must not cost the others their responses.
                let limit = heartbeat_timeout(member.roster.lease) * 3 / 4;
                let responses = heartbeats.into_iter().map(async |heartbeat| {
                    let response = tokio::time::timeout(limit, self.handle_for_shard(from, heartbeat)).await;
                    response.ok().and_then(Result::ok).unwrap_or_default()
                });
                Ok(bundle(&join_all(responses).await))
            }
            Message::QuietShards(claims) => {
                let agreements = claims.iter().map(|claim| {
                    self.local
                        .shards
                        .get(claim.shard)
                        .is_some_and(|shard| shard.confirm_quiet(from, claim.last))
                });
                Ok(agreements.map(u8::from).collect())
            }
            Message::Shard(message) => {
                if matches!(message.rpc, ShardRpc::Propose | ShardRpc::ReadIndex) {
                    member.peers.note_commit_interest(from);
                }
                self.handle_for_shard(from, message).await
            }
            _ => Err(Rejection::UnknownRequest),
        }
    }

    /// Checks that the request is for this node and from its cluster, or from a node that wants to join it.
    fn check_envelope(&self, member: &Member, request: &Envelope) -> Result<(), Rejection> {
        let me = &member.peers.me;
        let &Envelope { kind, cluster, .. } = request;
        if member.peers.barred.get().is_some() {
            return Err(Rejection::Exiting);
        }
        if let Some(theirs) = cluster.filter(|cluster| *cluster != me.cluster) {
            if request.recipient().is_some() {
                member.self_check.record_missed(theirs);
            }
            return Err(Rejection::OtherCluster { ours: me.cluster, theirs });
        }
        if cluster.is_none() && !kind.is_status() && kind != RequestKind::Enrol.into() {
            return Err(Rejection::NotAMember);
        }
        if cluster.is_some() && !kind.is_status() && member.roster.is_lost(request.sender()) {
            return Err(Rejection::Removed(request.sender()));
        }
        match request.recipient() {
            Some(addressed) if addressed != me.id() && !kind.is_status() => {
                Err(Rejection::OtherNode { this: me.id(), addressed })
            }
            _ => Ok(()),
        }
    }

    async fn exchange_status(member: &Member, hello: Hello) -> Result<Hello, Rejection> {
        let has_exclusion = hello.status.known.iter().any(KnownPeer::is_excluded);
        let response = member.exchange.respond(hello).await;
        if has_exclusion {
            // Durable before the sender allows an election, so that no restart lets this node truncate the excluded one.
            member.roster.save().await;
        }
        response
    }

    /// The id for a new replica: the index of an entry, which is never reused. An id that would be displayed like an existing one is
    /// skipped.
    async fn enrol(&self) -> Result<ReplicaId, Rejection> {
        let meta = self.local.shards.meta();
        loop {
            let (sender, outcome) = oneshot::channel();
            meta.submit(Job::Tick(Keep::Quarter, Waiter::for_outcome(sender)));
            let id = ReplicaId::joined_at(outcome.await.map_err(|_| Rejection::LeaderChanged)??.id.index);
            if !meta.replica_set().replicas.iter().any(|replica| replica.number() == id.number()) {
                return Ok(id);
            }
        }
    }

    /// Whether a recovery forbids the request. Only the chosen replica may change the others, by making them dormant.
    async fn is_frozen(&self, shard: ShardId, from: ReplicaId, rpc: ShardRpc) -> bool {
        let recovery = || self.local.shards.placement()?.recoveries.get(&shard).copied();
        let is_snapshot = rpc == ShardRpc::InstallSnapshot;
        if is_snapshot && recovery().is_some() {
            // The choice may be newer than this node's map. If this fails, the request is rejected.
            let _ = Box::pin(self.local.shards.meta().read_barrier()).await;
        }
        recovery().is_some_and(|chosen| !is_snapshot || chosen.is_none_or(|chosen| chosen.node != from))
    }

    async fn handle_for_shard(&self, from: ReplicaId, message: ShardMessage) -> Response {
        let ShardMessage { rpc, shard: id, body, .. } = message;
        let shard = self.local.shards.get(id).ok_or(Rejection::NoReplica(id))?;
        if self.is_frozen(id, from, rpc).await {
            return Err(Rejection::Frozen(id));
        }
        let load_state: &StateLoader<'_> =
            &|end| Box::pin(async move { Ok(self.local.archive()?.cold.state_before(id, end).await?) });
        Ok(shard.handle(rpc, body, load_state).await?)
    }
}
