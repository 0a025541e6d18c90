//! The only member of a Kafka group. Like kcat 1.7, it knows no leader epochs, and keeps its positions until it has to rejoin.

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use bytes::{BufMut as _, Bytes};
use duramen_api::StreamRef;
use duramen_node::Node;
use duramen_node::kafka::{
    Client, ErrorCode, JoinOutcome, JoinRequest, MemberRef, OffsetCommit, SyncRequest,
};
use duramen_simulation::stream_ref;
use duramen_types::kafka::GroupMember;
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::clients::{Pace, Role};
use super::contents::{TOPIC, partition_of};
use super::kafka::{self, NO_EPOCH, Position};
use super::ledger::{Inbox, Ledger};

pub const NAME: &str = "member";

#[derive(Debug, Clone, Copy, Default)]
enum Request {
    #[default]
    Join,
    Fetch(u32),
    Heartbeat,
    Commit,
    Leave,
}

#[derive(Debug, Default)]
pub struct Member {
    group: String,
    id: String,
    generation: i32,
    /// The next offset in each partition. It is empty while the member must join.
    offsets: Vec<u64>,
    is_stopped: bool,
    next: Request,
    sleep: u32,
}

impl Member {
    pub fn new(random: &mut StdRng) -> Self {
        // The name decides which shard coordinates the group.
        Self { group: format!("readers-{}", random.random::<u8>()), ..Self::default() }
    }

    pub fn stop(&mut self) {
        self.is_stopped = true;
        self.offsets.clear();
    }

    pub const fn start(&mut self) {
        self.is_stopped = false;
        self.sleep = 0;
    }

    fn identity(&self) -> MemberRef<'_> {
        MemberRef { id: &self.id, instance: None, generation: self.generation }
    }

    async fn join(&mut self, client: &Client<'_>) -> Result<()> {
        let member = GroupMember {
            session_timeout_ms: 5000,
            rebalance_timeout_ms: 5000,
            protocols: vec![("range".into(), subscription())],
            ..GroupMember::default()
        };
        let request = JoinRequest {
            member_id: self.id.clone(),
            protocol_type: "consumer".into(),
            member,
            requires_id: true,
            can_skip_assignment: false,
        };
        match client.join_group(&self.group, request).await? {
            JoinOutcome::IdAssigned(id) => {
                self.id = id;
                return Ok(());
            }
            JoinOutcome::Joined(joined) => self.generation = joined.generation,
        }
        let count = partition_count(client).await?;
        client.sync_group(&self.group, self.identity(), SyncRequest::default()).await?;
        let partitions = (0..count as u32).map(kafka::partition).collect();
        let mut topics = client.fetch_offsets(&self.group, Some(partitions)).await?;
        let mut offsets = Vec::new();
        for committed in topics.remove(TOPIC).context("the response lacks the topic")?.into_values() {
            offsets.push(committed?.map_or(0, |committed| committed.offset.get()));
        }
        self.offsets = offsets;
        Ok(())
    }

    async fn send(&mut self, client: &Client<'_>, inbox: Inbox<'_>) -> Result<()> {
        match self.next {
            Request::Join => self.join(client).await?,
            Request::Fetch(index) => {
                let offset = &mut self.offsets[index as usize];
                let position = Position { offset: *offset, epoch: NO_EPOCH };
                *offset = kafka::fetch(client, index, position, NO_EPOCH, inbox).await?.offset;
            }
            Request::Heartbeat => {
                client.heartbeat(&self.group, self.identity()).await?;
                if partition_count(client).await? != self.offsets.len() {
                    self.offsets.clear();
                }
            }
            Request::Commit => {
                let commit = |offset: &u64| OffsetCommit {
                    offset: offset.cast_signed(),
                    leader_epoch: NO_EPOCH,
                    metadata: String::new(),
                };
                let offsets = (0..).map(kafka::partition).zip(self.offsets.iter().map(commit)).collect();
                // An automatic commit ignores the errors of single partitions.
                client.commit_offsets(&self.group, self.identity(), offsets).await?;
            }
            Request::Leave => {
                client.leave_group(&self.group, &[(&self.id, None)]).await?;
                self.id.clear();
            }
        }
        Ok(())
    }
}

async fn partition_count(client: &Client<'_>) -> Result<usize> {
    Ok(client.metadata(&[TOPIC], false).await.1.remove(0)?.partitions.len())
}

/// Version 0 of the consumer protocol's subscription, with one topic and no user data.
fn subscription() -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    bytes.put_u16(TOPIC.len() as u16);
    bytes.put_slice(TOPIC.as_bytes());
    bytes.put_i32(-1);
    bytes.into()
}

#[async_trait]
impl Role for Member {
    fn prepare(&mut self, pace: Pace, _: u32, random: &mut StdRng) -> Option<StreamRef> {
        if self.is_stopped {
            self.next = Request::Leave;
            return (!self.id.is_empty() && random.random_ratio(1, 10)).then(|| stream_ref(&self.group));
        }
        if !pace.consumer_is_due(&mut self.sleep, random) {
            return None;
        }
        self.next = match random.random_range(0..8) {
            _ if self.offsets.is_empty() => Request::Join,
            0 => Request::Heartbeat,
            1 | 2 => Request::Commit,
            _ => Request::Fetch(random.random_range(0..self.offsets.len() as u32)),
        };
        Some(match self.next {
            Request::Fetch(index) => partition_of(TOPIC, index),
            _ => stream_ref(&self.group),
        })
    }

    async fn request(&mut self, node: &Node, ledger: &Mutex<Ledger>) -> Result<()> {
        let session = kafka::connect(node).await?;
        let result = self.send(&session.client(NAME), Inbox { ledger, consumer: NAME }).await;
        match result.as_ref().err().and_then(kafka::code_of) {
            Some(ErrorCode::UnknownMemberId) => self.id.clear(),
            Some(ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration) => {}
            _ => return result,
        }
        self.offsets.clear();
        Ok(())
    }
}
