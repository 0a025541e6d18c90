# Tests of alerts with several replicas and clusters. See duramen.yaml.
rule_files:
  - ../duramen.yaml
evaluation_interval: 1m
tests:
  - name: Alerts on shared state fire once per cluster
    interval: 1m
    input_series:
      - { series: 'duramen_hybrid_time_skew_seconds{cluster="prod", instance="n1"}', values: 60x8 }
      - { series: 'duramen_hybrid_time_skew_seconds{cluster="prod", instance="n2"}', values: 60x8 }
      - { series: 'duramen_cursor_lag_records{cluster="prod", instance="n1", tenant="acme", stream="orders", cursor="billing"}', values: 5000x8 }
      - { series: 'duramen_cursor_lag_records{cluster="prod", instance="n2", tenant="acme", stream="orders", cursor="billing"}', values: 5000x8 }
      - { series: 'duramen_cluster_shard_leaderless{cluster="prod", instance="n1", shard="0"}', values: 1x8 }
      - { series: 'duramen_cluster_shard_leaderless{cluster="prod", instance="n2", shard="0"}', values: 1x8 }
      - { series: 'duramen_archive_lag_entries{cluster="prod", instance="n1"}', values: 20000x8 }
      - { series: 'duramen_archive_lag_entries{cluster="prod", instance="n2"}', values: 20000x8 }
      - { series: 'duramen_archive_lag_seconds{cluster="prod", instance="n1"}', values: 60x8 }
      - { series: 'duramen_archive_lag_seconds{cluster="prod", instance="n2"}', values: 60x8 }
      - { series: 'duramen_archive_segment_age_seconds{cluster="prod", instance="n1"}', values: 5x8 }
      - { series: 'duramen_archive_segment_age_seconds{cluster="prod", instance="n2"}', values: 5x8 }
      - { series: 'duramen_archive_failing{cluster="prod", instance="n1"}', values: 1x8 }
      - { series: 'duramen_archive_failing{cluster="prod", instance="n2"}', values: 1x8 }
      - { series: 'duramen_archive_verification_findings{cluster="prod", instance="n1"}', values: 2x8 }
      - { series: 'duramen_archive_verification_findings{cluster="prod", instance="n2"}', values: 2x8 }
      - { series: 'duramen_token_expires_seconds{cluster="prod", instance="n1", token="shop"}', values: 60x8 }
      - { series: 'duramen_token_expires_seconds{cluster="prod", instance="n2", token="shop"}', values: 60x8 }
      - { series: 'duramen_cluster_shard_leaderless{cluster="test", instance="n1", shard="0"}', values: 0x8 }
      - { series: 'duramen_cursor_lag_records{cluster="test", instance="n1", tenant="acme", stream="orders", cursor="billing"}', values: 5000x8 }
    promql_expr_test:
      - eval_time: 8m
        expr: count by (alertname, cluster) (ALERTS{alertstate="firing", alertname!="DuramenNodesMissing"})
        exp_samples:
          - { labels: '{alertname="DuramenArchiveFailing", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenArchiveLagAge", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenArchiveLagEntries", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenConsumerBehind", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenLogTimeAhead", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenShardWithoutLeader", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenTokenExpires", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenVerificationFailed", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenConsumerBehind", cluster="test"}', value: 1 }

  - name: An isolated former leader neither causes nor hides alerts
    # n1 is node 4. Its values are frozen, and it hears from none of its peers.
    interval: 1m
    input_series:
      - { series: 'duramen_cluster_shard_leaderless{cluster="prod", instance="n1", shard="0"}', values: 1x8 }
      - { series: 'duramen_cluster_shard_leaderless{cluster="prod", instance="n2", shard="0"}', values: 0x8 }
      - { series: 'duramen_cursor_lag_records{cluster="prod", instance="n1", tenant="acme", stream="orders", cursor="billing"}', values: 5000x8 }
      - { series: 'duramen_cursor_lag_records{cluster="prod", instance="n2", tenant="acme", stream="orders", cursor="billing"}', values: 0x8 }
      - { series: 'duramen_archive_lag_entries{cluster="prod", instance="n1"}', values: 20000x8 }
      - { series: 'duramen_archive_lag_entries{cluster="prod", instance="n2"}', values: 0x8 }
      - { series: 'duramen_archive_lag_seconds{cluster="prod", instance="n1"}', values: 60x8 }
      - { series: 'duramen_archive_lag_seconds{cluster="prod", instance="n2"}', values: 0x8 }
      - { series: 'duramen_archive_segment_age_seconds{cluster="prod", instance="n1"}', values: 5x8 }
      - { series: 'duramen_archive_segment_age_seconds{cluster="prod", instance="n2"}', values: 5x8 }
      - { series: 'duramen_cluster_possibly_lost_windows{cluster="prod", instance="n1"}', values: 1x8 }
      - { series: 'duramen_cluster_possibly_lost_windows{cluster="prod", instance="n2"}', values: 0x8 }
      - { series: 'duramen_cluster_nodes_expected{cluster="prod", instance="n1"}', values: 5x8 }
      - { series: 'duramen_cluster_nodes_expected{cluster="prod", instance="n2"}', values: 5x8 }
      - { series: 'duramen_cluster_voters{cluster="prod", instance="n1"}', values: 5x8 }
      - { series: 'duramen_cluster_voters{cluster="prod", instance="n2"}', values: 4x8 }
      - { series: 'duramen_cluster_peer_silent_seconds{cluster="prod", instance="n1", peer="2"}', values: 60x8 }
      - { series: 'duramen_cluster_peer_silent_seconds{cluster="prod", instance="n2", peer="4"}', values: 60x8 }
      - { series: 'duramen_cluster_peer_behind_entries{cluster="prod", instance="n1", peer="2"}', values: 20000x8 }
      - { series: 'duramen_cluster_peer_info{cluster="prod", instance="n2", peer="4", address="n1:7701"}', values: 1x8 }
      - { series: 'duramen_cluster_peer_info{cluster="another", instance="n1", peer="4", address="elsewhere:7701"}', values: 1x8 }
    promql_expr_test:
      - eval_time: 8m
        expr: count by (alertname, cluster) (ALERTS{alertstate="firing", alertname!="DuramenNodesMissing"})
        exp_samples:
          - { labels: '{alertname="DuramenNodeAway", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenShardWithoutLeader", cluster="prod"}', value: 1 }
          - { labels: '{alertname="DuramenVotersMissing", cluster="prod"}', value: 1 }
    alert_rule_test:
      - eval_time: 8m
        alertname: DuramenNodeAway
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, peer: '4' }
            exp_annotations:
              summary: 'Node 4 (n1:7701) in cluster prod has been unreachable from at least one peer for 1m 0s'
              description: 'The cluster remains available while it has a majority, but it tolerates fewer additional failures.'
              runbook_url: file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md#cluster-node-lost
