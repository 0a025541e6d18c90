//! Searches. They need the same permission as reads, and count against the same quotas.

use duramen_api::{NewestRecords, Result, SearchPage, SearchRequest, StreamRef, TopicPosition};
use duramen_types::HybridTime;
use futures::future::BoxFuture;

use super::{Guard, Limit, Right};
use crate::access_control::Throttle;
use crate::call::attended;

impl Guard {
    /// Returns the next matches in all partitions of a topic, with the earliest one first.
    pub fn search(&self, request: SearchRequest) -> BoxFuture<'_, Result<SearchPage>> {
        Box::pin(async move {
            let topic = request.topic.clone();
            let throttle = self.admit_search(&topic, None)?;
            // Only the pages that replay the past count as operations.
            let describe = |as_of| match self.admit_search(&topic, as_of) {
                Ok(_) => self.node().partitions(&topic, as_of),
                Err(error) => Box::pin(std::future::ready(Err(error))),
            };
            attended(self.node().0.searches.page(&request, &describe, throttle)).await
        })
    }

    /// Returns the last records of all partitions of a topic, or the last ones before a position.
    pub fn newest_records(
        &self,
        topic: StreamRef,
        as_of: Option<HybridTime>,
        before: Option<TopicPosition>,
        limit: usize,
    ) -> BoxFuture<'_, Result<NewestRecords>> {
        Box::pin(async move {
            let throttle = self.admit_search(&topic, as_of)?;
            let partitions = self.node().partitions(&topic, as_of).await?;
            attended(self.node().0.searches.newest(partitions, before, limit, throttle)).await
        })
    }

    fn admit_search(&self, topic: &StreamRef, as_of: Option<HybridTime>) -> Result<Throttle> {
        self.check_read(&[Right::Read], topic, as_of)?;
        Ok(self.node().access().quotas.throttle(&topic.tenant, Limit::ReadRate))
    }
}
