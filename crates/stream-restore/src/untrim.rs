//! Finds the records of an untrim: those of the live stream, and the earlier ones that were trimmed or compacted. There is no I/O here.

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_replication::time::rfc3339;
use duramen_state::Event;
use duramen_types::kafka::TopicRestore;
use duramen_types::{HybridTime, Offset, StreamId};

use super::lineage;
use super::records::{Records, Versions};
use super::request::invalid;

/// Extends the records of the restored time by those of the live stream.
pub(super) fn records<'a>(
    versions: &Versions<'a>,
    topic: &TopicRestore,
    events: &[Event],
) -> Result<Records<'a>> {
    let &Versions { as_of, source, now, past_id, .. } = versions;
    let target = versions.request.target();
    let readable = versions.first_readable();
    let (id, live) = versions.live.ok_or_else(|| cannot_untrim(&target, as_of))?;
    let Records { first, mut layout, mut finder, .. } = Records::of_source(versions, events);
    let first = first.min(live.trimmed);
    finder.add_state(now, id);
    finder.ancestors = lineage::ancestors(events, id, source.map(|_| past_id), first)
        .ok_or_else(|| has_other_lineage(&target, events, id, as_of))?;

    let current = now.compaction().layout(id);
    let has_later_pass =
        current.gaps_end() > layout.gaps_end().max(first) || (id == past_id && current != layout);
    let undoes_compaction = has_later_pass && !topic.topic.config.has_compaction();
    if undoes_compaction && first < readable {
        return Err(cannot_undo_compaction(&target, as_of, readable));
    }
    // After a rollback into it, the past image lacks the records that the discarded ones had overwritten.
    let is_past_usable =
        layout.gaps_end() <= first || lineage::has_same_records(events, id, past_id, layout.gaps_end());
    let mut expands_image = has_later_pass;
    if first == live.trimmed && !undoes_compaction {
        // The other partitions of a topic may have something to untrim.
        if topic.jobs == 1 {
            return invalid(format!(
                "stream {target} is readable from offset {first}, so there is nothing to untrim as of {}{}",
                rfc3339(as_of),
                compaction_advice(Some(topic))
            ));
        }
        if first < readable || !is_past_usable {
            finder.ancestors.clear();
            layout = current;
            expands_image = false;
        }
    } else if !is_past_usable {
        return Err(cannot_untrim(&target, as_of));
    }
    Ok(Records {
        id,
        latest: live,
        first,
        layout,
        finder,
        reverted: now.layout(id).reverted().clone(),
        // The swap takes the aborted ranges from the live stream.
        aborted: None,
        first_undecided: None,
        undoes_compaction,
        expands_image,
    })
}

/// The end of the message for an untrim without an effect.
pub(super) fn compaction_advice(restore: Option<&TopicRestore>) -> &'static str {
    match restore.is_some_and(|restore| restore.topic.config.has_compaction()) {
        true => "; to undo compaction, first switch it off with `duramenctl stream set --no-compact`",
        false => "",
    }
}

fn cannot_untrim(stream: &StreamRef, time: HybridTime) -> Error {
    let message = format!(
        "stream {stream} was deleted after {}, or rolled back past that time, so it can't be untrimmed; restore it under another name",
        rfc3339(time)
    );
    Error::new(Code::InvalidArgument, message)
}

/// A revert keeps later trims, so an untrim with the revert's time can still undo them.
fn has_other_lineage(stream: &StreamRef, events: &[Event], live: StreamId, time: HybridTime) -> Error {
    let Some(reverted) = lineage::reverted_past(events, live, time) else {
        return cannot_untrim(stream, time);
    };
    let message = format!(
        "stream {stream} was reverted past {}, so it can't be untrimmed as of that time; to undo all trims since the reverted time, use \
         --as-of {}",
        rfc3339(time),
        rfc3339(reverted)
    );
    Error::new(Code::InvalidArgument, message)
}

fn cannot_undo_compaction(stream: &StreamRef, time: HybridTime, readable: Offset) -> Error {
    let message = format!(
        "stream {stream} was trimmed to offset {readable} at {}, so that time lacks records that are needed to undo its compaction; use a time before the trim or after its untrim, or restore a copy under another name",
        rfc3339(time)
    );
    Error::new(Code::InvalidArgument, message)
}
