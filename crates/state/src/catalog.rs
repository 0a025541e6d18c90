//! Control operations on a shard's catalog.

use duramen_types::{
    ControlOp, CursorName, EntryId, FeatureLevel, HybridTime, Offset, ProducerId, ShardId, StreamId,
    StreamName, TenantName,
};

use crate::{
    Change, ControlResult, Cursor, Event, MAX_CURSORS_PER_STREAM, MAX_RESTORE_POINTS, MAX_STREAMS_PER_SHARD,
    MAX_TENANTS, Rejection, ShardState, Stream, compaction, kafka, mirror, restore, transactions,
};

type Result = std::result::Result<ControlResult, Rejection>;

impl ShardState {
    pub(crate) fn control(&mut self, id: EntryId, time: HybridTime, op: &ControlOp) -> Result {
        if let ControlOp::ConfigureStream { stream, .. }
        | ControlOp::TrimStream { stream, .. }
        | ControlOp::RetentionTrim { stream, .. }
        | ControlOp::DeleteStream { stream }
        | ControlOp::SetFencingToken { stream, .. } = op
        {
            self.mirrors.check_ordinary(*stream)?;
        }
        match op {
            ControlOp::CreateStream { tenant, name, config } => {
                self.require_data_shard()?;
                let stream = StreamId::new(id.index.get());
                self.create_stream(stream, Stream::new(tenant.clone(), name.clone(), config.clone(), time))?;
                self.record(time, stream, Change::Created(config.clone()));
                Ok(ControlResult::Created(stream))
            }
            ControlOp::ConfigureStream { stream: id, expected, config } => {
                let stream = self.unblocked_stream(*id)?;
                if stream.config != *expected {
                    return Err(Rejection::ConfigChanged(Box::new(stream.config.clone())));
                }
                stream.config = config.clone();
                if config != expected {
                    self.kafka.topics.note_configured(*id, time);
                    self.record(time, *id, Change::Configured(config.clone()));
                }
                Ok(ControlResult::Done)
            }
            ControlOp::TrimStream { stream, to } => self.trim_stream(time, *stream, *to, true),
            ControlOp::RetentionTrim { stream, to } => self.trim_stream(time, *stream, *to, false),
            ControlOp::DeleteStream { stream } => self.delete_stream(time, *stream),
            ControlOp::Restore(op) => {
                self.require_data_shard()?;
                restore::apply(self, StreamId::new(id.index.get()), time, op)
            }
            ControlOp::Compaction(op) => compaction::apply(self, StreamId::new(id.index.get()), time, op),
            ControlOp::Mirror(op) => mirror::apply(self, StreamId::new(id.index.get()), time, op),
            ControlOp::SetPlacement { placement, .. } => {
                let current = self.placement.as_ref().map_or(0, |current| current.version);
                if placement.version.checked_sub(1) != Some(current) {
                    return Err(Rejection::ConfigChanged(Box::default()));
                }
                self.placement = Some(placement.clone());
                Ok(ControlResult::Done)
            }
            ControlOp::Kafka(op) => {
                self.require_data_shard()?;
                kafka::apply(self, id, time, op)
            }
            ControlOp::Transactions { steps, .. } => {
                self.require_data_shard()?;
                Ok(ControlResult::Each(
                    steps.iter().map(|step| transactions::apply(self, id.term, time, step)).collect(),
                ))
            }
            ControlOp::BeginEpoch(history) => {
                self.require_data_shard()?;
                kafka::begin_epoch(self, *history, time);
                Ok(ControlResult::Done)
            }
            ControlOp::Restart => {
                self.require_data_shard()?;
                kafka::restart(self, time);
                Ok(ControlResult::Done)
            }
            ControlOp::CommitCursor { stream, cursor, offset } => {
                self.commit_cursor(time, *stream, cursor, *offset, "").map(|()| ControlResult::Done)
            }
            ControlOp::DeleteCursor { stream, cursor } => self
                .delete_cursor(*stream, cursor)?
                .map(|_| ControlResult::Done)
                .ok_or(Rejection::UnknownCursor),
            ControlOp::SetFencingToken { stream, expected, token } => {
                let stream = self.stream_mut(*stream)?;
                if stream.fencing_token != *expected {
                    return Err(Rejection::Fenced { current: stream.fencing_token.clone() });
                }
                stream.fencing_token = token.clone();
                Ok(ControlResult::Done)
            }
            ControlOp::Window(op) => {
                self.change_window(id.term, *op);
                Ok(ControlResult::Done)
            }
            ControlOp::SetLevel(level) => {
                if self.level < FeatureLevel::LINEAGE && *level >= FeatureLevel::LINEAGE {
                    self.import_origins();
                }
                self.level = self.level.max(*level);
                if self.level >= FeatureLevel::STREAM_RESTORE {
                    self.journal.opened.get_or_insert(time);
                }
                Ok(ControlResult::Done)
            }
            ControlOp::AllocateProducer => {
                self.require_meta_shard()?;
                Ok(ControlResult::Producer(ProducerId::new(id.index.get())))
            }
            ControlOp::CreateTenant { tenant } => {
                self.require_meta_shard()?;
                if self.tenants.contains_key(tenant) {
                    return Err(Rejection::TenantExists);
                }
                check_limit(self.tenants.len(), "tenants", MAX_TENANTS)?;
                self.tenants.insert(tenant.clone(), time);
                Ok(ControlResult::Done)
            }
            ControlOp::CreateRestorePoint { name, time } => {
                self.require_meta_shard()?;
                if let Some(existing) = self.restore_points.get(name) {
                    return Err(Rejection::RestorePointExists(*existing));
                }
                check_limit(self.restore_points.len(), "restore points", MAX_RESTORE_POINTS)?;
                self.restore_points.insert(name.clone(), *time);
                Ok(ControlResult::Done)
            }
            ControlOp::DeleteRestorePoint { name } => {
                self.require_meta_shard()?;
                let removed = self.restore_points.remove(name);
                removed.map(|_| ControlResult::Done).ok_or(Rejection::UnknownRestorePoint)
            }
        }
    }

    pub(crate) fn create_stream(
        &mut self,
        id: StreamId,
        stream: Stream,
    ) -> std::result::Result<(), Rejection> {
        if let Some(existing) = self.stream_id(&stream.tenant, &stream.name) {
            return Err(Rejection::StreamExists(existing));
        }
        if let Some(copy) = self.restores.of_name(&stream.tenant, &stream.name) {
            return Err(Rejection::Restoring(copy));
        }
        check_limit(self.streams.len(), "streams in the shard", MAX_STREAMS_PER_SHARD)?;
        if let Some(deleted) = self.deleted_namesake(&stream.tenant, &stream.name) {
            self.kafka.epochs.follow(deleted, id, Offset::ZERO, stream.created);
        }
        self.insert_stream(id, stream);
        Ok(())
    }

    pub(crate) fn trim_stream(
        &mut self,
        time: HybridTime,
        id: StreamId,
        to: Offset,
        is_journaled: bool,
    ) -> Result {
        let stream = self.unblocked_stream(id)?;
        check_within_tail(stream, to)?;
        let from = stream.trimmed;
        stream.trimmed = from.max(to);
        compaction::trim(self, id, from.max(to));
        if to > from && is_journaled {
            self.record(time, id, Change::Trimmed { since: time, from });
        }
        Ok(ControlResult::Trimmed(from.max(to)))
    }

    pub(crate) fn commit_cursor(
        &mut self,
        time: HybridTime,
        id: StreamId,
        cursor: &CursorName,
        offset: Offset,
        metadata: &str,
    ) -> std::result::Result<(), Rejection> {
        self.check_cursor(id, cursor, offset, metadata)?;
        self.kafka.metadata.set(id, cursor, metadata);
        self.stream_mut(id)?.cursors.insert(cursor.clone(), Cursor { offset, committed: time });
        Ok(())
    }

    pub(crate) fn check_cursor(
        &mut self,
        id: StreamId,
        cursor: &CursorName,
        offset: Offset,
        metadata: &str,
    ) -> std::result::Result<(), Rejection> {
        self.mirrors.check_ordinary_cursor(id, cursor)?;
        self.check_cursor_limits(id, cursor, offset, metadata)
    }

    pub(crate) fn check_cursor_limits(
        &mut self,
        id: StreamId,
        cursor: &CursorName,
        offset: Offset,
        metadata: &str,
    ) -> std::result::Result<(), Rejection> {
        let stream = self.stream_mut(id)?;
        check_within_tail(stream, offset)?;
        if !stream.cursors.contains_key(cursor) {
            check_limit(stream.cursors.len(), "cursors in the stream", MAX_CURSORS_PER_STREAM)?;
        }
        self.kafka.metadata.check(id, cursor, metadata)
    }

    pub(crate) fn delete_cursor(
        &mut self,
        id: StreamId,
        cursor: &CursorName,
    ) -> std::result::Result<Option<Cursor>, Rejection> {
        self.mirrors.check_ordinary_cursor(id, cursor)?;
        let deleted = self.stream_mut(id)?.cursors.remove(cursor);
        self.kafka.metadata.set(id, cursor, "");
        Ok(deleted)
    }

    pub(crate) fn delete_stream(&mut self, time: HybridTime, id: StreamId) -> Result {
        self.unblocked_stream(id)?;
        self.record(time, id, Change::Deleted);
        let stream = self.streams.remove(&id).ok_or(Rejection::UnknownStream(id))?;
        self.kafka.topics.note_deleted(id, &stream, time);
        self.kafka.forget(id);
        self.transactions.open.drop_superseded_cursors(id, &stream);
        self.transactions.forget(id);
        self.references.forget(id);
        self.mirrors.forget(id);
        self.evicted_facts.forget(id);
        compaction::forget(self, id);
        if self.level < FeatureLevel::TOPIC_RECOVERY {
            self.forget_deleted(id);
        } else {
            self.kafka.epochs.keep(id);
        }
        if let Some(names) = self.names.get_mut(&stream.tenant) {
            names.remove(&stream.name);
            if names.is_empty() {
                self.names.remove(&stream.tenant);
            }
        }
        Ok(ControlResult::Done)
    }

    /// The last deleted stream of this name, while the state remembers its epochs, lineage and rescues. From feature level 3 on, it
    /// does so until the journal evicts the deletion.
    pub(crate) fn deleted_namesake(&self, tenant: &TenantName, name: &StreamName) -> Option<StreamId> {
        if self.level < FeatureLevel::TOPIC_RECOVERY {
            return None;
        }
        self.journal.last_deletion(tenant, name).map(|deletion| deletion.stream)
    }

    fn forget_deleted(&mut self, id: StreamId) {
        self.kafka.epochs.forget(id);
        // A rescue into a deleted stream is rejected anyway, unless an undelete has given it a successor.
        if self.restores.successor(id).is_none() {
            for origin in self.restores.forget_predecessors(id).into_iter().chain([id]) {
                self.forget_rescues(origin);
                self.origins.forget(origin);
            }
        }
    }

    /// Keeps the facts of an evicted event, and forgets a deleted stream once its deletion is evicted. Call it with the result of every
    /// [`Journal::record`](crate::Journal::record).
    pub(crate) fn note_evicted(&mut self, event: Option<Event>) {
        let Some(event) = event else { return };
        self.keep_facts_of(&event);
        if matches!(event.change, Change::Deleted) {
            self.forget_deleted(event.stream);
        }
    }

    pub(crate) fn insert_stream(&mut self, id: StreamId, stream: Stream) {
        self.names.entry(stream.tenant.clone()).or_default().insert(stream.name.clone(), id);
        self.streams.insert(id, stream);
    }

    /// Adds an event of an existing stream to the journal.
    pub(crate) fn record(&mut self, time: HybridTime, id: StreamId, change: Change) {
        if let Some(stream) = self.streams.get(&id) {
            let evicted = self.journal.record(self.level, time, id, stream, change);
            self.note_evicted(evicted);
        }
    }

    /// A stream that clients can see.
    pub(crate) fn stream_mut(&mut self, id: StreamId) -> std::result::Result<&mut Stream, Rejection> {
        let missing =
            || self.restores.successor(id).map_or(Rejection::UnknownStream(id), Rejection::Restoring);
        self.streams.get_mut(&id).filter(|stream| !stream.name.is_hidden()).ok_or_else(missing)
    }

    /// Like [`Self::stream_mut`], for a change that a running restore would undo.
    pub(crate) fn unblocked_stream(&mut self, id: StreamId) -> std::result::Result<&mut Stream, Rejection> {
        self.restores.check_writable(id)?;
        self.stream_mut(id)
    }

    pub(crate) fn require_meta_shard(&self) -> std::result::Result<(), Rejection> {
        if self.shard == ShardId::META { Ok(()) } else { Err(Rejection::WrongShard("meta")) }
    }

    pub(crate) fn require_data_shard(&self) -> std::result::Result<(), Rejection> {
        if self.shard == ShardId::META { Err(Rejection::WrongShard("data")) } else { Ok(()) }
    }
}

pub(crate) fn check_within_tail(stream: &Stream, offset: Offset) -> std::result::Result<(), Rejection> {
    if offset > stream.next { Err(Rejection::BeyondTail { offset, tail: stream.next }) } else { Ok(()) }
}

pub(crate) const fn check_limit(
    count: usize,
    what: &'static str,
    limit: usize,
) -> std::result::Result<(), Rejection> {
    if count >= limit { Err(Rejection::TooMany { what, limit }) } else { Ok(()) }
}
