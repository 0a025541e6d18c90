//! The present and the past of the streams, which restores are planned from.

use std::sync::Arc;

use duramen_api::{Result, StreamRef};
use duramen_shards::cluster::{States, select_topic};
use duramen_shards::query::stream::{LiveId, TopicOf};
use duramen_state::ShardState;
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::Directory;
use duramen_types::{FeatureLevel, HybridTime};

use super::plan::Source;
use crate::stream_history::StreamHistory;

/// Finds streams as they are now, and as they were at an earlier time.
#[derive(Debug)]
pub(super) struct Sources {
    pub(super) directory: Arc<Directory>,
    pub(super) reads: Arc<Reads>,
    pub(super) history: StreamHistory,
}

impl Sources {
    pub(super) fn new(directory: Arc<Directory>, reads: Arc<Reads>) -> Self {
        let Directory { local, cluster, catalog, .. } = &*directory;
        let history = StreamHistory::new(local.clone(), cluster.clone(), catalog.clone(), reads.clone());
        Self { directory, reads, history }
    }

    /// The state of the stream's topic at a log time, without the transactions that were undecided then.
    pub(super) async fn at_log_time(&self, stream: &StreamRef, time: HybridTime) -> Result<Source> {
        let state = self
            .reads
            .as_of
            .state_at_log_time(self.directory.local.shards.route_stream(stream), select_topic(stream), time)
            .await?;
        self.settled(stream, state, time).await
    }

    /// Turns the state at `time` into a source, by ending its open transactions as a read of that time would.
    pub(super) async fn settled(
        &self,
        stream: &StreamRef,
        mut state: Arc<ShardState>,
        time: HybridTime,
    ) -> Result<Source> {
        if !state.transactions().open.all().is_empty() {
            state = self
                .reads
                .as_of
                .end_transactions(Arc::new(state.excerpt(&select_topic(stream))), time)
                .await?;
        }
        Ok(Source { time, state })
    }

    /// The known number of partitions of a topic, or 0 if it doesn't exist.
    pub(super) async fn partition_count(&self, stream: &StreamRef) -> Result<u32> {
        Ok(self.states().query(stream, TopicOf).await?.map_or(0, |topic| topic.config.partitions))
    }

    pub(super) async fn exists(&self, stream: &StreamRef) -> Result<bool> {
        Ok(self.states().query(stream, LiveId).await?.is_some())
    }

    /// Fails unless every shard has the feature level for extended jobs. The shards are raised one by one.
    pub(super) async fn require_topic_recovery(&self) -> Result<()> {
        for shard in self.directory.local.shards.route_data_shards() {
            self.directory.cluster.require_level_of(&shard, FeatureLevel::TOPIC_RECOVERY).await?;
        }
        Ok(())
    }

    pub(super) fn states(&self) -> States<'_> {
        self.directory.cluster.states()
    }
}
