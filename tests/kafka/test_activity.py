"""The append activity that the console's timeline shows."""

import json
import os
import time
from collections import Counter

from cluster import Cluster
from store import Store

SECOND = 1_000_000


def burst(node, topic, count, size=1):
    """Appends to all partitions, at least a second after the previous burst."""
    time.sleep(1)
    lines = (json.dumps({"partition": number % 100, "value": os.urandom(size).hex()}) for number in range(count))
    node.ctl("append", topic, "--import", stdin="\n".join(lines))


def seconds(node, topic):
    """The number of records in each second, by reading them. A restore's copies are left out."""
    counts, page = Counter(), ""
    while page is not None:
        found = json.loads(node.admin(f"/v1/tenants/default/topics/{topic}/search?limit=10000{page and f'&page={page}'}"))
        counts.update(record["time"] // SECOND for record in found["records"] if not record["restored"])
        page = found["next_page"]
    return counts


def activity(node, selection=""):
    counts, before = Counter(), int(time.time()) + 2
    since = before - 900
    while before > since:
        found = json.loads(node.admin(f"/v1/tenants/default/activity?since={since * SECOND}&before={before * SECOND}&step=1{selection}"))
        before = found["since"] // SECOND
        counts.update(dict(enumerate(found["records"], before)))
    return +counts


def test_activity_outlasts_a_trim_a_rollback_and_a_deletion(node, topic):
    node.ctl("topic", "create", topic, "--partitions=100")
    node.append(f"{topic}-other", ["a"])
    burst(node, topic, 150)
    node.ctl("restore-point", "create", topic)
    burst(node, topic, 777)
    expected = seconds(node, topic)
    node.ctl("stream", "trim", topic, "--all-partitions", "1")
    assert activity(node, f"&stream={topic}") == expected
    node.ctl("stream", "restore", topic, "--restore-point", topic, "--replace", "--yes")
    burst(node, topic, 5)
    expected += seconds(node, topic)
    assert activity(node, f"&stream={topic}") == expected
    node.ctl("topic", "delete", topic)
    assert activity(node, f"&stream={topic}") == expected


def test_archived_activity_reads_no_records(tmp_path):
    with Store() as store, Cluster(tmp_path, {"archive.url": store.url, "cluster.lease": "2s"}) as cluster:
        first, *others = cluster.nodes
        first.ctl("topic", "create", "t", "--partitions=100")
        for count in 100, 30:
            burst(first, "t", count, 100_000)
            first.ctl("archive", "flush")
        first.ctl("archive", "snapshot")
        first.ctl("restore-point", "create", "all")
        first.restore("all", "branch", others)
        cluster.start()
        burst(first, "t", 7)
        store.reads.clear()
        found = activity(others[0])
        assert 0 < sum(store.reads) < 2 << 20
        assert found == seconds(first, "t")
