//! Producers of keyed batches. They never resend a batch, so every value is appended at most once.

use anyhow::Result;
use async_trait::async_trait;
use duramen_api::{AppendPayload, AppendRequest, Code, StreamRef};
use duramen_node::Node;
use duramen_node::kafka::Acks;
use duramen_types::Acknowledgement;
use duramen_types::batch::{self, BatchBuilder, Record};
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::clients::{Pace, Role};
use super::contents::{Location, TOPIC, partition_of};
use super::kafka;
use super::ledger::Ledger;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Native(Acknowledgement),
    Kafka,
}

#[derive(Debug)]
pub struct Producer {
    protocol: Protocol,
    key: u8,
    partition: u32,
    count: u64,
}

impl Producer {
    pub const fn new(protocol: Protocol) -> Self {
        Self { protocol, key: 0, partition: 0, count: 0 }
    }
}

/// The default partitioner of librdkafka.
pub fn partition_for(key: u8, partitions: u32) -> u32 {
    crc32fast::hash(&[key]) % partitions
}

#[async_trait]
impl Role for Producer {
    fn prepare(&mut self, pace: Pace, partitions: u32, random: &mut StdRng) -> Option<StreamRef> {
        let mean_pause = match (pace, self.protocol) {
            (Pace::CatchUp | Pace::Disconnected, _) => return None,
            (Pace::Burst, _) => 1,
            (_, Protocol::Native(Acknowledgement::Archived)) => 700,
            _ => 160,
        };
        if !random.random_ratio(1, mean_pause) {
            return None;
        }
        self.key = random.random();
        self.partition = partition_for(self.key, partitions);
        // A large batch takes the tail past an outdated position before its consumer can see that it is out of range.
        self.count = if random.random_ratio(1, 4) { random.random_range(2..16) } else { 1 };
        Some(partition_of(TOPIC, self.partition))
    }

    async fn request(&mut self, node: &Node, ledger: &Mutex<Ledger>) -> Result<()> {
        let is_archived = self.protocol == Protocol::Native(Acknowledgement::Archived);
        let values = ledger.lock().send(self.key, self.count, is_archived);
        let mut builder = BatchBuilder::new(batch::Limits::default());
        for value in values.clone() {
            let key = Some(vec![self.key].into());
            builder.push_record(&Record {
                key,
                value: Some(value.to_string().into()),
                ..Record::default()
            })?;
        }
        let batch = builder.finish(batch::Options::default())?.into_bytes();
        let first = match self.protocol {
            Protocol::Native(level) => {
                let mut request =
                    AppendRequest::new(partition_of(TOPIC, self.partition), AppendPayload::Encoded(batch));
                request.acknowledgement = Some(level);
                match node.append_and_wait(request).await {
                    // The name of a partition is invalid while the partition doesn't exist.
                    Err(error) if error.code == Code::InvalidArgument && self.partition > 0 => return Ok(()),
                    appended => appended?.first,
                }
            }
            Protocol::Kafka => {
                let session = kafka::connect(node).await?;
                let batches = vec![(kafka::partition(self.partition), batch)];
                let pending = session.client("").produce(Acks::All, batches).await?;
                pending.await.remove(0)?.base
            }
        };
        ledger.lock().acknowledge(values, Location { partition: self.partition, offset: first.get() });
        Ok(())
    }
}
