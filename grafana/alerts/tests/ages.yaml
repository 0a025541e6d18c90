# Tests of alerts on ages of hours or days. A longer evaluation interval keeps them fast. See duramen.yaml.
rule_files:
  - ../duramen.yaml
evaluation_interval: 1h
tests:
  - name: DuramenSnapshotOld fires
    interval: 1h
    input_series:
      - series: 'duramen_archive_snapshot_timestamp_seconds{cluster="prod", instance="n1"}'
        values: '3600x40'
    alert_rule_test:
      - eval_time: 26h
        alertname: DuramenSnapshotOld
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: prod
            exp_annotations:
              summary: 'Scheduled snapshots in cluster prod have not completed for 1d 1h 0m 0s (reported by n1)'
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#snapshot-old
  - name: DuramenSnapshotOld is silent
    interval: 1h
    input_series:
      - series: 'duramen_archive_snapshot_timestamp_seconds{cluster="prod", instance="n1"}'
        values: '7200x40'
      - series: 'duramen_archive_snapshot_timestamp_seconds{cluster="prod", instance="n2"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 26h
        alertname: DuramenSnapshotOld
        exp_alerts: []
  - name: DuramenVerificationOld fires
    interval: 1h
    input_series:
      - series: 'duramen_archive_verification_timestamp_seconds{cluster="prod", instance="n1"}'
        values: '3600x200'
      - series: 'duramen_process_start_time_seconds{cluster="prod", instance="n1"}'
        values: '600000x200'
      - series: 'duramen_archive_segment_age_seconds{cluster="prod", instance="n1"}'
        values: '5x200'
      - series: 'duramen_archive_verification_timestamp_seconds{cluster="unverified", instance="n2"}'
        values: '0x200'
      - series: 'duramen_process_start_time_seconds{cluster="unverified", instance="n2"}'
        values: '3600x200'
      - series: 'duramen_archive_segment_age_seconds{cluster="unverified", instance="n2"}'
        values: '5x200'
    alert_rule_test:
      - eval_time: 8d2h
        alertname: DuramenVerificationOld
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: prod
            exp_annotations:
              summary: 'The archive in cluster prod has had no full verification for 8d 1h 0m 0s (reported by n1)'
              description: 'Check duramen-verify.timer, which runs `duramen-restore verify --full --since` weekly. A quick `verify` does not clear this alert.'
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#verification-failed
          - exp_labels:
              severity: warning
              cluster: unverified
            exp_annotations:
              summary: 'The archive in cluster unverified has had no full verification for 8d 1h 0m 0s (reported by n2)'
              description: 'Check duramen-verify.timer, which runs `duramen-restore verify --full --since` weekly. A quick `verify` does not clear this alert.'
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#verification-failed
  - name: DuramenVerificationOld is silent
    interval: 1h
    input_series:
      - series: 'duramen_archive_verification_timestamp_seconds{cluster="prod", instance="n1"}'
        values: '36000x200'
      - series: 'duramen_process_start_time_seconds{cluster="prod", instance="n1"}'
        values: '60x200'
      - series: 'duramen_archive_segment_age_seconds{cluster="prod", instance="n1"}'
        values: '5x200'
      - series: 'duramen_archive_verification_timestamp_seconds{cluster="unverified", instance="n2"}'
        values: '0x200'
      - series: 'duramen_process_start_time_seconds{cluster="unverified", instance="n2"}'
        values: '60x200'
      - series: 'duramen_archive_segment_age_seconds{cluster="unverified", instance="n2"}'
        values: '0x200'
    alert_rule_test:
      - eval_time: 8d2h
        alertname: DuramenVerificationOld
        exp_alerts: []
  - name: DuramenNodesMissing fires for a day and then reports zero targets
    interval: 1h
    input_series:
      - series: 'up{job="duramen", cluster="prod", instance="n1"}'
        values: '1 stale'
    alert_rule_test:
      - eval_time: 23h
        alertname: DuramenNodesMissing
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: prod
              job: duramen
            exp_annotations:
              summary: 'Prometheus has no Duramen targets in cluster prod (seen in the last day: 1)'
              description: 'The nodes are not being monitored. Check the service discovery in Prometheus, and check the nodes themselves.'
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#node-down
      - eval_time: 26h
        alertname: DuramenNodesMissing
        exp_alerts:
          - exp_labels:
              severity: critical
              job: duramen
            exp_annotations:
              summary: 'Prometheus has no Duramen targets (seen in the last day: 0)'
              description: 'The nodes are not being monitored. Check the service discovery in Prometheus, and check the nodes themselves.'
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#node-down
  - name: DuramenExpiryStalled fires
    interval: 4m
    input_series:
      - series: 'duramen_archive_floor_seconds{instance="n1"}'
        values: '1000x1200'
    alert_rule_test:
      - eval_time: 74h
        alertname: DuramenExpiryStalled
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Archive expiry has not advanced the retention horizon for three days (reported by n1)"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#nothing-expires
  - name: DuramenExpiryStalled is silent
    interval: 4m
    input_series:
      - series: 'duramen_archive_floor_seconds{instance="n1"}'
        values: '1000x100 87400x1100'
      - series: 'duramen_archive_floor_seconds{instance="without-expiry"}'
        values: '0x1200'
    alert_rule_test:
      - eval_time: 74h
        alertname: DuramenExpiryStalled
        exp_alerts: []
  - name: DuramenMaintenanceStalled fires
    interval: 4m
    input_series:
      - series: 'duramen_archive_maintenance_timestamp_seconds{instance="n1"}'
        values: '60x1200'
    alert_rule_test:
      - eval_time: 74h
        alertname: DuramenMaintenanceStalled
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Archive maintenance has not completed a run for three days (reported by n1)"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#maintenance-has-stalled
  - name: DuramenMaintenanceStalled is silent
    interval: 4m
    input_series:
      - series: 'duramen_archive_maintenance_timestamp_seconds{instance="n1"}'
        values: '60x360 86460x840'
      - series: 'duramen_archive_maintenance_timestamp_seconds{cluster="not-merged", instance="n2"}'
        values: '0x1200'
    alert_rule_test:
      - eval_time: 74h
        alertname: DuramenMaintenanceStalled
        exp_alerts: []
  - name: Alerts on the archive's ages fire once per cluster
    interval: 1h
    input_series:
      - { series: 'duramen_archive_snapshot_timestamp_seconds{cluster="prod", instance="n1"}', values: 60x200 }
      - { series: 'duramen_archive_snapshot_timestamp_seconds{cluster="prod", instance="n2"}', values: 60x200 }
      - { series: 'duramen_archive_verification_timestamp_seconds{cluster="prod", instance="n1"}', values: 60x200 }
      - { series: 'duramen_archive_verification_timestamp_seconds{cluster="prod", instance="n2"}', values: 60x200 }
      - { series: 'duramen_archive_floor_seconds{cluster="prod", instance="n1"}', values: 60x200 }
      - { series: 'duramen_archive_floor_seconds{cluster="prod", instance="n2"}', values: 60x200 }
      - { series: 'duramen_archive_segment_age_seconds{cluster="prod", instance="n1"}', values: 5x200 }
      - { series: 'duramen_archive_segment_age_seconds{cluster="prod", instance="n2"}', values: 5x200 }
    promql_expr_test:
      - eval_time: 8d2h
        expr: count by (alertname, cluster) (ALERTS{alertstate="firing", alertname!="DuramenNodesMissing"})
        exp_samples:
          - { labels: '{alertname="DuramenExpiryStalled", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenSnapshotOld", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenVerificationOld", cluster="prod"}', value: 1 }
  - name: DuramenArchiveSingleKey fires
    interval: 1m
    input_series:
      - { series: 'duramen_archive_single_key{cluster="prod", instance="n1"}', values: 0x60 }
      - { series: 'duramen_archive_single_key{cluster="prod", instance="n2"}', values: 1x60 }
    alert_rule_test:
      - eval_time: 1h
        alertname: DuramenArchiveSingleKey
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod }
            exp_annotations:
              summary: "Only one key opens the archive in cluster prod (reported by n2)"
              description: "Losing that key would lose the backup. Run `duramen-archiver key export FILE`, and store the file offline."
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#archive-key-failing
  - name: DuramenArchiveSingleKey is silent
    interval: 1m
    input_series:
      - { series: 'duramen_archive_single_key{instance="n1"}', values: 0 1x60 }
    alert_rule_test:
      - eval_time: 1h
        alertname: DuramenArchiveSingleKey
        exp_alerts: []
