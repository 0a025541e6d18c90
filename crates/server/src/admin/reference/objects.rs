//! The JSON objects in the responses of the admin port.

use std::collections::BTreeSet;

use duramen_api::{placement, status};
use utoipa::ToSchema;

use super::Field;

/// Each object's name, description and fields.
#[rustfmt::skip]
pub(super) const ALL: &[(&str, &str, &[Field])] = &[
    ("Health", "The result of the health checks. A caller without the `observe` permission gets only `condition` and an empty `checks`.", &[
        ("status", "string", "The same value as `condition`, under the name that most monitoring tools expect."),
        ("version", "string", "The release and its source commit."),
        ("uptime_seconds", "number", "The time since the node started."),
        ("condition", "string", "The worst condition of all checks: `ok`, `degraded` or `unhealthy`."),
        ("checks", "array of [Check](#check)", "The individual checks."),
    ]),
    ("Check", "One health check.", &[
        ("name", "string", "The check's name, such as `disk_space`, `shards` or `archive`."),
        ("condition", "string", "`ok`, `degraded` or `unhealthy`."),
        ("duration_seconds", "number", "How long the check took."),
        ("detail", "string", "A human-readable result, with a hint if the check failed."),
    ]),
    ("Status", "The status of one node.", &[
        ("version", "string", "The release and its source commit."),
        ("node", "integer", "The node's number."),
        ("cluster", "string", "The cluster's ID."),
        ("branch", "string", "The archive branch that the node writes to."),
        ("data", "string", "The data directory."),
        ("archive", "string or null", "The archive's URL."),
        ("uptime_seconds", "number", "The time since the node started."),
        ("time", "integer", "The node's hybrid time."),
        ("shards", "array of [ShardStatus](#shardstatus)", "This node's replica of each shard."),
        ("disk", "[DiskStatus](#diskstatus)", "The disk that holds the WAL."),
        ("nodes", "array of [MemberStatus](#memberstatus)", "The cluster's nodes. The field is omitted on a single node without a peer port."),
    ]),
    ("ShardStatus", "One replica on this node. Each end position is the index after the last entry.", &[
        ("shard", "integer", "The shard number. Shard 0 is the meta shard."),
        ("term", "integer", "The current Raft term."),
        ("leader", "boolean", "Whether this node leads the shard."),
        ("streams", "integer", "The number of streams in the shard."),
        ("flushed", "integer", "The end of the entries that are fsynced on this node."),
        ("committed", "integer", "The end of the committed entries."),
        ("applied", "integer", "The end of the applied entries."),
        ("archived", "integer", "The end of the archived entries, or 0 if no archive is open."),
        ("local_first", "integer", "The first index that is still in the WAL."),
        ("time", "integer", "The hybrid time of the last applied entry."),
    ]),
    ("DiskStatus", "The disk that holds the WAL.", &[
        ("segments", "integer", "The number of WAL segment files."),
        ("bytes", "integer", "The total size of the WAL segment files."),
        ("available_bytes", "integer", "The free disk space."),
        ("full", "boolean", "Whether appends are rejected because only `wal.reserve` is left."),
    ]),
    ("ClusterStatus", "The cluster as the responding node sees it.", &[
        ("cluster", "string", "The cluster's ID."),
        ("healthy", "boolean", "Whether the cluster has no problems."),
        ("spreading", "boolean", "Whether shard leadership is being rebalanced."),
        ("possibly_lost", "array of [WindowStatus](#windowstatus)", "The provisional windows whose records are possibly lost."),
        ("nodes", "array of [MemberStatus](#memberstatus)", "The cluster's nodes."),
        ("shards", "array of [GroupStatus](#groupstatus)", "The Raft group of each shard."),
        ("problems", "array of [Finding](#finding)", "The reasons why the cluster is not healthy."),
        ("warnings", "array of [Finding](#finding)", "Conditions that need attention, but don't make the cluster unhealthy."),
        ("feature_level", "[FeatureLevels](#featurelevels)", "The progress of an upgrade."),
        ("placement", "[PlacementStatus](#placementstatus) or null", "It is `null` if every node has every shard."),
    ]),
    ("PlacementStatus", "The placement of the shards, and their moves.", &[
        ("replicas", "integer", "The replication factor."),
        ("zone_limit", "integer or null", "The most voters of one shard that a zone may have. It is null if zones are ignored."),
        ("paused_until", "integer or null", "The time until which no move starts, in microseconds since 1970. It is null unless moves are paused."),
        ("streams", "integer or null", "The streams and partitions in all shards. It is null while a shard has no leader."),
        ("nodes", "array of [NodeShards](#nodeshards)", "The nodes."),
        ("moves", "array of [ShardMove](#shardmove)", "The moves that are running or waiting."),
    ]),
    ("NodeShards", "The data shards of one node.", &[
        ("node", "integer", "The node's number."),
        ("shards", "array of integers", "The shards that it has or is receiving."),
        ("draining", "boolean", "Whether it is giving up all of its shards."),
    ]),
    ("ShardMove", "A change of one shard's voters.", &[
        ("shard", "integer", "The shard's number."),
        ("from", "array of integers", "The voters before the move."),
        ("to", "array of integers", "The voters after the move. They are the same if the move has no target or is being cancelled."),
        ("state", "string", "`running`, `queued`, `warming_up`, `paused`, `no_target`, `no_majority` or `failing`."),
        ("reason", "string or null", "Why the move waits, and what to do. It is null for a running move."),
    ]),
    ("ClusterRecovery", "The result of `duramenctl cluster recover`.", &[
        ("dry_run", "boolean", "Whether nothing was changed."),
        ("lost_nodes", "array of integers", "The nodes that can never return."),
        ("shards", "array of [RecoveredShard](#recoveredshard)", "The shards that had lost their majority."),
        ("complete_through", "integer or null", "The earliest `complete_through` of those shards. A restore to this time is consistent across all shards."),
        ("given_up", "array of [WindowStatus](#windowstatus)", "The provisional windows of the lost nodes, in any shard. Their unreplicated `local` records are lost."),
        ("topic_disagreements", "array of [TornTopic](#torntopic)", "The topics whose shards disagreed. A dry run lists none."),
    ]),
    ("TornTopic", "A topic of which a recovery has lost a change in only some partitions.", &[
        ("tenant", "string", "The topic's tenant."),
        ("topic", "string", "The topic's name."),
        ("kind", "string", "The same code as in the `topic_disagreements` of a restore."),
        ("partitions", "array of integers", "The partitions that disagreed with partition 0."),
        ("message", "string", "An explanation for people."),
    ]),
    ("RecoveredShard", "A shard that continues from its best remaining copy.", &[
        ("shard", "integer", "The shard's number."),
        ("node", "integer", "The node that continues it, from its own log or from the archive."),
        ("complete_through", "integer", "Acknowledged writes after this time may be lost. It is in microseconds since 1970."),
    ]),
    ("FeatureLevels", "The [feature levels](../operations/upgrade.md#feature-levels) of a cluster.", &[
        ("active", "integer", "The level whose formats and operations the cluster uses."),
        ("available", "integer", "The highest level that every node is known to support."),
        ("nodes", "array of [NodeLevels](#nodelevels)", "The levels of each node."),
    ]),
    ("NodeLevels", "The feature levels of one node. They are `null` until the responding node has heard from this node.", &[
        ("node", "integer", "The node's number."),
        ("supported", "integer or null", "The highest level of the node's release."),
        ("pinned", "integer or null", "The level that a release must support to open the node's data directory."),
    ]),
    ("Finalization", "The result of finalizing an upgrade.", &[
        ("dry_run", "boolean", "Whether only the checks were made."),
        ("previous_level", "integer", "The level that was active before. It equals `level` if the cluster was finalized already."),
        ("level", "integer", "The new level."),
        ("restore_point", "string or null", "The restore point from which the previous release can be started. It is `null` if there is no archive, if the limit of restore points is reached, or if the level didn't change."),
        ("uncompacted_topics", "array of string", "The topics whose `cleanup.policy` includes `compact`, but that keep every record until someone opts in."),
    ]),
    ("NodeErasure", "The oldest records on one node's disk.", &[
        ("node", "integer", "The node's number."),
        ("error", "string or null", "Why the node's files are unknown."),
        ("files", "array of [OldFile](#oldfile)", "The oldest file of each kind."),
    ]),
    ("OldFile", "A file or directory that may hold records.", &[
        ("kind", "string", "`wal`, `recycled`, `displaced`, `hydrated` or `leftover`."),
        ("path", "string", "Its path on the node."),
        ("oldest", "integer", "It has no record from before this time. It is 0 if the records may have any age."),
        ("advice", "string", "What removes the file."),
    ]),
    ("Finding", "A problem or warning of a cluster.", &[
        ("code", "string", "A stable code, such as `node_unreachable`."),
        ("node", "integer or null", "The affected node, if there is one."),
        ("message", "string", "A human-readable description."),
    ]),
    ("MemberStatus", "One node of a cluster.", &[
        ("node", "integer", "The node's number."),
        ("address", "string", "The node's peer address."),
        ("zone", "string or null", "The node's `node.zone`."),
        ("state", "string", "`up`, `away` after 2 to 5 seconds without a response, or `down` after 15 seconds."),
        ("silent_seconds", "number or null", "The time since the responding node last heard from this node."),
        ("voter", "boolean", "Whether the node counts towards a majority. A new node is a learner until it has caught up. With a replication factor, it is true for every member."),
        ("version", "string or null", "The node's release."),
        ("leads", "integer", "The number of shards that the node leads."),
        ("behind", "integer", "The node's replication lag in entries, summed over all shards."),
        ("available_bytes", "integer or null", "The node's free disk space."),
        ("sent_bytes", "integer", "The bytes that the responding node has sent to this node since the responding node started."),
        ("trouble", "string or null", "Why the node is ineligible to lead shards, with a hint."),
    ]),
    ("GroupStatus", "The Raft group of one shard.", &[
        ("shard", "integer", "The shard number."),
        ("term", "integer", "The current Raft term."),
        ("leader", "integer or null", "The leader's node number."),
        ("replicas", "array of [ReplicaStatus](#replicastatus)", "The shard's replicas."),
    ]),
    ("ReplicaStatus", "One replica of a shard, as it was last reported.", &[
        ("node", "integer", "The node that has the replica."),
        ("voter", "boolean", "Whether the replica counts towards a majority."),
        ("received", "integer", "The end of the replica's Raft log."),
        ("synced", "integer", "The end of the entries that the replica has fsynced."),
        ("behind", "integer", "The replication lag in entries."),
        ("behind_bytes", "integer", "The size of the missing entries, as far as they are in the responding node's WAL."),
        ("behind_seconds", "number", "The age of the oldest missing entry in the responding node's WAL."),
    ]),
    ("WindowStatus", "A provisional window: a term whose leader acknowledged `local` appends before they were committed, and then failed.", &[
        ("shard", "integer", "The shard number."),
        ("term", "integer", "The term of the failed leader."),
        ("node", "integer", "The failed leader's node number."),
        ("fate", "string", "The outcome of the displaced records: `possibly_lost`, `rescued` or `given_up`."),
        ("time", "integer", "A hybrid time. Provisional acknowledgements of this shard and term were displaced if their time is later."),
        ("most_bytes", "integer", "An upper bound for the size of the displaced records."),
        ("most_seconds", "number", "An upper bound for the period in which the displaced records were written."),
        ("streams", "array of [RescuedStream](#rescuedstream)", "The streams that have received rescued records so far."),
        ("records_of_deleted_streams", "integer", "The number of displaced records that were dropped because their stream was deleted."),
    ]),
    ("RescuedStream", "A stream that has received rescued records.", &[
        ("tenant", "string", "The tenant's name."),
        ("stream", "string", "The stream's name."),
        ("first_offset", "integer", "The offset of the first rescued record."),
        ("records", "integer", "The number of rescued records."),
    ]),
    ("AcceptedTailLoss", "The result of accepting the loss of a WAL tail.", &[
        ("node", "integer", "The node that votes again."),
        ("ignored_nodes", "array of integers", "The nodes that did not respond. Keep their disks, which may hold acknowledged records that the cluster now lacks."),
        ("outdated_nodes", "array of integers", "The remaining nodes that run a release before 0.4.0. If there are any, restart all consumers, which may not notice that offsets are reused."),
    ]),
    ("ArchiveStatus", "The progress of archiving.", &[
        ("url", "string", "The archive's URL."),
        ("branch", "string", "The branch that the node writes to."),
        ("reachable", "boolean", "Whether archiving has no known errors."),
        ("troubles", "array of [ArchiveTrouble](#archivetrouble)", "The current errors. The node keeps retrying."),
        ("lag_entries", "integer", "The number of committed entries that are not archived yet. It is an upper bound until the archive is open."),
        ("lag_bytes", "integer", "The size of the unarchived entries."),
        ("lag_seconds", "number", "The age of the oldest unarchived user entry."),
        ("closed_through", "integer or null", "The closed timestamp, which is the hybrid time that `--latest` restores to."),
        ("shards", "array of [ArchivedShard](#archivedshard)", "The progress of each shard."),
        ("maintenance", "[Maintenance](#maintenance)", "The state of merging. The response to a flush omits it."),
        ("second_archives", "array of [SecondArchive](#secondarchive)", "The second archives that report to this one. The response to a flush omits them."),
    ]),
    ("SecondArchive", "The last report of a [second archive](../operations/second-archive.md).", &[
        ("name", "string", "The name that the copy service was given with `--report`."),
        ("url", "string", "The copy's location."),
        ("reported", "integer", "The time of the report."),
        ("overdue", "boolean", "Whether that is more than three hours ago. A running service reports every hour."),
        ("recovery_point", "integer", "The copy's recovery point at that time."),
        ("lag_seconds", "integer", "How far it was behind then."),
        ("problem", "string or null", "What needed an operator then."),
    ]),
    ("Maintenance", "Whether the archive is merged, and the result of its last completed maintenance run.", &[
        ("merging", "boolean or null", "Whether merging is enabled. It is `null` until the node has read the archive."),
        ("hosted", "boolean", "Whether a node starts the daily runs."),
        ("stalled", "boolean", "Whether no run has completed for three days."),
        ("finished", "integer or null", "The time of the last run that completed without a problem."),
        ("objects", "integer or null", "The number of objects in the whole archive after that run."),
        ("bytes", "integer or null", "Their total size."),
        ("freed_objects", "integer or null", "The number of expired and replaced objects that the run deleted."),
        ("freed_bytes", "integer or null", "Their total size."),
        ("error", "string or null", "Why a later run on this node failed, if one did."),
        ("window_seconds", "integer or null", "The retention window. It is `null` if nothing expires."),
        ("horizon", "integer or null", "The retention horizon of the node's branch. It is `null` if nothing expires."),
        ("erases", "boolean", "Whether every run erases deleted records."),
    ]),
    ("Recovery", "The restorable range of the node's branch, and its last checks.", &[
        ("earliest", "integer or null", "The start of the history or the retention horizon, whichever is later. It is `null` until something is archived."),
        ("latest", "integer or null", "The closed timestamp, which is the end of the restorable range."),
        ("verified", "integer or null", "The time of the last full verification."),
        ("findings", "integer", "The number of objects that verifications or reads found altered or missing."),
        ("drilled", "integer or null", "The time of the last restore drill."),
        ("drill_failure", "string or null", "Why the last drill failed, if it did."),
        ("drill_records", "integer or null", "The number of records that the last drill compared."),
        ("sampled", "integer or null", "The time of the last sample drill."),
        ("sample_failure", "string or null", "Why the last sample drill failed, if it did."),
        ("writable_after_ms", "integer or null", "The recovery time that the last sample drill measured, if it passed."),
    ]),
    ("Encryption", "The state of the archive's encryption and keys.", &[
        ("encrypted", "boolean or null", "Whether the archive is encrypted, or `null` while that is unknown."),
        ("key_id", "string or null", "The key id, if the node holds the archive key."),
        ("key_error", "string or null", "Why the node's key didn't open the archive at its last check."),
        ("key_retired", "boolean", "Whether the node's key is retired."),
        ("has_spare", "boolean or null", "Whether there is a [spare key](../operations/encryption.md#spare-keys), if that is known."),
        ("accepts_single_key", "boolean", "The value of `archive.single_key`."),
    ]),
    ("ArchiveBranch", "A branch of the archive.", &[
        ("name", "string", "The branch's name."),
        ("current", "boolean", "Whether this node writes to the branch."),
        ("parent", "string or null", "The branch that it was restored from."),
        ("forked", "integer or null", "The point in time of the parent at which the branch begins."),
        ("created", "integer or null", "The time at which the branch was created."),
        ("creator", "string or null", "A description of the node or command that created the branch."),
        ("deleted", "integer or null", "The time at which the branch was marked as deleted."),
        ("error", "string or null", "Why the branch is unreadable. The other optional fields are then `null`."),
    ]),
    ("ArchiveTrouble", "An archiving error.", &[
        ("part", "string", "The activity that is failing, such as `opening`, `store`, `closing`, `shard 2` or `snapshot of shard 2`."),
        ("message", "string", "A human-readable description."),
        ("since", "integer", "The hybrid time of the first failure since the last success."),
    ]),
    ("ArchivedShard", "The archiving progress of one shard.", &[
        ("shard", "integer", "The shard number."),
        ("archived", "integer or null", "The end of the archived entries, or `null` until the archive is open."),
        ("committed", "integer", "The end of the committed entries."),
        ("manifest", "integer or null", "The number of the latest manifest."),
        ("snapshot", "integer or null", "The index of the latest snapshot."),
    ]),
    ("Snapshot", "A snapshot in the archive.", &[
        ("shard", "integer", "The shard number."),
        ("index", "integer", "The index at which the snapshot was taken."),
        ("bytes", "integer", "The snapshot's size."),
    ]),
    ("Probe", "One step of an object store check.", &[
        ("name", "string", "A short description of the step."),
        ("outcome", "string or object", "`\"passed\"`, `\"skipped\"` after an earlier failure, `{\"failed\":\"reason\"}`, or `{\"noted\":\"remark\"}` for information only."),
        ("duration_seconds", "number", "How long the step took."),
    ]),
    ("Token", "A token, without its secret.", &[
        ("name", "string", "The token's name."),
        ("allow", "array of strings", "The token's permissions."),
        ("tenant", "string or null", "The only tenant that the token can access, or `null` for all tenants."),
        ("streams", "string or null", "The stream or stream prefix that the token can access, or `null` for all streams."),
        ("expires", "string or null", "The expiry time in RFC 3339 format."),
        ("expired", "boolean", "Whether the token has expired."),
        ("certificate", "object or null", "The `subject` or `uri` of the client certificates that have this token, which then has no secret."),
        ("scram", "boolean", "Whether Kafka clients can use the token with SCRAM."),
    ]),
    ("TokenList", "The cluster's tokens.", &[
        ("mode", "string", "The responding node's `access.tokens`."),
        ("nodes", "array of [NodeAccess](#nodeaccess)", "Whether each node has the current revocations and quotas."),
        ("tokens", "array of [Token](#token)", "The tokens, sorted by name."),
        ("postponed", "array of strings, optional", "Only after accepting restored tokens below feature level 3: those whose mapping or SCRAM keys were left out."),
        ("scram", "boolean", "Whether new tokens can support SCRAM, which requires feature level 3."),
    ]),
    ("AccessChange", "The result of a revocation or quota change. The change takes effect on all reachable nodes at once, even before it is committed.", &[
        ("nodes", "array of [NodeAccess](#nodeaccess)", "Whether each node has applied the change. Unreachable nodes receive it later."),
        ("committed", "boolean", "Whether the change has been committed."),
        ("archived", "boolean or null", "Whether the change has been archived, or `null` without an archive."),
    ]),
    ("NodeAccess", "The state of the revocations and quotas on one node.", &[
        ("node", "integer", "The node's number."),
        ("state", "string", "`saved` (on disk), `in_memory` (not on disk yet), `unreachable`, or `first_token` (the node's own bootstrap token is revoked, but still works there)."),
        ("mode", "string or null", "The node's `access.tokens`, or `null` if the node is unreachable."),
    ]),
    ("MissingAccess", "A group of requests that `require` would have rejected.", &[
        ("reason", "string", "`no_tls`, `no_token`, `no_certificate`, `unmapped_certificate`, \
            `unknown_token`, `revoked`, `expired` or `not_allowed`."),
        ("tenant", "string", "The requested tenant, if any."),
        ("host", "string", "The client's address."),
        ("count", "integer", "The number of requests since the node started."),
    ]),
    ("Limits", "The quotas in effect for a tenant. `null` means no limit.", &[
        ("append_rate", "integer or null", "Bytes appended per second."),
        ("read_rate", "integer or null", "Bytes read per second."),
        ("operation_rate", "integer or null", "Other write operations per second."),
        ("streams", "integer or null", "The number of streams."),
        ("calls", "integer or null", "Open requests."),
    ]),
];

/// Asserts that the object named like `T` lists exactly the fields of `T`, plus those that a response adds to it.
#[track_caller]
fn assert_fields<T: ToSchema>(added: &[&str]) {
    let name = T::name();
    let schema = serde_json::to_value(T::schema()).unwrap();
    let serialised = schema["properties"].as_object().unwrap().keys().map(String::as_str);
    let expected: BTreeSet<&str> = serialised.chain(added.iter().copied()).collect();
    let (_, _, fields) = ALL.iter().find(|object| object.0 == name).unwrap();
    let documented: BTreeSet<&str> = fields.iter().map(|field| field.0).collect();
    assert_eq!(documented, expected, "{name}");
}

#[test]
fn documented_fields_match_the_status_types() {
    assert_fields::<status::Health>(&["status", "version", "uptime_seconds"]);
    assert_fields::<status::ClusterStatus>(&["problems", "warnings", "feature_level", "placement"]);
    assert_fields::<placement::PlacementStatus>(&[]);
    assert_fields::<placement::NodeShards>(&[]);
    assert_fields::<placement::ShardMove>(&[]);
    assert_fields::<placement::ClusterRecovery>(&[]);
    assert_fields::<placement::RecoveredShard>(&[]);
    assert_fields::<status::FeatureLevels>(&[]);
    assert_fields::<status::NodeLevels>(&[]);
    assert_fields::<status::Finalization>(&[]);
    assert_fields::<status::Check>(&[]);
    assert_fields::<status::Status>(&[]);
    assert_fields::<status::ShardStatus>(&[]);
    assert_fields::<status::DiskStatus>(&[]);
    assert_fields::<status::Finding>(&[]);
    assert_fields::<status::MemberStatus>(&[]);
    assert_fields::<status::GroupStatus>(&[]);
    assert_fields::<status::ReplicaStatus>(&[]);
    assert_fields::<status::WindowStatus>(&[]);
    assert_fields::<status::RescuedStream>(&[]);
    assert_fields::<status::AcceptedTailLoss>(&[]);
    assert_fields::<status::ArchiveStatus>(&["maintenance", "second_archives"]);
    assert_fields::<duramen_api::SecondArchive>(&[]);
    assert_fields::<duramen_api::Maintenance>(&[]);
    assert_fields::<status::ArchiveTrouble>(&[]);
    assert_fields::<status::ArchivedShard>(&[]);
    assert_fields::<duramen_api::Recovery>(&[]);
    assert_fields::<duramen_api::Encryption>(&[]);
    assert_fields::<duramen_api::ArchiveBranch>(&[]);
}
