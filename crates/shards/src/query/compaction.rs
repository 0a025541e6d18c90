//! Describes the compaction state of streams.

use duramen_api::PartitionCompaction;
use duramen_state::{ShardState, Stream};
use duramen_types::StreamId;
use duramen_types::compaction::Setback;

pub(crate) fn compaction_status(state: &ShardState, id: StreamId, stream: &Stream) -> PartitionCompaction {
    let compaction = state.compaction();
    let topic = state.kafka().topics.of(id, stream);
    let mut status = PartitionCompaction::default();
    status.partition = stream.name.partition_index();
    status.enabled = topic.config.has_compaction();
    status.running = status.enabled && compaction.pending(id).is_some();
    status.end = compaction.layout(id).gaps_end().get();
    let layout = state.layout(id);
    status.reverted_offsets = layout.reverted().count_within(stream.trimmed..stream.next);
    status.reverted_ranges =
        layout.reverted().ranges().iter().map(|gap| [gap.start.get(), gap.end.get()]).collect();
    if let Some(image) = compaction.image(id) {
        status.last_pass = Some(image.mark().finished.as_micros());
        status.kept_records = image.summary.records;
        status.removed_records = image.summary.removed_records;
        status.kept_bytes = state.stream(image.id).map_or(0, |image| image.appended_bytes);
    }
    match compaction.setback(id, topic.version) {
        Some(Setback::Postponed { time, .. }) => status.postponed_until = Some(time.as_micros()),
        Some(Setback::Stalled(error)) => status.error = Some(error.clone()),
        None => {}
    }
    status
}

pub fn count_stalled_compactions(state: &ShardState) -> u64 {
    let setbacks = state
        .kafka()
        .topics
        .stored()
        .iter()
        .filter_map(|(id, topic)| state.compaction().setback(*id, topic.version));
    setbacks.filter(|setback| matches!(setback, Setback::Stalled(_))).count() as u64
}
