"""A failover and a failback under the running clients of `long_cluster_restores.py`. Only `just second-archive` runs them."""

import time
from contextlib import ExitStack
from datetime import datetime

from cluster import Cluster
from history import Restore
from long_cluster_restores import SETTINGS, Clients, modified, received_by
from pipeline import Copier
from processes import wait_for, wait_until_equal
from second_archive import CopyService, destroy_site, new_site, start_at, stop_gracefully
from test_cluster_restore import FIRST
from test_compaction import restore_tool
from test_second_archive import fail_over


def lose_first_site(cluster, clients, service, west):
    node = cluster.nodes[0]
    clients.wait_for_round()
    reported = service.wait_for_flush(node)
    clients.wait_for_round()
    # One shard is then copied beyond the recovery point, with its part of some transactions.
    node.ctl("append", "other", "--ack", "archived", stdin="late\n")
    service.catch_up()
    passed = clients.passed()
    cluster.kill()
    destroy_site(node.directory, "east")
    abandoned = time.time()
    report = fail_over(cluster, west, "west", "main")
    target = datetime.fromisoformat(report["summary"]["plan"]["at"]).timestamp()
    assert round(reported, 3) <= round(target, 3)
    clients.check(Restore(target, modified(node.directory / "west" / FIRST / "founded.json"), abandoned), passed)


def assert_nothing_is_missing(clients):
    """The source must be paused."""
    inputs = clients.read("input")
    clients.source.history.assert_equals(inputs)
    for group in clients.groups:
        wait_until_equal(lambda group=group: set(inputs) - received_by(group), set())
    wait_until_equal(lambda: sorted(map(Copier.input_of, clients.read("output"))), sorted(inputs))
    wait_for("the last commit", lambda: clients.copier.history.writes[-1].acknowledged <= time.time())
    clients.copier.history.assert_equals(clients.read("output"))


def test_running_clients_follow_a_failover_and_a_failback(tmp_path):
    east, west, back = (new_site(tmp_path, name) for name in ("east", "west", "back"))
    cluster = Cluster(tmp_path, SETTINGS | {"archive.single_key": "true"})
    with ExitStack() as stack:
        stack.callback(cluster.kill)
        start_at(cluster, east, "east")
        wait_for("the cluster to form", cluster.is_complete)
        clients = stack.enter_context(Clients(cluster))
        with CopyService(tmp_path, east, west) as service:
            lose_first_site(cluster, clients, service, west)
        with CopyService(tmp_path, west, back) as service:
            clients.wait_for_round()
            with clients.source.paused():
                assert_nothing_is_missing(clients)
                stop_gracefully(cluster)
                fail_over(cluster, back, "east", FIRST, service.catch_up())
        clients.wait_for_round()
        with clients.source.paused():
            assert_nothing_is_missing(clients)
    restore_tool(cluster.nodes[0], "verify", "--full")
