//! Searches, decoding and append activity. Searches need the same permission as reads, and count against the same quotas.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{
    Activity, DecodedRecord, NewestRecords, Result, SearchPage, SearchRequest, StreamRef, TopicPosition,
};
use duramen_shards::call::attended;
use duramen_streams::access_control::Throttle;
use duramen_types::batch::Record;
use duramen_types::{HybridTime, StreamName, TenantName};
use futures::future::BoxFuture;

use super::{Guard, Limit, Right};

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

    /// Decodes pairs of a key and a value that were read from the stream. It returns fewer results if their text is large.
    pub async fn decode(
        &self,
        stream: &StreamRef,
        records: Vec<[Option<Bytes>; 2]>,
    ) -> Result<Vec<DecodedRecord>> {
        let record =
            |[key, value]: [Option<Bytes>; 2]| Record { key, value, headers: Vec::new(), timestamp: 0 };
        self.decode_records(stream, records.into_iter().map(record).collect()).await
    }

    /// Like [`Self::decode`], and also uses the schemas that the records' headers name.
    #[doc(hidden)]
    pub async fn decode_records(
        &self,
        stream: &StreamRef,
        records: Vec<Record>,
    ) -> Result<Vec<DecodedRecord>> {
        self.check_read(&[Right::Read], stream, None::<HybridTime>)?;
        attended(self.node().0.decoding.page(&stream.tenant, records)).await
    }

    /// Counts the appends to all streams that the token covers, or to one stream and its partitions.
    pub fn activity(
        &self,
        tenant: TenantName,
        stream: Option<StreamName>,
        range: Range<HybridTime>,
        step: Duration,
    ) -> BoxFuture<'_, Result<Activity>> {
        Box::pin(async move {
            let rights = [Right::Read, Right::Admin];
            self.check_tenant(&rights, &tenant)?;
            stream.iter().try_for_each(|name| {
                self.check_stream(&rights, &StreamRef { tenant: tenant.clone(), name: name.clone() })
            })?;
            self.count_call(&tenant)?;
            self.node().catalog().check_tenant(&tenant).await?;
            let selection = |name: &_| self.is_on_timeline(&tenant, stream.as_ref(), name);
            attended(self.node().0.activity.count(&tenant, &selection, range, step)).await
        })
    }

    fn admit_search(&self, topic: &StreamRef, as_of: Option<HybridTime>) -> Result<Throttle> {
        self.check_read(&[Right::Read], topic, as_of)?;
        Ok(self.node().access().quotas.throttle(&topic.tenant, Limit::ReadRate))
    }
}
