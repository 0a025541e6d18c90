//! A Kafka consumer without a group that checks leader epochs as librdkafka does.

use anyhow::Result;
use async_trait::async_trait;
use duramen_api::StreamRef;
use duramen_node::Node;
use duramen_node::kafka::{Client, ErrorCode, OffsetQuery};
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::clients::{Pace, Role};
use super::contents::{TOPIC, partition_of};
use super::kafka::{self, NO_EPOCH, Position};
use super::ledger::{Inbox, Ledger};

pub const NAME: &str = "groupless";

#[derive(Debug, Clone, Copy)]
struct Assigned {
    position: Position,
    /// The topic's id in the metadata that had `leader_epoch`.
    topic: u128,
    leader_epoch: i32,
    must_validate: bool,
}

#[derive(Debug, Default)]
pub struct EpochConsumer {
    assigned: Vec<Assigned>,
    has_metadata: bool,
    partition: u32,
    sleep: u32,
}

impl EpochConsumer {
    async fn refresh(&mut self, client: &Client<'_>) -> Result<()> {
        let topic = client.metadata(&[TOPIC], false).await.1.remove(0)?;
        let new =
            Assigned { position: Position::START, topic: 0, leader_epoch: NO_EPOCH, must_validate: false };
        self.assigned.resize(self.assigned.len().max(topic.partitions.len()), new);
        for (assigned, found) in self.assigned.iter_mut().zip(&topic.partitions) {
            let Some(epoch) = found.leader_epoch else { continue };
            // A lower epoch of the same topic counts as outdated metadata.
            if epoch > assigned.leader_epoch || topic.id.as_u128() != assigned.topic {
                assigned.topic = topic.id.as_u128();
                assigned.leader_epoch = epoch;
                // Without a leader, librdkafka stores the epoch, and never validates its position against it.
                assigned.must_validate |= found.leader.is_some() && assigned.position.epoch != NO_EPOCH;
            }
        }
        Ok(())
    }

    async fn consume(&mut self, client: &Client<'_>, inbox: Inbox<'_>) -> Result<()> {
        let assigned = self.assigned.get_mut(self.partition as usize);
        let Some(assigned) =
            assigned.filter(|assigned| self.has_metadata && assigned.leader_epoch != NO_EPOCH)
        else {
            return self.refresh(client).await;
        };
        let Assigned { position, leader_epoch, .. } = *assigned;
        if !assigned.must_validate {
            assigned.position = kafka::fetch(client, self.partition, position, leader_epoch, inbox).await?;
            return Ok(());
        }
        let query =
            (kafka::partition(self.partition), (leader_epoch, OffsetQuery::EndOfEpoch(position.epoch)));
        assigned.position = match client.list_offsets(vec![query]).await?.remove(0)? {
            Some(end) if end.offset.get() < position.offset => {
                Position { offset: end.offset.get(), epoch: end.leader_epoch }
            }
            Some(_) => position,
            None => Position::START,
        };
        assigned.must_validate = false;
        Ok(())
    }
}

#[async_trait]
impl Role for EpochConsumer {
    fn prepare(&mut self, pace: Pace, partitions: u32, random: &mut StdRng) -> Option<StreamRef> {
        if !pace.consumer_is_due(&mut self.sleep, random) {
            return None;
        }
        self.has_metadata &= random.random_ratio(19, 20);
        self.partition = random.random_range(0..partitions);
        Some(partition_of(TOPIC, self.partition))
    }

    async fn request(&mut self, node: &Node, ledger: &Mutex<Ledger>) -> Result<()> {
        let session = kafka::connect(node).await?;
        let result = self.consume(&session.client(NAME), Inbox { ledger, consumer: NAME }).await;
        self.has_metadata = result.is_ok();
        match result.as_ref().err().and_then(kafka::code_of) {
            Some(ErrorCode::FencedLeaderEpoch | ErrorCode::UnknownLeaderEpoch) => Ok(()),
            _ => result,
        }
    }
}
