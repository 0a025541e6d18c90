"""Prints the figures of "Stream restores" in docs/reference/benchmarks.md, which has the command. It is not part of the test suite."""

import os
import statistics
import time
from datetime import datetime

import pytest
from batches import batch
from cluster import Cluster
from measure_scaling import seconds
from node import BINARIES, CLIENT_PORT
from processes import run
from raw import LATEST, RawClient
from store import LATENCY_SECONDS, Store
from test_compaction import now
from transactional import RawProducer, wait_for_markers

LARGE_MIB = int(os.environ.get("DURAMEN_RESTORED_MIB", 20 << 10))
SETTINGS = {
    "cluster.shards": None,
    "cluster.lease": None,
    "archive.segment_age": None,
    "wal.segment_size": None,
    "local_retention.bytes": "512MiB",
}
# The store is in memory, so the records must compress well.
MEBIBYTE = batch(["x" * 16_370] * 64)


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with Store() as store, Cluster(tmp_path_factory.mktemp("cluster"), SETTINGS | {"archive.url": store.url}) as cluster:
        store.write_seconds = LATENCY_SECONDS
        with RawClient(cluster.kafka) as client:
            yield store, cluster.nodes[0], client


def stored_bytes(store, node):
    node.ctl("archive", "flush")
    return sum(len(body) for key, body in store.objects.copy().items() if "/snapshots/" not in key)


def measure(store, node, client, topic, mode):
    """Returns how long writers were blocked, how long the command took, and by how much the archive grew."""
    good = now()
    client.produce(topic, batch(["bad"]))
    command = ["stream", "restore", topic]
    if mode == "tenant":
        command = ["tenant", "restore", "default", "--prefix", topic, "--deleted-since", good]
    elif mode != "undelete":
        command += [*(f"--{option}" for option in mode.split()), "--as-of", good, "--yes"]
    if "linked" in mode:
        RawProducer(client, topic).write(topic, "bad").write(f"linked-{topic}", "bad").commit()
        wait_for_markers(node)
    elif "cursors" in mode:
        client.commit(topic, topic, client.offset(topic, LATEST))
    elif mode in ("undelete", "tenant"):
        client.delete(topic)
    elif mode == "untrim":
        client.trim(topic, client.offset(topic, LATEST))
    before = stored_bytes(store, node)
    start = time.monotonic()
    [done] = node.ctl_json(*command)
    took = time.monotonic() - start
    blocked = datetime.fromisoformat(done["ended"]) - datetime.fromisoformat(done["started"])
    return blocked.total_seconds(), took, stored_bytes(store, node) - before


@pytest.mark.parametrize(("partitions", "mebibytes"), [(1, 1), (100, 100), (1024, 1024), (1, LARGE_MIB)])
def test_blocked_time(system, topic, partitions, mebibytes):
    store, node, client = system
    client.create(topic, partitions)
    client.create(f"linked-{topic}")
    for number in range(mebibytes):
        client.produce(topic, MEBIBYTE, number % partitions)
    for mode in "undelete", "untrim", "replace", "revert", "tenant", "replace restore-cursors", "replace linked":
        blocked, took, grown = zip(*(measure(store, node, client, topic, mode) for _ in range(3)), strict=True)
        print(
            f"{mebibytes} MiB in {partitions} partitions, {mode}: blocked {statistics.median(blocked):.2f} s (at most {max(blocked):.2f}), "
            f"command {statistics.median(took):.2f} s, archive +{statistics.median(grown) / 1024:.1f} KiB"
        )


def test_read_speed(system, topic):
    _, node, client = system
    client.create(topic)
    for _ in range(1024):
        client.produce(topic, MEBIBYTE)
    source = now()
    client.delete(topic)
    node.ctl("stream", "restore", topic)
    restored = now()

    def read(time):
        command = f"DURAMEN_ENDPOINT=http://{node.host}:{CLIENT_PORT} {BINARIES}/duramenctl read {topic} --as-of {time} --format value"
        return seconds(run, node.directory, "sh", "-c", f"{command} > /dev/null")

    print("speed of the piece / its source:", sorted(round(read(source) / read(restored), 2) for _ in range(7)))
