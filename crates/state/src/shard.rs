//! The state of one shard and the application of entries to it.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::placement::StoredPlacement;
use duramen_types::transaction::{Footprint, TransactionalId};
use duramen_types::{
    BatchHeader, ChainValue, EntryBody, EntryHead, EntryId, FeatureLevel, HybridTime, Index, Offset, Piece,
    RestorePointName, ShardId, StreamId, StreamName, TenantName, Term, genesis, leaf,
};

use crate::journal::Change;
use crate::kafka::{MAX_SOURCE_EPOCH, epoch_at};
use crate::lineage::{EvictedFacts, Origins};
use crate::record_ages::RecordAges;
use crate::transactions::CommitHistory;
use crate::{
    Applied, ApplyError, BatchOutcome, Compaction, Downtime, Journal, KafkaState, Layout, Mirrors,
    References, Rejection, Restores, Stream, Transactions, Window,
};

/// A shard's state after a prefix of its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardState {
    pub(crate) shard: ShardId,
    pub(crate) level: FeatureLevel,
    pub(crate) applied: Option<EntryId>,
    pub(crate) time: HybridTime,
    pub(crate) chain: ChainValue,
    pub(crate) user_end: Index,
    /// The first index that each term wrote, in order.
    pub(crate) terms: Vec<(Term, Index)>,
    pub(crate) streams: BTreeMap<StreamId, Stream>,
    pub(crate) names: BTreeMap<TenantName, BTreeMap<StreamName, StreamId>>,
    /// The stream, term and index of every rescued entry, whichever stream received its batches.
    pub(crate) rescued: BTreeSet<(StreamId, Term, Index)>,
    pub(crate) tenants: BTreeMap<TenantName, HybridTime>,
    pub(crate) restore_points: BTreeMap<RestorePointName, HybridTime>,
    pub(crate) windows: BTreeMap<Term, Window>,
    pub(crate) restores: Restores,
    pub(crate) origins: Origins,
    pub(crate) evicted_facts: EvictedFacts,
    pub(crate) references: References,
    pub(crate) record_ages: RecordAges,
    pub(crate) journal: Journal,
    pub(crate) kafka: KafkaState,
    pub(crate) downtime: Downtime,
    pub(crate) compaction: Compaction,
    pub(crate) transactions: Transactions,
    pub(crate) commit_history: CommitHistory,
    pub(crate) mirrors: Mirrors,
    pub(crate) placement: Option<StoredPlacement>,
}

impl ShardState {
    /// The state before a shard's first entry.
    pub fn new(shard: ShardId) -> Self {
        Self {
            shard,
            level: FeatureLevel::BASE,
            applied: None,
            time: HybridTime::ZERO,
            chain: genesis(shard),
            user_end: Index::ZERO,
            terms: Vec::new(),
            streams: BTreeMap::new(),
            names: BTreeMap::new(),
            rescued: BTreeSet::new(),
            tenants: BTreeMap::new(),
            restore_points: BTreeMap::new(),
            windows: BTreeMap::new(),
            restores: Restores::default(),
            origins: Origins::default(),
            evicted_facts: EvictedFacts::default(),
            references: References::default(),
            record_ages: RecordAges::default(),
            journal: Journal::default(),
            kafka: KafkaState::default(),
            downtime: Downtime::default(),
            compaction: Compaction::default(),
            transactions: Transactions::default(),
            commit_history: CommitHistory::default(),
            mirrors: Mirrors::default(),
            placement: None,
        }
    }

    /// Applies the next entry. `head_bytes` is the encoding that `head` was decoded from, which the hash chain covers.
    ///
    /// On an error the state is unchanged.
    pub fn apply(&mut self, id: EntryId, head: &EntryHead, head_bytes: &[u8]) -> Result<Applied, ApplyError> {
        self.check_next(id, head)?;
        let time = head.effective_time(self.time);
        let chain = self.chain.extend(&leaf(id, time, head_bytes));
        if self.terms.last().is_none_or(|(term, _)| *term < id.term) {
            self.terms.push((id.term, id.index));
            self.end_window();
        }
        let mut batches = Vec::new();
        let mut control = None;
        match &head.body {
            EntryBody::Append(headers) => {
                batches.extend(headers.iter().map(|batch| self.append(time, batch)));
            }
            EntryBody::Rescue { origin, batches: headers } => {
                batches = self.rescue(id, time, *origin, headers);
                self.count_rescued(origin.term, headers, &batches);
            }
            EntryBody::Control(op) => control = Some(self.control(id, time, op)),
            EntryBody::Blank | EntryBody::Membership(_) | EntryBody::Tick | EntryBody::Archived { .. } => {}
        }
        if head.body.is_user() {
            self.user_end = id.index.next();
        }
        self.applied = Some(id);
        self.time = time;
        self.chain = chain;
        Ok(Applied { time, chain, batches, control })
    }

    fn check_next(&self, id: EntryId, head: &EntryHead) -> Result<(), ApplyError> {
        // At `Index::MAX` the end saturates and equals the last applied index, so that case needs its own check.
        if id.index != self.end() || self.applied.is_some_and(|applied| applied.index == id.index) {
            return Err(ApplyError::NotNext { expected: self.end(), found: id });
        }
        if let Some(previous) = self.applied
            && id.term < previous.term
        {
            return Err(ApplyError::TermRegressed { previous, found: id });
        }
        if head.body.is_timed() && head.time <= self.time {
            return Err(ApplyError::TimeRegressed { found: id, time: head.time, previous: self.time });
        }
        Ok(())
    }

    fn append(&mut self, time: HybridTime, batch: &BatchHeader) -> BatchOutcome {
        if let Err(rejection) =
            self.restores.check_writable(batch.stream).and_then(|()| self.mirrors.check_batch(batch))
        {
            return BatchOutcome::Rejected(rejection);
        }
        let Some(stream) = self.streams.get_mut(&batch.stream) else {
            return BatchOutcome::Rejected(Rejection::UnknownStream(batch.stream));
        };
        let producers = stream.producers.len();
        let outcome = self.transactions.append(stream, time, batch);
        if let BatchOutcome::Appended { .. } = outcome {
            self.mirrors.note_appended(batch);
        }
        if let Some(newest) = batch.producer
            && stream.producers.len() > producers
            && !self.kafka.producers.evict(&mut self.streams, batch, time)
            && let Some(stream) = self.streams.get_mut(&batch.stream)
        {
            stream.evict_idle_producers(newest.id);
        }
        outcome
    }

    /// The term of the entry at `index`, if that entry has been applied.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index >= self.end() {
            return None;
        }
        let after = self.terms.partition_point(|(_, first)| *first <= index);
        after.checked_sub(1).and_then(|at| self.terms.get(at)).map(|(term, _)| *term)
    }

    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    /// The shard's feature level.
    ///
    /// A rule that differs between levels must depend on this value, and never on the release or its configuration. Otherwise a later
    /// replay would give other outcomes.
    pub const fn level(&self) -> FeatureLevel {
        self.level
    }

    /// The last applied entry.
    pub const fn applied(&self) -> Option<EntryId> {
        self.applied
    }

    /// The index after the last applied entry.
    pub const fn end(&self) -> Index {
        match self.applied {
            Some(id) => id.index.next(),
            None => Index::ZERO,
        }
    }

    /// The index after the last entry that users caused.
    pub const fn user_end(&self) -> Index {
        self.user_end
    }

    /// The effective time of the last applied entry, which is the shard's closed timestamp.
    pub const fn time(&self) -> HybridTime {
        self.time
    }

    /// The chain value after the last applied entry.
    pub const fn chain(&self) -> ChainValue {
        self.chain
    }

    pub fn stream(&self, id: StreamId) -> Option<&Stream> {
        self.streams.get(&id)
    }

    pub fn stream_id(&self, tenant: &TenantName, name: &StreamName) -> Option<StreamId> {
        self.names.get(tenant)?.get(name).copied()
    }

    /// The stream that has this name, with its id.
    pub fn find(&self, tenant: &TenantName, name: &StreamName) -> Option<(StreamId, &Stream)> {
        let id = self.stream_id(tenant, name)?;
        Some((id, self.stream(id)?))
    }

    pub const fn restores(&self) -> &Restores {
        &self.restores
    }

    pub const fn references(&self) -> &References {
        &self.references
    }

    /// The offset before which the compacted records that a revert has kept are known to be from `time` or earlier.
    #[doc(hidden)]
    pub fn end_of_kept_records_at(&self, stream: StreamId, time: HybridTime) -> Offset {
        self.record_ages.end_at(stream, time)
    }

    /// Whether `id` may have written to a topic of `linked` after `time`, or has ever moved one of its groups. `linked` must include all
    /// links since that time. Returns `None` if the id has committed nothing at feature level 4.
    #[doc(hidden)]
    pub fn is_linked_producer(
        &self,
        id: &TransactionalId,
        linked: &Footprint,
        time: HybridTime,
    ) -> Option<bool> {
        self.commit_history.is_linked(id, linked, time)
    }

    pub const fn mirrors(&self) -> &Mirrors {
        &self.mirrors
    }

    /// Whether a mirror has written the stream's first records, so that their offsets may have gaps.
    fn was_mirrored(&self, id: StreamId) -> bool {
        self.kafka.topics.get(id).is_some_and(|topic| topic.config.mirror_source().is_some())
    }

    pub const fn compaction(&self) -> &Compaction {
        &self.compaction
    }

    pub const fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// The last stable offset: the first readable offset of any open transaction, or else the tail. It never decreases.
    pub fn stable_offset(&self, id: StreamId, stream: &Stream) -> Offset {
        let first_open = self.transactions.open.of_stream(id).next();
        first_open.map_or(stream.next, |(first, _)| first.clamp(stream.trimmed, stream.next))
    }

    /// The compacted view of a stream's committed records. It is valid up to [`Self::stable_offset`].
    pub fn layout(&self, id: StreamId) -> Layout {
        self.references
            .add_to(Layout { was_mirrored: self.was_mirrored(id), ..self.compaction.layout(id) })
            .with_aborted(self.transactions.aborted.get(&id).cloned())
    }

    /// The uncompacted pieces of a stream. The last one is its own batches so far, and may be empty. A missing stream has none.
    pub fn pieces(&self, id: StreamId) -> Vec<Piece> {
        let Some(stream) = self.stream(id) else { return Vec::new() };
        let layout = self.layout(id);
        let mut own = layout.own_piece();
        own.end = stream.next;
        own.end_bytes = stream.appended_bytes;
        own.until = Some(self.end());
        [layout.pieces(), &[own]].concat()
    }

    /// The size of a stream's image and of its later batches, if it has an image. It includes the trimmed part of the image.
    pub fn compacted_bytes(&self, id: StreamId) -> Option<u64> {
        let image = self.compaction.image(id)?;
        let dirty = self.stream(id)?.appended_bytes.saturating_sub(image.summary.source_bytes);
        Some(self.stream(image.id)?.appended_bytes.saturating_add(dirty))
    }

    /// The latest placement map. After a restore, it is that of the former cluster.
    pub const fn placement(&self) -> Option<&StoredPlacement> {
        self.placement.as_ref()
    }

    pub const fn kafka(&self) -> &KafkaState {
        &self.kafka
    }

    /// The periods that cluster restores have skipped. Below feature level 3, only the last one is known.
    pub fn downtime(&self) -> Downtime {
        let mut downtime = self.downtime.clone();
        if downtime.end().is_none()
            && let Some(period) = self.kafka.epochs.last_downtime(self.time)
        {
            downtime.add(period);
            downtime.is_incomplete = true;
        }
        downtime
    }

    /// Whether a restart has begun the leader epoch in this history, or a known creation or restore under the stream's
    /// name has. The epochs of a mirror's source count too.
    pub fn has_begun_epoch(&self, id: StreamId, epoch: i32) -> bool {
        if self.kafka.epochs.is_restart(epoch) || (epoch < MAX_SOURCE_EPOCH && self.was_mirrored(id)) {
            return true;
        }
        let Some(stream) = self.stream(id) else { return false };
        let mut starts: Vec<HybridTime> = self
            .journal
            .events()
            .filter(|event| event.name == stream.name && event.tenant == stream.tenant)
            .filter(|event| matches!(event.change, Change::Created(_) | Change::Restored(_)))
            .map(|event| event.time)
            .collect();
        // The lineage has those that the journal has evicted.
        let oldest = starts.last().copied().unwrap_or(HybridTime::MAX);
        starts.extend(self.lineage().beginnings(id).filter(|time| *time < oldest));
        // An epoch is later than its time if the previous one, which may be a restart's, began in the same second.
        let mut begun = starts.into_iter().rev().map(epoch_at).scan(0, |previous: &mut i32, start| {
            let lowest = previous.saturating_add(1).max(start);
            let is_free = |epoch: &i32| *previous == 0 || !self.kafka.epochs.is_restart(*epoch);
            *previous = (lowest..i32::MAX).find(is_free).unwrap_or(i32::MAX);
            Some(start..=*previous)
        });
        begun.any(|epochs| epochs.contains(&epoch)) && !self.downtime().covers_epoch(epoch)
    }

    pub const fn journal(&self) -> &Journal {
        &self.journal
    }

    /// The number of streams that clients can see.
    pub fn count_visible_streams(&self) -> usize {
        self.streams.len().saturating_sub(self.restores.jobs.len() + self.compaction.count_hidden_streams())
    }

    /// Every stream, ordered by id. That includes the [hidden](StreamName::is_hidden) ones.
    pub fn streams(&self) -> impl ExactSizeIterator<Item = (StreamId, &Stream)> {
        self.streams.iter().map(|(id, stream)| (*id, stream))
    }

    /// The streams whose id is at least `from`, ordered by id.
    pub fn streams_from(&self, from: StreamId) -> impl Iterator<Item = (StreamId, &Stream)> {
        self.streams.range(from..).map(|(id, stream)| (*id, stream))
    }

    /// A tenant's streams whose names start with `prefix` and sort after `after`, ordered by name.
    pub fn list<'a>(
        &'a self,
        tenant: &TenantName,
        prefix: &'a str,
        after: Option<&'a StreamName>,
    ) -> impl Iterator<Item = (StreamId, &'a Stream)> {
        use std::ops::Bound;
        let from = match after {
            Some(after) if after.as_str() >= prefix => Bound::Excluded(after.as_str()),
            _ => Bound::Included(prefix),
        };
        self.names
            .get(tenant)
            .into_iter()
            .flat_map(move |names| names.range::<str, _>((from, Bound::Unbounded)))
            .take_while(move |(name, _)| name.as_str().starts_with(prefix))
            .filter_map(|(_, id)| self.streams.get(id).map(|stream| (*id, stream)))
    }

    /// How many streams the tenant has in this shard, including those that running restores will add.
    pub fn count_streams(&self, tenant: &TenantName) -> usize {
        self.names.get(tenant).map_or(0, |names| names.len()) + self.restores.count_new_streams(tenant)
    }

    /// The tenants of a meta shard and when they were created.
    pub fn tenants(&self) -> impl ExactSizeIterator<Item = (&TenantName, HybridTime)> {
        self.tenants.iter().map(|(name, created)| (name, *created))
    }

    pub fn has_tenant(&self, tenant: &TenantName) -> bool {
        self.tenants.contains_key(tenant)
    }

    /// The named restore points of a meta shard and their timestamps.
    pub fn restore_points(&self) -> impl ExactSizeIterator<Item = (&RestorePointName, HybridTime)> {
        self.restore_points.iter().map(|(name, time)| (name, *time))
    }

    pub fn restore_point(&self, name: &RestorePointName) -> Option<HybridTime> {
        self.restore_points.get(name).copied()
    }
}
