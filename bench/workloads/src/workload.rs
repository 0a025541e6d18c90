//! The list of workloads, and the options that they share.

mod archive;
mod cluster;
mod compaction;
mod floor;
mod kafka;
mod load;
mod local;
mod noisy;
mod replication;
mod resources;
mod search;
mod secure;
mod soak;
mod table;
mod topic_recovery;

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;

use crate::archive::Archive;
use crate::ceiling::Ceilings;
use crate::content::Content;
use crate::node::{ManagedNode, NodeFactory, Target};
use crate::report::Measurement;

/// The rate of the steady workloads: 10 MiB/s of 8 KiB records.
pub const STEADY_RATE: f64 = 1280.0;
pub const STEADY_BYTES: usize = 8 << 10;
/// The rate of the tail workload in records per second.
pub const TAIL_RATE: f64 = 10_000.0;

/// A workload. Workloads that start, stop or fill a managed node can't run against an external node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// The ceiling of append-1: a minimal TCP server that only fsyncs each record
    Floor,
    /// 1 producer with one record in flight
    #[value(name = "append-1")]
    Append1,
    /// 10 producers, each with one record in flight
    #[value(name = "append-10")]
    Append10,
    /// 100 producers, each with one record in flight
    #[value(name = "append-100")]
    Append100,
    /// Pipelined batches
    Batches,
    /// 8 KiB records at a fixed rate of 10 MiB/s
    Steady,
    /// Latency at increasing rates, up to the node's maximum; see --svg
    Sweep,
    /// End-to-end latency from append to a tailing reader, at 10,000 records/s
    Tail,
    /// One reader of a 1 GiB stream in the page cache, with 100 records per batch
    CatchUp,
    /// Like catch-up, with one record per batch
    CatchUpSingle,
    /// Overhead of TLS and tokens for single appends (sessions and unary calls) and batches, alternating between two nodes
    TlsAndTokens,
    /// One tenant at 1,000 records/s: alone, with a rate-limited tenant's batches or single records, and with an unlimited tenant
    NoisyTenant,
    /// Startup time with an empty data directory, and with --local-bytes of data
    Restart,
    /// Memory and CPU time of an idle node
    Idle,
    /// Memory with 100,000 streams
    Streams,
    /// Memory with 10,000 idle connections
    Connections,
    /// Batches with an archive, for --sustained-seconds: 150 MiB/s of text, then 100 MiB/s of random records
    Sustained,
    /// 10 MiB/s of 8 KiB records with an archive
    SteadyArchive,
    /// One reader of a stream that is only in the archive
    Cold,
    /// Kafka consumers of a topic of --archive-bytes (at most 1 GiB) that is only in the archive, with 1 to 1,000 partitions
    KafkaCatchUp,
    /// A live Kafka consumer's latency beside 200 that read the archive, also with a hanging store, and the memory with 1,000 of them
    KafkaCrowd,
    /// Export, drill, rebuild, table build and undelete of such a topic, with 1 and 96 partitions; needs the other binaries beside this one
    TopicRecovery,
    /// Searches of such a topic, locally and in the archive, as a share of a Kafka consumer's speed
    Search,
    /// Undelete of a stream of --archive-bytes (at most 2 GiB) that is only in the archive, compared with a cold read of it
    Undelete,
    /// Time to branch an archive of --archive-bytes and start a node on the branch, three times
    Branch,
    /// Time to rebuild a node from an archive of --archive-bytes, and to branch that archive
    Hydrate,
    /// Time to rebuild a node from --archive-bytes, before and after trimming 90% of each stream
    HydrateTrimmed,
    /// Upload throughput for a backlog of --archive-bytes, without other load
    Archiver,
    /// Mixed load with an archive and tailing and lagging consumers, for --soak-seconds; fails if memory, lag or disk usage keeps growing
    Soak,
    /// Build rate, memory, lag and lookups of a table with --table-keys ascending keys; needs duramenctl beside this binary
    Table,
    /// Like table, with keys in random order
    TableRandom,
    /// Time and memory of a compaction pass over --table-keys keys, and the latency of appends meanwhile
    Compaction,
    /// Append pauses of one producer on three nodes, while the leader is killed and restarted --kills times
    Failover,
    /// Like failover, for the first append after the leader of an idle shard is killed
    QuietFailover,
    /// Pipelined batches on three nodes, with the CPU time per MiB of all nodes
    ClusterBatches,
    /// Pipelined batches of one producer on three nodes, with and without 2 ms added to each round trip between the nodes
    NetworkDelay,
    /// Memory and CPU time of three idle nodes
    IdleCluster,
    /// Time for a wiped node to rejoin a three-node cluster with --local-bytes of history
    Rejoin,
    /// Three nodes with a stopped follower, compared with three healthy nodes: 10 MiB/s of 8 KiB records for --sustained-seconds
    StoppedFollower,
    /// Ten rolling restarts of three nodes, at 1,000 records/s over 8 streams
    RollingRestart,
    /// The same load while three nodes are upgraded from --old-program, rolled back, upgraded again and finalized; not part of `all`
    RollingUpgrade,
}

/// The workloads that run if none is named. All of them can run against an external node.
const DEFAULT_WORKLOADS: [Workload; 8] = [
    Workload::Append1,
    Workload::Append10,
    Workload::Append100,
    Workload::Batches,
    Workload::Steady,
    Workload::Tail,
    Workload::CatchUp,
    Workload::CatchUpSingle,
];

/// Lists all workloads with their descriptions, one per line.
pub fn list() -> String {
    let line = |workload: &Workload| {
        let value = workload.to_possible_value()?;
        let help = value.get_help().map(ToString::to_string).unwrap_or_default();
        Some(format!("{:16} {help}", value.get_name()))
    };
    Workload::value_variants().iter().filter_map(line).collect::<Vec<_>>().join("\n")
}

/// Resolves workload names. `all` selects every workload that needs no other binary, and an empty list selects the defaults.
pub fn named(names: &[String]) -> Result<Vec<Workload>> {
    if names.is_empty() {
        return Ok(DEFAULT_WORKLOADS.to_vec());
    }
    if names.iter().any(|name| name == "all") {
        let all = Workload::value_variants().iter().copied();
        return Ok(all
            .filter(|workload| {
                !matches!(
                    workload,
                    Workload::RollingUpgrade
                        | Workload::Table
                        | Workload::TableRandom
                        | Workload::TopicRecovery
                )
            })
            .collect());
    }
    let find = |name: &String| {
        Workload::from_str(name, false)
            .map_err(|_| anyhow::anyhow!("unknown workload {name:?}; the workloads are:\n{}", list()))
    };
    names.iter().map(find).collect()
}

/// The options and measured ceilings that all workloads share.
#[derive(Debug)]
pub struct Bench {
    /// The external node to measure. If `None`, workloads start managed nodes.
    pub target: Option<Target>,
    pub factory: NodeFactory,
    pub ceilings: Ceilings,
    /// Whether nodes get an archive even in workloads that don't need one.
    pub archive: bool,
    pub seconds: Duration,
    pub sustained: Duration,
    pub soak: Duration,
    /// Maximum number of connections that the producers of single records share.
    pub connections: usize,
    pub record_bytes: usize,
    pub content: Content,
    /// Number of producers in the batch workloads.
    pub producers: usize,
    pub batch_records: usize,
    pub in_flight: usize,
    pub local_bytes: u64,
    pub archive_bytes: u64,
    pub store_latency: Option<Duration>,
    /// How many times the failover workload kills the leader.
    pub kills: usize,
    pub table_keys: u64,
    /// The binary of the previous release.
    pub old_program: Option<std::path::PathBuf>,
}

/// The node that one workload measures. A managed node is stopped on drop.
enum NodeUnderTest {
    External(Target),
    Managed {
        node: Box<ManagedNode>,
        /// Kept alive for as long as the node runs.
        _archive: Option<Archive>,
    },
}

impl NodeUnderTest {
    fn target(&self) -> Result<Target> {
        match self {
            Self::External(target) => Ok(target.clone()),
            Self::Managed { node, .. } => node.target(),
        }
    }
}

impl Workload {
    /// Whether the workload needs an object store.
    pub const fn has_archive(self) -> bool {
        matches!(
            self,
            Self::Sustained
                | Self::SteadyArchive
                | Self::Cold
                | Self::KafkaCatchUp
                | Self::KafkaCrowd
                | Self::Search
                | Self::TopicRecovery
                | Self::Undelete
                | Self::Branch
                | Self::Hydrate
                | Self::HydrateTrimmed
                | Self::Archiver
                | Self::Soak
        )
    }

    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Whether the workload can run against an external node.
    pub fn runs_anywhere(self) -> bool {
        DEFAULT_WORKLOADS.contains(&self) || self == Self::Sweep
    }

    /// Runs the workload.
    pub async fn run(self, bench: &Bench) -> Result<Vec<Measurement>> {
        match self {
            Self::Floor => floor::run(bench, self).await,
            Self::Append1 => local::append(bench, self, 1).await,
            Self::Append10 => local::append(bench, self, 10).await,
            Self::Append100 => local::append(bench, self, 100).await,
            Self::Batches => local::batches(bench, self).await,
            Self::Steady => local::steady(bench, self).await,
            Self::Sweep => local::sweep(bench, self).await,
            Self::Tail => local::tail(bench, self).await,
            Self::CatchUp => local::catch_up(bench, self, 100).await,
            Self::CatchUpSingle => local::catch_up(bench, self, 1).await,
            Self::Restart => resources::restart(bench, self).await,
            Self::TlsAndTokens => secure::run(bench, self).await,
            Self::NoisyTenant => noisy::run(bench, self).await,
            Self::Idle => resources::idle(bench, self).await,
            Self::Streams => resources::streams(bench, self).await,
            Self::Connections => resources::connections(bench, self).await,
            Self::Sustained => archive::sustained(bench, self).await,
            Self::SteadyArchive => archive::steady(bench, self).await,
            Self::Cold => archive::cold(bench, self).await,
            Self::KafkaCatchUp => kafka::catch_up(bench, self).await,
            Self::Search => search::run(bench, self).await,
            Self::KafkaCrowd => kafka::crowd(bench, self).await,
            Self::TopicRecovery => topic_recovery::run(bench, self).await,
            Self::Undelete => archive::undelete(bench, self).await,
            Self::Branch => archive::branch(bench, self).await,
            Self::Hydrate => archive::hydrate(bench, self).await,
            Self::HydrateTrimmed => archive::hydrate_trimmed(bench, self).await,
            Self::Archiver => archive::archiver(bench, self).await,
            Self::Soak => soak::run(bench, self).await,
            Self::Table | Self::TableRandom => table::run(bench, self).await,
            Self::Compaction => compaction::run(bench, self).await,
            Self::Failover => cluster::failover(bench, self).await,
            Self::QuietFailover => replication::quiet_failover(bench, self).await,
            Self::ClusterBatches => replication::batches(bench, self).await,
            Self::NetworkDelay => replication::network_delay(bench, self).await,
            Self::IdleCluster => cluster::idle(bench, self).await,
            Self::StoppedFollower => cluster::stopped_follower(bench, self).await,
            Self::RollingRestart => cluster::rolling_restart(bench, self).await,
            Self::RollingUpgrade => cluster::rolling_upgrade(bench, self).await,
            Self::Rejoin => cluster::rejoin(bench, self).await,
        }
    }
}

impl Bench {
    /// Returns the external node if there is one, and otherwise starts a managed node.
    fn subject(&self) -> Result<NodeUnderTest> {
        if let Some(target) = &self.target {
            return Ok(NodeUnderTest::External(target.clone()));
        }
        let (node, _archive) = self.fresh(&[])?;
        Ok(NodeUnderTest::Managed { node: Box::new(node), _archive })
    }

    /// Starts a managed node, with an archive if `--archive` was given.
    fn fresh(&self, settings: &[&str]) -> Result<(ManagedNode, Option<Archive>)> {
        self.fresh_of(&self.factory, settings)
    }

    fn fresh_of(&self, factory: &NodeFactory, settings: &[&str]) -> Result<(ManagedNode, Option<Archive>)> {
        let archive = self.archive.then(|| Archive::new(self.store_latency)).transpose()?;
        Ok((factory.start(archive.as_ref(), settings)?, archive))
    }

    /// Starts a managed node with a new archive.
    fn archived(&self, settings: &[&str]) -> Result<(ManagedNode, Archive)> {
        let archive = Archive::new(self.store_latency)?;
        Ok((self.factory.start(Some(&archive), settings)?, archive))
    }

    const fn singles(&self, producers: usize) -> crate::produce::Singles {
        crate::produce::Singles {
            producers,
            connections: self.connections,
            record_bytes: self.record_bytes,
            as_calls: false,
            seconds: self.seconds,
        }
    }

    fn batches(&self) -> crate::produce::Batches {
        crate::produce::Batches {
            producers: self.producers,
            records: self.batch_records,
            record_bytes: self.record_bytes,
            in_flight: self.in_flight,
            content: self.content,
            rate: None,
            seconds: self.seconds,
            bytes: u64::MAX,
        }
    }
}
