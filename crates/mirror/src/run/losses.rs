//! Counts and reports the records that Kafka has removed from a partition before they were copied.
//!
//! A loss is stored before its gap is appended, so that a crash can't hide it. Repeating it counts no offset twice.

use std::ops::Range;

use duramen_types::Offset;
use duramen_types::mirror::{ChangeKind, MirrorStatus, StatusStep};

use super::Session;
use super::positions::Position;
use crate::Result;
use crate::config::is_purged_by_streams;
use crate::kafka::Partition;
use crate::kafka::offsets::Offsets;
use crate::stored::pending_change;

pub(super) async fn report(
    session: &Session<'_>,
    partition: &Partition,
    position: &Position,
    offsets: Range<Offset>,
    kind: ChangeKind,
    detail: &str,
) -> Result {
    // Kafka Streams purges a record only when it has processed it.
    let topic = partition.topic.as_str();
    if is_purged_by_streams(topic) && session.config.accepts_changes_of(topic) {
        return Ok(());
    }
    session.positions.needs_refresh.set(true);
    session
        .mirror
        .note(StatusStep::Lose { stream: partition.stream(), id: position.stream, offsets })
        .await?;
    session.mirror.note(StatusStep::Raise(partition.topic.clone(), kind, pending_change(detail))).await
}

/// Reports any uncopied offsets before Kafka's start offset.
pub(super) async fn check_start(
    session: &Session<'_>,
    partition: &Partition,
    position: &Position,
    start: Offset,
) -> Result {
    let first = position.first_uncopied();
    let Some(last) = start.previous().filter(|last| *last >= first) else { return Ok(()) };
    let detail = format!(
        "Kafka has removed records before they were copied, most recently offsets {first} to {last} of partition {}",
        partition.index
    );
    report(session, partition, position, first..start, ChangeKind::Loss, &detail).await
}

/// No fetch tells a stalled partition that retention has overtaken it.
pub(super) async fn check_stalled(session: &Session<'_>, status: &MirrorStatus, starts: &Offsets) -> Result {
    for (partition, position) in session.positions.stalled() {
        let counted = status.losses.get(&partition.stream()).filter(|loss| loss.stream == position.stream);
        if let Some(&start) = starts.get(&partition)
            && counted.is_none_or(|loss| loss.end < start)
        {
            check_start(session, &partition, &position, start).await?;
        }
    }
    Ok(())
}
