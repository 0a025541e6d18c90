//! The journal of a shard's latest stream events, such as deletions.
//!
//! The journal is part of the state, so it is bounded. An evicted event is still in the journal of the state at that event's time, and
//! a reader gets the older history by loading that state from the archive.

use std::collections::VecDeque;
use std::time::Duration;

use duramen_types::{
    FeatureLevel, HybridTime, Offset, StreamConfig, StreamEventKind, StreamId, StreamName, TenantName,
};

use crate::{MAX_JOURNAL_EVENTS, Restore, Stream};

/// Further trims of a stream are merged once the journal has this many, so that a client which trims constantly can't flood it.
const SEPARATE_TRIMS: usize = 8;
/// A journal with this many trims merges at once. It can't hold [`SEPARATE_TRIMS`] for each stream if hundreds are trimmed constantly.
const MANY_TRIMS: usize = MAX_JOURNAL_EVENTS / 2;
/// The longest time between the first and the last trim of one event.
const MERGED_TRIMS_SPAN: Duration = Duration::from_secs(3600);

/// One change to a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    pub time: HybridTime,
    pub stream: StreamId,
    pub tenant: TenantName,
    pub name: StreamName,
    /// The stream's first readable offset and tail after the change, or before a deletion.
    pub first: Offset,
    pub tail: Offset,
    pub change: Change,
}

/// What an event changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Created(StreamConfig),
    Configured(StreamConfig),
    /// One or more trims, of which the first happened at `since`, when the first readable offset was `from`.
    Trimmed {
        since: HybridTime,
        from: Offset,
    },
    Deleted,
    Restored(Box<Restore>),
    RestoreCancelled(Box<Restore>),
}

impl Event {
    /// The time of the event's first entry. Unlike `time`, it is the same in every state that has the event.
    pub const fn began(&self) -> HybridTime {
        match &self.change {
            Change::Trimmed { since, .. } => *since,
            // Reads of the past see the whole rollback from its decision on.
            Change::Restored(job) => match job.spec.extension.decided {
                Some(decided) => decided,
                None => self.time,
            },
            _ => self.time,
        }
    }

    /// The restore that this event has finished.
    pub fn restored(&self) -> Option<&Restore> {
        match &self.change {
            Change::Restored(job) => Some(job),
            _ => None,
        }
    }

    /// The `--keep-new` restore that this event has cancelled.
    pub fn cancelled_keep_new(&self) -> Option<&Restore> {
        match &self.change {
            Change::RestoreCancelled(job) if job.spec.extension.keep_new.is_some() => Some(job),
            _ => None,
        }
    }

    pub const fn kind(&self) -> StreamEventKind {
        match self.change {
            Change::Created(_) => StreamEventKind::Created,
            Change::Configured(_) => StreamEventKind::Configured,
            Change::Trimmed { .. } => StreamEventKind::Trimmed,
            Change::Deleted => StreamEventKind::Deleted,
            Change::Restored(_) => StreamEventKind::Restored,
            Change::RestoreCancelled(_) => StreamEventKind::RestoreCancelled,
        }
    }
}

/// A shard's latest events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Journal {
    pub(crate) opened: Option<HybridTime>,
    pub(crate) evicted: Option<HybridTime>,
    pub(crate) events: VecDeque<Event>,
}

impl Journal {
    /// When the shard began to record events, or `None` if its feature level is too low.
    pub const fn opened(&self) -> Option<HybridTime> {
        self.opened
    }

    /// The time of the latest event that was evicted.
    pub const fn evicted(&self) -> Option<HybridTime> {
        self.evicted
    }

    /// The events, newest first.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().rev()
    }

    /// The restore that has produced this stream.
    pub fn restore_of(&self, stream: StreamId) -> Option<&Restore> {
        self.events().filter(|event| event.stream == stream).find_map(Event::restored)
    }

    /// Whether the creation or restore that has produced this stream may have been evicted.
    pub fn has_evicted_origin(&self, stream: StreamId) -> bool {
        let mut own = self.events().filter(|event| event.stream == stream);
        self.evicted.is_some()
            && !own.any(|event| matches!(event.change, Change::Created(_) | Change::Restored(_)))
    }

    pub fn last_deletion(&self, tenant: &TenantName, name: &StreamName) -> Option<&Event> {
        self.events().find(|event| {
            matches!(event.change, Change::Deleted) && event.name == *name && event.tenant == *tenant
        })
    }

    /// Whether a creation, a change or a finished restore has given this version to the topic.
    pub fn has_version(&self, tenant: &TenantName, name: &StreamName, version: HybridTime) -> bool {
        self.events().any(|event| {
            event.restored().map_or(event.time, |job| job.started) == version
                && event.name == *name
                && event.tenant == *tenant
        })
    }

    /// Whether the topic that had this version was deleted later. That also covers a version which this shard had lost in a cluster
    /// restore, and has then recovered from other partitions without an event.
    pub fn has_deleted_version(&self, tenant: &TenantName, name: &StreamName, version: HybridTime) -> bool {
        let later = self
            .events
            .iter()
            .filter(|event| event.time > version && event.name == *name && event.tenant == *tenant);
        let mut kinds = later
            .map(Event::kind)
            .take_while(|kind| !matches!(kind, StreamEventKind::Created | StreamEventKind::Restored));
        kinds.any(|kind| kind == StreamEventKind::Deleted)
    }

    /// Adds an event, and returns the event that it evicts.
    pub(crate) fn record(
        &mut self,
        level: FeatureLevel,
        time: HybridTime,
        id: StreamId,
        stream: &Stream,
        mut change: Change,
    ) -> Option<Event> {
        self.opened?;
        if let Change::Trimmed { .. } = change
            && let Some(earlier) = self.take_mergeable_trim(level, time, id)
        {
            change = earlier.change;
        }
        let mut evicted = None;
        if self.events.len() >= MAX_JOURNAL_EVENTS {
            evicted = self.events.pop_front();
            self.evicted = evicted.as_ref().map(|event| event.time);
        }
        let tenant = stream.tenant.clone();
        let name = stream.name.clone();
        self.events.push_back(Event {
            time,
            stream: id,
            tenant,
            name,
            first: stream.trimmed,
            tail: stream.next,
            change,
        });
        evicted
    }

    /// Removes the stream's last event, if a trim at `time` continues it.
    fn take_mergeable_trim(&mut self, level: FeatureLevel, time: HybridTime, id: StreamId) -> Option<Event> {
        let own = self.events.iter().enumerate().rev().filter(|(_, event)| event.stream == id);
        let mut trims = own.take_while(|(_, event)| event.kind() == StreamEventKind::Trimmed);
        let (position, _) = trims.next().filter(|(_, last)| time.since(last.began()) <= MERGED_TRIMS_SPAN)?;
        let all_trims = self.events.iter().filter(|event| event.kind() == StreamEventKind::Trimmed);
        let merges = trims.nth(SEPARATE_TRIMS - 2).is_some()
            || (level >= FeatureLevel::TOPIC_RECOVERY && all_trims.count() >= MANY_TRIMS);
        if merges { self.events.remove(position) } else { None }
    }
}
