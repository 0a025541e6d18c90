//! Tells the user when records go to partition 0 of a larger topic, which is the wrong partition for most keys.

use std::collections::HashSet;
use std::time::Duration;

use duramen_client::{Client, ErrorCode};
use futures::StreamExt as _;

use super::targets::QualifiedStream;
use crate::topic;

const MAX_CONCURRENT_CHECKS: usize = 64;

#[derive(Debug, Default)]
pub struct PartitionNotes {
    seen: HashSet<QualifiedStream>,
    unchecked: Vec<QualifiedStream>,
    /// After one failure, no further stream is checked, so that the checks can't delay the appends.
    pub has_failed: bool,
}

impl PartitionNotes {
    /// Registers the destination of a line that names no partition.
    pub fn add(&mut self, destination: &QualifiedStream) {
        if !self.has_failed && !destination.1.is_system() && !self.seen.contains(destination) {
            self.seen.insert(destination.clone());
            self.unchecked.push(destination.clone());
        }
    }

    /// Prints a note for each new destination that has several partitions.
    pub async fn print(&mut self, client: &Client, timeout: Duration) {
        let check = async |(tenant, name): QualifiedStream| {
            let found = topic::describe(&client.with_tenant(tenant), &name, None).await;
            found.map(|found| topic::only_first_partition(&name, &found))
        };
        let checks =
            self.unchecked.drain(..).map(|destination| tokio::time::timeout(timeout, check(destination)));
        let mut results = futures::stream::iter(checks).buffered(MAX_CONCURRENT_CHECKS);
        while !self.has_failed
            && let Some(result) = results.next().await
        {
            match result {
                Ok(Ok(Some(note))) => {
                    eprintln!("{note}. A record's key selects its partition only with --partitioner")
                }
                Ok(Ok(None)) => {}
                Ok(Err(error))
                    if matches!(error.code(), ErrorCode::UnknownStream | ErrorCode::UnknownTenant) => {}
                _ => self.has_failed = true,
            }
        }
    }
}
