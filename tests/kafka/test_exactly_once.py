"""Exactly-once applications of Kafka Streams, Kafka Connect and Flink, on three nodes."""

import os
import subprocess
from contextlib import ExitStack

import pytest
from batches import batch, numbered
from cluster import Cluster
from java_clients import JAVA
from librdkafka import new_producer
from processes import DEADLINE_SECONDS, start, wait_for, wait_until_equal
from raw import RawClient
from test_applications import KEYS, ConnectWorker, RunningTotals
from test_compaction import now
from transactional import fetch_committed

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, {}) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with RawClient(cluster.kafka) as client:
        yield client


def test_streams_application_is_rolled_back_and_reaches_the_same_totals(tmp_path, cluster, client):
    node, producer = cluster.nodes[0], new_producer(cluster.kafka, {"enable.idempotence": True})
    client.create("input", 4)
    client.create("output", 100)

    def application(factor):
        settings = {"processing.guarantee": "exactly_once_v2", "session.timeout.ms": 6000, "output": "output", "factor": factor}
        return RunningTotals(tmp_path, cluster.kafka, "input", settings)

    def add_ones():
        for key in KEYS * 10:
            producer.produce("input", "1", key)
        assert producer.flush(DEADLINE_SECONDS) == 0

    def wait_for_totals(totals):
        def output():
            running = next(node for node in cluster.nodes if node.process)
            return sorted((record["key"], int(record["value"])) for record in running.ctl_json("read", "output", "--all-partitions"))

        wait_until_equal(output, sorted((key, total) for key in KEYS for total in totals))

    with application(1):
        add_ones()
        wait_for_totals(range(1, 11))
    good = now()
    with application(100):
        add_ones()
        wait_for_totals([*range(1, 11), *range(110, 1011, 100)])
    wait_for("the session to expire", lambda: not node.ctl_json("group", "describe", "app")[0]["members"])
    node.ctl("stream", "restore", "output", "--replace", "--linked", "--as-of", good, "--yes")
    with application(1):
        wait_for_totals(range(1, 21))
        add_ones()
        with cluster.without(client.leader("app-totals-changelog")):
            wait_for_totals(range(1, 31))


def test_connect_source_writes_each_record_once_through_a_kill(tmp_path, cluster, client):
    client.create("numbers")
    settings = {"exactly.once.source.support": "enabled"}
    with ConnectWorker(tmp_path, cluster, settings) as worker:
        worker.change("/connectors/numbers/config", "PUT", {"connector.class": "NumberSource", "topic": "numbers", "end": 500})
        wait_for("some records", lambda: len(fetch_committed(client, "numbers")) > 20)
    assert len(fetch_committed(client, "numbers")) < 500
    with ConnectWorker(tmp_path, cluster, settings):
        wait_until_equal(lambda: fetch_committed(client, "numbers"), [str(number) for number in range(500)])


@pytest.mark.skipif(not os.environ["FLINK"], reason="`just transactions` installs Flink")
@pytest.mark.parametrize("naming", ["INCREMENTING", "POOLING"])
def test_flink_delivers_each_record_once_through_failures(tmp_path, cluster, client, naming):
    client.create("input")
    client.create("output")
    expected = []

    def send(values):
        expected.extend(values)
        client.produce("input", batch(values))

    def written():
        return fetch_committed(client, "output", isolation_level=0)

    with ExitStack() as stack:
        options = ["-cp", os.environ["FLINK"], f"-Djava.io.tmpdir={tmp_path}", "--add-opens=java.base/java.util=ALL-UNNAMED"]
        job = start(tmp_path / "flink.log", *JAVA, *options, "FlinkCopy", cluster.kafka, naming, stdout=subprocess.DEVNULL)
        stack.callback(job.wait)
        stack.callback(job.kill)
        for number, node in enumerate(cluster.nodes):
            send(numbered(f"round{number}", 100))
            wait_for("the open transaction", lambda: expected[-1] in written())
            send([f"fail{number}"])
            with cluster.without(node.kafka):
                wait_for("a new leader", written)
            wait_until_equal(lambda: fetch_committed(client, "output"), expected)
    assert len(written()) > len(expected), "no transaction was aborted"
