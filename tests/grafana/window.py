"""What happened in one cluster during the interval that the panels' rates cover.

The load runs strictly inside the interval. A rate is therefore a known count divided by a known time, however slow the machine is.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable

from bounds import Bounds, Histogram, exactly, quantile
from node import Node, Request
from prometheus import SCRAPE_SECONDS, Prometheus
from reading import Frame, Reading
from store_proxy import StoreRequest
from waiting import wait_until
from workload import Workload

# A node samples its gauges every five seconds, and Prometheus then has to scrape them.
GAUGE_DELAY_SECONDS = 5 + 2 * SCRAPE_SECONDS
# The part of the interval that must lie between each node's first and last scrape. It limits the width of a rate's bounds.
MIN_COVERAGE = 0.8


class Window:
    def __init__(self, prometheus: Prometheus, load: Workload) -> None:
        """Starts the interval at a moment when the nodes write nothing, and Prometheus has seen all earlier events."""
        self.prometheus, self.load, self.cluster = prometheus, load, load.cluster
        self.start = self.end = 0.0
        # The first scrape of a node is between `before` and `first`, and the last is between `last` and `after`.
        self.before: dict[Node, Reading] = {}
        self.first = self.last = self.after = self.before
        self.scrapes: dict[Node, list[tuple[float, bool]]] = {}
        wait_until("the nodes have sampled the load", self._is_sampled)
        wait_until("the nodes are idle", self._try_start)

    @property
    def nodes(self) -> list[Node]:
        return self.cluster.live

    @property
    def seconds(self) -> float:
        return self.end - self.start

    def extend(self) -> None:
        """Moves the end of the interval to the present."""
        wait_until("the nodes have sampled the load", self._is_sampled)
        wait_until("scrapes cover the interval", self._try_end)

    def rate(self, count: float | Bounds) -> Bounds:
        """Prometheus divides by the time between the first and last scrape, and extrapolates at most to the whole interval."""
        return (count if isinstance(count, Bounds) else exactly(count)) / Bounds(self._covered_seconds(), self.seconds)

    def age(self, event: Bounds, delay: float = 0) -> Bounds:
        return Bounds(self.end - event.high - delay, self.end - event.low)

    def requests(self, node: Node, matches: Callable[[Request], bool]) -> Bounds:
        """Counts the test's own requests. Those at the edges of the interval may or may not be included."""
        first, *_, last = (at for at, up in self.scrapes[node] if up)
        found = list(filter(matches, node.requests))
        certain = sum(first + SCRAPE_SECONDS < request.start and request.end < last for request in found)
        return Bounds(certain, sum(self.start < request.end and request.start < last + SCRAPE_SECONDS for request in found))

    def failed_scrapes(self, node: Node) -> int:
        return sum(not up for _, up in self.scrapes[node])

    def frames(self, node: Node) -> list[Frame]:
        return [frame for frame in self.last[node].frames if frame.sequence > self.first[node].frames[-1].sequence]

    def store_requests(self, node: Node) -> list[StoreRequest]:
        return self.last[node].store_requests[len(self.first[node].store_requests) :]

    def latency(self, rank: float, metric: str, label: str, nodes: list[Node], possible: Bounds) -> Bounds:
        """A quantile of the nodes' histograms, whose median must be in a bucket that overlaps the possible durations."""
        coverage = self._covered_seconds() / self.seconds
        full: Histogram = defaultdict(float)
        # Prometheus doesn't extrapolate a counter below zero, which lowers the rate of a bucket that starts almost empty.
        lowered: Histogram = defaultdict(float)
        lowest_total = 0.0
        for node in nodes:
            first, last = (reading[node].histogram(metric, label) for reading in (self.first, self.last))
            for edge in last:
                added = last[edge] - first[edge]
                least = min(added, last[edge] * coverage)
                full[edge] += added
                # A bucket that holds every observation has the same rate as the total.
                lowered[edge] += added if last[edge] == last[math.inf] else least
                lowest_total += least if edge == math.inf else 0
        floor = max((edge for edge in full if edge <= possible.low), default=0)
        if quantile(0.5, full) not in Bounds(floor, min(edge for edge in full if edge >= possible.high)):
            return Bounds(math.nan, math.nan)
        # The nodes' rates have slightly different divisors, which shifts the rank.
        low, high = (rank * weight / (rank * weight + 1 - rank) for weight in (coverage, 1 / coverage))
        return Bounds(quantile(low * lowest_total / full[math.inf], full), quantile(high, lowered))

    def _read(self) -> dict[Node, Reading]:
        return {node: Reading(node) for node in self.nodes}

    def _wait_for_scrapes(self) -> None:
        self.prometheus.wait_for_scrapes([node.instance for node in self.nodes], time.time())

    def _is_sampled(self) -> bool:
        found = self.prometheus.query(f'sum by (instance) (duramen_tenant_records{{cluster="{self.cluster.name}"}})', time.time())
        return [value for _, value in found] == [sum(self.load.tails.values())] * len(self.nodes)

    def _try_start(self) -> bool:
        self.before = self._read()
        self.start = round(time.time(), 3)
        self._wait_for_scrapes()
        self._wait_for_scrapes()
        self.first = self._read()
        return all(self.before[node].frames == self.first[node].frames for node in self.nodes)

    def _try_end(self) -> bool:
        self.last = self._read()
        self._wait_for_scrapes()
        self.end = round(time.time(), 3)
        # A scrape that began before the end must be stored before the queries run.
        self._wait_for_scrapes()
        self.after = self._read()
        self.scrapes = {node: self.prometheus.scrapes(node.instance, self.start, self.end) for node in self.nodes}
        return self._covered_seconds() >= MIN_COVERAGE * self.seconds

    def _covered_seconds(self) -> float:
        times = [[at for at, up in scrapes if up] for scrapes in self.scrapes.values()]
        return min((one[-1] - one[0] for one in times), default=self.seconds)
