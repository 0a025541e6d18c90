# Alerts for Prometheus. Each has one page section: docs/operations/RUNBOOK.md#<anchor>. Where that page lies on the web for
# you, make the links absolute: sed -i 's#docs/operations/#https://git.example/duramen/docs/operations/#' duramen.yaml
# `critical` wants a person now, `warning` in working hours. Tested with tests/duramen.yaml.
groups:
  - name: duramen-node
    rules:
      - alert: DuramenNodeDown
        expr: up{job="duramen"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has not answered for a minute (up is {{ $value }})"
          description: "Appends and reads of this node fail. What is archived is safe, and what was acknowledged is on its disk."
          runbook_url: docs/operations/RUNBOOK.md#node-down

      - alert: DuramenNodesMissing
        # A target that service discovery names no more has no `up` at all. It is counted by cluster, so that a node which came back
        # under another address is not missed; the last part speaks up where there has been none for a day, or never one.
        expr: count by (cluster, job) (last_over_time(up{job="duramen"}[1d])) unless count by (cluster, job) (up{job="duramen"}) or 0 * absent_over_time(up{job="duramen"}[1d])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus is told of no node{{ with $labels.cluster }} of cluster {{ . }}{{ end }}; in the last day it had {{ $value }}"
          description: "Nobody watches it, whether it works or not. Look at the service discovery of Prometheus as well as at the node."
          runbook_url: docs/operations/RUNBOOK.md#node-down

      - alert: DuramenAppendSlow
        # `archived` waits for an upload, so it is not measured against this.
        expr: histogram_quantile(0.99, sum by (cluster, instance, ack, le) (rate(duramen_append_duration_seconds_bucket{ack!="archived"}[5m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "p99 of appends with {{ $labels.ack }} on {{ $labels.instance }} is {{ $value | humanizeDuration }}, over 100 ms"
          runbook_url: docs/operations/RUNBOOK.md#high-append-latency

      - alert: DuramenErrors
        # Codes by which the node says that it can't, not that the client was wrong; all of them together.
        expr: 60 * sum by (cluster, instance) (rate(duramen_errors_total{code=~"unavailable|unknown_outcome|resource_exhausted|disk_full|corruption|internal"}[5m])) > 10
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} answers {{ $value | humanize }} operations a minute with errors of its own"
          description: >-
            By code, a minute:{{ range $i, $of := query (printf "topk(3, 60 * sum by (code) (rate(duramen_errors_total{cluster=%q,instance=%q,code=~\"unavailable|unknown_outcome|resource_exhausted|disk_full|corruption|internal\"}[5m])) > 0)" $labels.cluster $labels.instance) | sortByLabel "code" }}{{ if $i }},{{ end }} {{ $of.Labels.code }} {{ $of.Value | humanize }}{{ end }}
          runbook_url: docs/operations/RUNBOOK.md#errors

      - alert: DuramenCorruption
        # Of local damage the archive may serve what was asked for: then nothing was refused, and the disk is to be distrusted all the same.
        expr: >-
          sum by (cluster, instance) (increase(duramen_local_damage_total[15m])) > 0
          or sum by (cluster, instance) (increase(duramen_errors_total{code="corruption"}[15m])) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} met damaged bytes, {{ printf "%.0f" $value }} times in 15 minutes'
          runbook_url: docs/operations/RUNBOOK.md#corruption

      - alert: DuramenClockRefused
        expr: sum by (cluster, instance) (increase(duramen_errors_total{code="clock_refused"}[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} refused times that are more than 500 ms ahead of its own, {{ printf "%.0f" $value }} times in 15 minutes'
          runbook_url: docs/operations/RUNBOOK.md#clock-refused

      - alert: DuramenLogTimeAhead
        expr: max by (cluster, instance) (duramen_hybrid_time_skew_seconds) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The log's time is {{ $value | humanizeDuration }} ahead of the clock of {{ $labels.instance }}"
          description: "If every node reports it, a clock jump has moved the log's time, and recent records can't be restored by time."
          runbook_url: docs/operations/RUNBOOK.md#log-time-ahead

      - alert: DuramenConsumerBehind
        # One that works through what has piled up comes nearer, and one that is up to date has no more than its last batches before it.
        expr: duramen_cursor_lag_records and delta(duramen_cursor_lag_records[15m]) >= 0 and min_over_time(duramen_cursor_lag_records[15m]) > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cursor {{ $labels.cursor }} of {{ $labels.tenant }}/{{ $labels.stream }} is {{ $value | humanize }} records behind, and comes no nearer"
          description: "Its consumer has stopped, or takes less than is appended. Nothing is lost as long as the stream is not trimmed."
          runbook_url: docs/operations/RUNBOOK.md#consumer-behind

  - name: duramen-cluster
    # A node without others has no such series.
    rules:
      - alert: DuramenShardWithoutLeader
        expr: sum by (cluster, instance) (duramen_cluster_shard_leaderless) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} hears of no leader for {{ $value }} of its shards"
          description: "It refuses their appends and reads. A majority of the cluster's nodes has to be up, and to reach each other."
          runbook_url: docs/operations/RUNBOOK.md#cluster-majority-lost

      - alert: DuramenNodeAway
        # Also if only one of the others can't reach it.
        expr: max by (cluster, peer) (duramen_cluster_peer_silent_seconds) > 15
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Other nodes have not heard from node {{ $labels.peer }} for {{ $value | humanizeDuration }}"
          description: "The cluster goes on, and bears the loss of fewer nodes than before."
          runbook_url: docs/operations/RUNBOOK.md#cluster-node-lost

      - alert: DuramenFollowerBehind
        expr: sum by (cluster, peer) (duramen_cluster_peer_behind_entries) > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.peer }} lacks {{ $value | humanize }} entries that the leaders have"
          description: "It is away, or takes less than is appended. What it lacks is on fewer disks."
          runbook_url: docs/operations/RUNBOOK.md#cluster-node-lost

      - alert: DuramenRecordsPossiblyLost
        expr: max by (cluster) (duramen_cluster_possibly_lost_windows) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Records are possibly lost{{ with $labels.cluster }} in cluster {{ . }}{{ end }}"
          description: "A node that answered local appends before their commit is not back. Keep its disk."
          runbook_url: docs/operations/RUNBOOK.md#records-possibly-lost

      - alert: DuramenVotersMissing
        expr: max by (cluster) (duramen_cluster_nodes_expected) - max by (cluster) (duramen_cluster_voters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Voters missing{{ with $labels.cluster }} in cluster {{ . }}{{ end }}: {{ $value }}"
          description: "It bears the loss of fewer nodes than it was set up for."
          runbook_url: docs/operations/RUNBOOK.md#cluster-node-replaced

  - name: duramen-disk
    rules:
      - alert: DuramenWalSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(duramen_wal_fsync_duration_seconds_bucket[5m]))) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "p99 of fsyncs on {{ $labels.instance }} is {{ $value | humanizeDuration }}, over 50 ms"
          runbook_url: docs/operations/RUNBOOK.md#wal-slow

      - alert: DuramenDiskFilling
        expr: 100 * (1 - duramen_disk_available_bytes / duramen_disk_size_bytes) > 85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} % of the disk of {{ $labels.instance }} is in use"
          runbook_url: docs/operations/RUNBOOK.md#disk-full

      - alert: DuramenDiskFull
        # The first part is for the value in the summary.
        expr: duramen_disk_available_bytes and duramen_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses appends: only the reserve of its disk is left, {{ $value | humanize1024 }}B"
          runbook_url: docs/operations/RUNBOOK.md#disk-full

  - name: duramen-archive
    rules:
      - alert: DuramenArchiveLagEntries
        expr: duramen_archive_lag_entries > 10000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} entries of {{ $labels.instance }} are not in the archive"
          runbook_url: docs/operations/RUNBOOK.md#archive-lag

      - alert: DuramenArchiveLagAge
        expr: duramen_archive_lag_seconds > 5 * (duramen_archive_segment_age_seconds > 0)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The oldest record of {{ $labels.instance }} that is not in the archive is {{ $value | humanizeDuration }} old"
          description: "The loss of this disk would cost that much. Appends go on as long as the disk has room."
          runbook_url: docs/operations/RUNBOOK.md#archive-lag

      - alert: DuramenUploadSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(duramen_archive_upload_duration_seconds_bucket[10m]))) > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "p99 of uploads of {{ $labels.instance }} is {{ $value | humanizeDuration }}, over 30 s"
          runbook_url: docs/operations/RUNBOOK.md#archive-lag

      - alert: DuramenArchiveFailing
        # The first part is for the value in the summary.
        expr: duramen_archive_lag_seconds and duramen_archive_failing == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} can't use its archive; the oldest record that is not in it is {{ $value | humanizeDuration }} old"
          description: "Nothing has been archived for five minutes, or the archive can't be opened. Its last error is in `duramenctl archive status`."
          runbook_url: docs/operations/RUNBOOK.md#object-store-outage

      - alert: DuramenSnapshotOld
        expr: time() - (duramen_archive_snapshot_timestamp_seconds > 0) > 86400
        labels:
          severity: warning
        annotations:
          summary: "Shards of {{ $labels.instance }} have had no snapshot for {{ $value | humanizeDuration }}"
          runbook_url: docs/operations/RUNBOOK.md#snapshot-old

      - alert: DuramenVerificationFailed
        expr: duramen_archive_verification_findings > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} objects of the archive of {{ $labels.instance }} were found altered or missing"
          description: "They count until a verification at least as deep no longer finds them: put true copies back, then run `duramen-restore verify --full`."
          runbook_url: docs/operations/RUNBOOK.md#verification-failed

      - alert: DuramenExpiryStalled
        expr: duramen_archive_floor_seconds > 0 and duramen_archive_floor_seconds == duramen_archive_floor_seconds offset 3d
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The floor of the archive of {{ $labels.instance }} has not moved for three days"
          runbook_url: docs/operations/RUNBOOK.md#nothing-expires

      - alert: DuramenVerificationOld
        # Full verifications only, also those of what is new (`--full --since`, the weekly timer). A branch that never had one counts from the
        # start of its node; a node without an archive has no age.
        expr: time() - ((duramen_archive_verification_timestamp_seconds > 0 or duramen_process_start_time_seconds) and (duramen_archive_segment_age_seconds > 0)) > 691200
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.instance }} has not been verified in full for {{ $value | humanizeDuration }}"
          description: "`duramen-restore verify --full --since` counts, which the packaged timers run weekly; a quick `verify` does not."
          runbook_url: docs/operations/RUNBOOK.md#verification-failed

  - name: duramen-access
    rules:
      - alert: DuramenCertificateExpires
        expr: duramen_certificate_expires_seconds < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} for {{ $labels.port }} expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/operations/RUNBOOK.md#certificate-renewal

      - alert: DuramenCertificateUnusable
        expr: increase(duramen_certificate_reload_failures_total[3m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not start with its certificate files for {{ $labels.port }}"
          runbook_url: docs/operations/RUNBOOK.md#certificate-renewal

      - alert: DuramenTokenExpires
        expr: duramen_token_expires_seconds < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Token {{ $labels.token }} is in use and expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/operations/RUNBOOK.md#token-leaked-or-expiring

      - alert: DuramenAuditFailing
        expr: increase(duramen_audit_failures_total[10m]) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} fails to write its audit trail"
          runbook_url: docs/operations/RUNBOOK.md#audit-failing
