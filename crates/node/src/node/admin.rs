//! The operations for operators: status, cluster changes and work on the archive.

use duramen_api::Result;
use duramen_api::status::{
    AcceptedTailLoss, ArchiveStatus, ClusterReport, ClusterStatus, Health, Status, WindowStatus,
};
use serde_json::Value;

use super::Node;
use crate::cluster::Position;

impl Node {
    /// Removes a node that doesn't come back from the cluster; its number is never used again.
    ///
    /// Once the removal may have begun, a failure is [`Code::UnknownOutcome`](duramen_api::Code::UnknownOutcome): the cluster may still complete it.
    pub async fn remove_node(&self, number: u64) -> Result<ClusterStatus> {
        self.0.cluster.remove_node(number).await
    }

    /// Every window that its leader did not close, unless it turned out that nothing was displaced.
    pub async fn rescued(&self) -> Result<Vec<WindowStatus>> {
        self.0.cluster.rescued().await
    }

    /// Stops waiting for a node whose disk is gone. If it comes back all the same, it still rescues what it has.
    pub async fn give_up_on(&self, node: u64) -> Result<Vec<WindowStatus>> {
        self.0.cluster.give_up_on(node).await
    }

    /// How far the replicas here are.
    pub fn positions(&self) -> Vec<Position> {
        self.0.cluster.positions()
    }

    /// This node's view of the cluster. A single node reports a cluster of one.
    pub fn cluster(&self) -> ClusterStatus {
        self.0.cluster.status()
    }

    /// [`Node::cluster`], with the reasons why the cluster is not healthy.
    pub fn cluster_report(&self) -> ClusterReport {
        self.0.cluster.report()
    }

    /// Writes a snapshot of every shard at its archived end now; gives the shards and indexes.
    pub async fn snapshot(&self) -> Result<Value> {
        self.0.cluster.snapshot().await
    }

    /// Lets a node with a cut WAL tail vote again without the nodes that don't respond. This may lose the last acknowledged writes.
    pub async fn accept_tail_loss(&self) -> Result<AcceptedTailLoss> {
        self.0.cluster.accept_tail_loss().await
    }

    /// Takes snapshots on another schedule from now on; nothing without an archive.
    pub fn reschedule_snapshots(&self, schedule: &str) {
        if let Some(archive) = &self.0.local.archive {
            archive.reschedule_snapshots(schedule);
        }
    }

    /// Archives everything committed until now and closes every shard through it, so that `--latest` restores to here;
    /// gives the archive's status afterwards.
    pub async fn archive_flush(&self) -> Result<ArchiveStatus> {
        self.0.cluster.flush_everywhere().await?;
        Ok(self.0.local.archive()?.status())
    }

    /// How far the archive is, and whether its store answers.
    pub async fn archive_status(&self) -> Result<ArchiveStatus> {
        let archive = self.0.local.archive()?;
        archive.probe().await;
        Ok(archive.status())
    }

    /// Proves what the store can do; the report has a line for each probe.
    pub async fn archive_check(&self) -> Result<Value> {
        self.0.local.archive()?.check().await
    }

    /// Checks the parts that the node depends on; each with how long it took.
    pub async fn health(&self) -> Health {
        self.0.monitor.health().await
    }

    /// The node in one page.
    pub async fn status(&self) -> Status {
        self.0.monitor.status().await
    }
}
