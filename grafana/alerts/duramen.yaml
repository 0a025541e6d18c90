# Prometheus alerting rules, tested by the files in tests/. Severity `critical` needs immediate attention; `warning` can wait for working
# hours. Each alert links to a section of the package's runbook. docs/operations/monitoring.md shows how to link to a published copy.
#
# An alert on state that all replicas share fires once per `cluster` label. Its summary looks the machines up with a query, because a label
# that changed with the leader would restart the alert.
groups:
  - name: duramen-node
    rules:
      - alert: DuramenNodeDown
        expr: up{job="duramen"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has been down for a minute (up is {{ $value }})"
          description: "Prometheus can't scrape this node, and its clients probably can't reach it. Acknowledged records are still on its disk."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#node-down

      - alert: DuramenNodesMissing
        # A target that service discovery has dropped has no `up` series. Counting by cluster ignores a node that returned under another
        # address. The last term fires if there has been no target for a day, or if there never was one.
        expr: count by (cluster, job) (last_over_time(up{job="duramen"}[1d])) unless count by (cluster, job) (up{job="duramen"}) or 0 * absent_over_time(up{job="duramen"}[1d])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no Duramen targets{{ with $labels.cluster }} in cluster {{ . }}{{ end }} (seen in the last day: {{ $value }})"
          description: "The nodes are not being monitored. Check the service discovery in Prometheus, and check the nodes themselves."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#node-down

      - alert: DuramenAppendSlow
        # Appends with ack=archived wait for an upload, so they are excluded.
        expr: histogram_quantile(0.99, sum by (cluster, instance, ack, le) (rate(duramen_append_duration_seconds_bucket{ack!="archived"}[5m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "p99 append latency on {{ $labels.instance }} is {{ $value | humanizeDuration }} for ack={{ $labels.ack }}, above 100 ms"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#high-append-latency

      - alert: DuramenErrors
        # Sums the error codes that indicate a server problem rather than a client mistake.
        expr: 60 * sum by (cluster, instance) (rate(duramen_errors_total{code=~"unavailable|unknown_outcome|resource_exhausted|disk_full|corruption|internal"}[5m])) > 10
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is returning {{ $value | humanize }} server errors per minute"
          description: >-
            Errors per minute by code:{{ range $i, $of := query (printf "topk(3, 60 * sum by (code) (rate(duramen_errors_total{cluster=%q,instance=%q,code=~\"unavailable|unknown_outcome|resource_exhausted|disk_full|corruption|internal\"}[5m])) > 0)" $labels.cluster $labels.instance) | sortByLabel "code" }}{{ if $i }},{{ end }} {{ $of.Labels.code }} {{ $of.Value | humanize }}{{ end }}
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#errors

      - alert: DuramenCorruption
        # A read of a corrupt local file may succeed from the archive without an error. The disk is still suspect, so both counters are
        # checked.
        expr: >-
          sum by (cluster, instance) (increase(duramen_local_damage_total[15m])) > 0
          or sum by (cluster, instance) (increase(duramen_errors_total{code="corruption"}[15m])) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} detected corrupt data (occurrences in 15 minutes: {{ printf "%.0f" $value }})'
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#corruption

      - alert: DuramenClockRefused
        expr: sum by (cluster, instance) (increase(duramen_errors_total{code="clock_refused"}[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} rejected client timestamps more than 500 ms ahead of its clock (occurrences in 15 minutes: {{ printf "%.0f" $value }})'
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#clock-refused

      - alert: DuramenLogTimeAhead
        expr: max by (cluster) (duramen_hybrid_time_skew_seconds) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            Log time{{ with $labels.cluster }} in cluster {{ . }}{{ end }} is {{ $value | humanizeDuration }} ahead of the clock
            (reported by{{ range printf "duramen_hybrid_time_skew_seconds{cluster=%q} > 5" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          description: "If every node reports this, a clock jump has moved log time forward, and point-in-time recovery can't target recent records by timestamp."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#log-time-ahead

      - alert: DuramenConsumerBehind
        # A consumer that is clearing a backlog has a falling lag. A caught-up consumer is only a few batches behind.
        expr: >-
          max by (cluster, tenant, stream, cursor) (duramen_cursor_lag_records
          and delta(duramen_cursor_lag_records[15m]) >= 0 and min_over_time(duramen_cursor_lag_records[15m]) > 1000
          unless on (cluster, instance) duramen:node_isolated)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Cursor {{ $labels.cursor }} of {{ $labels.tenant }}/{{ $labels.stream }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            is {{ $value | humanize }} records behind and is not catching up
          description: "The consumer has stopped or is slower than the producers. No records are lost unless the stream is trimmed."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#consumer-behind

  - name: duramen-cluster
    # A single node exports none of these series.
    rules:
      - record: duramen:node_isolated
        # Nodes that miss a shard's leader while another node sees every leader. Their view of the cluster is stale, so alerts ignore it.
        expr: >-
          max by (cluster, instance) (duramen_cluster_shard_leaderless) == 1
          and on (cluster) max by (cluster, instance) (duramen_cluster_shard_leaderless) == 0

      - alert: DuramenShardWithoutLeader
        expr: max by (cluster) (sum by (cluster, instance) (duramen_cluster_shard_leaderless)) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            Shards without a leader{{ with $labels.cluster }} in cluster {{ . }}{{ end }}: {{ $value }}
            (reported by{{ range printf "sum by (instance) (duramen_cluster_shard_leaderless{cluster=%q}) > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          description: "The reporting nodes reject appends and reads for these shards. A majority of the nodes must be running and able to reach each other."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#cluster-majority-lost

      - alert: DuramenNodeAway
        # Fires even if only one peer can't reach the node, unless that peer is itself isolated. Release 0.2.0 reports no addresses.
        expr: max by (cluster, peer) (duramen_cluster_peer_silent_seconds unless on (cluster, instance) duramen:node_isolated) > 15
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.peer }}{{ with printf "duramen_cluster_peer_info{cluster=%q,peer=%q} unless on (cluster, instance) duramen:node_isolated" $labels.cluster $labels.peer | query }} ({{ first . | label "address" }}){{ end }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            has been unreachable from at least one peer for {{ $value | humanizeDuration }}
          description: "The cluster remains available while it has a majority, but it tolerates fewer additional failures."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#cluster-node-lost

      - alert: DuramenFollowerBehind
        expr: sum by (cluster, peer) (duramen_cluster_peer_behind_entries unless on (cluster, instance) duramen:node_isolated) > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.peer }}{{ with printf "duramen_cluster_peer_info{cluster=%q,peer=%q} unless on (cluster, instance) duramen:node_isolated" $labels.cluster $labels.peer | query }} ({{ first . | label "address" }}){{ end }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            is {{ $value | humanize }} entries behind the shard leaders
          description: "The node is unreachable or can't keep up with appends. The missing entries have fewer replicas than usual."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#cluster-node-lost

      - alert: DuramenRecordsPossiblyLost
        expr: max by (cluster) (duramen_cluster_possibly_lost_windows unless on (cluster, instance) duramen:node_isolated) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Acknowledged records may have been lost{{ with $labels.cluster }} in cluster {{ . }}{{ end }}"
          description: "A node failed after acknowledging appends with ack=local before they were committed, and has not returned. Do not wipe its disk."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#records-possibly-lost

      - alert: DuramenVotersMissing
        expr: >-
          max by (cluster) (duramen_cluster_nodes_expected unless on (cluster, instance) duramen:node_isolated)
          - max by (cluster) (duramen_cluster_voters unless on (cluster, instance) duramen:node_isolated) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Voters missing{{ with $labels.cluster }} in cluster {{ . }}{{ end }}: {{ $value }}"
          description: "A shard has fewer voters than the replication factor or cluster.join requires, so it tolerates fewer failures than intended."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#cluster-node-replaced

      - alert: DuramenShardMovesBlocked
        expr: >-
          max by (cluster, state)
          (duramen_placement_moves{state=~"no_target|failing"} unless on (cluster, instance) duramen:node_isolated) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Shards that can't move{{ with $labels.cluster }} in cluster {{ . }}{{ end }}: {{ $value }} ({{ $labels.state }})"
          description: "A repair, a drain or a rebalance is not making progress. `duramenctl cluster status` shows the reason."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#shard-moves-blocked

  - name: duramen-disk
    rules:
      - alert: DuramenWalSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(duramen_wal_fsync_duration_seconds_bucket[5m]))) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "p99 fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}, above 50 ms"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#wal-slow

      - alert: DuramenDiskFilling
        expr: 100 * (1 - duramen_disk_available_bytes / duramen_disk_size_bytes) > 85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $value | humanize }}% full"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#disk-full

      - alert: DuramenDiskFull
        # The first operand supplies the value for the summary.
        expr: duramen_disk_available_bytes and duramen_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is rejecting appends because its disk is full ({{ $value | humanize1024 }}B of reserved space left)"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#disk-full

  - name: duramen-archive
    rules:
      - alert: DuramenArchiveLagEntries
        expr: max by (cluster) (duramen_archive_lag_entries unless on (cluster, instance) duramen:node_isolated) > 10000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $value | humanize }} entries{{ with $labels.cluster }} in cluster {{ . }}{{ end }} are not archived
            (reported by{{ range printf "duramen_archive_lag_entries{cluster=%q} > 10000" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#archive-lag

      - alert: DuramenArchiveLagAge
        expr: >-
          max by (cluster) (duramen_archive_lag_seconds unless on (cluster, instance) duramen:node_isolated)
          > 5 * max by (cluster) (duramen_archive_segment_age_seconds > 0)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            The oldest unarchived record{{ with $labels.cluster }} in cluster {{ . }}{{ end }} is {{ $value | humanizeDuration }} old
            (reported by{{ range printf "duramen_archive_lag_seconds{cluster=%q} > 5 * (duramen_archive_segment_age_seconds > 0)" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          description: "A single node would lose its unarchived records if its disk failed now. Appends continue while the disk has free space."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#archive-lag

      - alert: DuramenUploadSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(duramen_archive_upload_duration_seconds_bucket[10m]))) > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "p99 upload latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}, above 30 s"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#archive-lag

      - alert: DuramenArchiveFailing
        # The first operand supplies the value for the summary.
        expr: max by (cluster) (duramen_archive_lag_seconds) and max by (cluster) (duramen_archive_failing) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            Archiving{{ with $labels.cluster }} in cluster {{ . }}{{ end }} is failing, and the oldest unarchived record is {{ $value | humanizeDuration }} old
            (reported by{{ range printf "duramen_archive_failing{cluster=%q} == 1" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          description: "Archiving has failed for five minutes, or the archive can't be opened. Run `duramenctl archive status` to see the last error."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#object-store-outage

      - alert: DuramenArchiveKeyFailing
        # A node repeats a failed check every 30 s, so a brief KMS outage doesn't fire this.
        expr: max by (cluster) (duramen_archive_key_failing) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            The configured key{{ with $labels.cluster }} in cluster {{ . }}{{ end }} does not open the archive
            (reported by{{ range printf "duramen_archive_key_failing{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          description: "Restores with this key would fail. Do not restart the node, because it may still have the archive key in memory."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#archive-key-failing

      - alert: DuramenArchiveSingleKey
        # The hour leaves time to export the recovery file of a new archive.
        expr: max by (cluster) (duramen_archive_single_key) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            Only one key opens the archive{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            (reported by{{ range printf "duramen_archive_single_key{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          description: "Losing that key would lose the backup. Run `duramen-archiver key export FILE`, and store the file offline."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#archive-key-failing

      - alert: DuramenSnapshotOld
        # Each node takes the snapshots of the shards that it leads, so the oldest run counts.
        expr: time() - min by (cluster) (duramen_archive_snapshot_timestamp_seconds > 0) > 86400
        labels:
          severity: warning
        annotations:
          summary: >-
            Scheduled snapshots{{ with $labels.cluster }} in cluster {{ . }}{{ end }} have not completed for {{ $value | humanizeDuration }}
            (reported by{{ range printf "time() - (duramen_archive_snapshot_timestamp_seconds{cluster=%q} > 0) > 86400" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#snapshot-old

      - alert: DuramenVerificationFailed
        expr: max by (cluster) (duramen_archive_verification_findings) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            Verification found altered or missing archive objects{{ with $labels.cluster }} in cluster {{ . }}{{ end }}: {{ $value }}
            (reported by{{ range printf "duramen_archive_verification_findings{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          description: "Restore intact copies of the objects, then run `duramen-restore verify --full`. A quick verification does not clear the findings of a full one."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#verification-failed

      - alert: DuramenExpiryStalled
        expr: max by (cluster) (duramen_archive_floor_seconds > 0) == max by (cluster) (duramen_archive_floor_seconds offset 3d)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            Archive expiry{{ with $labels.cluster }} in cluster {{ . }}{{ end }} has not advanced the retention horizon for three days
            (reported by{{ range printf "duramen_archive_floor_seconds{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#nothing-expires

      - alert: DuramenMaintenanceStalled
        expr: time() - max by (cluster) (duramen_archive_maintenance_timestamp_seconds > 0) > 259200
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            Archive maintenance{{ with $labels.cluster }} in cluster {{ . }}{{ end }} has not completed a run for three days
            (reported by{{ range printf "duramen_archive_maintenance_timestamp_seconds{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#maintenance-has-stalled

      - alert: DuramenVerificationOld
        # Only full verifications count, including incremental ones (`--full --since`). If a branch has never had one, the age counts from
        # the start of the longest-running node. Nodes without an archive are excluded.
        expr: >-
          time() - (max by (cluster) (duramen_archive_verification_timestamp_seconds > 0)
          or min by (cluster) (duramen_process_start_time_seconds and duramen_archive_segment_age_seconds > 0)) > 691200
        labels:
          severity: warning
        annotations:
          summary: >-
            The archive{{ with $labels.cluster }} in cluster {{ . }}{{ end }} has had no full verification for {{ $value | humanizeDuration }}
            (reported by{{ range printf "duramen_archive_segment_age_seconds{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          description: "Check duramen-verify.timer, which runs `duramen-restore verify --full --since` weekly. A quick `verify` does not clear this alert."
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#verification-failed

  - name: duramen-access
    rules:
      - alert: DuramenCertificateExpires
        expr: duramen_certificate_expires_seconds < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The TLS certificate for the {{ $labels.port }} port of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#certificate-renewal

      - alert: DuramenCertificateUnusable
        expr: increase(duramen_certificate_reload_failures_total[3m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} can't load the new TLS certificate for its {{ $labels.port }} port, and would fail to restart"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#certificate-renewal

      - alert: DuramenTokenExpires
        expr: min by (cluster, token) (duramen_token_expires_seconds) < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Token {{ $labels.token }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }} is in use and expires in {{ $value | humanizeDuration }}"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#token-leaked-or-expiring

      - alert: DuramenAuditFailing
        expr: increase(duramen_audit_failures_total[10m]) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is failing to write its audit log"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#audit-failing

      - alert: DuramenDrillFailed
        expr: max by (cluster) (duramen_archive_drill_failed) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            The last restore drill{{ with $labels.cluster }} in cluster {{ . }}{{ end }} failed
            (reported by{{ range printf "duramen_archive_drill_failed{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#drill-failed

      - alert: DuramenDrillOld
        # Drills are optional, so the branch's first passed drill arms this alert.
        expr: time() - max by (cluster) (duramen_archive_drill_timestamp_seconds > 0) > 1296000
        labels:
          severity: warning
        annotations:
          summary: >-
            No restore drill{{ with $labels.cluster }} in cluster {{ . }}{{ end }} has passed for {{ $value | humanizeDuration }}
            (reported by{{ range printf "duramen_archive_drill_timestamp_seconds{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#drill-failed

      - alert: DuramenClusterRestored
        # One object in the bucket can rewind the cluster, so someone must confirm that each restore was intended.
        expr: time() - max by (cluster) (duramen_archive_restored_timestamp_seconds > 0) < 3600
        labels:
          severity: critical
        annotations:
          summary: "The cluster{{ with $labels.cluster }} {{ . }}{{ end }} was restored {{ $value | humanizeDuration }} ago"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#cluster-restored

      - alert: DuramenStreamRestoreStalled
        # Summed, so that a change of leader doesn't restart the five minutes.
        expr: sum by (cluster) (duramen_stream_restores_stalled) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            A stream restore{{ with $labels.cluster }} in cluster {{ . }}{{ end }} is stopped by an error, and blocks the stream's writers
            (reported by{{ range printf "duramen_stream_restores_stalled{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#stream-restore-stalled

      - alert: DuramenCompactionStalled
        expr: sum by (cluster) (duramen_compactions_stalled) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: >-
            The compaction of a stream{{ with $labels.cluster }} in cluster {{ . }}{{ end }} is stopped by an error
            (reported by{{ range printf "duramen_compactions_stalled{cluster=%q} > 0" $labels.cluster | query | sortByLabel "instance" }} {{ .Labels.instance }}{{ end }})
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#compaction-stalled

      - alert: DuramenTransactionStuck
        expr: >-
          max by (cluster, tenant, transactional_id)
          (duramen_kafka_open_transaction_age_seconds > 900 or duramen_kafka_open_transaction_age_seconds{state="overdue"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            The transaction {{ $labels.transactional_id }} of tenant {{ $labels.tenant }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            has held readers back for {{ $value | humanizeDuration }}
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#transaction-stuck

      - alert: DuramenMirrorBehind
        expr: >-
          min by (cluster, tenant, mirror) (duramen_mirror_sync_point_age_seconds) > 300
          or
          min by (cluster, tenant, mirror) (
            duramen_mirror_recovery_point_age_seconds - ignoring (tenant, mirror) group_left duramen_archive_segment_age_seconds
          ) > 300
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            The mirror {{ $labels.mirror }} of tenant {{ $labels.tenant }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            has got no sync point into the archive for over five minutes
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-behind

      - alert: DuramenMirrorLostRecords
        expr: max by (cluster, tenant, mirror) (duramen_mirror_pending_changes{kind="loss"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            The mirror {{ $labels.mirror }} of tenant {{ $labels.tenant }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            has missed records that Kafka has removed
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-change-pending

      - alert: DuramenMirrorChangePending
        expr: max by (cluster, tenant, mirror) (duramen_mirror_pending_changes{kind!="loss"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            The mirror {{ $labels.mirror }} of tenant {{ $labels.tenant }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            has a change that waits for an operator
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-change-pending

      - alert: DuramenMirrorSkips
        expr: max by (cluster, tenant, mirror) (duramen_mirror_skipped) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            The mirror {{ $labels.mirror }} of tenant {{ $labels.tenant }}{{ with $labels.cluster }} in cluster {{ . }}{{ end }}
            can't copy some topics or groups
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-behind

      - alert: DuramenTableDown
        expr: up{job="duramen-table"} == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The table follower on {{ $labels.instance }} is down"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#table-unhealthy

      - alert: DuramenTableStopped
        expr: duramen_table_state{state=~"stale|failed"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The table {{ $labels.table }} on {{ $labels.instance }} needs an operator (state: {{ $labels.state }})"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#table-unhealthy

      - alert: DuramenTableBehind
        expr: duramen_table_healthy == 0 unless ignoring (state) duramen_table_state{state=~"building|stale|failed"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The table {{ $labels.table }} on {{ $labels.instance }} is not current"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#table-unhealthy

      - alert: DuramenTableRejectsRecords
        expr: increase(duramen_table_rejected_records_total[15m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The table {{ $labels.table }} on {{ $labels.instance }} gets unusable records ({{ $labels.reason }})"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#table-unhealthy

  # Give each copy service its own `cluster` label. The archive alerts above then cover its maintenance, verifications and drills too.
  - name: duramen-copy
    rules:
      - alert: DuramenCopyDown
        expr: up{job="duramen-copy"} == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The copy service on {{ $labels.instance }} is down"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive

      - alert: DuramenCopyMissing
        # A target that service discovery has dropped has no `up` series.
        expr: count by (cluster) (last_over_time(up{job="duramen-copy"}[1d])) unless count by (cluster) (up{job="duramen-copy"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus no longer has a target for the copy service{{ with $labels.cluster }} of {{ . }}{{ end }}"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive

      - alert: DuramenCopyBehind
        # Two services may overlap, so the lower lag counts.
        expr: min by (cluster) (duramen_copy_lag_seconds) > 300
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The second archive{{ with $labels.cluster }} {{ . }}{{ end }} is more than five minutes behind its source"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive

      - alert: DuramenCopyStalled
        expr: max by (cluster, state) (duramen_copy_branches{state=~"stalled|deletion_differs"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "A branch of the second archive{{ with $labels.cluster }} {{ . }}{{ end }} needs an operator ({{ $labels.state }})"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive

      - alert: DuramenCopyRestored
        # The total is stored in the copy, so this also sees a restore that a new process has copied before its first scrape.
        expr: max by (cluster) (duramen_copy_restores_total) > min by (cluster) (min_over_time(duramen_copy_restores_total[1d]))
        labels:
          severity: critical
        annotations:
          summary: "The second archive{{ with $labels.cluster }} {{ . }}{{ end }} has copied a cluster restore of its source"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive

      - alert: DuramenCopyFlooded
        # It compares the last day with the week before, and needs that much history.
        expr: >-
          sum by (cluster) (increase(duramen_copy_bytes_total[1d])) > 2^30
          and sum by (cluster) (increase(duramen_copy_bytes_total[1d])) > 4 * sum by (cluster) (increase(duramen_copy_bytes_total[7d] offset 1d)) / 7
          and count by (cluster) (duramen_copy_bytes_total offset 7d)
        labels:
          severity: warning
        annotations:
          summary: "The second archive{{ with $labels.cluster }} {{ . }}{{ end }} has received four times its usual daily bytes"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive

      - alert: DuramenCopyLocksOld
        expr: time() - max by (cluster) (duramen_copy_lock_extension_timestamp_seconds > 0) > 259200
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The locks of the second archive{{ with $labels.cluster }} {{ . }}{{ end }} have not been extended for three days"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive

      - alert: DuramenCopyReportsProblem
        # The nodes export this, for sites that don't scrape the copy service. Each reads the reports at its own time.
        expr: min by (cluster, copy) (duramen_second_archive_failing) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The second archive {{ $labels.copy }}{{ with $labels.cluster }} of cluster {{ . }}{{ end }} reports a problem, or has stopped reporting"
          runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
