rule_files:
  - ../duramen.yaml
evaluation_interval: 1h
tests:
  - name: DuramenCopyFlooded fires
    interval: 1h
    input_series:
      - { series: 'duramen_copy_bytes_total{cluster="west"}', values: 0+100000000x192 19700000000+500000000x24 }
    alert_rule_test:
      - eval_time: 216h
        alertname: DuramenCopyFlooded
        exp_alerts:
          - exp_labels: { severity: warning, cluster: west }
            exp_annotations:
              summary: "The second archive west has received four times its usual daily bytes"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
  - name: DuramenCopyFlooded is silent
    interval: 1h
    input_series:
      - { series: 'duramen_copy_bytes_total{cluster="west"}', values: 0+100000000x192 19500000000+300000000x24 }
      - { series: 'duramen_copy_bytes_total{cluster="new"}', values: _x180 0+500000000x37 }
    alert_rule_test:
      - eval_time: 216h
        alertname: DuramenCopyFlooded
        exp_alerts: []
  - name: DuramenCopyLocksOld fires
    interval: 5m
    input_series:
      - { series: 'duramen_copy_lock_extension_timestamp_seconds{cluster="west"}', values: 1x900 }
    alert_rule_test:
      - eval_time: 74h
        alertname: DuramenCopyLocksOld
        exp_alerts:
          - exp_labels: { severity: warning, cluster: west }
            exp_annotations:
              summary: "The locks of the second archive west have not been extended for three days"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
  - name: DuramenCopyLocksOld is silent
    interval: 5m
    input_series:
      - { series: 'duramen_copy_lock_extension_timestamp_seconds{cluster="west"}', values: 1+300x900 }
      - { series: 'duramen_copy_lock_extension_timestamp_seconds{cluster="unlocked"}', values: 0x900 }
    alert_rule_test:
      - eval_time: 74h
        alertname: DuramenCopyLocksOld
        exp_alerts: []
