//! A node's status, as the admin endpoints serialise it.

use serde::Serialize;
use utoipa::ToSchema;

/// The verdict of a check, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    Ok,
    Degraded,
    Unhealthy,
}

/// One check with how long it took and what it found.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Check {
    pub name: &'static str,
    pub condition: Condition,
    pub duration_seconds: f64,
    /// What was found, and what to do where it is not `ok`.
    pub detail: String,
}

/// The worst condition of all checks, and each of them.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Health {
    pub condition: Condition,
    pub checks: Vec<Check>,
}

/// A node in one page.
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
    /// The node's hybrid time, microseconds since 1970.
    pub time: u64,
    pub shards: Vec<ShardStatus>,
    pub disk: DiskStatus,
    /// The nodes of its cluster, as in `/cluster`; absent for a lone node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<MemberStatus>,
}

/// One shard's watermarks; each is an exclusive end.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ShardStatus {
    pub shard: u16,
    pub term: u64,
    pub leader: bool,
    pub streams: usize,
    pub flushed: u64,
    pub committed: u64,
    pub applied: u64,
    /// The end of what is archived; 0 before the archive was opened after a start, and without one.
    pub archived: u64,
    /// The first index that local segments still hold.
    pub local_first: u64,
    /// The effective time of the last applied entry, microseconds since 1970.
    pub time: u64,
}

/// A cluster in one page, as one of its nodes knows it.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ClusterStatus {
    pub cluster: String,
    /// Every node is up and well, every shard has a leader, these are spread, and nobody lacks much.
    pub healthy: bool,
    /// Shards are about to be handed over, so that each node leads as many.
    pub spreading: bool,
    /// See `/rescued`.
    pub possibly_lost: Vec<WindowStatus>,
    pub nodes: Vec<MemberStatus>,
    pub shards: Vec<GroupStatus>,
}

/// A cluster's status with its explanation; `/cluster` serves it.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ClusterReport {
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// Why the cluster is not healthy; empty if it is.
    pub problems: Vec<Finding>,
    /// What needs attention without making the cluster unhealthy.
    pub warnings: Vec<Finding>,
}

impl ClusterReport {
    /// Sets `status.healthy` according to `problems`.
    pub fn new(mut status: ClusterStatus, problems: Vec<Finding>, warnings: Vec<Finding>) -> Self {
        status.healthy = problems.is_empty();
        Self { status, problems, warnings }
    }
}

/// A problem or a warning.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Finding {
    /// A stable name for programs, such as `node_unreachable`.
    pub code: &'static str,
    /// The node that it is about, if it is about one.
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
    /// The node that votes again.
    pub node: u64,
    /// The nodes that did not respond. Their disks may hold acknowledged records that the cluster now lacks.
    pub ignored_nodes: Vec<u64>,
}

impl AcceptedTailLoss {
    pub const fn new(node: u64, ignored_nodes: Vec<u64>) -> Self {
        Self { node, ignored_nodes }
    }
}

/// A node of a cluster.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct MemberStatus {
    pub node: u64,
    /// Where other nodes reach it.
    pub address: String,
    /// Its `node.zone`.
    pub zone: Option<String>,
    /// `up`; `away` after 2 to 5 seconds without a response; `down` after 15.
    pub state: &'static str,
    /// Since when it was not heard from; 0 for the one that answers.
    pub silent_seconds: Option<f64>,
    /// Whether it counts for a majority; a new one learns the log first.
    pub voter: bool,
    pub version: Option<String>,
    /// How many shards it leads.
    pub leads: usize,
    /// Entries that it lacks, over all shards.
    pub behind: u64,
    /// Free space on its disk.
    pub available_bytes: Option<u64>,
    /// Bytes that the answering node has sent it since its own start.
    pub sent_bytes: u64,
    /// Why it leaves the leading to others, and what to do.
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
    /// The end of its log, when it last said so.
    pub received: u64,
    /// The end of what it has synced, when it last said so.
    pub synced: u64,
    /// Entries that it lacks.
    pub behind: u64,
    /// Their size, and the age of the oldest, as far as the answering node's log has them.
    pub behind_bytes: u64,
    pub behind_seconds: f64,
}

/// A term whose leader answered `local` ahead of the commit, and then failed.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct WindowStatus {
    pub shard: u16,
    pub term: u64,
    /// The one that led.
    pub node: u64,
    pub fate: WindowFate,
    /// Provisional answers of this shard and term with a later time were displaced; all others hold. Microseconds since 1970.
    pub time: u64,
    /// At most so much was displaced, written within so long a time.
    pub most_bytes: u64,
    pub most_seconds: f64,
    /// What was rescued so far.
    pub streams: Vec<RescuedStream>,
    /// Displaced records that were dropped.
    pub records_of_deleted_streams: u64,
}

/// What became of a window's displaced records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WindowFate {
    /// If there are any, the disk of the node that led has them.
    PossiblyLost,
    /// All of them are accounted for.
    Rescued,
    /// Possibly lost, and the node is not waited for.
    GivenUp,
}

/// A stream that took rescued records.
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
    /// Appends are refused because only the reserve is left.
    pub full: bool,
}

/// How far the archive is.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ArchiveStatus {
    pub url: String,
    pub branch: String,
    /// Nothing fails, as far as is known.
    pub reachable: bool,
    /// What fails now, and is tried again.
    pub troubles: Vec<ArchiveTrouble>,
    /// Entries committed and not yet archived, over all shards. Before the archive was opened after a start, that is what the
    /// local log holds beyond the end that was known last: never less than what is not archived.
    pub lag_entries: u64,
    pub lag_bytes: u64,
    /// Age of the oldest user entry among them.
    pub lag_seconds: f64,
    /// Every shard is closed through this hybrid time (microseconds since 1970): `--latest` restores to here.
    pub closed_through: Option<u64>,
    pub shards: Vec<ArchivedShard>,
}

/// A part of archiving that fails.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ArchiveTrouble {
    /// `opening`, `store`, `closing`, `shard 2`, `snapshot of shard 2`, `local retention of shard 2`.
    pub part: String,
    pub message: String,
    /// When it first failed since it last succeeded (microseconds since 1970).
    pub since: u64,
}

#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ArchivedShard {
    pub shard: u16,
    /// The end of what is archived; `null` before the archive was opened after a start.
    pub archived: Option<u64>,
    pub committed: u64,
    pub manifest: Option<u64>,
    pub snapshot: Option<u64>,
}
