//! The versions of a stream that a plan compares, and the records that a restore takes from them. There is no I/O here.

use std::sync::Arc;

use duramen_api::{Code, Error, RestoreRequest, Result};
use duramen_replication::time::rfc3339;
use duramen_shards::errors::missing_at;
use duramen_state::{Event, Layout, ShardState, Stream};
use duramen_types::transaction::Aborted;
use duramen_types::{Gaps, HybridTime, Offset, StreamId};

use super::pieces::PieceFinder;
use super::plan::Source;

/// One stream at the restored time, just before its deletion, and now.
pub(super) struct Versions<'a> {
    pub(super) request: &'a RestoreRequest,
    pub(super) as_of: HybridTime,
    /// The source's shard at `as_of`. It is `None` in the untrim of a partition that was added after that time.
    pub(super) source: Option<&'a ShardState>,
    /// The source's shard just before the stream's deletion, which supplies the tail, the cursors and the transactions. Its trims are
    /// ignored, because retention may have made them while the deletion was delayed.
    pub(super) last: Option<&'a Source>,
    /// The target's shard.
    pub(super) now: &'a ShardState,
    pub(super) past_id: StreamId,
    pub(super) past: &'a Stream,
    /// The stream that has the target's name.
    pub(super) live: Option<(StreamId, &'a Stream)>,
}

impl<'a> Versions<'a> {
    pub(super) fn find(
        request: &'a RestoreRequest,
        as_of: HybridTime,
        source: Option<&'a ShardState>,
        last: Option<&'a Source>,
        now: &'a ShardState,
    ) -> Result<Self> {
        let target = request.target();
        let past = source.unwrap_or(now).find(&request.stream.tenant, &request.stream.name);
        let (past_id, past) = past.ok_or_else(|| missing_at(&request.stream, as_of))?;
        Ok(Self {
            request,
            as_of,
            source,
            last,
            now,
            past_id,
            past,
            live: now.find(&target.tenant, &target.name),
        })
    }

    pub(super) fn past_state(&self) -> &'a ShardState {
        self.source.unwrap_or(self.now)
    }

    pub(super) fn last_state(&self) -> &'a ShardState {
        self.last.map_or(self.past_state(), |last| &last.state)
    }

    pub(super) fn last_stream(&self) -> &'a Stream {
        self.last_state().stream(self.past_id).expect("the last state has the same stream")
    }

    /// The first offset that was readable at the restored time.
    pub(super) fn first_readable(&self) -> Offset {
        if self.source.is_some() { self.past.trimmed } else { Offset::ZERO }
    }

    /// The time of a job that restores these records, which must cover them and their visibility. If that allows, it is the topic's
    /// time, which a repeated restore needs.
    pub(super) fn time_of_job(&self, records: &Records<'_>) -> HybridTime {
        let had_undecided = self.past_state().transactions().first_undecided.contains_key(&records.id);
        match self.last {
            Some(last) if records.latest.next > self.past.next || had_undecided => last.time,
            _ => self.as_of,
        }
    }
}

/// The records that a restored stream gets.
pub(super) struct Records<'a> {
    /// The version of the stream whose tail and settings the restored stream gets.
    pub(super) id: StreamId,
    pub(super) latest: &'a Stream,
    pub(super) first: Offset,
    /// The layout whose image, if any, has the first records.
    pub(super) layout: Layout,
    pub(super) finder: PieceFinder,
    pub(super) reverted: Gaps,
    pub(super) aborted: Option<Arc<Aborted>>,
    pub(super) first_undecided: Option<Offset>,
    /// The restore brings back records that compaction has removed, and will not remove again.
    pub(super) undoes_compaction: bool,
    /// The restore replaces the live stream's image with the original records.
    pub(super) expands_image: bool,
}

impl<'a> Records<'a> {
    /// The records of the restored time, or up to the deletion. They are those of an undelete, a copy, a rollback and a revert.
    pub(super) fn of_source(versions: &Versions<'a>, events: &[Event]) -> Self {
        let id = versions.past_id;
        let latest = versions.last_stream();
        let mut finder = PieceFinder::new(events);
        if let Some(last) = versions.last {
            finder.add_state(&last.state, id);
        }
        finder.add_state(versions.past_state(), id);
        let transactions = versions.last_state().transactions();
        // Even a copy without records needs the ranges, for a later untrim.
        let (aborted, first_undecided) = if latest.next > Offset::ZERO {
            (transactions.aborted.get(&id).cloned(), transactions.first_undecided.get(&id).copied())
        } else {
            (None, None)
        };
        Self {
            id,
            latest,
            first: versions.request.from_offset.unwrap_or(versions.first_readable()),
            layout: versions
                .source
                .map_or_else(|| Layout::stored(id, None), |source| source.compaction().layout(id)),
            finder,
            reverted: versions.past_state().layout(id).reverted().clone(),
            aborted,
            first_undecided,
            undoes_compaction: false,
            expands_image: false,
        }
    }

    /// Fails if the request asks for a first offset that was not readable at the restored time.
    pub(super) fn check_first(&self, versions: &Versions<'_>) -> Result<()> {
        let Versions { request, as_of, .. } = versions;
        let readable = versions.first_readable();
        if request.from_offset.is_none() || (readable..=self.latest.next).contains(&self.first) {
            return Ok(());
        }
        let message = format!(
            "stream {}: offset {} was not readable at {}",
            request.stream,
            self.first,
            rfc3339(*as_of)
        );
        Err(Error::new(Code::OutOfRange, message).with_first_readable(readable).with_tail(self.latest.next))
    }

    /// The estimated size of the batches.
    pub(super) fn estimate_bytes(&self, versions: &Versions<'_>) -> u64 {
        if self.first >= self.latest.next {
            return 0;
        }
        let past_bytes = versions.past.appended_bytes;
        let mut bytes = self.latest.appended_bytes;
        if !self.finder.ancestors.is_empty() {
            bytes = bytes.saturating_add(past_bytes);
        }
        if self.id == versions.past_id
            && let Some(compacted) = versions.source.and_then(|source| source.compacted_bytes(self.id))
        {
            bytes = bytes.saturating_sub(past_bytes.saturating_sub(compacted));
        }
        bytes
    }
}
