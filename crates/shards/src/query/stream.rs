//! The queries about a stream that several modules ask.

use std::collections::BTreeMap;

use duramen_api::StreamRef;
use duramen_state::{Layout, Restore, ShardState};
use duramen_types::kafka::Topic;
use duramen_types::{CursorName, HybridTime, Offset, StreamId};

use super::StreamQuery;

/// The id of the stream that has the name.
#[derive(Debug)]
pub struct LiveId;

impl StreamQuery for LiveId {
    type Response = Option<StreamId>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        state.stream_id(&stream.tenant, &stream.name)
    }
}

#[derive(Debug, Clone, Copy)]
pub struct StreamBounds {
    pub first: Offset,
    pub tail: Offset,
    pub last_append: HybridTime,
}

/// The stream's readable offsets.
#[derive(Debug)]
pub struct BoundsOf;

impl StreamQuery for BoundsOf {
    type Response = Option<StreamBounds>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let (_, found) = state.find(&stream.tenant, &stream.name)?;
        Some(StreamBounds { first: found.trimmed, tail: found.next, last_append: found.last_append })
    }
}

/// The layout of the stream's committed records, without its image.
#[derive(Debug)]
pub struct OriginalsOf;

impl StreamQuery for OriginalsOf {
    type Response = Layout;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        LiveId.evaluate(state, stream).map(|id| state.layout(id).without_image()).unwrap_or_default()
    }
}

/// The offsets of the stream's cursors. A missing stream has none.
#[derive(Debug)]
pub struct CursorOffsets;

impl StreamQuery for CursorOffsets {
    type Response = BTreeMap<CursorName, Offset>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let cursors =
            state.find(&stream.tenant, &stream.name).into_iter().flat_map(|(_, found)| &found.cursors);
        cursors.map(|(name, cursor)| (name.clone(), cursor.offset)).collect()
    }
}

/// The topic that the stream belongs to. An ordinary stream is a topic with one partition.
#[derive(Debug)]
pub struct TopicOf;

impl StreamQuery for TopicOf {
    type Response = Option<Topic>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let (id, found) = state.find(&stream.tenant, &stream.name)?;
        Some(state.kafka().topics.of(id, found).into_owned())
    }
}

/// The stored description of the stream with this id. An ordinary stream has none.
#[derive(Debug)]
pub struct StoredTopic(pub StreamId);

impl StreamQuery for StoredTopic {
    type Response = Option<Topic>;

    fn evaluate(&self, state: &ShardState, _: &StreamRef) -> Self::Response {
        state.kafka().topics.get(self.0).cloned()
    }
}

/// When the restore of the name began, if one is running.
#[derive(Debug)]
pub struct RestoreStart;

impl StreamQuery for RestoreStart {
    type Response = Option<HybridTime>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let id = state.restores().of_name(&stream.tenant, &stream.name)?;
        Some(state.restores().jobs().get(&id)?.started)
    }
}

#[derive(Debug, Clone)]
pub struct RunningJob {
    /// The id of the job, and of its hidden stream.
    pub id: StreamId,
    pub job: Restore,
    /// The tail of the hidden stream.
    pub tail: Offset,
}

/// The job that is restoring the name.
#[derive(Debug)]
pub struct RunningRestore;

impl StreamQuery for RunningRestore {
    type Response = Option<RunningJob>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let id = state.restores().of_name(&stream.tenant, &stream.name)?;
        let job = state.restores().jobs().get(&id)?.clone();
        Some(RunningJob { id, job, tail: state.stream(id)?.next })
    }
}
