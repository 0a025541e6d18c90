"""Checks the value of every dashboard query under a known load, before and after a kill, and after a restart.

One Prometheus scrapes a single node, a cluster of three, and a node that has no archive and fsyncs in the background.
"""

import argparse
import math
import random
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

from cluster import SETTINGS, Cluster
from dashboards import Query, read_queries
from expectations import EXPECTATIONS, PANELS_WITHOUT_NODES
from node import Node, Unavailable
from prometheus import Prometheus, Sample
from waiting import TIMEOUT_SECONDS
from window import Window
from workload import Workload

# A busy machine can cause an election, which makes the load's counts uncertain. Only then is the load repeated.
MAX_ROUNDS = 3


def mismatches(query: Query, window: Window) -> list[str]:
    """Compares a query's series for one cluster with its expectation."""
    expected = EXPECTATIONS[query.panel][query.index](window) if window.nodes or query.panel in PANELS_WITHOUT_NODES else {}
    samples = window.prometheus.query(query.expand(window.seconds, cluster=window.cluster.name), window.end)
    shown = [(query.legend(labels | {"cluster": ""}), value) for labels, value in samples]
    problems = [f"{name!r} is missing, expected {one}" for name, one in expected.items() if name not in dict(shown) and not one.optional]
    problems += [
        f"{name!r} is {value:.6g}, expected {expected.get(name, 'no series')}"
        for name, value in shown
        if name not in expected or value not in expected[name]
    ]
    return problems or selection_mismatches(query, window, samples)


def selection_mismatches(query: Query, window: Window, samples: list[Sample]) -> list[str]:
    """Checks that selecting all clusters, one node or one tenant adds or removes series, but changes no value."""
    selections: list[tuple[dict[str, str], list[Sample]]] = [({}, samples)]
    for variable, label in [("node", "instance"), ("tenant", "tenant")]:
        if choice := max((labels.get(label, "") for labels, _ in samples), default=""):
            selections.append(({variable: choice}, [sample for sample in samples if sample[0][label] == choice]))
    problems = []
    for selection, expected in selections:
        found = window.prometheus.query(query.expand(window.seconds, **selection), window.end)
        shown = {query.legend(labels): value for labels, value in found if labels.get("cluster") == window.cluster.name}
        is_same = all(math.isclose(shown.get(query.legend(labels), math.nan), value) for labels, value in expected)
        if len({query.legend(labels) for labels, _ in found}) < len(found):
            problems.append(f"with {selection or 'all clusters'}, several series have the same legend")
        elif not is_same or len(shown) != len(expected):
            problems.append(f"with {selection or 'all clusters'}, the cluster's series are {shown}")
    return problems


class Scenario:
    """Takes one cluster through its stages, and collects the wrong values."""

    def __init__(self, prometheus: Prometheus, cluster: Cluster, queries: list[Query], timeout: float) -> None:
        self.prometheus, self.cluster, self.queries, self.timeout = prometheus, cluster, queries, timeout
        self.load = Workload(cluster)
        self.failed = False

    def run(self, restore: Path) -> None:
        self.load.prepare(restore)
        window = self.measure("before the kill")
        if not self.cluster.archive:
            return
        self.cluster.kill_leader()
        if self.cluster.live:
            self.cluster.wait_until_stable()
            self.report("during the failover", self.compare(window, [one for one in self.queries if one.panel == "overview/Elections"]))
            self.measure("after the kill")
        else:
            self.report("after the kill", self.compare(Window(self.prometheus, self.load), self.queries))
        self.cluster.start(SETTINGS)
        self.measure("after the restart")

    def measure(self, stage: str) -> Window:
        for _ in range(MAX_ROUNDS):
            self.cluster.wait_until_stable()
            terms = self.cluster.terms()
            try:
                self.load.warm_up()
                window = Window(self.prometheus, self.load)
                self.load.run()
            except Unavailable as error:
                print(f"{self.cluster.name}, {stage}: repeating the load after {error}", flush=True)
                continue
            problems = self.compare(window, self.queries, terms)
            if not problems or self.cluster.terms() == terms:
                self.report(stage, problems)
                return window
            print(f"{self.cluster.name}, {stage}: repeating the load after an election", flush=True)
        raise AssertionError(f"{self.cluster.name}, {stage}: elections disturbed every round")

    def compare(self, window: Window, queries: list[Query], terms: list[int] | None = None) -> list[str]:
        """Waits until each query has shown its expected values, because gauges lag. It gives up early if `terms` change."""
        deadline = time.monotonic() + self.timeout
        while True:
            window.extend()
            wrong = {query: problems for query in queries if (problems := mismatches(query, window))}
            queries = list(wrong)
            if not wrong or time.monotonic() > deadline or (terms and terms != self.cluster.terms()):
                return [f"{query.panel}: {problem}" for query, problems in wrong.items() for problem in problems]

    def report(self, stage: str, problems: list[str]) -> None:
        print("\n  ".join([f"{self.cluster.name}, {stage}: {'FAILED' if problems else 'ok'}", *problems]), flush=True)
        self.failed |= bool(problems)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--grafana", type=Path, required=True, help="the directory that contains dashboards/")
    for program in ["duramen", "restore", "prometheus"]:
        parser.add_argument(f"--{program}", type=Path, required=True, help="the path of this binary")
    parser.add_argument("--archives", nargs=2, required=True, metavar="URL", help="two empty S3 archives, each with an `endpoint`")
    parser.add_argument("--timeout", type=float, default=TIMEOUT_SECONDS, help="how many seconds a value may stay wrong")
    options = parser.parse_args()

    queries = read_queries(options.grafana)
    expected = {(panel, index) for panel, expectations in EXPECTATIONS.items() for index in range(len(expectations))}
    if unmatched := expected ^ {(query.panel, query.index) for query in queries}:
        print(f"these queries are either only in the dashboards or only in expectations.py: {sorted(unmatched)}")
        return 1

    subnet = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
    hosts = (f"{subnet}.{n}" for n in range(1, 255))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="duramen-panels-")))
        clusters = []
        for name, size, archive, settings in [
            # The old feature level makes the active and available levels differ.
            ("single", 1, options.archives[0], {"cluster.level": "1"}),
            ("three", 3, options.archives[1], {}),
            ("unarchived", 1, None, {"wal.fsync": "interval"}),
        ]:
            nodes = [Node(options.duramen, directory, next(hosts), archive, settings) for _ in range(size)]
            clusters.append(stack.enter_context(closing(Cluster(name, nodes, archive))))
        targets = {cluster.name: [node.instance for node in cluster.nodes] for cluster in clusters}
        prometheus = stack.enter_context(closing(Prometheus(options.prometheus, directory, f"{next(hosts)}:17790", targets)))
        scenarios = [Scenario(prometheus, cluster, queries, options.timeout) for cluster in clusters]
        with ThreadPoolExecutor(len(scenarios)) as pool:
            list(pool.map(lambda scenario: scenario.run(options.restore), scenarios))
    return int(any(scenario.failed for scenario in scenarios))


if __name__ == "__main__":
    sys.exit(main())
