//! Sends keyed records to the partitions that a Kafka producer would choose.

use std::collections::HashMap;

use duramen_client::{Client, ErrorCode};
use duramen_types::Partitioner;

use super::targets::QualifiedStream;
use crate::error::CommandError;
use crate::topic;

#[derive(Debug)]
pub struct KeyRouter {
    partitioner: Partitioner,
    /// The partition count that each topic had at its first record.
    counts: HashMap<QualifiedStream, u32>,
}

impl KeyRouter {
    pub fn new(partitioner: Partitioner) -> Self {
        Self { partitioner, counts: HashMap::new() }
    }

    /// A record without a hashed key keeps its `original` partition, modulo the partition count.
    pub async fn partition_of(
        &mut self,
        client: &Client,
        topic: QualifiedStream,
        key: Option<&[u8]>,
        original: Option<u32>,
    ) -> Result<u32, CommandError> {
        if !self.counts.contains_key(&topic) {
            let count = match Box::pin(topic::describe(&client.with_tenant(topic.0.clone()), &topic.1, None))
                .await
            {
                // The append creates an ordinary stream.
                Err(error) if matches!(error.code(), ErrorCode::UnknownStream | ErrorCode::UnknownTenant) => {
                    1
                }
                found => found?.partitions,
            };
            self.counts.insert(topic.clone(), count);
        }
        let count = self.counts[&topic];
        let hashed = key.and_then(|key| self.partitioner.partition_of(key, count));
        Ok(hashed.unwrap_or(original.unwrap_or(0) % count))
    }
}
