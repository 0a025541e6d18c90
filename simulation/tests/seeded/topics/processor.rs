//! An application that writes a result, waits for the acknowledgement, and then commits the offset of its input through Kafka.
//!
//! It passes no time from one node to the next. The commit must still get the later log time, or a point-in-time recovery could have the
//! commit without the result.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use duramen_api::{AppendPayload, AppendRequest, StreamRef};
use duramen_node::Node;
use duramen_node::kafka::{MemberRef, OffsetCommit, TopicPartition};
use duramen_simulation::stream_ref;
use duramen_types::HybridTime;
use duramen_types::batch::Record;
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::clients::{Pace, Role};
use super::contents::partition_of;
use super::kafka;
use super::ledger::Ledger;

/// Partition 0 of this topic is the input, and partition 1, which is in another shard, is the output.
pub const JOBS: &str = "jobs";
/// The number of input records. The application starts over after the last one.
pub const INPUTS: u64 = 200;

#[derive(Debug)]
pub struct Processor {
    group: String,
    offset: u64,
    /// The log time of the result whose input is not committed yet.
    result: Option<HybridTime>,
}

impl Processor {
    pub fn new(random: &mut StdRng) -> Self {
        // The name decides which shard coordinates the group.
        Self { group: format!("workers-{}", random.random::<u8>()), offset: 0, result: None }
    }
}

pub async fn append(node: &Node, partition: u32, count: u64) -> Result<HybridTime> {
    let records = AppendPayload::Records(vec![Record::default(); count as usize]);
    Ok(node.append_and_wait(AppendRequest::new(partition_of(JOBS, partition), records)).await?.time)
}

#[async_trait]
impl Role for Processor {
    fn prepare(&mut self, pace: Pace, _: u32, random: &mut StdRng) -> Option<StreamRef> {
        if self.result.is_some() {
            return Some(stream_ref(&self.group));
        }
        (matches!(pace, Pace::Normal | Pace::Burst) && random.random_ratio(1, 150))
            .then(|| partition_of(JOBS, 1))
    }

    async fn request(&mut self, node: &Node, _: &Mutex<Ledger>) -> Result<()> {
        let Some(result) = self.result.take() else {
            self.result = Some(append(node, 1, 1).await?);
            return Ok(());
        };
        self.offset = self.offset % INPUTS + 1;
        let commit = OffsetCommit {
            offset: self.offset.cast_signed(),
            leader_epoch: kafka::NO_EPOCH,
            metadata: String::new(),
        };
        let offsets = vec![(TopicPartition { topic: JOBS, index: 0 }, commit)];
        let no_member = MemberRef { id: "", instance: None, generation: -1 };
        let session = kafka::connect(node).await?;
        session.client("").commit_offsets(&self.group, no_member, offsets).await?.remove(0)?;
        let committed = node.cursor(&stream_ref(JOBS), &self.group.parse()?).await?.committed;
        ensure!(committed >= result, "an offset commit is {:?} before its result", result.since(committed));
        Ok(())
    }
}
