//! Checks whether a consumer's position is still valid after a stream restore, which may have reused offsets for other records.

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_state::{Change, ShardState};
use duramen_types::{Offset, StreamId};

/// Fails if a consumer that has reached `position` in the stream `previous` would skip records of the stream `current` by continuing there.
pub(crate) fn check(
    state: &ShardState,
    name: &StreamRef,
    previous: StreamId,
    current: StreamId,
    position: Offset,
) -> Result<()> {
    if previous == current || is_valid(state, previous, current, position) {
        return Ok(());
    }
    let message = format!(
        "stream {name} was replaced by a restore, so offsets may have been reused; read again from a cursor"
    );
    Err(Error::new(Code::UnknownStream, message))
}

/// Follows the restores that led to `current` backwards. Each of them must have kept the records before `position`.
fn is_valid(state: &ShardState, previous: StreamId, current: StreamId, position: Offset) -> bool {
    let mut ancestor = current;
    for event in state.journal().events() {
        let spec = match &event.change {
            Change::Restored(job) if event.stream == ancestor => &job.spec,
            _ => continue,
        };
        if position > spec.end || spec.source_name != spec.name {
            return false;
        }
        ancestor = spec.live.filter(|_| spec.continues_live).unwrap_or(spec.source);
        if previous == ancestor || previous == spec.source {
            return true;
        }
    }
    // Either no restore was involved, or the journal has evicted it.
    ancestor == current && state.restores().successor(previous).is_none()
}
