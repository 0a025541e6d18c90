//! Idempotent Kafka producers and a consumer group.
//!
//! Each partition has one producer, which numbers its records. So a record is lost, duplicated or reordered exactly if its value differs
//! from its offset.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use duramen_node::Node;
use duramen_node::access::{Caller, Entrance};
use duramen_node::kafka::*;
use duramen_simulation::cluster::Cluster;
use duramen_simulation::stream_ref;
use duramen_types::batch::{self, Batch, BatchBuilder, Record};
use duramen_types::kafka::GroupMember;
use duramen_types::{Producer, ProducerId};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::oneshot::{self, error::TryRecvError};

pub const TOPIC: &str = "events";
pub const PARTITIONS: u8 = 3;
pub const GROUP: &str = "readers";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn connect(node: &Node) -> KafkaResult<Session> {
    let caller = Caller {
        from: ([127, 0, 0, 1], 1).into(),
        request_id: String::new(),
        entrance: Entrance::Clients,
        lacks_tls: false,
    };
    Ok(node.enter(caller, None).await?.kafka_session(stream_ref(TOPIC).tenant, Listener::default()).await?)
}

fn partition(index: u8) -> TopicPartition<'static> {
    TopicPartition { topic: TOPIC, index: index.into() }
}

/// What the clients have seen. The arrays have an end offset for each partition.
#[derive(Debug, Default)]
pub struct Facts {
    produced: [u64; PARTITIONS as usize],
    consumed: [u64; PARTITIONS as usize],
    committed: [u64; PARTITIONS as usize],
    /// The owner of each partition in each generation.
    owners: BTreeMap<(i32, u8), usize>,
    /// How often a member has received an assignment.
    assignments: usize,
    /// Only an accepted tail loss may change a leader epoch.
    has_new_epochs: bool,
}

#[derive(Debug, Clone)]
enum Role {
    Producer { partition: u8, id: Option<ProducerId>, sequence: u32 },
    Consumer(Consumer),
}

#[derive(Debug, Clone, Default)]
struct Consumer {
    number: usize,
    id: String,
    instance: Option<String>,
    generation: i32,
    /// The positions in its partitions. `None` while it must join.
    positions: Option<BTreeMap<u8, u64>>,
    steps: usize,
}

/// An actor's state after a request, and any violation that it has seen.
type Response = oneshot::Receiver<(Role, Result<()>)>;

struct Actor {
    role: Role,
    /// The request in flight, with its deadline. If the response is lost, the actor stays as it was.
    request: Option<(Duration, Response)>,
}

pub struct KafkaClients {
    random: StdRng,
    actors: Vec<Actor>,
    facts: Arc<Mutex<Facts>>,
    /// The mean pause between two requests of a client, in milliseconds.
    pub think_time: u32,
    /// Consumers crash and restart now and then.
    pub has_crashes: bool,
}

impl KafkaClients {
    pub fn new(seed: u64) -> Self {
        let producers = (0..PARTITIONS).map(|partition| Role::Producer { partition, id: None, sequence: 0 });
        let actors = producers
            .chain((0..2).map(|number| Role::Consumer(Consumer::new(number))))
            .map(|role| Actor { role, request: None });
        Self {
            random: StdRng::seed_from_u64(seed.rotate_left(16)),
            actors: actors.collect(),
            facts: Arc::default(),
            think_time: 100,
            has_crashes: true,
        }
    }

    /// The number of members that own a partition in the latest generation.
    pub fn members(&self) -> usize {
        let owners = &self.facts.lock().owners;
        let generation = owners.keys().next_back().map_or(0, |(generation, _)| *generation);
        owners.range((generation, 0)..).map(|(_, owner)| owner).collect::<BTreeSet<_>>().len()
    }

    pub fn assignments(&self) -> usize {
        self.facts.lock().assignments
    }

    /// Call this before a tail loss is accepted.
    pub fn allow_new_epochs(&self) {
        self.facts.lock().has_new_epochs = true;
    }

    /// Each request goes to a random node, as if the client's metadata were always outdated.
    pub fn turn(&mut self, cluster: &Cluster) -> Result<()> {
        for actor in &mut self.actors {
            if let Some((deadline, response)) = &mut actor.request {
                match response.try_recv() {
                    Err(TryRecvError::Empty) if cluster.now() < *deadline => continue,
                    Ok((role, result)) => actor.role = result.map(|()| role)?,
                    Err(_) => {}
                }
                actor.request = None;
            }
            let pause = if matches!(actor.role, Role::Consumer(_)) { 20 } else { self.think_time };
            if !self.random.random_ratio(1, pause) {
                continue;
            }
            if let Role::Consumer(consumer) = &mut actor.role
                && self.has_crashes
                && self.random.random_ratio(1, 500)
            {
                *consumer = Consumer::new(consumer.number);
            }
            let machine = &cluster.machines[self.random.random_range(0..cluster.machines.len())];
            let Some(node) = machine.node() else { continue };
            let mut role = actor.role.clone();
            let facts = self.facts.clone();
            let (sender, response) = oneshot::channel();
            actor.request = Some((cluster.now() + REQUEST_TIMEOUT, response));
            machine.spawn(async move {
                let result = role.step(&node, &facts).await.or_else(|error| role.recover(error));
                let _ = sender.send((role, result));
            });
        }
        Ok(())
    }

    /// Runs until every partition has got a new record, and the group has committed all acknowledged ones. Returns their number.
    pub fn check(&mut self, cluster: &mut Cluster) -> Result<u64> {
        let before = self.facts.lock().produced;
        self.has_crashes = false;
        self.think_time = 200;
        let caught_up = cluster.until("the Kafka group catches up", CATCH_UP_TIMEOUT, |cluster| {
            self.turn(cluster)?;
            Ok(self.facts.lock().committed.iter().zip(before).all(|(committed, before)| *committed > before))
        });
        caught_up.with_context(|| {
            format!(
                "{:?} {:?}",
                self.facts.lock(),
                self.actors.iter().map(|actor| &actor.role).collect::<Vec<_>>()
            )
        })?;
        Ok(before.iter().sum())
    }
}

impl Role {
    async fn step(&mut self, node: &Node, facts: &Mutex<Facts>) -> Result<()> {
        let session = connect(node).await?;
        let client = session.client("simulation");
        match self {
            Self::Producer { id: id @ None, .. } => {
                match client
                    .create_topic(
                        TOPIC,
                        &NewTopic { partitions: Some(PARTITIONS.into()), ..NewTopic::default() },
                    )
                    .await
                {
                    // A shard may not have reached the feature level yet.
                    Err(error) if error.code != ErrorCode::TopicAlreadyExists => {}
                    _ => *id = Some(client.init_producer().await?),
                }
            }
            Self::Producer { partition: index, id: Some(id), sequence } => {
                let mut builder = BatchBuilder::new(batch::Limits::default());
                builder
                    .push_record(&Record { value: Some(sequence.to_string().into()), ..Record::default() })?;
                let batch = builder.finish(batch::Options {
                    producer: Some(Producer { id: *id, epoch: 0, sequence: *sequence }),
                    ..Default::default()
                })?;
                let base = client
                    .produce(Acks::All, vec![(partition(*index), batch.into_bytes())])
                    .await?
                    .await
                    .remove(0)?
                    .base;
                ensure!(
                    base.get() == u64::from(*sequence),
                    "sequence {sequence} of partition {index} is at offset {base}"
                );
                *sequence += 1;
                raise(&mut facts.lock().produced, *index, base.get() + 1);
            }
            Self::Consumer(consumer) if consumer.positions.is_none() => consumer.join(&client, facts).await?,
            Self::Consumer(consumer) => consumer.consume(&client, facts).await?,
        }
        Ok(())
    }

    /// Reacts to an error as a real client does. Any error that such a client would pass to its application ends the simulation.
    fn recover(&mut self, error: anyhow::Error) -> Result<()> {
        match (error.downcast_ref::<KafkaError>().map(|error| error.code), self) {
            (Some(code), _) if code.is_transient() => {}
            (
                Some(ErrorCode::UnknownTopicOrPartition),
                Self::Consumer(_) | Self::Producer { id: None, .. },
            ) => {}
            (Some(ErrorCode::UnknownMemberId), Self::Consumer(consumer)) => {
                *consumer = Consumer::new(consumer.number)
            }
            (
                Some(ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration),
                Self::Consumer(consumer),
            ) => consumer.positions = None,
            (_, role) => return Err(error.context(format!("{role:?}"))),
        }
        Ok(())
    }
}

fn raise(ends: &mut [u64], index: u8, end: u64) {
    ends[usize::from(index)] = end.max(ends[usize::from(index)]);
}

impl Consumer {
    fn new(number: usize) -> Self {
        Self { number, instance: (number == 0).then(|| "static".to_owned()), ..Self::default() }
    }

    fn member(&self) -> MemberRef<'_> {
        MemberRef { id: &self.id, instance: self.instance.as_deref(), generation: self.generation }
    }

    async fn join(&mut self, client: &Client<'_>, facts: &Mutex<Facts>) -> Result<()> {
        let member = GroupMember {
            instance: self.instance.clone(),
            session_timeout_ms: 5000,
            rebalance_timeout_ms: 8000,
            protocols: vec![("rotating".into(), Bytes::new())],
            ..GroupMember::default()
        };
        let request = JoinRequest {
            member_id: self.id.clone(),
            protocol_type: "consumer".into(),
            member,
            requires_id: true,
            can_skip_assignment: true,
        };
        let joined = match client.join_group(GROUP, request).await? {
            JoinOutcome::IdAssigned(id) => {
                self.id = id;
                return Ok(());
            }
            JoinOutcome::Joined(joined) => joined,
        };
        self.id = joined.member_id;
        self.generation = joined.generation;
        // Every computation gives another result, so an assignment that was handed out and then forgotten would show.
        let share = |at| {
            (0..PARTITIONS)
                .filter(|index| (usize::from(*index) + self.steps) % joined.members.len() == at)
                .collect()
        };
        let assignments =
            joined.members.iter().enumerate().map(|(at, (id, ..))| (id.clone(), share(at))).collect();
        let assigned = client
            .sync_group(GROUP, self.member(), SyncRequest { assignments, ..SyncRequest::default() })
            .await?
            .assignment;
        let mut offsets = client
            .fetch_offsets(GROUP, Some(assigned.iter().copied().map(partition).collect()))
            .await?
            .remove(TOPIC)
            .unwrap_or_default();
        let mut facts = facts.lock();
        let mut positions = BTreeMap::new();
        facts.assignments += 1;
        for index in assigned {
            let owner = *facts.owners.entry((self.generation, index)).or_insert(self.number);
            ensure!(
                owner == self.number,
                "partition {index} has two owners in generation {}",
                self.generation
            );
            let offset = offsets
                .remove(&index.into())
                .context("an offset is missing")??
                .map(|found| found.offset.get());
            ensure!(
                offset <= Some(facts.consumed[usize::from(index)]),
                "the group would skip to {offset:?}: {facts:?}"
            );
            positions.insert(index, offset.unwrap_or_default());
        }
        self.positions = Some(positions);
        Ok(())
    }

    /// Alternates between fetching and committing.
    async fn consume(&mut self, client: &Client<'_>, facts: &Mutex<Facts>) -> Result<()> {
        let positions = self.positions.clone().unwrap_or_default();
        let leader_epoch = if facts.lock().has_new_epochs { -1 } else { 1 };
        self.steps += 1;
        if self.steps.is_multiple_of(2) {
            client.heartbeat(GROUP, self.member()).await?;
            let offsets = positions.iter().map(|(index, offset)| {
                (
                    partition(*index),
                    OffsetCommit { offset: offset.cast_signed(), leader_epoch, metadata: String::new() },
                )
            });
            for (result, (index, offset)) in client
                .commit_offsets(GROUP, self.member(), offsets.collect())
                .await?
                .into_iter()
                .zip(&positions)
            {
                result.map(|()| raise(&mut facts.lock().committed, *index, *offset))?;
            }
            return Ok(());
        }
        let Some((&index, &(mut position))) = positions.iter().cycle().nth(self.steps / 2 % 6) else {
            return Ok(());
        };
        let wanted = FetchPosition { offset: position.cast_signed(), leader_epoch, max_bytes: 1000 };
        let limits = FetchLimits { max_wait: Duration::from_millis(50), min_bytes: 1, max_bytes: 1000 };
        let mut records: Bytes =
            match client.fetch(vec![(partition(index), wanted)], limits).await?.partitions.remove(0) {
                Err(error) if error.code == ErrorCode::FencedLeaderEpoch && facts.lock().has_new_epochs => {
                    return Ok(());
                }
                fetched => fetched?.records.concat().into(),
            };
        while let Some(length) = records.get(8..12) {
            let size = 12 + u32::from_be_bytes(length.try_into()?) as usize;
            let (base, bytes) = batch::normalise(records.split_to(size))?;
            let value = Batch::from_trusted(bytes)?
                .records(base)?
                .iter()
                .next()
                .context("a batch is empty")??
                .to_record()
                .value;
            ensure!(
                (base.get(), &value) == (position, &Some(position.to_string().into())),
                "{value:?} is at offset {base}, and {position} was expected"
            );
            position += 1;
        }
        raise(&mut facts.lock().consumed, index, position);
        self.positions.get_or_insert_default().insert(index, position);
        Ok(())
    }
}
