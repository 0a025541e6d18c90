//! Turns the plan of a rollback into that of a revert, which reuses no offset (ADR 52). There is no I/O here.

use duramen_api::{Code, Error, RestoreRequest, Result, StreamRef};
use duramen_replication::time::rfc3339;
use duramen_types::{Piece, RestoreSpec, Revert, StreamId};

use super::lineage;
use super::plan::Plan;

pub(super) fn check_request(request: &RestoreRequest) -> Result<()> {
    if request.from_offset.is_some() || request.rate.is_some_and(|rate| rate > 0) {
        let message =
            "the mode `revert` copies nothing, so it can't be combined with `from_offset` or `rate`";
        return Err(Error::new(Code::InvalidArgument, message));
    }
    Ok(())
}

/// The restored stream keeps the live stream's settings, cursors and trim point.
pub(super) fn convert(plan: &mut Plan, revert: Revert) -> Result<()> {
    let Plan {
        spec,
        live,
        events,
        cursors,
        keeps_later_trim,
        live_layout,
        expanded_bytes,
        past_size_limit,
        ..
    } = plan;
    let Some((id, live)) = spec.live.zip(live.as_ref()) else {
        return Err(rejected(spec, "is deleted; undelete it, or roll it back with `replace` (--replace)"));
    };
    // A partition that was added later has no source, and becomes one gap.
    if spec.source != StreamId::ZERO && !lineage::may_revert(events, id, spec.source, spec.as_of) {
        return Err(rejected(
            spec,
            "was deleted, replaced, or reverted to an earlier time since then; stop its consumers, and use `replace` (--replace)",
        ));
    }
    spec.extension.revert = Some(revert);
    spec.continues_live = true;
    spec.config = live.config.clone();
    if !revert.undoes_trims {
        // It stays before the gap even if that is trimmed, so that an untrim can't bring the reverted records back.
        spec.first = spec.first.max(live.trimmed.min(spec.end));
        *keeps_later_trim = spec.base < spec.first;
        spec.base = spec.first;
    }
    // The source met its own size limit, but may exceed one that was chosen for the compacted records.
    let is_tighter = |limit| past_size_limit.is_none_or(|past| limit < past);
    if live_layout.gaps_end() > spec.extension.gaps_end.max(spec.first)
        && live.config.retention.bytes.is_some_and(is_tighter)
    {
        *expanded_bytes = Some(spec.bytes);
    }
    let moved = |offset| if offset < spec.end { offset } else { live.next.next() };
    *cursors = live.cursors.iter().map(|(name, cursor)| (name.clone(), moved(cursor.offset))).collect();
    Ok(())
}

pub(super) fn too_many_pieces(spec: &RestoreSpec) -> Error {
    let limit = Piece::MAX_PER_STREAM;
    rejected(
        spec,
        &format!("would have more than {limit} pieces from restores; trim it, or use `replace` (--replace)"),
    )
}

fn rejected(spec: &RestoreSpec, reason: &str) -> Error {
    let stream = StreamRef { tenant: spec.tenant.clone(), name: spec.name.clone() };
    Error::new(
        Code::InvalidArgument,
        format!("stream {stream} can't be reverted to {}, because it {reason}", rfc3339(spec.as_of)),
    )
}
