//! Transactions. A token that is limited to some streams must cover the topics of an id's open transaction and of its last decision.

use std::collections::BTreeSet;

use duramen_kafka::commit_epochs::CommitEpochs;
use duramen_kafka::pattern::Pattern;
use duramen_kafka::transactions::{Request, Writer, listing};
use duramen_kafka::{Broker, MemberRef, OffsetCommit, ProducerInfo, ProducerRef, Protocol, TransactionInfo};
use duramen_state::Participant;
use duramen_streams::topics::past::View;
use duramen_streams::topics::{ErrorCode, KafkaError, KafkaResult};
use duramen_types::transaction::{ProducerEpoch, TransactionalId};
use duramen_types::{FeatureLevel, StreamName};

use super::{Admin, Append, Client, Entry, Read, Right, TopicPartition};

const MAX_ID_BYTES: usize = 1024;

/// Converts an error to the only one for which every client gives up a transaction at once.
fn denied(error: impl Into<KafkaError>) -> KafkaError {
    error.into().recoded(ErrorCode::TransactionalIdAuthorizationFailed)
}

/// Makes the client retry a transient failure, at another coordinator only if there is one.
fn retried(error: impl Into<KafkaError>) -> KafkaError {
    match error.into() {
        error if error.code == ErrorCode::NotCoordinator => error,
        error => error.retried_as(ErrorCode::CoordinatorLoadInProgress),
    }
}

impl Client<'_> {
    fn check_transactions(&self, rights: &[Right]) -> KafkaResult<()> {
        self.check_writable().map_err(denied)?;
        self.session.guard.check_tenant(rights, &self.session.tenant).map_err(denied)
    }

    fn transactional_id(&self, rights: &[Right], name: &str) -> KafkaResult<TransactionalId> {
        self.check_transactions(rights)?;
        let level = self.kafka().directory.local.shards.meta().view.level();
        let supported = level.require(FeatureLevel::TRANSACTIONS);
        supported.map_err(|error| ErrorCode::TransactionalIdAuthorizationFailed.with(error.to_string()))?;
        if !(1..=MAX_ID_BYTES).contains(&name.len()) {
            return Err(ErrorCode::InvalidRequest
                .with(format!("a transactional id must have 1 to {MAX_ID_BYTES} bytes")));
        }
        Ok(TransactionalId { tenant: self.session.tenant.clone(), name: name.to_owned() })
    }

    /// The id in a request that must be sent to its coordinator.
    fn coordinated_id(&self, name: &str) -> KafkaResult<TransactionalId> {
        let id = self.transactional_id(&[Append], name)?;
        let shard = self.kafka().transactions.coordinator.shard(&id);
        self.requester().note_request_to_coordinator(shard);
        // The shards reach a new level one by one.
        if shard.view.level() < FeatureLevel::TRANSACTIONS {
            Err(ErrorCode::NotCoordinator.into())
        } else {
            Ok(id)
        }
    }

    pub(super) fn writer(&self, name: &str, protocol: Protocol) -> KafkaResult<Writer> {
        Ok(Writer { id: self.transactional_id(&[Append], name)?, protocol })
    }

    pub fn find_transaction_coordinators(&self, names: &[&str]) -> Vec<KafkaResult<Broker>> {
        let cluster = self.cluster();
        let find = |name: &&str| {
            let id = self.transactional_id(&[Append, Read, Admin], name)?;
            let leader = cluster.leader_of(self.kafka().transactions.coordinator.shard(&id));
            Ok(leader.ok_or(ErrorCode::CoordinatorNotAvailable)?.clone())
        };
        names.iter().map(find).collect()
    }

    /// Aborts the id's open transaction, and fences its earlier producers. A running producer passes its own id and epoch.
    pub async fn init_transactions(
        &self,
        name: &str,
        producer: Option<ProducerEpoch>,
        timeout_ms: i32,
    ) -> KafkaResult<ProducerEpoch> {
        let id = self.coordinated_id(name)?;
        let timeout_ms = self.kafka().transactions.coordinator.check_timeout(timeout_ms)?;
        self.end(&id, Request::Init { producer, timeout_ms }).await
    }

    /// Commits or aborts the open transaction, and returns the producer of the next one.
    pub async fn end_transaction(
        &self,
        claimed: ProducerRef<'_>,
        commits: bool,
    ) -> KafkaResult<ProducerEpoch> {
        let ProducerRef { transactional_id, producer, protocol } = claimed;
        self.end(&self.coordinated_id(transactional_id)?, Request::End { producer, commits, protocol }).await
    }

    async fn end(&self, id: &TransactionalId, request: Request) -> KafkaResult<ProducerEpoch> {
        self.count_operation().await;
        let check = |topics: &BTreeSet<StreamName>| {
            self.session.guard.check_group_topics(&id.tenant, topics).map_err(denied)
        };
        self.kafka()
            .transactions
            .coordinator
            .end(id, request, &self.session.confirmations, &check)
            .await
            .map_err(retried)
    }

    /// Adds all of the partitions to the transaction, or none.
    pub async fn add_partitions_to_transaction(
        &self,
        claimed: ProducerRef<'_>,
        partitions: &[TopicPartition<'_>],
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        let allowed = Vec::from_iter(partitions.iter().map(|named| self.partition(&[Append], *named)));
        if allowed.iter().any(Result::is_err) {
            return Ok(allowed
                .into_iter()
                .map(|result| result.and(Err(ErrorCode::OperationNotAttempted.into())))
                .collect());
        }
        let targets = allowed
            .into_iter()
            .flatten()
            .map(|partition| Participant::Topic(partition.stream.name))
            .collect();
        self.add(claimed, targets).await.map(|()| vec![Ok(()); partitions.len()])
    }

    pub async fn add_group_to_transaction(&self, claimed: ProducerRef<'_>, group: &str) -> KafkaResult<()> {
        self.add(claimed, vec![Participant::Group(self.group_id(&[Read], group)?.name)]).await
    }

    async fn add(&self, claimed: ProducerRef<'_>, targets: Vec<Participant>) -> KafkaResult<()> {
        let id = self.coordinated_id(claimed.transactional_id)?;
        let coordinator = &self.kafka().transactions.coordinator;
        coordinator.add(&id, claimed.producer, targets, &self.session.confirmations).await.map_err(retried)
    }

    /// Writes offsets that take effect when the transaction commits.
    pub async fn commit_offsets_in_transaction(
        &self,
        claimed: ProducerRef<'_>,
        group: &str,
        member: MemberRef<'_>,
        offsets: Vec<(TopicPartition<'_>, OffsetCommit)>,
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        let writer = self.writer(claimed.transactional_id, claimed.protocol)?;
        let (_, group) = self.group(&[Read], group).await?;
        let items = self.items(&[Read], offsets);
        let epochs = CommitEpochs::of(&self.session.connection.quirks);
        self.kafka().offsets.commit_pending(&group, member, items, epochs, &writer, claimed.producer).await
    }

    /// The transactional ids that the token covers.
    pub async fn transactional_ids(&self) -> KafkaResult<Vec<TransactionInfo>> {
        self.check_transactions(&[Read, Admin])?;
        self.session.guard.transactional_ids(&self.session.tenant).await.map_err(retried)
    }

    /// The ids from [`Self::transactional_ids`] that this node coordinates, and that match the pattern unless it is empty.
    pub async fn coordinated_transactional_ids(&self, pattern: &str) -> KafkaResult<Vec<TransactionInfo>> {
        let mut listed = self.transactional_ids().await?;
        let directory = &self.kafka().directory;
        let leads =
            |id| directory.local.shards.get(id).is_some_and(|shard| !directory.has_other_leader(shard));
        listed.retain(|listed| leads(listed.coordinator));
        if !pattern.is_empty() {
            let pattern = Pattern::unicode(pattern)?;
            listed.retain(|listed| pattern.matches(&listed.transactional_id));
        }
        Ok(listed)
    }

    pub async fn describe_producers(&self, named: TopicPartition<'_>) -> KafkaResult<Vec<ProducerInfo>> {
        self.check_writable()?;
        let partition = self.partition(&[Read, Admin], named)?;
        Ok(listing::producers(&self.kafka().directory.lookup(&View::Live).latest_led(&partition).await?))
    }

    /// Aborts the producer's open transaction in all of its partitions.
    pub async fn abort_transaction(&self, producer: ProducerEpoch) -> KafkaResult<()> {
        let entry =
            Entry { detail: Some(format!("producer_id={}", producer.id)), ..Entry::of("abort_transaction") };
        let is_wanted = |listed: &TransactionInfo| {
            (listed.producer_id, listed.producer_epoch) == (producer.id.get(), producer.epoch)
        };
        let abort = async {
            self.check_transactions(&[Admin])
                .map_err(|error| error.recoded(ErrorCode::ClusterAuthorizationFailed))?;
            Ok(self.session.guard.abort_matching(&self.session.tenant, is_wanted).await.map(drop)?)
        };
        self.audited(entry, abort, |()| true).await
    }
}
