rule_files:
  - ../duramen.yaml
evaluation_interval: 1m
tests:
  - name: DuramenTableDown fires
    interval: 1m
    input_series:
      - { series: 'up{job="duramen-table", instance="t1"}', values: 0x9 }
    alert_rule_test:
      - eval_time: 5m
        alertname: DuramenTableDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: t1, job: duramen-table }
            exp_annotations:
              summary: "The table follower on t1 is down"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#table-unhealthy
  - name: DuramenTableDown is silent
    interval: 1m
    input_series:
      - { series: 'up{job="duramen-table", instance="t1"}', values: 0x4 1x5 }
    alert_rule_test:
      - eval_time: 5m
        alertname: DuramenTableDown
        exp_alerts: []
  - name: DuramenTableStopped fires
    interval: 1m
    input_series:
      - { series: 'duramen_table_state{table="users", state="stale", instance="t1"}', values: 1x9 }
    alert_rule_test:
      - eval_time: 1m
        alertname: DuramenTableStopped
        exp_alerts:
          - exp_labels: { severity: critical, instance: t1, table: users, state: stale }
            exp_annotations:
              summary: "The table users on t1 needs an operator (state: stale)"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#table-unhealthy
  - name: DuramenTableStopped is silent
    interval: 1m
    input_series:
      - { series: 'duramen_table_state{table="users", state="stale", instance="t1"}', values: 1 0x9 }
    alert_rule_test:
      - eval_time: 1m
        alertname: DuramenTableStopped
        exp_alerts: []
  - name: DuramenTableBehind fires
    interval: 1m
    input_series:
      - { series: 'duramen_table_healthy{table="users", instance="t1"}', values: 0x9 }
    alert_rule_test:
      - eval_time: 5m
        alertname: DuramenTableBehind
        exp_alerts:
          - exp_labels: { severity: warning, instance: t1, table: users }
            exp_annotations:
              summary: "The table users on t1 is not current"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#table-unhealthy
  - name: DuramenTableBehind is silent
    interval: 1m
    input_series:
      - { series: 'duramen_table_healthy{table="users", instance="t1"}', values: 0x4 1x5 }
    alert_rule_test:
      - eval_time: 5m
        alertname: DuramenTableBehind
        exp_alerts: []
  - name: DuramenTableRejectsRecords fires
    interval: 1m
    input_series:
      - { series: 'duramen_table_rejected_records_total{table="users", reason="no_key", instance="t1"}', values: 7 8x9 }
    alert_rule_test:
      - eval_time: 6m
        alertname: DuramenTableRejectsRecords
        exp_alerts:
          - exp_labels: { severity: warning, instance: t1, table: users, reason: no_key }
            exp_annotations:
              summary: "The table users on t1 gets unusable records (no_key)"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#table-unhealthy
  - name: DuramenTableRejectsRecords is silent
    interval: 1m
    input_series:
      - { series: 'duramen_table_rejected_records_total{table="users", reason="no_key", instance="t1"}', values: 7x9 }
    alert_rule_test:
      - eval_time: 6m
        alertname: DuramenTableRejectsRecords
        exp_alerts: []
