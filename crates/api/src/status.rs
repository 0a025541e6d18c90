//! A node's status, as the admin endpoints serialise it.

use duramen_types::FeatureLevel;
use serde::Serialize;
use utoipa::ToSchema;

use crate::placement::PlacementStatus;

/// The result of a health check, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    Ok,
    Degraded,
    Unhealthy,
}

/// One health check, with its duration and result.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Check {
    pub name: &'static str,
    pub condition: Condition,
    pub duration_seconds: f64,
    /// What the check found. If the condition is not `ok`, it also says what to do.
    pub detail: String,
}

/// The results of all health checks, and the worst condition among them.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Health {
    pub condition: Condition,
    pub checks: Vec<Check>,
}

/// A summary of a node's state.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Status {
    /// The release, and the commit that it was built from.
    pub version: String,
    pub node: u64,
    pub cluster: String,
    pub branch: String,
    pub data: String,
    pub archive: Option<String>,
    pub uptime_seconds: f64,
    /// The node's hybrid time, in microseconds since 1970.
    pub time: u64,
    pub shards: Vec<ShardStatus>,
    pub disk: DiskStatus,
    /// The nodes of the cluster, as in `/cluster`. Absent on a single node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<MemberStatus>,
}

/// A shard's log positions. Each position is an exclusive end.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ShardStatus {
    pub shard: u16,
    pub term: u64,
    pub leader: bool,
    pub streams: usize,
    pub flushed: u64,
    pub committed: u64,
    pub applied: u64,
    /// The end of the archived entries. It is 0 if there is no archive, or if the node has not opened it yet.
    pub archived: u64,
    /// The first index that is still on the local disk.
    pub local_first: u64,
    /// The effective time of the last applied entry, in microseconds since 1970.
    pub time: u64,
}

/// A summary of the cluster's state, as seen by one node.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ClusterStatus {
    pub cluster: String,
    /// True if every node is up and healthy, every shard has a leader, leadership is balanced, and no replica lags far behind.
    pub healthy: bool,
    /// True if leadership is about to be transferred, so that every node leads a similar number of shards.
    pub spreading: bool,
    /// The provisional windows whose records may be lost. See `/rescued`.
    pub possibly_lost: Vec<WindowStatus>,
    pub nodes: Vec<MemberStatus>,
    pub shards: Vec<GroupStatus>,
}

/// The cluster's status with its problems and warnings, as served by `/cluster`.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ClusterReport {
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// The reasons why the cluster is unhealthy. Empty if it is healthy.
    pub problems: Vec<Finding>,
    /// Findings that need attention but don't make the cluster unhealthy.
    pub warnings: Vec<Finding>,
    pub feature_level: FeatureLevels,
    /// The placement of the shards. It is null if every node has every shard.
    pub placement: Option<PlacementStatus>,
}

impl ClusterReport {
    /// Sets `status.healthy` according to `problems`.
    pub fn new(
        mut status: ClusterStatus,
        problems: Vec<Finding>,
        warnings: Vec<Finding>,
        feature_level: FeatureLevels,
    ) -> Self {
        status.healthy = problems.is_empty();
        Self { status, problems, warnings, feature_level, placement: None }
    }
}

/// The feature levels of a cluster and its nodes.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FeatureLevels {
    /// The level whose formats and operations the cluster uses.
    pub active: u16,
    /// The highest level that every node is known to support.
    pub available: u16,
    pub nodes: Vec<NodeLevels>,
}

impl FeatureLevels {
    pub fn new(active: FeatureLevel, nodes: Vec<NodeLevels>) -> Self {
        let active = active.get();
        let supported = nodes.iter().map(|node| node.supported).min().flatten();
        Self { active, available: active.max(supported.unwrap_or_default()), nodes }
    }
}

/// The feature levels of one node. They are unknown until the node has responded to the reporting node.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NodeLevels {
    pub node: u64,
    /// The highest level of the node's release.
    pub supported: Option<u16>,
    /// The level that a release must support to open the node's data directory.
    pub pinned: Option<u16>,
}

impl NodeLevels {
    /// `levels` has the supported level and the pinned level.
    pub fn new(node: u64, levels: Option<(FeatureLevel, FeatureLevel)>) -> Self {
        let (supported, pinned) = levels.map(|(supported, pinned)| (supported.get(), pinned.get())).unzip();
        Self { node, supported, pinned }
    }
}

/// The result of `duramenctl cluster finalize`.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Finalization {
    /// Only the checks were made.
    pub dry_run: bool,
    /// The level that was active before. It equals `level` if the cluster was finalized already.
    pub previous_level: u16,
    pub level: u16,
    /// The restore point from which the previous release can be started. `None` without an archive, at the limit of restore points,
    /// or if the level didn't change.
    pub restore_point: Option<String>,
    /// The topics, as `tenant/name`, whose `cleanup.policy` includes `compact`, but that keep every record until someone opts in.
    pub uncompacted_topics: Vec<String>,
}

impl Finalization {
    pub const fn new(
        dry_run: bool,
        previous: FeatureLevel,
        level: FeatureLevel,
        restore_point: Option<String>,
    ) -> Self {
        Self {
            dry_run,
            previous_level: previous.get(),
            level: level.get(),
            restore_point,
            uncompacted_topics: Vec::new(),
        }
    }
}

/// A problem or a warning.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Finding {
    /// A stable, machine-readable code, such as `node_unreachable`.
    pub code: &'static str,
    /// The affected node, if the finding concerns a single node.
    pub node: Option<u64>,
    pub message: String,
}

impl Finding {
    pub const fn new(code: &'static str, node: Option<u64>, message: String) -> Self {
        Self { code, node, message }
    }
}

/// The result of `duramenctl node accept-tail-loss`.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct AcceptedTailLoss {
    /// The node that is allowed to vote again.
    pub node: u64,
    /// The nodes that did not respond. Their disks may hold acknowledged records that the cluster now lacks.
    pub ignored_nodes: Vec<u64>,
    /// The remaining nodes that run a release before 0.4.0. They reuse offsets without telling consumers, so restart the consumers.
    pub outdated_nodes: Vec<u64>,
}

impl AcceptedTailLoss {
    pub const fn new(node: u64, ignored_nodes: Vec<u64>) -> Self {
        Self { node, ignored_nodes, outdated_nodes: Vec::new() }
    }
}

/// A node of a cluster.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct MemberStatus {
    pub node: u64,
    /// The node's peer address.
    pub address: String,
    /// The node's `node.zone` setting.
    pub zone: Option<String>,
    /// The node's state: `up`, `away` after 2 to 5 seconds without a response, or `down` after 15 seconds.
    pub state: &'static str,
    /// The time since the node last responded. It is 0 for the reporting node.
    pub silent_seconds: Option<f64>,
    /// Whether the node counts towards a majority. A new node is a learner until it has caught up.
    pub voter: bool,
    pub version: Option<String>,
    /// The number of shards that the node leads.
    pub leads: usize,
    /// The node's replication lag in entries, summed over all shards.
    pub behind: u64,
    /// The free space on the node's disk.
    pub available_bytes: Option<u64>,
    /// The bytes that the reporting node has sent to this node since the reporting node started.
    pub sent_bytes: u64,
    /// The reason why the node is ineligible to lead, and how to fix it.
    pub trouble: Option<String>,
}

/// The replicas of one shard.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct GroupStatus {
    pub shard: u16,
    pub term: u64,
    pub leader: Option<u64>,
    pub replicas: Vec<ReplicaStatus>,
}

#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ReplicaStatus {
    pub node: u64,
    pub voter: bool,
    /// The last reported end of the replica's log.
    pub received: u64,
    /// The last reported end of the replica's fsynced entries.
    pub synced: u64,
    /// The replica's lag in entries.
    pub behind: u64,
    /// The lag in bytes. This and `behind_seconds`, the age of the oldest missing entry, cover only the entries that are still in the
    /// reporting node's log.
    pub behind_bytes: u64,
    pub behind_seconds: f64,
}

/// A provisional window: a term whose leader acknowledged `local` appends before they were committed, and then failed.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct WindowStatus {
    pub shard: u16,
    pub term: u64,
    /// The node that was the leader.
    pub node: u64,
    pub fate: WindowFate,
    /// Provisional acknowledgements from this shard and term were displaced if their time is later than this one. All others remain
    /// valid. The unit is microseconds since 1970.
    pub time: u64,
    /// An upper bound on the displaced bytes. `most_seconds` is an upper bound on the period in which they were written.
    pub most_bytes: u64,
    pub most_seconds: f64,
    /// The records that have been rescued so far, by stream.
    pub streams: Vec<RescuedStream>,
    /// The number of displaced records that were discarded because their stream had been deleted.
    pub records_of_deleted_streams: u64,
}

/// The outcome for a provisional window's displaced records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WindowFate {
    /// Any displaced records exist only on the former leader's disk.
    PossiblyLost,
    /// All displaced records are accounted for.
    Rescued,
    /// Records may be lost, and the cluster has stopped waiting for the former leader.
    GivenUp,
}

/// A stream that received rescued records.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct RescuedStream {
    pub tenant: String,
    pub stream: String,
    pub first_offset: u64,
    pub records: u64,
}

/// The local disk.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct DiskStatus {
    pub segments: usize,
    pub bytes: u64,
    pub available_bytes: u64,
    /// True if appends are rejected because free space is down to the reserve.
    pub full: bool,
}

/// The progress and health of archiving.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ArchiveStatus {
    pub url: String,
    pub branch: String,
    /// True if no archive operation is known to be failing.
    pub reachable: bool,
    /// The operations that are currently failing. The node keeps retrying them.
    pub troubles: Vec<ArchiveTrouble>,
    /// The number of committed entries that are not yet archived, summed over all shards. Until the node has opened the archive, this is
    /// an upper bound that is based on the last known archive position.
    pub lag_entries: u64,
    pub lag_bytes: u64,
    /// The age of the oldest unarchived user entry.
    pub lag_seconds: f64,
    /// The closed timestamp of all shards, in microseconds since 1970. `--latest` restores to this point in time.
    pub closed_through: Option<u64>,
    pub shards: Vec<ArchivedShard>,
}

/// A failing archive operation.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ArchiveTrouble {
    /// The operation, such as `opening`, `store`, `closing`, `shard 2`, `snapshot of shard 2` or `local retention of shard 2`.
    pub part: String,
    pub message: String,
    /// The time of the first failure since the last success, in microseconds since 1970.
    pub since: u64,
}

#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ArchivedShard {
    pub shard: u16,
    /// The end of the archived entries, or `null` if the node has not opened the archive yet.
    pub archived: Option<u64>,
    pub committed: u64,
    pub manifest: Option<u64>,
    pub snapshot: Option<u64>,
}
