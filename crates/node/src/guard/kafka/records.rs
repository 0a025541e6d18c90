//! Producing and fetching.

use bytes::Bytes;
use duramen_kafka::fetch::FetchRequest;
use duramen_kafka::{
    Acks, FetchLimits, FetchPosition, FetchSession, Fetched, FoundOffset, Isolation, OffsetQuery, Produced,
    Protocol, Quirk, list_offsets,
};
use duramen_streams::topics::{ErrorCode, KafkaError, KafkaResult};
use duramen_types::ProducerId;
use futures::future::BoxFuture;

use super::{Admin, Append, Client, Read, TopicPartition, wait_for};
use crate::guard::records::MIN_CHARGED_BYTES;

impl Client<'_> {
    /// Allocates the id of an idempotent producer, whose epoch is 0.
    pub async fn init_producer(&self) -> KafkaResult<ProducerId> {
        let guard = &self.session.guard;
        let allowed =
            self.check_writable().and_then(|()| Ok(guard.check_tenant(&[Append], &self.session.tenant)?));
        allowed.map_err(|error| error.recoded(ErrorCode::ClusterAuthorizationFailed))?;
        self.count_operation().await;
        guard
            .node()
            .allocate_producer()
            .await
            .map_err(|error| KafkaError::from(error).retried_as(ErrorCode::CoordinatorLoadInProgress))
    }

    /// Admits one batch for each partition, which fixes their order. The returned future waits for the acknowledgements.
    pub async fn produce(
        &self,
        acks: Acks,
        batches: Vec<(TopicPartition<'_>, Bytes)>,
    ) -> KafkaResult<BoxFuture<'static, Vec<KafkaResult<Produced>>>> {
        self.produce_in(None, acks, batches).await
    }

    /// Like [`Self::produce`], with the producer's transactional id if it has one.
    pub async fn produce_in(
        &self,
        transaction: Option<(&str, Protocol)>,
        acks: Acks,
        batches: Vec<(TopicPartition<'_>, Bytes)>,
    ) -> KafkaResult<BoxFuture<'static, Vec<KafkaResult<Produced>>>> {
        let writer = transaction.map(|(id, protocol)| self.writer(id, protocol)).transpose()?;
        self.check_writable()?;
        let batches = self.led_items(&[Append], batches);

        self.charge(
            &self.session.appends,
            batches.iter().flatten().map(|(_, batch)| MIN_CHARGED_BYTES.max(batch.len() as u64)).sum(),
        );
        Ok(self.kafka().producing.produce(&mut *self.session.gate.lock().await, writer, acks, batches).await)
    }

    pub async fn fetch(
        &self,
        positions: Vec<(TopicPartition<'_>, FetchPosition)>,
        limits: FetchLimits,
    ) -> KafkaResult<Fetched> {
        let positions = positions.into_iter().map(|(partition, position)| (partition, (position, -1)));
        self.fetch_for_rack("", Isolation::ReadCommitted, &FetchSession::None, positions.collect(), limits)
            .await
    }

    /// Like [`Self::fetch`], for a consumer that may name its zone. A follower in that zone may serve it.
    ///
    /// Each position comes with the leader epoch of the record before it, or -1. It is rejected if a restore has discarded that record.
    /// The node may decline a new session. If a request that continues a session fails, the session has ended.
    pub async fn fetch_for_rack(
        &self,
        rack: &str,
        isolation: Isolation,
        request: &FetchSession<'_>,
        positions: Vec<(TopicPartition<'_>, (FetchPosition, i32))>,
        limits: FetchLimits,
    ) -> KafkaResult<Fetched> {
        let is_external = self.session.listener.is_external;
        let request = FetchRequest { rack, is_external, isolation, session: request, positions, limits };
        let authorize = |named: TopicPartition<'_>| self.partition(&[Read], named);
        let fetched = request.serve(self.requester(), self.view(), &authorize, self.read_quota()).await?;
        self.charge(&self.session.reads, fetched.bytes as u64);
        Ok(fetched)
    }

    /// Waits until the connection's earlier fetches are paid for, and returns the most bytes for the next response.
    async fn read_quota(&self) -> usize {
        wait_for(&self.session.reads).await;
        // A response that takes minutes to pay for would make the next request time out.
        let rate = self.session.reads.lock().rate().and_then(|rate| usize::try_from(rate).ok());
        rate.unwrap_or(usize::MAX)
    }

    /// Sets whether the consumer may mistake a control batch for a record. If so, it gets none for a gap at the end of a partition.
    pub fn set_waits_at_gaps(&self, waits: bool) {
        self.session.connection.quirks.set(Quirk::WaitAtGaps, waits);
    }

    /// Makes the connection's fetches fail at a position within a revert's gap.
    pub fn mark_as_mirror(&self) {
        self.session.connection.quirks.set(Quirk::RejectRevertedPositions, true);
    }

    /// Finds one offset for each query. A query comes with the leader epoch that the client assumes, or -1.
    pub async fn list_offsets(
        &self,
        queries: Vec<(TopicPartition<'_>, (i32, OffsetQuery))>,
    ) -> KafkaResult<Vec<KafkaResult<Option<FoundOffset>>>> {
        self.list_offsets_in(Isolation::ReadCommitted, queries).await
    }

    /// Like [`Self::list_offsets`], with a choice of whether partitions end at their last stable offset.
    pub async fn list_offsets_in(
        &self,
        isolation: Isolation,
        queries: Vec<(TopicPartition<'_>, (i32, OffsetQuery))>,
    ) -> KafkaResult<Vec<KafkaResult<Option<FoundOffset>>>> {
        let view = self.view().await?;
        let queries = self.led_items(&[Read, Admin], queries);
        Ok(list_offsets::serve(self.requester(), &view, isolation, queries).await)
    }
}
