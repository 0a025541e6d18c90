//! Declares every setting of a node with its unit, default and effect. `docs/CONFIGURATION.md` is generated from this file.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use duramen_types::batch::MAX_BATCH_BYTES;
use duramen_types::{Acknowledgement, BranchName};

use super::section::section;
use super::value::{Fsync, LogFormat, Tokens};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 3600);

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

section! {
    /// Which node this is, and where its files are.
    Node ["node"] {
        /// The node's number in logs, traces and CloudWatch: give each node of a cluster its own. It is written into the
        /// data directory when that is made; a lone node refuses to start on another node's directory.
        id: u64 = 1, in 1 => (1 << 48) - 1;
        /// The directory that holds everything the node keeps on the local disk; created if absent. One process
        /// at a time may use it.
        data: PathBuf = PathBuf::from("./duramen-data");
        /// Where the machine stands, like `eu-west-1a`. `duramenctl cluster status` shows it.
        zone: Option<String> = None;
    }
}

/// The number of data shards in a new cluster if `cluster.shards` is not set.
pub const DEFAULT_SHARDS: u16 = 8;

section! {
    /// The shards, and how several nodes keep them.
    Cluster ["cluster"] {
        /// How many data shards the cluster has; streams are spread over them by the hash of their names. Each
        /// is a log of its own, so more shards allow more parallelism and cost more objects in the archive. It
        /// can't be changed once there is data: a node refuses to start with another number. When absent: as the data
        /// directory or the archive has it, and 8 where both are new.
        shards: Option<u16> = None, in Some(1) => Some(256);
        /// The peers' addresses of all nodes of the cluster, this one's too, with commas between them: `10.0.0.1:7701,10.0.0.2:7701,…`. The same on
        /// each. A new node then joins the cluster that it finds there; where there is none yet, one of them founds it, and it
        /// takes appends once a majority of them is ready. Absent for a node that is alone.
        /// Each address is `host:port`, not a URL, and is listed once. The host is an IP address or a DNS name.
        join: Option<String> = None;
        /// How long the leader of a shard may be silent before the other nodes elect another one, which takes about as long again. Shorter
        /// means shorter pauses after a failure; longer bears slower disks and networks, and busier machines. The same on each node.
        lease: Duration = Duration::from_millis(250), in Duration::from_millis(100) => 30 * SECOND;
        /// How much of one shard may be unreplicated while `local` appends are answered ahead of the commit. This much is lost at most
        /// with a leader's disk. With 0, every append waits for the commit.
        window_bytes: ByteSize = ByteSize::mib(16), in ByteSize::b(0) => ByteSize::gib(1);
        /// How old the oldest unreplicated entry may be meanwhile.
        window_age: Duration = SECOND, in Duration::from_millis(1) => 60 * SECOND;
        /// Whether nodes hand shards over until each leads about as many. The same on each node.
        spread_leaders: bool = true;
    }
}

section! {
    /// Addresses, and how connections are treated.
    Listen ["listen"] {
        /// The address for clients: gRPC and HTTP/JSON on one port. Port 0 takes a free one.
        clients: SocketAddr = loopback(7700);
        /// The address for operators: `/health`, `/ready`, `/live`, `/metrics`, `/status`, `/stats` and `/admin/*`.
        /// Port 0 takes a free one.
        admin: SocketAddr = loopback(7702);
        /// The address for the other nodes of the cluster. When absent: `127.0.0.1:7701` for a node of a cluster, and none for one that is
        /// alone; set it there to let others join.
        peers: Option<String> = None;
        /// Where other nodes reach this one, as `host:port`, if that is not what `listen.peers` says.
        advertise_peers: Option<String> = None;
        /// A PEM file with the node's certificate, followed by any intermediate ones. With it, the ports for clients and operators speak
        /// TLS; health probes are answered without too. The file is read again when it changes.
        certificate: Option<PathBuf> = None;
        /// A PEM file with that certificate's private key, not encrypted.
        key: Option<PathBuf> = None;
        /// Permits addresses other than loopback without TLS or without required tokens: for a protected network, or behind a proxy
        /// that ends TLS.
        allow_insecure: bool = false;
        /// Connections open at once on each port. For one more, the idlest connection of the host with the most is closed.
        connections: usize = 4096, in 1 => 1_000_000;
        /// Calls open at once on the port for clients, follows and sessions among them. One more is refused with `rate_limited`.
        calls: usize = 100_000, in 1 => 100_000_000;
        /// How long a client may take to send a request's headers before its connection is closed. A body or a gRPC message is
        /// refused where it pauses for longer than this, or comes slower than 64 KiB/s for longer than this.
        header_timeout: Duration = 10 * SECOND, in SECOND => 600 * SECOND;
        /// The largest header block of a request, in bytes; a larger one is refused.
        header_limit: ByteSize = ByteSize::kib(32), in ByteSize::kib(8) => ByteSize::mib(1);
        /// How often an idle HTTP/2 connection is pinged. One that doesn't answer within the same time is closed,
        /// so that a peer which vanished holds nothing for longer than twice this.
        keep_alive: Duration = 20 * SECOND, in SECOND => 3600 * SECOND;
        /// Appends of one gRPC session that wait for their acknowledgement at once; at this number the node stops
        /// reading from the session until one is acknowledged.
        session_appends: usize = 256, in 1 => 65_536;
        /// Reads of the local log that serve records at once, and as many of the archive, in memory of 1 to 4 MiB each, more with
        /// larger batches. Others wait, and the next place is for the tenant with the fewest (without tokens: the host); followers
        /// that have all do not count. Where one has to wait, reads whose client has taken nothing for `header_timeout` are
        /// ended; it can go on from where it was.
        readers: usize = 64, in 1 => 1_000_000;
    }
}

section! {
    /// Mutual TLS between the nodes of a cluster. Set the three files on all nodes, or on none. They are read again when they change.
    Peers ["peers"] {
        /// A PEM file with this node's certificate, for `peers.name`, and valid both for a server and for a client.
        certificate: Option<PathBuf> = None;
        /// A PEM file with its private key.
        key: Option<PathBuf> = None;
        /// A PEM file with the authorities that sign nodes' certificates. Use one that signs nothing else: such a certificate can do
        /// everything.
        ca: Option<PathBuf> = None;
        /// The DNS name in every node's certificate, whatever its address is.
        name: String = "duramen-peer".to_owned();
    }
}

section! {
    /// Tokens and the audit trail; see [Access](ACCESS.md).
    Access ["access"] {
        /// `off` lets everybody in. `accept` does too, and counts what `require` would refuse. When absent: `off`, but a node that has
        /// required tokens refuses to start.
        tokens: Option<Tokens> = None;
        /// A file with the node's first token, which allows everything. When absent, the node makes `admin.token` in its data
        /// directory. SIGHUP reads it again.
        admin_token_file: Option<PathBuf> = None;
        /// Whether a restored cluster takes its parent's tokens by itself, as with `duramenctl token accept-restored`.
        accept_restored: bool = false;
        /// How long audit records are kept. The same on each node.
        audit_retention: Duration = 400 * DAY, in DAY => 36_500 * DAY;
    }
}

section! {
    /// What each tenant may take, unless `duramenctl tenant limit` says otherwise. An absent one is no limit. Rates and calls count on
    /// each node by itself. SIGHUP applies changes.
    Limits ["limits"] {
        /// Bytes appended a second, at least a fifth of `log.batch_limit`. An append counts as 1 KiB or more. Over it, a single append is
        /// refused with `rate_limited` and a session is slowed.
        append_rate: Option<ByteSize> = None;
        /// Bytes read a second. Over it, reads are slowed.
        read_rate: Option<ByteSize> = None, in Some(ByteSize::b(1)) => Some(ByteSize::tib(1));
        /// Other requests a second that write to the log: commits of cursors, new producers, changes of streams, and anything with `as_of`.
        operation_rate: Option<u64> = None, in Some(1) => Some(1_000_000_000);
        /// Streams. One more is refused with `limit_reached`.
        streams: Option<u64> = None;
        /// Open calls, follows and sessions among them. One more is refused with `rate_limited`.
        calls: Option<u64> = None;
    }
}

section! {
    /// The local write-ahead log, in `wal/` of the data directory. A disk of its own can be mounted there.
    Wal ["wal"] {
        /// Size of a segment file, in bytes. The next file is usually filled with zeros ahead, so the disk must have
        /// room for two; smaller ones free space sooner, larger ones mean fewer files. A segment holds the largest
        /// batch at least twice.
        segment_size: ByteSize = ByteSize::mib(128), in ByteSize::mib(1) => ByteSize::gib(1);
        /// `always` syncs before anything is acknowledged. `interval` syncs in the background: faster, but a
        /// power cut takes what was acknowledged since the last sync with it.
        fsync: Fsync = Fsync::Always;
        /// The time between two syncs with `fsync = "interval"`, and the most that a power cut then takes.
        /// Without effect with `always`.
        fsync_interval: Duration = Duration::from_millis(100), in Duration::from_millis(1) => 60 * SECOND;
        /// How long the log's writer looks for the next append before it sleeps, as long as single appends follow each other that closely. This
        /// trades up to half a core for lower latency, and costs nothing while the node is idle. `0s` turns it off.
        spin: Duration = Duration::from_micros(300), in Duration::ZERO => Duration::from_millis(2);
        /// Free disk space, in bytes, that appends leave alone: where no archived segment is left to give back, they are refused with
        /// `disk_full`, while reads go on. Files that the log has filled ahead count as free. It keeps room for what the node must still
        /// write to recover by itself, and for small operations like commits of cursors and trims.
        reserve: ByteSize = ByteSize::mib(256), in ByteSize::mib(1) => ByteSize::tib(1);
        /// Memory, in bytes, for the newest entries of all shards. Followers that keep up are served from it and
        /// touch no disk.
        cache: ByteSize = ByteSize::mib(64), in ByteSize::mib(1) => ByteSize::tib(1);
        /// Bytes of committed entries of one shard after which its state is saved, so that a restart replays no more
        /// than that. Saving takes about as long as writing the shard's catalogue once.
        checkpoint_bytes: ByteSize = ByteSize::mib(256), in ByteSize::mib(1) => ByteSize::tib(1);
    }
}

section! {
    /// Streams and appends.
    Log ["log"] {
        /// The largest record, in bytes as encoded: key, value and headers. A larger one is refused with
        /// `record_too_large`.
        record_limit: ByteSize = ByteSize::mib(1), in ByteSize::kib(1) => ByteSize::b(MAX_BATCH_BYTES as u64);
        /// The largest batch, in bytes as sent. It also bounds the messages and bodies that are accepted. A larger
        /// one is refused with `batch_too_large`.
        batch_limit: ByteSize = ByteSize::mib(10), in ByteSize::kib(1) => ByteSize::b(MAX_BATCH_BYTES as u64);
        /// Memory, in bytes, for appends that are received and not yet acknowledged, in the whole process, and as much
        /// again for requests that are not received completely. Over it, a single append is refused with
        /// `resource_exhausted` and a session has to wait.
        byte_budget: ByteSize = ByteSize::mib(128), in ByteSize::mib(1) => ByteSize::tib(1);
        /// What an append waits for when neither it nor its stream says: `local` (fsynced by the leader), `quorum` (by a majority of the
        /// nodes) or `archived` (in the object store too). With `cluster.join` or `listen.peers`, the default is `quorum`.
        default_acknowledgement: Acknowledgement = Acknowledgement::Local;
        /// Whether the first append to an unknown stream creates it. When false, it is refused with
        /// `unknown_stream`.
        auto_create_streams: bool = true;
        /// How long an append waits for its acknowledgement. After that it is answered with `unknown_outcome`: it
        /// may still happen.
        append_timeout: Duration = 10 * SECOND, in Duration::from_millis(100) => 3600 * SECOND;
    }
}

section! {
    /// The archive in the object store.
    Archive ["archive"] {
        /// Where the archive is: `s3://bucket/prefix`, `gs://…`, `az://…`, `file:///directory`, or `memory:` for a
        /// try. Without one nothing leaves this disk: there is no restore, no `as_of` into the past beyond what is
        /// here, no `archived` acknowledgement, and local segments are never deleted. Credentials don't belong in
        /// it: they come from the environment, the profile or the instance.
        url: Option<String> = None;
        /// The branch that this node writes; exactly one cluster owns a branch. When absent: the one that the data
        /// directory is bound to, and `main` for a new directory.
        branch: Option<BranchName> = None;
        /// The store's endpoint, for stores other than the provider's own, like `http://127.0.0.1:9000`.
        endpoint: Option<String> = None;
        /// The bucket's region; when absent, as the environment or the profile says.
        region: Option<String> = None;
        /// Addresses buckets as `endpoint/bucket` rather than `bucket.endpoint`; most self-hosted stores need it.
        /// When absent: true with an endpoint, else false.
        path_style: Option<bool> = None;
        /// Permits an endpoint with `http://` that is not this machine: what is stored and the requests' signatures
        /// then travel in the clear.
        allow_http: bool = false;
        /// Bytes of committed entries of one shard that are cut and uploaded at once, at the latest.
        segment_size: ByteSize = ByteSize::mib(64), in ByteSize::kib(64) => ByteSize::mib(64);
        /// How old the oldest committed record of a shard may become before it is cut and uploaded. It is, with
        /// the time of two uploads, what the loss of this disk costs; halving it doubles the number of requests.
        segment_age: Duration = 5 * SECOND, in SECOND => 3600 * SECOND;
        /// How many segments are built or uploaded at once; each is held in memory. Raise it if the store answers slowly. It doesn't
        /// help if the store's throughput or this machine's cores are the limit.
        uploads: usize = 2, in 1 => 64;
        /// When snapshots are taken of shards that changed since their last one: a cron expression with seconds, in UTC. More snapshots
        /// make a restore's plan shorter; they hold the catalogue, never records.
        snapshot_schedule: String = "0 0 * * * *".to_owned();
        /// How often the node asks its store whether it answers, for its metrics and alerts: one request each time, also of an
        /// idle node. `/health` and `/ready` ask by themselves, at most once in ten seconds.
        check_interval: Duration = 60 * SECOND, in 10 * SECOND => DAY;
        /// Memory, in bytes, for blocks read from the archive.
        cache: ByteSize = ByteSize::mib(64), in ByteSize::mib(1) => ByteSize::tib(1);
        /// How far back `as_of` may go. Restores go back as far as the archive does. Keep it within the window of expiry, if that runs.
        recovery_window: Duration = 30 * DAY, in 60 * SECOND => 36_500 * DAY;
    }
}

section! {
    /// How long sealed segments stay on the local disk once they are archived; reads of older records go to the
    /// archive. What is not archived is never deleted.
    LocalRetention ["local_retention"] {
        /// Bytes of archived segments to keep; the oldest beyond them go. They go earlier where the disk is nearly full.
        bytes: ByteSize = ByteSize::gib(4), in ByteSize::b(0) => ByteSize::pib(1);
        /// Age, by their newest record, after which archived segments go even where `bytes` has room; without it
        /// only `bytes` counts.
        age: Option<Duration> = None;
    }
}

section! {
    /// Logs and traces of the process.
    Telemetry ["telemetry"] {
        /// `text` for people, `json` for one object a line. Both go to standard error.
        log_format: LogFormat = LogFormat::Text;
        /// What is logged: `error`, `warn`, `info`, `debug`, `trace`, or directives like `info,duramen=debug`.
        log_level: String = "info".to_owned();
        /// How many consumers' cursors have a series of their own in `/metrics` (`duramen_cursor_lag_records`). Where there are more,
        /// those furthest behind have one.
        cursor_series: usize = 100, in 0 => 10_000;
        /// Which cursors may have one: `tenant/stream/cursor`, where `*` stands for any characters; several with commas between them,
        /// like `*/orders/*,acme/*/billing-*`.
        cursors: String = "*/*/*".to_owned();
        /// Where traces of appends and of archiving go: a collector that takes OTLP over gRPC, like
        /// `http://127.0.0.1:4317`. It is reached without TLS: let it run beside the node. Without one nothing is traced.
        /// A collector that is away costs its traces and nothing else.
        otlp_endpoint: Option<String> = None;
        /// The share of traces that is sent, in percent. It is of those that begin here: a client that sends W3C trace
        /// context along (`traceparent`) has decided for its own.
        trace_percent: u16 = 100, in 0 => 100;
    }
}

section! {
    /// Metrics for CloudWatch: lines in its Embedded Metric Format on standard output, for what brings the process's output
    /// to CloudWatch Logs (the container's `awslogs`, or the agent). docs/METRICS.md has their names; each is billed as a
    /// custom metric. Logs go to standard error as ever.
    CloudWatch ["cloudwatch"] {
        /// Whether they are written.
        emf: bool = false;
        /// The time between two lines. CloudWatch keeps values by the minute.
        interval: Duration = 60 * SECOND, in SECOND => 3600 * SECOND;
        /// The namespace of the metrics.
        namespace: String = "Duramen".to_owned();
        /// The dimension `cluster` of the metrics, a name that tells this cluster from others; the other dimension is
        /// `node`, from `node.id`.
        cluster: String = "duramen".to_owned();
    }
}

section! {
    /// The end of a node that is told to stop.
    Shutdown ["shutdown"] {
        /// How long requests under way, and then the archiver, may take to finish after SIGTERM or SIGINT. What is
        /// not archived by then is kept on the local disk.
        timeout: Duration = 30 * SECOND, in Duration::ZERO => 3600 * SECOND;
    }
}
