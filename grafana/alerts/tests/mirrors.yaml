rule_files:
  - ../duramen.yaml
evaluation_interval: 1m
tests:
  - name: DuramenMirrorBehind fires
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_sync_point_age_seconds{instance="n1", tenant="acme", mirror="prod"}', values: 400x9 }
      - { series: 'duramen_mirror_sync_point_age_seconds{instance="n2", tenant="acme", mirror="prod"}', values: 400x9 }
    alert_rule_test:
      - eval_time: 2m
        alertname: DuramenMirrorBehind
        exp_alerts:
          - exp_labels: { severity: critical, tenant: acme, mirror: prod }
            exp_annotations:
              summary: "The mirror prod of tenant acme has got no sync point into the archive for over five minutes"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-behind
  - name: DuramenMirrorBehind fires if only the archive is behind, beyond its segment age
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_sync_point_age_seconds{instance="n1", tenant="acme", mirror="prod"}', values: 15x9 }
      - { series: 'duramen_mirror_recovery_point_age_seconds{instance="n1", tenant="acme", mirror="prod"}', values: 800x4 1000x4 }
      - { series: 'duramen_archive_segment_age_seconds{instance="n1"}', values: 600x9 }
    alert_rule_test:
      - eval_time: 3m
        alertname: DuramenMirrorBehind
        exp_alerts: []
      - eval_time: 7m
        alertname: DuramenMirrorBehind
        exp_alerts:
          - exp_labels: { severity: critical, tenant: acme, mirror: prod }
            exp_annotations:
              summary: "The mirror prod of tenant acme has got no sync point into the archive for over five minutes"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-behind
  - name: DuramenMirrorBehind is silent
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_sync_point_age_seconds{instance="n1", tenant="acme", mirror="prod"}', values: 15x9 }
      - { series: 'duramen_mirror_sync_point_age_seconds{instance="isolated", tenant="acme", mirror="prod"}', values: 400x9 }
    alert_rule_test:
      - eval_time: 2m
        alertname: DuramenMirrorBehind
        exp_alerts: []
  - name: DuramenMirrorLostRecords fires
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_pending_changes{instance="n1", tenant="acme", mirror="prod", kind="loss"}', values: 1x9 }
      - { series: 'duramen_mirror_pending_changes{instance="n2", tenant="acme", mirror="prod", kind="loss"}', values: 1x9 }
    alert_rule_test:
      - eval_time: 2m
        alertname: DuramenMirrorLostRecords
        exp_alerts:
          - exp_labels: { severity: critical, tenant: acme, mirror: prod }
            exp_annotations:
              summary: "The mirror prod of tenant acme has missed records that Kafka has removed"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-change-pending
  - name: DuramenMirrorLostRecords is silent
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_pending_changes{instance="n1", tenant="acme", mirror="prod", kind="loss"}', values: 0x9 }
    alert_rule_test:
      - eval_time: 2m
        alertname: DuramenMirrorLostRecords
        exp_alerts: []
  - name: DuramenMirrorChangePending fires
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_pending_changes{instance="n1", tenant="acme", mirror="prod", kind="deleted"}', values: 1x9 }
      - { series: 'duramen_mirror_pending_changes{instance="n2", tenant="acme", mirror="prod", kind="deleted"}', values: 1x9 }
    alert_rule_test:
      - eval_time: 2m
        alertname: DuramenMirrorChangePending
        exp_alerts:
          - exp_labels: { severity: critical, tenant: acme, mirror: prod }
            exp_annotations:
              summary: "The mirror prod of tenant acme has a change that waits for an operator"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-change-pending
  - name: DuramenMirrorChangePending is silent
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_pending_changes{instance="n1", tenant="acme", mirror="prod", kind="deleted"}', values: 1 0x9 }
    alert_rule_test:
      - eval_time: 2m
        alertname: DuramenMirrorChangePending
        exp_alerts: []
  - name: DuramenMirrorSkips fires
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_skipped{instance="n1", tenant="acme", mirror="prod"}', values: 2x9 }
      - { series: 'duramen_mirror_skipped{instance="n2", tenant="acme", mirror="prod"}', values: 2x9 }
    alert_rule_test:
      - eval_time: 2m
        alertname: DuramenMirrorSkips
        exp_alerts:
          - exp_labels: { severity: warning, tenant: acme, mirror: prod }
            exp_annotations:
              summary: "The mirror prod of tenant acme can't copy some topics or groups"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#mirror-behind
  - name: DuramenMirrorSkips is silent
    interval: 1m
    input_series:
      - { series: 'duramen_mirror_skipped{instance="n1", tenant="acme", mirror="prod"}', values: 0x9 }
    alert_rule_test:
      - eval_time: 2m
        alertname: DuramenMirrorSkips
        exp_alerts: []
