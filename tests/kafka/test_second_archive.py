"""Three nodes move to their second archive and back. `long_second_archive.py` does that under running clients."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from cluster import Cluster
from processes import wait_for
from raw import RawClient
from second_archive import CopyService, destroy_site, new_site, start_at, stop_gracefully
from test_cluster_restore import FIRST, ON_REQUEST, SECOND, restore
from test_compaction import restore_tool
from test_transaction_restores import Application
from transactional import RawProducer

SETTINGS = ON_REQUEST | {"archive.single_key": "true"}


def fail_over(cluster, url, disk, confirm, key_id=None):
    """Empty nodes wait for the restore. Nodes with data would exit, so they start once the copy is detached."""
    node = cluster.nodes[0]
    node.archive = url
    with ThreadPoolExecutor() as pool:
        restored = pool.submit(restore, node, "--latest", confirm=confirm)
        if key_id:
            wait_for("the copy to be detached", Path(urlsplit(url).path, "archive.json").exists)
        start_at(cluster, url, disk, key_id)
        report = restored.result()
    assert report["copy"] and report["outcome"]["missed"] == []
    wait_for("the cluster to form", cluster.is_complete)
    return report


@pytest.mark.slow
def test_failover_has_whole_transactions_and_groups_and_a_failback_loses_nothing(tmp_path):
    east, west, back = (new_site(tmp_path, name) for name in ("east", "west", "back"))
    cluster = Cluster(tmp_path, SETTINGS)
    node = cluster.nodes[0]
    with ExitStack() as stack:
        stack.callback(cluster.kill)
        start_at(cluster, east, "east")
        wait_for("the cluster to form", cluster.is_complete)
        with RawClient(cluster.kafka) as client, CopyService(tmp_path, east, west) as service:
            application = Application(node, client, "app")
            application.process("copied", 1).commit()
            undecided = application.process("committed too late", 2)
            service.wait_for_flush(node)
            undecided.commit()
            cluster.kill()
            destroy_site(tmp_path, "east")
            assert fail_over(cluster, west, "west", "main")["branch"] == FIRST

        with RawClient(cluster.kafka) as client, CopyService(tmp_path, west, back) as service:
            application.assert_has(["copied"], client)
            application.producer = RawProducer(client, "app")
            application.process("second site", 2).commit()
            stop_gracefully(cluster)
            key_id = service.catch_up()
        # The first site's nodes still have their old disks.
        assert fail_over(cluster, back, "east", FIRST, key_id)["branch"] == SECOND
        with RawClient(cluster.kafka) as client:
            application.assert_has(["copied", "second site"], client)
        assert all((one.data / ".old-main").exists() for one in cluster.nodes)
    restore_tool(node, "verify", "--full")
