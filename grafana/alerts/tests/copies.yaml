rule_files:
  - ../duramen.yaml
evaluation_interval: 1m
tests:
  - name: DuramenCopyDown fires
    interval: 1m
    input_series:
      - { series: 'up{job="duramen-copy", cluster="west", instance="c1"}', values: 0x9 }
    alert_rule_test:
      - eval_time: 5m
        alertname: DuramenCopyDown
        exp_alerts:
          - exp_labels: { severity: critical, cluster: west, instance: c1, job: duramen-copy }
            exp_annotations:
              summary: "The copy service on c1 is down"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
  - name: DuramenCopyDown is silent
    interval: 1m
    input_series:
      - { series: 'up{job="duramen-copy", cluster="west", instance="c1"}', values: 0x4 1x5 }
    alert_rule_test:
      - eval_time: 5m
        alertname: DuramenCopyDown
        exp_alerts: []
  - name: DuramenCopyMissing fires
    interval: 1m
    input_series:
      - { series: 'up{job="duramen-copy", cluster="west", instance="c1"}', values: 1 stale }
    alert_rule_test:
      - eval_time: 7m
        alertname: DuramenCopyMissing
        exp_alerts:
          - exp_labels: { severity: critical, cluster: west }
            exp_annotations:
              summary: "Prometheus no longer has a target for the copy service of west"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
  - name: DuramenCopyMissing is silent
    interval: 1m
    input_series:
      - { series: 'up{job="duramen-copy", cluster="west", instance="c1"}', values: 1 stale }
      - { series: 'up{job="duramen-copy", cluster="west", instance="c2"}', values: _x2 1x9 }
    alert_rule_test:
      - eval_time: 7m
        alertname: DuramenCopyMissing
        exp_alerts: []
  - name: DuramenCopyBehind fires
    interval: 1m
    input_series:
      - { series: 'duramen_copy_lag_seconds{cluster="west", instance="c1"}', values: 2+60x9 }
    alert_rule_test:
      - eval_time: 7m
        alertname: DuramenCopyBehind
        exp_alerts:
          - exp_labels: { severity: critical, cluster: west }
            exp_annotations:
              summary: "The second archive west is more than five minutes behind its source"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
  - name: DuramenCopyBehind is silent
    interval: 1m
    input_series:
      - { series: 'duramen_copy_lag_seconds{cluster="west", instance="c1"}', values: 2+60x9 }
      - { series: 'duramen_copy_lag_seconds{cluster="west", instance="c2"}', values: 2x9 }
    alert_rule_test:
      - eval_time: 7m
        alertname: DuramenCopyBehind
        exp_alerts: []
  - name: DuramenCopyStalled fires
    interval: 1m
    input_series:
      - { series: 'duramen_copy_branches{cluster="west", state="deletion_differs"}', values: 1x9 }
    alert_rule_test:
      - eval_time: 3m
        alertname: DuramenCopyStalled
        exp_alerts:
          - exp_labels: { severity: critical, cluster: west, state: deletion_differs }
            exp_annotations:
              summary: "A branch of the second archive west needs an operator (deletion_differs)"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
  - name: DuramenCopyStalled is silent
    interval: 1m
    input_series:
      - { series: 'duramen_copy_branches{cluster="west", state="following"}', values: 1x9 }
      - { series: 'duramen_copy_branches{cluster="west", state="stalled"}', values: 1 0x9 }
    alert_rule_test:
      - eval_time: 3m
        alertname: DuramenCopyStalled
        exp_alerts: []
  - name: DuramenCopyRestored fires
    interval: 1m
    input_series:
      - { series: 'duramen_copy_restores_total{cluster="west", instance="c1"}', values: 1 stale }
      - { series: 'duramen_copy_restores_total{cluster="west", instance="c2"}', values: _x3 2x9 }
    alert_rule_test:
      - eval_time: 7m
        alertname: DuramenCopyRestored
        exp_alerts:
          - exp_labels: { severity: critical, cluster: west }
            exp_annotations:
              summary: "The second archive west has copied a cluster restore of its source"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
  - name: DuramenCopyRestored is silent
    interval: 1m
    input_series:
      - { series: 'duramen_copy_restores_total{cluster="west", instance="c1"}', values: 1 stale }
      - { series: 'duramen_copy_restores_total{cluster="west", instance="c2"}', values: _x3 1x9 }
    alert_rule_test:
      - eval_time: 7m
        alertname: DuramenCopyRestored
        exp_alerts: []
  - name: DuramenCopyReportsProblem fires
    interval: 1m
    input_series:
      - { series: 'duramen_second_archive_failing{cluster="west", copy="south", instance="n1"}', values: 1x9 }
    alert_rule_test:
      - eval_time: 6m
        alertname: DuramenCopyReportsProblem
        exp_alerts:
          - exp_labels: { severity: warning, cluster: west, copy: south }
            exp_annotations:
              summary: "The second archive south of cluster west reports a problem, or has stopped reporting"
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#second-archive
  - name: DuramenCopyReportsProblem is silent
    interval: 1m
    input_series:
      - { series: 'duramen_second_archive_failing{cluster="west", copy="south", instance="n1"}', values: 1x9 }
      - { series: 'duramen_second_archive_failing{cluster="west", copy="south", instance="n2"}', values: 0x9 }
    alert_rule_test:
      - eval_time: 6m
        alertname: DuramenCopyReportsProblem
        exp_alerts: []
