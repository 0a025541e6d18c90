"""Kafka Streams and Kafka Connect restart from compacted topics."""

import json
import subprocess
from collections import Counter
from urllib.request import Request, urlopen

import pytest
from cluster import Cluster
from compacted import EAGER, fetch_all, status
from java_clients import JAVA, JavaProgram
from librdkafka import new_producer
from processes import DEADLINE_SECONDS, ENVIRONMENT, start, wait_for, wait_until_equal
from raw import EARLIEST, LATEST, RawClient

pytestmark = pytest.mark.slow

KEYS = [f"key{number}" for number in range(20)]
PARTITIONS = range(4)
CONNECT_PORT = 18710


class RunningTotals(JavaProgram):
    def __init__(self, directory, addresses, topic, overrides=None):
        settings = {
            "bootstrap.servers": addresses,
            "application.id": "app",
            # A restarted instance replaces the killed one without waiting for its session to expire.
            "group.instance.id": "only",
            "commit.interval.ms": 100,
            "state.dir": directory / "state",
        }
        super().__init__(directory, "RunningTotals", topic, settings | (overrides or {}))

    def totals(self):
        return {key: int(total) for key, total in self._output(0) if total != "null"}


class ConnectWorker:
    """A distributed worker, which is killed at the end of a `with` block."""

    def __init__(self, directory, cluster, overrides=None):
        self.url = f"http://{cluster.nodes[0].host}:{CONNECT_PORT}"
        settings = {
            "bootstrap.servers": cluster.kafka,
            "group.id": "connect",
            "listeners": self.url,
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "plugin.discovery": "service_load",
            "offset.flush.interval.ms": 200,
            "scheduled.rebalance.max.delay.ms": 0,
            "offset.storage.partitions": 3,
            "status.storage.partitions": 3,
        } | {f"{kind}.storage.topic": f"connect-{kind}" for kind in ("config", "offset", "status")}
        settings |= overrides or {}
        file = directory / "worker.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        manifest = directory / "plugins/META-INF/services/org.apache.kafka.connect.source.SourceConnector"
        manifest.parent.mkdir(parents=True, exist_ok=True)
        manifest.write_text("NumberSource\n")
        classes = ["-cp", f"{ENVIRONMENT['CLASSPATH']}:{directory / 'plugins'}"]
        self.log = directory / "worker.log"
        self.process = start(self.log, *JAVA, *classes, "org.apache.kafka.connect.cli.ConnectDistributed", file, stdout=subprocess.DEVNULL)

    def __enter__(self):
        wait_for("the worker", lambda: self.request("/health"), 3 * DEADLINE_SECONDS)
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def request(self, path, method="GET", body=None):
        assert self.process.poll() is None, self.log.read_text()[-3000:]
        request = Request(self.url + path, body and json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
        with urlopen(request, timeout=DEADLINE_SECONDS) as response:
            return json.loads(response.read() or "true")

    def change(self, path, method, body=None):
        """The worker rejects changes during a rebalance."""
        wait_for(f"{method} {path}", lambda: self.request(path, method, body))

    def offsets(self, connector):
        return [found["offset"] for found in self.request(f"/connectors/{connector}/offsets")["offsets"]]


def compact(node, client, topic):
    """Waits until the topic has fewer records than offsets."""
    client.configure(topic, EAGER)
    partitions = range(len(status(node, topic)))

    def is_compacted():
        offsets = sum(client.offset(topic, LATEST, index) - client.offset(topic, EARLIEST, index) for index in partitions)
        return sum(len(fetch_all(client, topic, index)) for index in partitions) < offsets

    wait_for(f"a pass in {topic}", is_compacted)


def test_streams_restores_its_store_from_a_compacted_changelog(tmp_path, topic):
    changelog = "app-totals-changelog"
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client, new_producer(cluster.kafka, {}) as producer:
        node = cluster.nodes[0]
        client.create(topic, len(PARTITIONS))
        expected = Counter()

        def add(keys, value):
            for key in keys:
                producer.produce(topic, str(value), key)
                expected[key] = 0 if value == "delete" else expected[key] + value
            assert producer.flush(DEADLINE_SECONDS) == 0

        def wait_until_committed():
            ends = {index: client.offset(topic, LATEST, index) for index in PARTITIONS}
            wait_until_equal(lambda: {index: offset for index, (offset, _) in client.committed("app").items()}, ends)

        with RunningTotals(tmp_path, cluster.kafka, topic):
            add(KEYS * 100, 3)
            add(KEYS[:5], "delete")
            wait_until_committed()
            add(KEYS[5:], 1)
            wait_until_committed()
        compact(node, client, changelog)
        wait_for("the deleted keys to go", lambda: sum(len(fetch_all(client, changelog, index)) for index in PARTITIONS) <= 30)

        with cluster.without(client.leader(changelog)), RunningTotals(tmp_path, cluster.kafka, topic) as application:
            add(KEYS, 10)
            wait_until_equal(application.totals, expected)


def test_connect_resumes_from_compacted_settings_and_offsets(tmp_path, topic):
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client:
        client.create(topic)

        def write_numbers(worker, end):
            worker.change("/connectors/kept/config", "PUT", {"connector.class": "NumberSource", "topic": topic, "end": end})
            wait_for("the source's offset", lambda: worker.offsets("kept") == [{"next": end}])

        with ConnectWorker(tmp_path, cluster) as worker:
            worker.change("/connectors/deleted/config", "PUT", {"connector.class": "NumberSource", "topic": topic, "end": 0})
            worker.change("/connectors/deleted", "DELETE")
            for end in 2, 4, 6, 8:
                write_numbers(worker, end)
        for kind in "config", "offset", "status":
            compact(cluster.nodes[0], client, f"connect-{kind}")

        with ConnectWorker(tmp_path, cluster) as worker:
            assert worker.request("/connectors") == ["kept"]
            assert [task["config"]["end"] for task in worker.request("/connectors/kept/tasks")] == ["8"]
            write_numbers(worker, 10)
        assert client.values(topic) == [str(number) for number in range(10)]
