//! The history that this node continues: a period in which no committed entry was lost (ADR 37).
//!
//! A restore or a repair begins a history while the node is stopped, and an accepted tail loss begins one while it runs. Each data shard
//! then begins a leader epoch before its next user entry, from which consumers learn that offsets may be reused.

use std::sync::Arc;

use duramen_replication::shard::Shard;
use duramen_types::kafka::HistoryId;
use duramen_types::{ClusterId, HybridTime};
use duramen_wal::datadir::NodeDescription;
use tokio::sync::watch;

#[derive(Debug)]
pub struct CurrentHistory {
    cluster: ClusterId,
    /// The `cut` in `node.json`. It never decreases.
    start: watch::Sender<Option<HybridTime>>,
    data_shards: Vec<Arc<Shard>>,
}

impl CurrentHistory {
    pub fn new(description: &NodeDescription, data_shards: &[Arc<Shard>]) -> Self {
        let history = Self {
            cluster: description.cluster,
            start: watch::Sender::new(description.cut),
            data_shards: data_shards.to_vec(),
        };
        data_shards.iter().for_each(|shard| shard.view.set_history(history.id()));
        history
    }

    pub fn id(&self) -> HistoryId {
        HistoryId { cluster: self.cluster, start: self.start().unwrap_or_default() }
    }

    /// `None` if the cluster has never lost entries.
    pub fn start(&self) -> Option<HybridTime> {
        *self.start.borrow()
    }

    /// Waits until a history has begun that is later than `known`, and returns its start.
    pub async fn later_than(&self, known: Option<HybridTime>) -> Option<HybridTime> {
        *self.start.subscribe().wait_for(|start| *start > known).await.expect("this is the sender")
    }

    /// Switches to a later history, which must be in `node.json` already.
    pub(crate) fn advance(&self, start: HybridTime) {
        // The shards come first, so that a reader never pairs the new history with an old leader epoch.
        for shard in &self.data_shards {
            shard.view.set_history(HistoryId { cluster: self.cluster, start });
        }
        self.start.send_modify(|current| *current = Some(start).max(*current));
    }
}
