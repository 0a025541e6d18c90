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
    /// The partition count that each topic had at its first keyed record.
    counts: HashMap<QualifiedStream, u32>,
}

impl KeyRouter {
    pub fn new(partitioner: Partitioner) -> Self {
        Self { partitioner, counts: HashMap::new() }
    }

    /// `None` if the partitioner doesn't hash this key.
    pub async fn partition_of(
        &mut self,
        client: &Client,
        topic: QualifiedStream,
        key: &[u8],
    ) -> Result<Option<u32>, CommandError> {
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
        Ok(self.partitioner.partition_of(key, self.counts[&topic]))
    }
}
