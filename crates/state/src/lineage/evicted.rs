//! The facts that a shard takes from the events that its journal evicts, from feature level 4, and their encoding.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{CursorName, DecodeError, HybridTime, Reader, StreamId, StreamName, Writer};

use crate::Restore;
use crate::excerpt::items_of;

/// What the cancelled restores of one live stream mean for later decisions. The times are zero if there was no such restore.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cancellations {
    /// When the latest of them began in partition 0 of the topic.
    pub last_began: HybridTime,
    /// When a `--keep-new` was last cancelled.
    pub last_keep_new: HybridTime,
    /// The groups that a cancelled `--keep-new` covered when it added partitions, each with the start of the first such restore.
    pub grown_under: BTreeMap<CursorName, HybridTime>,
}

impl Cancellations {
    pub(super) fn add(&mut self, job: &Restore, cancelled: HybridTime) {
        if let Some(restore) = &job.spec.topic {
            self.last_began = self.last_began.max(restore.topic.version);
        }
        if job.spec.extension.keep_new.is_some() {
            self.last_keep_new = self.last_keep_new.max(cancelled);
            for group in job.cursors.keys() {
                let started = self.grown_under.entry(group.clone()).or_insert(job.started);
                *started = job.started.min(*started);
            }
        }
    }
}

/// The facts of evicted events that decisions still need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EvictedFacts {
    /// The time of the last event that was evicted below feature level 4, and has therefore left no facts.
    pub(super) unknown_until: Option<HybridTime>,
    /// The cancellations by live stream, for as long as that stream exists.
    pub(super) cancellations: BTreeMap<StreamId, Cancellations>,
    /// The names of the deleted streams in which a transaction was still open at the last eviction.
    pub(super) deleted_names: BTreeMap<StreamId, StreamName>,
}

impl EvictedFacts {
    /// Forgets the cancellations of a stream that has been deleted or replaced.
    pub(crate) fn forget(&mut self, stream: StreamId) {
        self.cancellations.remove(&stream);
    }

    pub(crate) fn excerpt(&self, streams: &BTreeSet<StreamId>) -> Self {
        Self {
            unknown_until: self.unknown_until,
            cancellations: items_of(&self.cancellations, streams),
            deleted_names: items_of(&self.deleted_names, streams),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.option(self.unknown_until.as_ref(), |out, time| _ = out.time(*time));
        out.list(&self.cancellations, |out, (stream, cancellations)| {
            out.u64(stream.get()).time(cancellations.last_began).time(cancellations.last_keep_new);
            out.list(&cancellations.grown_under, |out, (group, started)| {
                out.text(group.as_str()).time(*started)
            })
        });
        out.list(&self.deleted_names, |out, (stream, name)| out.u64(stream.get()).text(name.as_str()));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let unknown_until = reader.option(Reader::time)?;
        let cancellations = reader.sorted(|reader| {
            let stream = StreamId::new(reader.u64()?);
            let cancellations = Cancellations {
                last_began: reader.time()?,
                last_keep_new: reader.time()?,
                grown_under: reader.sorted(|reader| Ok((reader.parsed()?, reader.time()?)))?,
            };
            Ok((stream, cancellations))
        })?;
        let deleted_names = reader.sorted(|reader| Ok((StreamId::new(reader.u64()?), reader.parsed()?)))?;
        Ok(Self { unknown_until, cancellations, deleted_names })
    }
}
