"""Checks the Kafka panels with kcat's producers and consumer groups, on one node and on three.

Usage: check_kafka.py DURAMEN PROMETHEUS GRAFANA_DIRECTORY
"""

import math
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

from bounds import Bounds, exactly
from cluster import SETTINGS, Cluster
from dashboards import Query, read_queries
from node import Node
from prometheus import Prometheus
from waiting import TIMEOUT_SECONDS, wait_until

PORT = 17792
PARTITIONS = 3
RECORD_BYTES = 100_000


class Scenario:
    """The group `billing` stops and falls behind, while two members of `shipping` keep up."""

    def __init__(self, prometheus: Prometheus, cluster: Cluster, queries: list[Query]) -> None:
        self.prometheus, self.cluster, self.queries = prometheus, cluster, queries
        self.kcat = ["kcat", "-q", "-E", "-m60", "-b", ",".join(f"{node.host}:{PORT}" for node in cluster.nodes)]
        self.consumers: list[subprocess.Popen[bytes]] = []
        self.start = time.time()

    def run(self) -> None:
        self.cluster.start(SETTINGS | {"kafka.default_partitions": str(PARTITIONS)})
        # A rate misses the events that create its series, so each kind of event happens once before the interval starts.
        self.produce(1)
        self.fetch_beyond_the_end()
        self.consume("shipping")
        assert self.consume("billing", f"-c{PARTITIONS}").wait(TIMEOUT_SECONDS) == 0
        self.expect("Group lag", {"default/orders billing": exactly(0), "default/orders shipping": exactly(0)})

        self.start = time.time()
        self.prometheus.wait_for_scrapes([node.instance for node in self.cluster.nodes], self.start)
        self.produce(RECORD_BYTES)
        self.fetch_beyond_the_end()
        self.consume("shipping")
        self.expect_groups()
        # Retries can add to any count. check_scenarios.py checks the exact arithmetic.
        at_least = Bounds(0.9, math.inf)
        self.expect("Kafka requests", {"Produce": at_least * PARTITIONS}, unit_seconds=1, retry=lambda: self.produce(1, "other"))
        self.expect("Kafka bytes", dict.fromkeys(["received", "sent"], at_least * PARTITIONS * RECORD_BYTES), unit_seconds=1)
        self.expect("Kafka errors", {"Fetch OffsetOutOfRange": at_least}, unit_seconds=60, retry=self.fetch_beyond_the_end)
        self.expect("Rebalances", {"rebalances": at_least}, unit_seconds=60)
        self.expect("Produce latency", dict.fromkeys(["p50", "p99"], Bounds(0, math.inf)))
        self.expect("Kafka connections", {node.instance: Bounds(0, math.inf) for node in self.cluster.nodes})
        self.expect("Early producer evictions", {"total": exactly(0)})

        if self.cluster.is_replicated:
            members = f'duramen_kafka_group_members{{cluster="{self.cluster.name}",group="billing"}}'
            coordinator = self.prometheus.query(f"last_over_time({members}[10m])", time.time())[0][0]["instance"]
            next(node for node in self.cluster.nodes if node.instance == coordinator).kill()
            wait_until("the coordinator is down", lambda: self.prometheus.query(f'up{{instance="{coordinator}"}} == 0', time.time()))
            self.expect_groups()

    def close(self) -> None:
        for consumer in self.consumers:
            consumer.kill()
            consumer.wait()

    def produce(self, size: int, topic: str = "orders") -> None:
        """Appends one record to each partition."""
        for partition in range(PARTITIONS):
            command = [*self.kcat, "-P", "-Xenable.idempotence=true", f"-t{topic}", f"-p{partition}"]
            subprocess.run(command, input=b"x" * size + b"\n", check=True, timeout=TIMEOUT_SECONDS)

    def fetch_beyond_the_end(self) -> None:
        subprocess.run([*self.kcat, "-C", "-torders", "-p0", "-o1000", "-e"], check=True, timeout=TIMEOUT_SECONDS)

    def consume(self, group: str, *options: str) -> subprocess.Popen[bytes]:
        settings = ["-Xauto.offset.reset=earliest", "-Xheartbeat.interval.ms=500"]
        self.consumers.append(subprocess.Popen([*self.kcat, *settings, *options, "-G", group, "orders"], stdout=subprocess.DEVNULL))
        return self.consumers[-1]

    def expect_groups(self) -> None:
        self.expect("Group lag", {"default/orders billing": exactly(PARTITIONS), "default/orders shipping": exactly(0)})
        self.expect("Group members", {"default/billing": exactly(0), "default/shipping": exactly(2)})
        self.expect("Groups by state", {"Empty": exactly(1), "Stable": exactly(1)})

    def expect(self, panel: str, expected: dict[str, Bounds], unit_seconds: int = 0, retry: Callable[[], None] | None = None) -> None:
        """Waits until a panel shows the values, by legend. A rate per `unit_seconds` is first converted to a count since `start`.

        `retry` repeats the events, because an election can move them to a node on which they only create the series.
        """
        shown: dict[str, float] = {}

        def matches() -> bool:
            now = time.time()
            seconds = now - self.start
            shown.clear()
            for query in (query for query in self.queries if query.panel == f"overview/{panel}"):
                for labels, value in self.prometheus.query(query.expand(seconds, cluster=self.cluster.name), now):
                    shown[query.legend(labels | {"cluster": ""})] = value * seconds / unit_seconds if unit_seconds else value
            is_right = all(shown.get(legend, math.nan) in bounds for legend, bounds in expected.items())
            if retry and not is_right:
                retry()
            return is_right

        try:
            wait_until(f"{panel} of {self.cluster.name} shows {expected}", matches)
        finally:
            print(f"{self.cluster.name}, {panel}: {shown}", flush=True)


def main() -> None:
    duramen, prometheus_program, grafana = map(Path, sys.argv[1:])
    subnet = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="duramen-kafka-panels-")))
        clusters = []
        for name, numbers in [("single", [1]), ("three", [2, 3, 4])]:
            archive = {"archive.url": (directory / name).as_uri()}
            nodes = [Node(duramen, directory, f"{subnet}.{n}", None, archive | {"listen.kafka": f"{subnet}.{n}:{PORT}"}) for n in numbers]
            clusters.append(stack.enter_context(closing(Cluster(name, nodes, None))))
        targets = {cluster.name: [node.instance for node in cluster.nodes] for cluster in clusters}
        prometheus = stack.enter_context(closing(Prometheus(prometheus_program, directory, f"{subnet}.5:17790", targets)))
        scenarios = [stack.enter_context(closing(Scenario(prometheus, cluster, read_queries(grafana)))) for cluster in clusters]
        with ThreadPoolExecutor(len(scenarios)) as pool:
            list(pool.map(Scenario.run, scenarios))


if __name__ == "__main__":
    main()
