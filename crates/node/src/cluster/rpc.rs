//! Handles the requests of peers.

use std::sync::Arc;

use bytes::Bytes;
use duramen_replication::peers::{
    Answer, Answers, Greeting, Kind, Known, Request, bundle, encode_answer, joined, shown, unbundle,
};
use duramen_replication::shard::{BEATS, Job, NotProposed, Waiting, is_handed_over};
use duramen_types::ShardId;
use duramen_wal::Keep;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use super::{Cluster, Member};
use crate::local::LocalNode;

/// Applies the token revocations and limits in a `Restrict` request, and returns the response.
type RestrictHandler = Box<dyn Fn(Bytes) -> BoxFuture<'static, Answer> + Send + Sync>;

/// What the peer port serves.
pub(crate) struct RpcHandler(Arc<Handler>);

struct Handler {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    restrict: RestrictHandler,
}

impl RpcHandler {
    pub(crate) fn new(cluster: Arc<Cluster>, restrict: RestrictHandler) -> Self {
        Self(Arc::new(Handler { local: Arc::clone(&cluster.local), cluster, restrict }))
    }
}

impl Answers for RpcHandler {
    fn answer(&self, request: Bytes) -> BoxFuture<'static, Bytes> {
        let handler = Arc::clone(&self.0);
        Box::pin(async move {
            let response = match (&handler.cluster.member, Request::decode(&request)) {
                (Some(member), Ok(request)) => handler.handle(member, request).await,
                (_, Err(error)) => Err(error.to_string()),
                (None, _) => Err("this node has no cluster".to_owned()),
            };
            encode_answer(handler.local.latest_time(), &response)
        })
    }
}

impl Handler {
    /// A number for a new replica: the index of an entry, which never comes again. The founder's own may look the same to people: that one
    /// is passed over.
    async fn enrol(&self) -> Result<u64, String> {
        let meta = self.local.shards.meta();
        loop {
            let (sender, outcome) = oneshot::channel();
            meta.submit(Job::Tick(Keep::Quarter, Waiting::for_outcome(sender)));
            let outcome = outcome.await.map_err(|_| "the leader changed: ask again".to_owned())?;
            let index = outcome.map_err(|reason: NotProposed| reason.to_string())?.id.index.get();
            if !meta.members().replicas.iter().any(|replica| shown(*replica) == index) {
                return Ok(joined(index));
            }
        }
    }

    async fn handle(&self, member: &Member, request: Request) -> Answer {
        let peers = &member.peers;
        let Request { kind, cluster, to, from, time, body } = request;
        if peers.barred.get().is_some() {
            return Err("this node is ending".to_owned());
        }
        if let Some(other) = cluster.filter(|cluster| *cluster != peers.me.cluster) {
            if to != 0 {
                member.self_check.record_missed(other);
            }
            return Err(format!(
                "the node asked belongs to cluster {}, the asking one to {other}: check cluster.join",
                peers.me.cluster
            ));
        }
        if cluster.is_none() && !matches!(kind, Kind::Greet | Kind::Enrol) {
            return Err("you belong to no cluster yet".to_owned());
        }
        if kind != Kind::Greet && to != peers.me.replica && to != 0 {
            return Err(format!("this is node {}, and not {}", shown(peers.me.replica), shown(to)));
        }
        if cluster.is_some() {
            self.local.clock.adopt(time);
        }
        match kind {
            Kind::Greet => {
                let greeting = Greeting::decode(&body).map_err(|error| error.to_string())?;
                let has_exclusion = greeting.known.iter().any(Known::is_excluded);
                let response = member.exchange.respond(greeting);
                if has_exclusion {
                    // Durable before the sender allows an election, so that no restart lets this node truncate the excluded one.
                    member.roster.save().await;
                }
                response
            }
            Kind::Enrol => self.enrol().await.map(|number| Bytes::copy_from_slice(&number.to_le_bytes())),
            Kind::Flush => match &self.local.archive {
                // Soon, and nobody waits for it here.
                Some(archive) if !body.is_empty() => {
                    let shard = <[u8; 2]>::try_from(&body[..]).map_err(|_| "no shard is named".to_owned())?;
                    archive.request_cut(ShardId::new(u16::from_le_bytes(shard)));
                    Ok(Bytes::new())
                }
                Some(archive) => archive.flush().await.map(|()| Bytes::new()).map_err(|error| error.message),
                None => Ok(Bytes::new()),
            },
            Kind::Snapshot => {
                let taken = async { self.local.archive()?.snapshot().await };
                taken.await.map(|taken| taken.to_string().into()).map_err(|error| error.message)
            }
            Kind::Restrict => (self.restrict)(body).await,
            Kind::Leave => {
                let number = <[u8; 8]>::try_from(&body[..]).map_err(|_| "no node is named".to_owned())?;
                let removed = self.cluster.remove_node(u64::from_le_bytes(number)).await;
                removed.map(|_| Bytes::new()).map_err(|error| error.message)
            }
            // Who has only just started may have promised its vote to a leader that doesn't know that it was away.
            Kind::Vote | Kind::PreVote
                if self.local.uptime() < member.roster.lease && !is_handed_over(&body) =>
            {
                Err("just started".to_owned())
            }
            _ if peers.greeting(from).is_none() => Err(format!("node {} has not greeted yet", shown(from))),
            Kind::Heartbeats => {
                let heartbeats = unbundle(&body).map_err(|error| error.to_string())?;
                // The leader waits until its next heartbeat. One busy shard must not cost the others their answers.
                let limit = member.roster.lease / BEATS * 3 / 4;
                let answers = heartbeats.into_iter().map(async |body| {
                    let answer = tokio::time::timeout(limit, self.handle_for_shard(Kind::Append, body)).await;
                    answer.ok().and_then(Result::ok).unwrap_or_default()
                });
                Ok(bundle(&join_all(answers).await))
            }
            Kind::Propose | Kind::Committed => {
                peers.note_awaiting(from);
                self.handle_for_shard(kind, body).await
            }
            _ => self.handle_for_shard(kind, body).await,
        }
    }

    /// `body` begins with the shard's number.
    async fn handle_for_shard(&self, kind: Kind, body: Bytes) -> Answer {
        let (shard, rest) = body.split_first_chunk::<2>().ok_or("no shard is named")?;
        let id = ShardId::new(u16::from_le_bytes(*shard));
        let shard = self.local.shards.get(id).ok_or_else(|| format!("there is no shard {id} here"))?;
        if kind != Kind::GoOnFrom {
            return shard.answer(kind, body.slice_ref(rest)).await;
        }
        let archive = self.local.archive().map_err(|error| error.message)?;
        let find = |end| async move { archive.state_before(id, end).await.map_err(|error| error.message) };
        shard.go_on_from(rest, find).await
    }
}
