# Cases that span weeks. They are evaluated rarely, which keeps them quick.
rule_files:
  - ../duramen.yaml
evaluation_interval: 2h
tests:
  - name: DuramenDrillOld fires
    interval: 1h
    input_series:
      - { series: 'duramen_archive_drill_timestamp_seconds{instance="n1"}', values: 3600x370 }
    alert_rule_test:
      - eval_time: 15d2h
        alertname: DuramenDrillOld
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "No restore drill has passed for 15d 1h 0m 0s (reported by n1)"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#drill-failed
  - name: DuramenDrillOld is silent
    interval: 1h
    input_series:
      - { series: 'duramen_archive_drill_timestamp_seconds{instance="n1"}', values: 7200x370 }
      - { series: 'duramen_archive_drill_timestamp_seconds{cluster="without-drills", instance="n2"}', values: 0x370 }
    alert_rule_test:
      - eval_time: 15d2h
        alertname: DuramenDrillOld
        exp_alerts: []
