//! The routes of the admin port. One table defines both the router and `docs/reference/admin-api.md`.

use std::sync::Arc;

use axum::Router;
#[cfg(test)]
use duramen_api::Code;

#[cfg(test)]
use super::reference::{Permission, Route};
use super::{access, placement, recovery_file};
use crate::edge::Edge;

/// Declares each route as `method "path" => handler, { fields of its description }`. The descriptions are only compiled for tests.
macro_rules! routes {
    ($($method:ident $path:literal => $handler:path, { $($field:ident: $value:expr,)+ })+) => {
        pub(super) fn router() -> Router<Arc<Edge>> {
            Router::new()$(.route($path, axum::routing::$method($handler)))+
        }

        #[cfg(test)]
        pub(super) const ALL: &[Route] =
            &[$(Route { method: stringify!($method), path: $path, $($field: $value,)+ ..Route::DEFAULT }),+];
    };
}

#[cfg(test)]
const DRY_RUN: (&str, &str, &str) =
    ("dry_run", "boolean, optional", "Return the result without changing anything.");
#[cfg(test)]
const PLACEMENT: &str = "A [PlacementStatus](#placementstatus) object. The moves continue in the background.";

routes! {
    get "/live" => super::live, {
        permission: Permission::Public,
        summary: "Liveness probe.",
        details: "It runs no checks, so a problem that a restart can't fix, such as a full disk, doesn't get the process killed.",
        response: "A [Health](#health) object without `condition` and `checks`. A caller without the `observe` permission gets \
            `{\"condition\":\"ok\",\"checks\":[]}` instead.",
        example_response: r#"{"status":"ok","version":"0.5.0","uptime_seconds":2.97}"#,
    }
    get "/health" => super::health, {
        permission: Permission::Public,
        summary: "Run the health checks.",
        details: "A degraded node responds with 200, because it still serves requests. The node first looks for new \
            [verification reports, drill reports and keys](../operations/monitoring.md#backup-checks).",
        response: "A [Health](#health) object.",
        unhealthy: "The node is unhealthy.",
        example_response: r#"{"status":"ok","version":"0.5.0","uptime_seconds":2.99,"condition":"ok","checks":[
  {"name":"data_directory","condition":"ok","duration_seconds":0.008,"detail":"./data is writable"},
  {"name":"shards","condition":"ok","duration_seconds":0.00001,"detail":"this node leads all 2 shards"}]}"#,
    }
    get "/ready" => super::ready, {
        permission: Permission::Public,
        summary: "Readiness probe.",
        details: "It is like `/health`, but also fails once shutdown has begun, so that a load balancer stops sending requests.",
        response: "A [Health](#health) object.",
        unhealthy: "The node is unhealthy or is shutting down.",
    }
    get "/metrics" => super::metrics, {
        permission: Permission::Observe,
        summary: "Get the metrics in the Prometheus text format.",
        response: "Plain text with the [metrics](metrics.md).",
        example_response: "# TYPE duramen_appends_total counter\nduramen_appends_total{ack=\"quorum\"} 1",
    }
    get "/stats" => super::stats, {
        permission: Permission::Observe,
        summary: "Get the metrics as JSON.",
        response: "An object that maps each series, with its labels, to a number. Histogram buckets are omitted.",
        example_response: r#"{"duramen_append_bytes_total{ack=\"local\"}":0.0,"duramen_append_bytes_total{ack=\"quorum\"}":75.0}"#,
    }
    get "/status" => super::status, {
        permission: Permission::Observe,
        summary: "Get the status of this node, its shards and its disk.",
        response: "A [Status](#status) object.",
        example_response: r#"{"version":"0.5.0","node":1,"cluster":"bf6f9a84-62e9-4557-9454-f5721084823d","branch":"main","data":"./data",
  "archive":"file:///srv/archive","uptime_seconds":3.0,"time":1798376233851525,
  "shards":[{"shard":1,"term":1,"leader":true,"streams":2,"flushed":6,"committed":6,"applied":6,"archived":0,"local_first":0,
    "time":1798376233851525}],
  "disk":{"segments":1,"bytes":16777216,"available_bytes":80168669184,"full":false}}"#,
    }
    get "/cluster" => super::cluster, {
        permission: Permission::Observe,
        summary: "Get this node's view of the cluster.",
        details: "A single node reports a cluster of one. The status code is 200 even if the cluster is not healthy.",
        response: "A [ClusterStatus](#clusterstatus) object.",
        example_response: r#"{"cluster":"bf6f9a84-62e9-4557-9454-f5721084823d","healthy":true,"spreading":false,"possibly_lost":[],
  "nodes":[{"node":1,"address":"127.0.0.1:7701","zone":null,"state":"up","silent_seconds":0.0,"voter":true,"version":"0.5.0",
    "leads":2,"behind":0,"available_bytes":80167096320,"sent_bytes":0,"trouble":null}],
  "shards":[{"shard":1,"term":1,"leader":1,
    "replicas":[{"node":1,"voter":true,"received":6,"synced":6,"behind":0,"behind_bytes":0,"behind_seconds":0.0}]}],
  "problems":[],
  "warnings":[{"code":"one_copy","node":null,"message":"only one node is a voter, so `quorum` appends are stored on only one disk"}],
  "feature_level":{"active":4,"available":4,"nodes":[{"node":1,"supported":4,"pinned":4}]}}"#,
    }
    get "/admin/erasure" => super::erasure, {
        permission: Permission::Observe,
        summary: "List the oldest records that each node may still have on its disk.",
        response: "An object whose `nodes` has a [NodeErasure](#nodeerasure) object for every member.",
        errors: &[(Code::Unavailable, "The meta shard has no leader.")],
        example_response: r#"{"nodes":[{"node":1,"error":null,"files":[{"kind":"wal","path":"/var/lib/duramen/wal/0000000000000007.wal",
            "oldest":1795271399000000,"advice":"it is deleted after twice local_retention.age"}]}]}"#,
    }
    get "/admin/finalize" => super::check_finalize, {
        permission: Permission::Observe,
        summary: "Check whether an upgrade can be finalized, without changing anything.",
        response: "A [Finalization](#finalization) object that describes what a `POST` would do.",
        errors: &[
            (Code::InvalidArgument, "A node's release doesn't support the level."),
            (Code::Unavailable, "A node doesn't respond, a shard has no leader, or archiving is failing."),
        ],
        example_response: r#"{"dry_run":true,"previous_level":3,"level":4,"restore_point":"before-level-4","uncompacted_topics":[]}"#,
    }
    post "/admin/finalize" => super::finalize, {
        summary: "Raise the cluster to the newest feature level of this node's release.",
        details: "This can't be undone, and earlier releases can't run the cluster afterwards. Read \
            [Upgrade and roll back](../operations/upgrade.md#finalize-the-upgrade) first. It is safe to repeat the request.",
        response: "A [Finalization](#finalization) object.",
        errors: &[
            (Code::InvalidArgument, "A node's release doesn't support the level."),
            (Code::Unavailable, "A node doesn't respond, a shard has no leader, or archiving is failing."),
            (Code::UnknownOutcome, "Some nodes may be pinned already. Fix the cause, and repeat the request."),
        ],
    }
    post "/admin/nodes/{node}/leave" => super::leave, {
        summary: "Remove a node from the cluster permanently.",
        details: "The node's number is never used again. With a replication factor, the request drains the node first, and waits 20 \
            seconds for that. If the drain takes longer, repeat the request.",
        parameters: &[("node", "The node's number, as shown by `/cluster`.", "3")],
        response: "A [ClusterStatus](#clusterstatus) object without `problems`, `warnings`, `feature_level` and `placement`.",
        errors: &[
            (Code::InvalidArgument, "The node doesn't exist, is the last node, is needed for a majority, or may have the only copy of some records."),
            (Code::UnknownOutcome, "The removal has not completed, but may still complete. Leave the node running, and check `/cluster`."),
        ],
    }
    post "/admin/placement/replicas" => placement::set_replicas, {
        summary: "Set the replication factor.",
        details: "It also derives the zone limit from the running nodes. A cluster can't return to `all`. See [Scaling](../operations/scaling.md).",
        request: &[("replicas", "integer", "3 or 5."), DRY_RUN],
        example_request: r#"{"replicas":3}"#,
        response: PLACEMENT,
        errors: &[
            (Code::InvalidArgument, "The cluster has too few nodes, no archive or a feature level below 3, or only some nodes have a zone."),
            (Code::Unavailable, "A node is unreachable."),
        ],
    }
    post "/admin/nodes/{node}/drain" => placement::drain, {
        summary: "Move all shards away from a node, which stays a member.",
        parameters: &[("node", "The node's number, as shown by `/cluster`.", "3")],
        request: &[
            ("cancel", "boolean, optional", "Let the node have shards again."),
            ("whole_zone", "boolean, optional", "Drain every node in the node's zone, and relax the zone limit if the other zones need that."),
            DRY_RUN,
        ],
        example_request: "{}",
        response: PLACEMENT,
        errors: &[(Code::InvalidArgument, "The node doesn't exist, the others can't take its shards, or there is no replication factor.")],
    }
    post "/admin/placement/pause" => placement::pause, {
        summary: "Start no moves for some time.",
        details: "Running moves finish, and shards with too few voters still get more.",
        request: &[("seconds", "integer", "The length of the pause, up to 7 days. 0 ends a pause.")],
        example_request: r#"{"seconds":3600}"#,
        response: PLACEMENT,
        errors: &[(Code::InvalidArgument, "The pause is too long, or there is no replication factor.")],
    }
    post "/admin/placement/rebalance" => placement::rebalance, {
        summary: "Swap busy shards with idle ones.",
        details: "It measures the bytes that each shard commits for ten seconds, and then starts up to 16 swaps.",
        request: &[DRY_RUN],
        example_request: "{}",
        response: PLACEMENT,
        errors: &[(Code::Unavailable, "A node is unhealthy, a leader has changed, or moves are running or paused.")],
    }
    post "/admin/placement/recover" => placement::recover, {
        summary: "Continue the shards that have lost their majority.",
        details: "The last acknowledged writes of those shards may be lost. Read the [runbook](../operations/RUNBOOK.md#shard-majority-lost) first.",
        request: &[("lost", "array of integers", "The nodes that are powered off, and can never return."), DRY_RUN],
        example_request: r#"{"lost":[7,12],"dry_run":true}"#,
        response: "A [ClusterRecovery](#clusterrecovery) object.",
        errors: &[
            (Code::InvalidArgument, "One of those nodes is running, no shard has lost its majority, or a remaining log is corrupt."),
            (Code::Unavailable, "Another node or the archive is unreachable, or shard 0 has no leader."),
            (Code::UnknownOutcome, "The recovery has not finished. Repeat the request."),
        ],
    }
    get "/rescued" => super::rescued, {
        permission: Permission::Observe,
        summary: "List `local` appends that were rescued or are possibly lost.",
        details: "Each item is a provisional window whose leader failed. A window is omitted once it is known to have displaced no records.",
        response: "An array of [WindowStatus](#windowstatus) objects.",
        example_response: "[]",
    }
    post "/admin/nodes/{node}/give-up" => super::give_up, {
        summary: "Stop waiting for the possibly lost records of a node.",
        details: "Use it if the node's disk is lost. If the node does return, it still rescues its records.",
        parameters: &[("node", "The node's number, as shown by `/rescued`.", "3")],
        response: "An array of [WindowStatus](#windowstatus) objects.",
        errors: &[
            (Code::InvalidArgument, "The node has no possibly lost records."),
            (Code::UnknownOutcome, "The change may not have reached every shard. Repeat the request."),
        ],
    }
    post "/admin/accept-tail-loss" => super::accept_tail_loss, {
        summary: "Let this node vote again after its WAL tail was truncated.",
        details: "The node stops waiting for peers that don't respond, so the last acknowledged writes may be lost. Read the \
            [runbook](../operations/RUNBOOK.md#wal-tail-cut) first.",
        response: "An [AcceptedTailLoss](#acceptedtailloss) object.",
        errors: &[
            (Code::InvalidArgument, "The node's WAL is not suspect, or the archive has entries that the responding nodes lack."),
            (Code::Unavailable, "This node and the responding nodes are not a majority."),
        ],
    }
    get "/admin/archive/status" => super::archive_status, {
        permission: Permission::Observe,
        summary: "Get the archive lag, the current archiving errors and the last maintenance run.",
        response: "An [ArchiveStatus](#archivestatus) object.",
        errors: &[(Code::InvalidArgument, "The node has no archive.")],
        example_response: r#"{"url":"file:///srv/archive","branch":"main","reachable":true,"troubles":[],
  "lag_entries":0,"lag_bytes":0,"lag_seconds":0.0,"closed_through":1798376234097733,
  "shards":[{"shard":1,"archived":7,"committed":8,"manifest":0,"snapshot":null}],
  "maintenance":{"merging":true,"hosted":true,"stalled":false,"finished":null,"objects":null,"bytes":null,"freed_objects":null,
  "freed_bytes":null,"error":null,"window_seconds":null,"horizon":null,"erases":false},"second_archives":[]}"#,
    }
    get "/admin/archive/recovery" => super::archive_recovery, {
        permission: Permission::Observe,
        summary: "Get the restorable range, and the last verification and drill.",
        details: "The response can be up to 10 seconds old.",
        response: "A [Recovery](#recovery) object.",
        errors: &[(Code::InvalidArgument, "The node has no archive.")],
        example_response: r#"{"earliest":1798376230851525,"latest":1798376234097733,"verified":null,"findings":0,"drilled":null,"drill_failure":null,
  "drill_records":null,"sampled":null,"sample_failure":null,"writable_after_ms":null}"#,
    }
    get "/admin/archive/encryption" => super::archive_encryption, {
        permission: Permission::Observe,
        summary: "Get the state of the archive's encryption and keys.",
        response: "An [Encryption](#encryption) object.",
        errors: &[(Code::InvalidArgument, "The node has no archive.")],
        example_response: r#"{"encrypted":false,"key_id":null,"key_error":null,"key_retired":false,"has_spare":null,"accepts_single_key":false}"#,
    }
    post "/admin/archive/export-key" => recovery_file::export, {
        summary: "Export the archive key from the node's memory.",
        details: "The request needs `proof`, unless tokens are required and it arrives over TLS or loopback.",
        request: &[("proof", "string, optional", "A random secret in the form of a token, for which the caller has created the file \
            `proof-HASH` in the data directory, named after the secret's BLAKE3 hash.")],
        response: "The [recovery file](../operations/encryption.md#if-a-key-is-lost), which is secret.",
        errors: &[
            (Code::InvalidArgument, "The node has no encrypted archive."),
            (Code::PermissionDenied, "The proof is missing or wrong."),
            (Code::Unavailable, "The node doesn't hold the archive key, or needs a majority to confirm the token."),
        ],
        example_request: "{}",
    }
    post "/admin/archive/export-key/confirm" => recovery_file::confirm, {
        summary: "Record in the archive that the exported recovery file is stored.",
        details: "The file then counts as a spare key. The request is authorised like the export.",
        request: &[("proof", "string, optional", "The same proof as for the export.")],
        response: "An [Encryption](#encryption) object.",
        errors: &[
            (Code::InvalidArgument, "The node has no encrypted archive."),
            (Code::PermissionDenied, "The proof is missing or wrong."),
            (Code::Unavailable, "The archive can't be written."),
        ],
        example_request: "{}",
    }
    get "/admin/archive/branches" => super::archive_branches, {
        permission: Permission::Observe,
        summary: "List the archive's branches.",
        details: "The node reads them from the archive at most every 10 seconds. `duramen-restore list` has more details.",
        response: "An array of [ArchiveBranch](#archivebranch) objects.",
        errors: &[(Code::InvalidArgument, "The node has no archive.")],
        example_response: r#"[{"name":"main","current":true,"parent":null,"forked":null,"created":1798376230851525,"creator":"node 1","deleted":null,"error":null}]"#,
    }
    post "/admin/archive/flush" => super::archive_flush, {
        summary: "Archive all committed records now.",
        details: "It covers all shards of the cluster and advances the closed timestamp, so a restore with `--latest` includes these records.",
        response: "An [ArchiveStatus](#archivestatus) object with the status after the flush.",
        errors: &[
            (Code::InvalidArgument, "The node has no archive."),
            (Code::Unavailable, "The flush failed or timed out, or a shard's leader changed. Archiving continues in the background."),
        ],
    }
    post "/admin/snapshot" => super::snapshot, {
        summary: "Write a snapshot of every shard to the archive.",
        details: "Each snapshot is taken at the end of the shard's archived entries.",
        response: "An object whose field `snapshots` is an array of [Snapshot](#snapshot) objects.",
        errors: &[(Code::InvalidArgument, "The node has no archive."), (Code::Unavailable, "The archive is not open, or a shard's leader changed.")],
        example_response: r#"{"snapshots":[{"bytes":229,"index":3,"shard":0},{"bytes":295,"index":7,"shard":1}]}"#,
    }
    post "/admin/archive/check" => super::archive_check, {
        summary: "Test whether the object store supports what an archive needs.",
        details: "It creates, reads, lists and deletes a small test object. The status code is 200 even if a probe fails.",
        response: "An object with the archive's `url`, and `probes`, an array of [Probe](#probe) objects.",
        errors: &[(Code::InvalidArgument, "The node has no archive."), (Code::Unavailable, "The check timed out.")],
        example_response: r#"{"probes":[{"duration_seconds":0.0009,"name":"create an object","outcome":"passed"}],"url":"file:///srv/archive"}"#,
    }
    get "/admin/config" => super::config, {
        summary: "Get the configuration in effect.",
        response: "An object that maps each [setting](configuration.md) to its value as a string, or to `null` if it is unset. \
            Credentials are redacted.",
        example_response: r#"{"access.accept_restored":"false","access.admin_token_file":null,"access.audit_retention":"400d"}"#,
    }
    post "/admin/profile/{kind}/{seconds}" => super::profile, {
        summary: "Record a CPU or heap profile.",
        details: "The response is sent when the profile is complete.",
        parameters: &[
            ("kind", "`cpu`, or `heap` for memory that is allocated and not freed during the profile.", "cpu"),
            ("seconds", "The duration, from 1 to 3600.", "30"),
        ],
        response: "Plain text with folded stacks, one `outermost;…;innermost weight` per line. The weight is in samples for `cpu`, and in \
            bytes for `heap`.",
        errors: &[(Code::InvalidArgument, "The kind or the duration is invalid."), (Code::Unavailable, "Another profile is being recorded.")],
    }
    get "/whoami" => access::whoami, {
        permission: Permission::AnyToken,
        summary: "Describe the caller's token.",
        response: "A [Token](#token) object.",
        errors: &[(Code::Unauthenticated, "The request has no valid token. This applies in every authentication mode.")],
        example_response: r#"{"allow":["admin"],"certificate":null,"expired":false,"expires":null,"scram":false,"name":"admin-1","streams":null,"tenant":null}"#,
    }
    get "/admin/tokens" => access::list, {
        summary: "List the tokens.",
        response: "A [TokenList](#tokenlist) object.",
        example_response: r#"{"mode":"require","nodes":[{"mode":"require","node":1,"state":"saved"}],
  "scram":true,"tokens":[{"allow":["admin"],"certificate":null,"expired":false,"expires":null,"scram":false,"name":"admin-1","streams":null,"tenant":null}]}"#,
    }
    post "/admin/tokens" => access::create, {
        summary: "Create a token.",
        details: "The caller generates the token, which is `duramen_` followed by 64 random hexadecimal digits, and sends only its hash. \
            It is safe to repeat the request if its response is lost.",
        request: &[
            ("name", "string", "The token's name. Names like `admin-1` are reserved for bootstrap tokens."),
            ("hash", "string, optional", "The BLAKE3 hash of the whole token, as 64 hexadecimal digits. It is required unless `certificate` is set."),
            ("scram", "object, optional", "The token's [SCRAM keys](../internals/format/wal.md#access-table). Below feature level 3, they are dropped, as the response shows."),
            ("certificate", "object, optional", "Either the `subject` or a `uri` of the [client certificates](../operations/client-certificates.md) that get the token."),
            ("allow", "array of strings", "One or more of the permissions `read`, `append`, `admin` and `observe`."),
            ("tenant", "string, optional", "The only tenant that the token can access. It can't be combined with `observe`."),
            ("streams", "string, optional", "A stream name, or a prefix that ends in `.*`, `-*` or `_*`. It can't be combined with `observe`."),
            ("expires_in_seconds", "integer, optional", "The token's lifetime. By default, the token never expires."),
        ],
        response: "A [Token](#token) object.",
        errors: &[
            (Code::InvalidArgument, "A field is invalid, the name is taken, or the hash has been used before."),
            (Code::UnknownTenant, "The tenant doesn't exist."),
            (Code::LimitReached, "The token table is full."),
        ],
        example_request: r#"{"name":"shop","hash":"HASH","allow":["read","append"],"tenant":"default","streams":"orders-*"}"#,
        example_response: r#"{"allow":["read","append"],"certificate":null,"expired":false,"expires":null,"scram":false,"name":"shop","streams":"orders-*","tenant":"default"}"#,
    }
    post "/admin/tokens/{name}/revoke" => access::revoke, {
        summary: "Revoke a token.",
        parameters: &[("name", "The token's name.", "shop")],
        response: "An [AccessChange](#accesschange) object.",
        errors: &[(Code::InvalidArgument, "The token doesn't exist, is already revoked, or is this node's bootstrap token.")],
        example_response: r#"{"archived":true,"committed":true,"nodes":[{"mode":"require","node":1,"state":"saved"}]}"#,
    }
    get "/admin/access/missing" => access::missing, {
        permission: Permission::Observe,
        summary: "List the requests that `access.tokens = \"require\"` would reject.",
        details: "The node counts these requests while `access.tokens` is `accept`.",
        response: "An object with the node's authentication `mode`, and `missing`, an array of [MissingAccess](#missingaccess) objects.",
        example_response: r#"{"missing":[],"mode":"require"}"#,
    }
    post "/admin/access/accept-restored" => access::accept_restored, {
        summary: "Accept the tokens and quotas from before a restore.",
        response: "A [TokenList](#tokenlist) object.",
        errors: &[(Code::InvalidArgument, "The cluster was not restored.")],
    }
    get "/admin/tenants/{tenant}/limits" => access::limits, {
        permission: Permission::Observe,
        summary: "Get a tenant's quotas.",
        parameters: &[("tenant", "The tenant's name.", "default")],
        response: "An object with the name of the `tenant`, and `limits`, a [Limits](#limits) object.",
        errors: &[(Code::UnknownTenant, "The tenant doesn't exist.")],
        example_response: r#"{"limits":{"append_rate":null,"calls":null,"operation_rate":null,"read_rate":null,"streams":null},"tenant":"default"}"#,
    }
    post "/admin/tenants/{tenant}/limits" => access::limit, {
        summary: "Change a tenant's quotas.",
        details: "Set a field to a number, to `\"none\"` for no limit, or to `\"default\"` for the value in the node's `[limits]`. Omitted \
            fields are unchanged.",
        parameters: &[("tenant", "The tenant's name.", "default")],
        request: &[
            ("append_rate", "integer or string, optional", "Bytes appended per second. It must be at least a fifth of `log.batch_limit`."),
            ("read_rate", "integer or string, optional", "Bytes read per second."),
            ("operation_rate", "integer or string, optional", "Other write operations per second."),
            ("streams", "integer or string, optional", "The number of streams."),
            ("calls", "integer or string, optional", "Open requests. 0 blocks the tenant."),
        ],
        response: "An [AccessChange](#accesschange) object with the additional field `limits`, a [Limits](#limits) object.",
        errors: &[(Code::InvalidArgument, "A rate is 0, or `append_rate` is too low."), (Code::UnknownTenant, "The tenant doesn't exist.")],
        example_request: r#"{"append_rate":10485760,"streams":"none"}"#,
        example_response: r#"{"archived":true,"committed":true,"nodes":[{"mode":"require","node":1,"state":"saved"}],
  "limits":{"append_rate":10485760,"calls":null,"operation_rate":null,"read_rate":null,"streams":null}}"#,
    }
}
