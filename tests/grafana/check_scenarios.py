"""Checks panels with promtool, in states that check_values.py doesn't cause: `check_scenarios.py PROMTOOL GRAFANA_DIRECTORY`."""

import json
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from dashboards import Query, read_queries


@dataclass(frozen=True)
class Scenario:
    name: str
    # Each series has a value for the nodes n1, n2 and so on: a constant, `start+increase` per minute, or `_` if it is absent.
    series: dict[str, str]
    # The values of each panel's queries, by their labels other than `cluster`.
    panels: dict[str, list[dict[str, float]]]


CURSOR = 'tenant="acme",stream="orders",cursor="billing"'
GROUP = 'tenant="acme",group="billing"'
N1, N2 = 'instance="n1"', 'instance="n2"'

SCENARIOS = [
    Scenario(
        "an isolated former leader reports stale values",
        {
            'duramen_cluster_shard_leaderless{shard="0"}': "1 0",
            'duramen_cluster_shard_leaderless{shard="1"}': "1 0",
            'duramen_cluster_peer_silent_seconds{peer="1"}': "_ 90",
            'duramen_cluster_peer_silent_seconds{peer="2"}': "90 _",
            'duramen_cluster_peer_behind_entries{peer="3"}': "500 7",
            'duramen_cluster_peer_info{peer="1",address="n1:7701"}': "_ 1",
            "duramen_cluster_possibly_lost_windows": "2 1",
            "duramen_cluster_elections_total": "0+60 0+30",
            "duramen_cluster_voters": "5 4",
            "duramen_cluster_nodes_expected": "5 5",
            "duramen_streams": "12 10",
            'duramen_tenant_records{tenant="acme"}': "900 400",
            f"duramen_cursor_lag_records{{{CURSOR}}}": "800 3",
            "duramen_archive_segment_age_seconds": "5 5",
            "duramen_archive_lag_seconds": "90 2",
            "duramen_archive_closed_through_timestamp_seconds": "210 296",
        },
        {
            "overview/Shards without a leader": [{N1: 2, N2: 0}],
            "overview/Unreachable nodes": [{'peer="1",address="n1:7701"': 90}],
            "overview/Replication lag": [{'peer="3"': 7}],
            "overview/Possibly lost appends": [{"": 1}],
            "overview/Elections": [{"": 30}],
            "overview/Voters": [{"": 4}, {"": 5}],
            "overview/Streams": [{"": 10}],
            "overview/Records by tenant": [{'tenant="acme"': 400}],
            "overview/Archive lag (RPO)": [{"": 2}],
            "archive/Archive lag (RPO)": [{"": 2}],
            "archive/Lag in seconds": [{"": 2}, {"": 25}],
            "archive/Recovery point age": [{"": 4}],
            "log/Consumer lag": [{CURSOR: 3}],
        },
    ),
    Scenario(
        "the majority is lost, and service discovery has dropped its targets",
        {
            'up{job="duramen"}': "1",
            "duramen_build_info": "1",
            "duramen_cluster_voters": "3",
            'duramen_cluster_shard_leaderless{shard="0"}': "1",
            'duramen_tenant_streams{tenant="acme"}': "12",
        },
        {"overview/Nodes": [{"": 1}], "overview/Nodes down": [{"": 2}], "overview/Streams by tenant": [{'tenant="acme"': 12}]},
    ),
    Scenario(
        "nodes of release 0.2.0 report no addresses",
        {'duramen_cluster_peer_silent_seconds{peer="3"}': "60 61", 'duramen_cluster_peer_behind_entries{peer="3"}': "20 30"},
        {"overview/Unreachable nodes": [{'peer="3"': 61}], "overview/Replication lag": [{'peer="3"': 50}]},
    ),
    *(
        Scenario(
            f"an encrypted archive has {keys}",
            {
                "duramen_archive_segment_age_seconds": "5 5",
                "duramen_archive_encrypted": "1 1",
                "duramen_archive_single_key": single,
                "duramen_archive_key_failing": failing,
            },
            {"archive/Encryption": [{"": state}]},
        )
        for keys, single, failing, state in [("two keys", "0 0", "0 0", 1), ("one key", "1 1", "0 0", 2), ("a lost key", "1 1", "0 1", 3)]
    ),
    Scenario(
        "one node has faults, and the archive is corrupt",
        {
            "duramen_disk_full": "1 0",
            "duramen_checkpoint_failures_total": "0+30 0",
            "duramen_hybrid_time_skew_seconds": "7 0",
            "duramen_byte_budget_used_bytes": "4096 0",
            "duramen_archive_segment_age_seconds": "5 5",
            "duramen_archive_failing": "1 0",
            'duramen_archive_uploads_total{result="failed"}': "0+30 0",
            "duramen_archive_snapshot_timestamp_seconds": "100 290",
            "duramen_archive_verification_timestamp_seconds": "50 250",
            "duramen_archive_verification_findings": "2 2",
            "duramen_archive_drill_timestamp_seconds": "40 230",
            "duramen_archive_drill_duration_seconds": "12 12",
            "duramen_archive_drill_failed": "1 1",
            "duramen_drill_writable_seconds": "4 4",
            "duramen_archive_maintenance_timestamp_seconds": "30 220",
            "duramen_archive_objects": "900 900",
            "duramen_archive_stored_bytes": "8000 8000",
            "duramen_archive_maintenance_freed_bytes": "700 700",
        },
        {
            "overview/Disk full": [{N1: 1, N2: 0}],
            "overview/Memory": [{}, {N1: 4096, N2: 0}],
            "overview/Archive failing": [{N1: 1, N2: 0}],
            "archive/Archive failing": [{N1: 1, N2: 0}],
            "archive/Uploads": [{'result="failed"': 0.5}],
            "archive/Snapshot age": [{"": 200}],
            "archive/Last verification": [{"": 50}],
            "archive/Verification result": [{"": 2}],
            "archive/Drill result": [{"": 1}],
            "archive/Last passed drill": [{"": 70}],
            "archive/Drill duration": [{"": 12}],
            "archive/Recovery time (RTO)": [{"": 4}],
            "archive/Last maintenance": [{"": 80}],
            "archive/Archive objects": [{"": 900}],
            "archive/Archive size": [{"": 8000}],
            "archive/Freed by the last run": [{"": 700}],
            "log/Failed checkpoints": [{N1: 30, N2: 0}],
            "log/Log time skew": [{N1: 7, N2: 0}],
        },
    ),
    Scenario(
        "a new node has no appends, no verification and no start time yet",
        {
            "duramen_process_start_time_seconds": "0",
            "duramen_wal_written_bytes_total": "0+4096",
            "duramen_append_bytes_total": "0",
            "duramen_archive_verification_timestamp_seconds": "0",
            "duramen_archive_verification_findings": "0",
        },
        {"overview/Uptime": [{}], "log/Write amplification": [{}], "archive/Verification result": [{}]},
    ),
    Scenario(
        "two nodes share the Kafka traffic, and a third has none",
        {
            'duramen_connections{port="kafka"}': "4 2 0",
            'duramen_connections{port="clients"}': "9 9 9",
            'duramen_kafka_requests_total{api="Produce"}': "0+60 0+120 _",
            'duramen_kafka_requests_total{api="CreateTopics"}': "1 _ _",
            'duramen_kafka_errors_total{api="Fetch",error="OffsetOutOfRange"}': "0+30 0+15 _",
            'duramen_kafka_request_duration_seconds_bucket{api="Produce",le="1"}': "0+60 0+60 _",
            'duramen_kafka_request_duration_seconds_bucket{api="Produce",le="+Inf"}': "0+60 0+60 _",
            'duramen_kafka_request_duration_seconds_bucket{api="Fetch",le="+Inf"}': "0+600 _ _",
            "duramen_kafka_received_bytes_total": "0+600 0+60 0",
            "duramen_kafka_sent_bytes_total": "0+120 0+60 0",
            "duramen_kafka_rebalances_total": "0+15 0+15 0",
            'duramen_kafka_transactions_total{outcome="committed"}': "0+60 0+120 _",
            'duramen_kafka_open_transaction_age_seconds{tenant="acme",transactional_id="pay",state="open"}': "12 20 _",
            "duramen_kafka_early_producer_evictions_total": "7 7 7",
        },
        {
            "overview/Kafka requests": [{'api="Produce"': 3}],
            "overview/Kafka errors": [{'api="Fetch",error="OffsetOutOfRange"': 45}],
            "overview/Produce latency": [{"": 0.5}, {"": 0.99}],
            "overview/Kafka bytes": [{"": 11}, {"": 3}],
            "overview/Kafka connections": [{N1: 4, N2: 2, 'instance="n3"': 0}],
            "overview/Rebalances": [{"": 30}],
            "overview/Transactions": [{'outcome="committed"': 3}],
            "overview/Open transactions": [{'tenant="acme",transactional_id="pay"': 20}],
            "overview/Early producer evictions": [{"": 7}],
        },
    ),
    Scenario(
        "two copy services overlap, and one node has read a newer report",
        {
            "duramen_copy_lag_seconds": "90 2",
            'duramen_copy_recovery_point_timestamp_seconds{branch="main"}': "200 293",
            'duramen_copy_branches{state="following"}': "2 2",
            'duramen_copy_branches{state="stalled"}': "0 0",
            "duramen_copy_bytes_total": "0+60 0+120",
            'duramen_second_archive_lag_seconds{copy="west"}': "4 4",
            'duramen_second_archive_report_timestamp_seconds{copy="west"}': "100 240",
        },
        {
            "archive/Copy lag": [{"": 2}],
            "archive/Copy recovery point age": [{"": 7}],
            "archive/Copied branches": [{'state="following"': 2}],
            "archive/Copied bytes": [{"": 3}],
            "archive/Reported copy lag": [{'copy="west"': 4}],
            "archive/Copy report age": [{'copy="west"': 60}],
        },
    ),
    Scenario(
        "an isolated node has an old view of a mirror",
        {
            'duramen_mirror_sync_point_age_seconds{tenant="acme",mirror="prod"}': "900 7 8",
            'duramen_mirror_recovery_point_age_seconds{tenant="acme",mirror="prod"}': "905 12 13",
            'duramen_mirror_skipped{tenant="acme",mirror="prod"}': "0 1 1",
            'duramen_mirror_pending_changes{tenant="acme",mirror="prod",kind="trim"}': "0 2 2",
            'duramen_mirror_pending_changes{tenant="acme",mirror="prod",kind="loss"}': "0 1 1",
            'duramen_mirror_lost_offsets_total{tenant="acme",mirror="prod"}': "0 50 50",
        },
        {
            f"log/Mirror {title}": [{'tenant="acme",mirror="prod"': value}]
            for title, value in {"sync point age": 7, "recovery point age": 12, "skips": 1, "changes": 3, "losses": 50}.items()
        },
    ),
    Scenario(
        "an isolated node and a former coordinator still report a group",
        {
            'duramen_connections{port="kafka"}': "0 0 0",
            'duramen_cluster_shard_leaderless{shard="1"}': "1 0 0",
            'duramen_kafka_groups{state="Stable"}': "5 3 2",
            f"duramen_kafka_group_members{{{GROUP}}}": "3 2 2",
            f'duramen_kafka_group_lag_records{{{GROUP},topic="orders"}}': "800 12 12",
        },
        {
            "overview/Groups by state": [{'state="Stable"': 5}],
            "overview/Group members": [{GROUP: 2}],
            "overview/Group lag": [{f'{GROUP},topic="orders"': 12}],
        },
    ),
    *(
        Scenario(
            name,
            {
                "duramen_archive_drill_timestamp_seconds": "0",
                "duramen_archive_drill_duration_seconds": "0",
                "duramen_archive_drill_failed": failed,
            },
            {"archive/Drill result": [result], "archive/Last passed drill": [{}], "archive/Drill duration": [{}]},
        )
        for name, failed, result in [("no drill has run", "0", {}), ("the first drill has failed", "1", {"": 1})]
    ),
]


def selector(*labels: str) -> str:
    return "{" + ",".join(filter(None, labels)) + "}"


def promtool_test(scenario: Scenario, queries: list[Query], clusters: list[str]) -> dict[str, object]:
    """A test at time 300 s, in which each of the clusters is in the scenario's state."""
    inputs = []
    for series, values in scenario.series.items():
        metric, _, labels = series.rstrip("}").partition("{")
        inputs += [
            {"series": metric + selector(cluster, f'instance="n{node}"', labels), "values": f"{value}x5"}
            for cluster in clusters
            for node, value in enumerate(values.split(), start=1)
            if value != "_"
        ]
    checks = [
        {
            # Adding 0 drops the metric's name.
            "expr": f"({query.expand(240)}) + 0",
            "eval_time": "5m",
            "exp_samples": [{"labels": selector(one, labels), "value": value} for one in clusters for labels, value in expected.items()],
        }
        for panel, expectations in scenario.panels.items()
        for query, expected in zip([query for query in queries if query.panel == panel], expectations, strict=True)
    ]
    return {"name": scenario.name, "interval": "1m", "input_series": inputs, "promql_expr_test": checks}


def main() -> int:
    promtool, grafana = sys.argv[1:]
    queries = read_queries(Path(grafana))
    # A Prometheus without the `cluster` label, and one with two clusters whose nodes have the same names.
    layouts = [[""], ['cluster="prod"', 'cluster="test"']]
    tests = [promtool_test(scenario, queries, clusters) for scenario in SCENARIOS for clusters in layouts]
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        json.dump({"tests": tests}, file)
        file.flush()
        return subprocess.run([promtool, "test", "rules", file.name], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
