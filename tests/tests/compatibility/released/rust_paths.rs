//! The public Rust paths of release 0.2.0 in the crates that were split since, and the signatures that wrappers keep.
//!
//! The test is that this file compiles. Nothing in it may be changed or removed.

#![expect(unused_imports, reason = "only their existence is checked")]

mod duramen_paths {
    use duramen::{
        Encoder, Environment, Extent, Failure, LogDriver, NO_TIMESTAMP, Node, PendingAppend, ReadSession,
        StartError, api, config, status, telemetry,
    };
}

mod duramen_api_paths {
    use duramen::api::{
        AppendPayload, AppendRequest, Appended, Code, CursorInfo, Error, More, ReadBatch, ReadFrom,
        ReadRequest, RestorePointInfo, Result, StreamConfigPatch, StreamInfo, StreamPage, StreamRef,
        TenantInfo,
    };
}

mod duramen_cli_paths {
    use duramen::cli::{VERSION, run};
}

mod duramen_config_paths {
    use duramen::config::{
        Access, Archive, CloudWatch, Cluster, DEFAULT_SHARDS, Fsync, Layers, Limits, Listen, Loaded,
        LocalRetention, Log, LogFormat, Node, Peers, Problem, Problems, Shutdown, Source, Telemetry, Tokens,
        Unread, Wal, reference,
    };
}

mod duramen_profile_paths {
    use duramen::profile::Allocator;
}

mod duramen_server_paths {
    use duramen::server::{Error, Listeners, Serving};
}

mod duramen_status_paths {
    use duramen::status::{
        ArchiveStatus, ArchiveTrouble, ArchivedShard, Check, ClusterStatus, Condition, DiskStatus,
        GroupStatus, Health, MemberStatus, ReplicaStatus, RescuedStream, ShardStatus, Status, WindowFate,
        WindowStatus,
    };
}

mod duramen_telemetry_paths {
    use duramen::telemetry::{
        ArchiveUse, Asked, COMMIT, ClusterUse, CursorId, EmfLines, Ended, Endpoint, Found, Gauged, LogLevel,
        LogsError, Look, Metrics, Observed, Patterns, PeerUse, Port, Protocol, ReadSource, ShownCursors,
        Started, TenantUse, Traces, VERSION, continue_trace, metrics_reference, print_error, start,
    };
}

mod duramen_archiver_paths {
    use duramen_archiver::{
        Cut, Error, Orphans, Result, Settings, ShardArchiver, Snapshotted, check_own, collect_orphans,
        confirm,
    };
}

mod duramen_archiver_expiry_paths {
    use duramen_archiver::expiry::{Amount, Error, Options, Reason, Report, Stays, expire};
}

mod duramen_client_paths {
    use duramen_client::{
        AckFuture, AppendOptions, Appended, Appender, AppenderOptions, Client, ConfigChange, ConnectOptions,
        Credentials, CursorInfo, Error, ErrorCode, NodeError, Page, Past, ReadBatch, ReadFrom, ReadOptions,
        ReadRecord, Reader, RestorePoint, StreamInfo, TenantInfo, is_on_this_machine, types,
    };
}

mod duramen_client_jsonl_paths {
    use duramen_client::jsonl::{Error, Field, Fields, Line, key, parse, timestamp, write, write_ref};
}

mod duramen_client_text_paths {
    use duramen_client::text::{read, utf16};
}

mod duramen_client_when_paths {
    use duramen_client::when::{
        Error, Unit, format, format_days, format_duration, format_millis, parse, parse_millis,
    };
}

mod duramen_node_paths {
    use duramen_node::{
        Encoder, Environment, Extent, Failure, LogDriver, NO_TIMESTAMP, Node, PendingAppend, Position,
        ReadSession, StartError,
    };
}

mod duramen_node_access_paths {
    use duramen_node::access::{Caller, Entrance, Guard, Limit, LimitChange, NewToken, Session};
}

mod duramen_node_api_paths {
    use duramen_node::api::{
        AppendPayload, AppendRequest, Appended, Code, CursorInfo, Error, More, ReadBatch, ReadFrom,
        ReadRequest, RestorePointInfo, Result, StreamConfigPatch, StreamInfo, StreamPage, StreamRef,
        TenantInfo,
    };
}

mod duramen_node_archive_paths {
    use duramen_node::archive::{
        ArchiveTask, ClaimError, ColdReader, Entered, Folders, SHARDS_AT_ONCE, Settings, archived_ends,
        claim, open_history, open_restored, store_options,
    };
}

mod duramen_node_call_paths {
    use duramen_node::call::{Call, attended, interruptible};
}

mod duramen_node_config_paths {
    use duramen_node::config::{
        Access, Archive, CloudWatch, Cluster, DEFAULT_SHARDS, Fsync, Layers, Limits, Listen, Loaded,
        LocalRetention, Log, LogFormat, Node, Peers, Problem, Problems, Shutdown, Source, Telemetry, Tokens,
        Unread, Wal, reference,
    };
}

mod duramen_node_index_paths {
    use duramen_node::index::{
        Error, HotIndex, Kept, Limit, Page, PageCache, PageKey, Row, StreamEnd, check_file, page_cache,
    };
}

mod duramen_node_peers_paths {
    use duramen_node::peers::{
        AWAY_AFTER, Answer, Answers, Failed, Greeting, Kind, Known, Me, Network, Peer, Peers, Port, Report,
        Request, Tcp, Transport, bundle, encode_answer, joined, shown, unbundle, who_is,
    };
}

mod duramen_node_shard_paths {
    use duramen_node::shard::{
        BEATS, Checkpoint, Freed, Job, Machine, Members, NotProposed, Outcome, Progress, Room, Shard,
        Surroundings, View, Waiting, blocked, check_recoverable, is_handed_over, seed,
    };
}

mod duramen_node_shell_paths {
    use duramen_node::shell::{archive, quoted};
}

mod duramen_node_status_paths {
    use duramen_node::status::{
        ArchiveStatus, ArchiveTrouble, ArchivedShard, Check, ClusterStatus, Condition, DiskStatus,
        GroupStatus, Health, MemberStatus, ReplicaStatus, RescuedStream, ShardStatus, Status, WindowFate,
        WindowStatus,
    };
}

mod duramen_node_telemetry_paths {
    use duramen_node::telemetry::{
        ArchiveUse, Asked, COMMIT, ClusterUse, CursorId, EmfLines, Ended, Endpoint, Found, Gauged, LogLevel,
        LogsError, Look, Metrics, Observed, Patterns, PeerUse, Port, Protocol, ReadSource, ShownCursors,
        Started, TenantUse, Traces, VERSION, continue_trace, metrics_reference, print_error, start,
    };
}

mod duramen_node_time_paths {
    use duramen_node::time::{Age, HybridClock, LARGEST_SKEW, rfc3339};
}

mod duramen_node_tls_paths {
    use duramen_node::tls::{Certificate, Connection};
}

/// The methods whose implementations now take other types. A wrapper in a `compat` module, or a generic parameter, keeps each signature.
#[expect(dead_code, reason = "only its compilation is checked")]
mod signatures {
    use std::collections::{BTreeMap, BTreeSet};
    use std::io;
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use duramen_node::Node;
    use duramen_node::peers::{Failed, Greeting, Kind, Known, Peer, Peers, Transport, joined, shown, who_is};
    use duramen_node::shard::{Members, NotProposed, Shard};
    use duramen_node::tls::Certificate;
    use duramen_types::{Index, ShardId};

    const _: fn(Arc<Certificate>, &Node) = |certificate, node| Certificate::watch(certificate, node);
    const _: u64 = shown(joined(1_u64));

    async fn peers(
        peers: Arc<Peers>,
        transport: &dyn Transport,
        known: &Known,
        peer: &Peer,
        id: u64,
        shard: ShardId,
        limit: Duration,
    ) {
        let _: Result<Bytes, Failed> = who_is(transport, "", Kind::Greet, limit).await;
        let _: Result<Bytes, Failed> = peers.ask(id, Kind::GoOnFrom, Bytes::new(), limit).await;
        let _: Result<Bytes, Failed> = peers.beat(id, Bytes::new(), limit).await;
        let _: Result<Greeting, Failed> = peers.greet("", Bytes::new(), limit).await;
        let _: Result<(), String> = peers.met(Arc::<Greeting>::default(), Some(""));
        let _: Option<tokio::sync::OwnedSemaphorePermit> = peers.turn_to_catch_up(id).await;
        let _: (u64, Option<Arc<Greeting>>, BTreeMap<u64, Peer>) =
            (peers.kept(id, shard), peers.greeting(id), peers.all());
        let _: [bool; 3] = [peers.awaits_commits(id), peers.is_silent(id, limit), peers.is_near(peer, limit)];
        peers.heard_of(known);
        peers.acknowledged(id, shard, 0_u64);
        peers.note_awaiting(id);
        peers.forget(id);
    }

    async fn shard(shard: &Shard, id: u64, age: Duration) {
        let Members { voters, replicas, is_changing } = shard.members();
        let _: [bool; 3] = [is_changing, shard.has_others(), shard.has_all().await];
        let _: [BTreeSet<u64>; 3] = [shard.committed_replicas(), shard.near(), shard.answering(age)];
        let _: (Option<u64>, BTreeMap<u64, u64>) = (shard.leader(), shard.behind());
        let _: Vec<(u64, u64)> = shard.acknowledged();
        let _: Result<(), NotProposed> = shard.settle().await;
        let _: Result<Bytes, String> = shard.answer(Kind::Append, Bytes::new()).await;
        let _: Result<Bytes, String> = shard.go_on_from(&[], async |_: Index| Err(String::new())).await;
        let _: [io::Result<()>; 4] = [
            shard.refer(id).await,
            shard.add(id).await,
            shard.vote_by(voters).await,
            shard.drop_learners(replicas).await,
        ];
        shard.hand_over(Some(id)).await;
        shard.step_back(|node: u64| node == id).await;
        shard.close_window_for_good().await;
    }
}
