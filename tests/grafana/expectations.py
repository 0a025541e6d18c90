"""The expected value of every query of every panel. `EXPECTATIONS` at the end is the table."""

import math
from collections.abc import Callable

from bounds import Bounds, about, exactly, quantile, total
from cluster import DATA_SHARDS, RECOVERY_WINDOW_SECONDS, SEGMENT_AGE_SECONDS
from node import RECORDS, Node, Request
from store_proxy import OPERATIONS, UPLOAD_DELAY_SECONDS
from window import GAUGE_DELAY_SECONDS, Window
from workload import ENTRIES_PER_READ, READS, RECORD_BYTES, RECORDS_PER_APPEND

# All series that a query must return for one cluster, by their legend without the cluster's name.
Series = dict[str, Bounds]
Expectation = Callable[[Window], Series]
Value = Bounds | float

TENANTS = ["default", "acme"]
# A record's share of its encoded batch and entry.
ENCODED_BYTES = Bounds(RECORD_BYTES, 1.1 * RECORD_BYTES)


def bounds(value: Value) -> Bounds:
    return value if isinstance(value, Bounds) else exactly(value)


def no_series(_: Window) -> Series:
    return {}


def once(value: Callable[[Window], Value], legend: str = "") -> Expectation:
    return lambda w: {legend: bounds(value(w))}


def per_node(value: Callable[[Window, Node], Value], suffix: str = "") -> Expectation:
    return lambda w: {f"{node.instance} {suffix}".strip(): bounds(value(w, node)) for node in w.nodes}


def per_port(clients: Callable[[Window, Node], Value], admin: Callable[[Window, Node], Value]) -> Expectation:
    return lambda w: per_node(clients, "clients")(w) | per_node(admin, "admin")(w)


def per_peer(live: Value, dead: Callable[[Window], Value]) -> Expectation:
    return if_replicated(lambda w: {f"node {n.number} {n.address}": bounds(live if n.process else dead(w)) for n in w.cluster.nodes})


def if_archived(expectation: Expectation) -> Expectation:
    return lambda w: expectation(w) if w.cluster.archive else {}


def if_replicated(expectation: Expectation) -> Expectation:
    return lambda w: expectation(w) if w.cluster.is_replicated else {}


def if_fsynced(expectation: Expectation) -> Expectation:
    return lambda w: {} if w.nodes[0].settings.get("wal.fsync") == "interval" else expectation(w)


# Appends and reads, from the client's ledger.


def appended(each: Value) -> Expectation:
    return lambda w: {ack: w.rate(bounds(each) * len(w.load.appends.get(ack, []))) for ack in ["local", "quorum", "archived"]}


def served(each: Value) -> Expectation:
    def of(w: Window, source: str) -> Bounds:
        # A cursor commit reads up to one batch, to report the cursor's lag in seconds.
        records, extra = w.load.records_read.get(source, 0), len(w.load.cursors) * RECORDS_PER_APPEND * (source == "local")
        return w.rate(Bounds(bounds(each).low * records, bounds(each).high * (records + extra)))

    return lambda w: {source: of(w, source) for source in ["local", "archive"]}


def append_latency(rank: float) -> Expectation:
    def of(w: Window, ack: str) -> Bounds:
        possible = Bounds(UPLOAD_DELAY_SECONDS if ack == "archived" else 0, max(w.load.appends[ack]))
        return w.latency(rank, "duramen_append_duration_seconds", f'ack="{ack}"', w.nodes, possible)

    return lambda w: {ack: of(w, ack) for ack in w.load.appends}


def read_latency(w: Window) -> Series:
    return {
        source: w.latency(0.99, "duramen_read_duration_seconds", f'source="{source}"', w.nodes, Bounds(0, max(latencies)))
        for source, latencies in w.load.reads.items()
    }


def appends(w: Window) -> int:
    return sum(map(len, w.load.appends.values()))


def tenant_streams(w: Window) -> Series:
    return {tenant: exactly(sum(owner == tenant for owner, _ in w.load.tails)) for tenant in TENANTS}


def tenant_records(w: Window) -> Series:
    return {tenant: exactly(sum(tail for (owner, _), tail in w.load.tails.items() if owner == tenant)) for tenant in TENANTS}


def cursor_lags(w: Window) -> list[tuple[int, str, str]]:
    return sorted(((w.load.tails[stream] - offset, *stream) for stream, offset in w.load.cursors.items()), reverse=True)


def slowest_cursors(w: Window) -> Series:
    return {tenant: exactly(max(lag for lag, owner, _ in cursor_lags(w) if owner == tenant)) for tenant in TENANTS}


# Requests and connections, which include Prometheus's scrapes.


def request_rate(w: Window, matches: Callable[[Request], bool]) -> Bounds:
    return w.rate(total(w.requests(node, matches) for node in w.nodes))


def requests(w: Window) -> Series:
    def of(endpoint: str) -> Bounds:
        rate = request_rate(w, lambda request: request.endpoint == endpoint)
        return Bounds(rate.low, rate.high, optional=rate.low == 0)

    series = {endpoint: of(endpoint) for endpoint in {request.endpoint for node in w.nodes for request in node.requests} if endpoint}
    scrapes = total(Bounds(len(w.scrapes[node]) - w.failed_scrapes(node) - 1, len(w.scrapes[node])) for node in w.nodes)
    return series | {"GET /metrics": total([series["GET /metrics"], w.rate(scrapes)])}


def requests_in_flight(w: Window) -> Series:
    return {f"GET {RECORDS}": exactly(sum(len(node.tailing_readers) for node in w.nodes)), "GET /metrics": exactly(len(w.nodes))}


def not_found_per_minute(w: Window) -> Bounds:
    return request_rate(w, lambda request: request.status == 404) * 60


def failed_requests(w: Window) -> Series:
    abandoned = w.rate(total(reconnections(w, node) for node in w.nodes)) * 60
    return {f"404 GET {RECORDS}": not_found_per_minute(w), "unanswered GET /metrics": Bounds(0, abandoned.high, optional=True)}


def reconnections(w: Window, node: Node) -> Bounds:
    """Prometheus abandons a scrape that times out. The node may notice only later, so one from before the interval can count too."""
    return Bounds(0, w.failed_scrapes(node) + 1)


connections_accepted = per_port(
    lambda w, n: w.rate(w.requests(n, lambda request: request.port == "clients")),
    lambda w, n: w.rate(total([w.requests(n, lambda request: request.port == "admin"), reconnections(w, n)])),
)
connections_failed = per_port(
    lambda w, n: w.rate(w.requests(n, lambda request: request.endpoint is None)) * 60,
    lambda w, n: w.rate(reconnections(w, n)) * 60,
)


# Resources, from the kernel.


def cpu(w: Window, node: Node) -> Bounds:
    return w.rate(Bounds(w.last[node].cpu_seconds - w.first[node].cpu_seconds, w.after[node].cpu_seconds - w.before[node].cpu_seconds))


disk_used = per_node(lambda w, n: about(100 * w.last[n].disk.used / (w.last[n].disk.used + w.last[n].disk.free)))


# The cluster's state.


def releases(w: Window) -> Series:
    return {f"{node.instance} {w.last[node].status['version'].replace(', unoptimised', '')}": exactly(1) for node in w.nodes}


def feature_level(name: str) -> Expectation:
    return once(lambda w: w.last[w.nodes[0]].cluster["feature_level"][name], name)


def pinned_level(w: Window, node: Node) -> float:
    return float(next(one["pinned"] for one in w.last[node].cluster["feature_level"]["nodes"] if one["node"] == node.number))


def elections(w: Window) -> Bounds:
    return w.rate(max(w.last[node].terms - w.first[node].terms for node in w.nodes)) * 60


def silence(w: Window) -> Bounds:
    """A peer last heard from the node at most a few heartbeats before the kill."""
    return w.age(Bounds(w.cluster.killed - 5, w.cluster.killed), GAUGE_DELAY_SECONDS)


def missed_entries(w: Window) -> Bounds:
    """Cursor commits and the leaders' own entries come on top of the appends."""
    return Bounds(1, 1.8) * w.load.appends_since_kill


# The archive, from the store's proxy.


def upload_latency(rank: float, legend: str) -> Expectation:
    metric = "duramen_archive_upload_duration_seconds"
    return if_archived(once(lambda w: w.latency(rank, metric, "", w.nodes, Bounds(UPLOAD_DELAY_SECONDS, w.seconds)), legend))


def uploads(w: Window) -> Series:
    segments = sum(request.segment_bytes > 0 for node in w.nodes for request in w.store_requests(node))
    return {"ok": w.rate(segments), "failed": exactly(0)}


def store_requests(seconds: int, only_failed: bool) -> Expectation:
    def series(w: Window) -> Series:
        seen = [request.operation for node in w.nodes for request in w.store_requests(node) if request.failed or not only_failed]
        return {operation: w.rate(seen.count(operation)) * seconds for operation in [*OPERATIONS.values(), "list"]}

    return if_archived(series)


def archive_lag(legend: str) -> Expectation:
    return if_archived(once(lambda w: w.age(w.load.first_unarchived, GAUGE_DELAY_SECONDS), legend))


def unarchived_entries(w: Window) -> Bounds:
    """Each shard also has a few entries of its own, such as the tick of the last flush."""
    return Bounds(w.load.unarchived_appends, w.load.unarchived_appends + 4 * DATA_SHARDS)


def snapshot_age(w: Window) -> Bounds:
    """No snapshot run is due, so the age counts from the opening of the archive."""
    return w.age(Bounds(min(node.spawned for node in w.nodes), min(node.ready for node in w.nodes) + 3))


# The WAL, from its files.


def groups(w: Window, node: Node) -> list[int]:
    """The number of records in each group commit. The fsync that seals a segment can add one that the node doesn't count."""
    synced = {frame.synced_through for frame in w.frames(node)}
    return [frame.records for frame in w.frames(node) if frame.sequence in synced]


def group_size(rank: float, suffix: str) -> Expectation:
    def of(w: Window, node: Node) -> Bounds:
        sizes = groups(w, node)
        histogram = {edge: float(sum(size <= edge for size in sizes)) for edge in [*(2.0**n for n in range(11)), math.inf]}
        return Bounds(math.ceil(quantile(rank - 0.03, histogram)), math.ceil(quantile(min(rank + 0.03, 1), histogram)))

    return if_fsynced(per_node(of, suffix))


def fsync_latency(rank: float, suffix: str) -> Expectation:
    return if_fsynced(per_node(lambda w, n: w.latency(rank, "duramen_wal_fsync_duration_seconds", "", [n], Bounds(0, w.seconds)), suffix))


def written(w: Window, node: Node) -> Bounds:
    return w.rate(sum(frame.size for frame in w.frames(node)))


def wal_hit_ratio(w: Window, node: Node) -> Bounds:
    """The load gives only the least number of hits, because replication reads entries too, the more so if a peer is slow or down."""
    hits = max(READS["cached"] * ENTRIES_PER_READ, w.last[node].wal_reads("memory") - w.first[node].wal_reads("memory"))
    return about(hits / (hits + READS["on disk"] * ENTRIES_PER_READ), 0.15)


# One expectation for each query of a panel. check_scenarios.py covers the faults for which these expect 0.
EXPECTATIONS: dict[str, list[Expectation]] = {
    "overview/Nodes": [once(lambda w: len(w.nodes))],
    "overview/Nodes down": [once(lambda w: len(w.cluster.nodes) - len(w.nodes))],
    "overview/Uptime": [per_node(lambda w, n: w.age(Bounds(n.spawned, n.ready)))],
    "overview/Archive lag (RPO)": [archive_lag("")],
    "overview/Archive failing": [if_archived(per_node(lambda w, n: 0))],
    "overview/Disk used": [disk_used],
    "overview/Disk full": [per_node(lambda w, n: 0)],
    "overview/Appends": [appended(1)],
    "overview/Records": [appended(RECORDS_PER_APPEND)],
    "overview/Bytes appended": [appended(ENCODED_BYTES * RECORDS_PER_APPEND)],
    "overview/Append latency, p50": [append_latency(0.5)],
    "overview/Append latency, p99": [append_latency(0.99)],
    "overview/Errors": [once(not_found_per_minute, "unknown_stream")],
    "overview/Records read": [served(1)],
    "overview/Bytes read": [served(ENCODED_BYTES)],
    "overview/Read latency, p99": [read_latency],
    "overview/Reads started": [per_node(lambda w, n: w.rate(w.requests(n, lambda request: request.endpoint == f"GET {RECORDS}")))],
    "overview/Connections": [per_port(lambda w, n: len(n.tailing_readers), lambda w, n: 1)],
    "overview/Connections accepted": [connections_accepted],
    "overview/Failed connections": [connections_failed],
    "overview/Tailing readers": [per_node(lambda w, n: len(n.tailing_readers))],
    "overview/Requests": [requests],
    "overview/Requests in flight": [requests_in_flight],
    "overview/Failed requests": [failed_requests],
    "overview/Disk": [per_node(lambda w, n: about(w.last[n].disk.free), "free"), per_node(lambda w, n: w.last[n].wal_bytes, "WAL")],
    "overview/Memory": [per_node(lambda w, n: about(w.last[n].resident_bytes), "resident"), per_node(lambda w, n: 0, "byte budget")],
    "overview/CPU": [per_node(cpu)],
    "overview/Open files": [per_node(lambda w, n: about(w.last[n].open_files / w.last[n].open_files_limit, 0.2))],
    "overview/Streams": [once(lambda w: len(w.load.tails), "streams")],
    "overview/Shards without a leader": [if_replicated(per_node(lambda w, n: 0))],
    "overview/Elections": [if_replicated(once(elections, "elections"))],
    "overview/Unreachable nodes": [per_peer(Bounds(0, 3), silence)],
    "overview/Replication lag": [per_peer(0, missed_entries)],
    "overview/Voters": [if_replicated(once(lambda w: 3, "voters")), if_replicated(once(lambda w: 3, "expected"))],
    "overview/Possibly lost appends": [if_replicated(once(lambda w: len(w.last[w.nodes[0]].cluster["possibly_lost"]), "terms"))],
    "overview/Releases": [releases],
    "overview/Feature level": [feature_level("active"), feature_level("available")],
    "overview/Pinned level": [per_node(pinned_level)],
    "overview/Streams by tenant": [tenant_streams],
    "overview/Records by tenant": [tenant_records],
    "overview/Slowest cursor by tenant": [slowest_cursors],
    # These clusters have no replication factor, no second archive and no table followers.
    **{f"archive/{title}": [no_series] for title in ["Copy lag", "Copy recovery point age", "Copied branches", "Copied bytes"]},
    **{f"archive/{title}": [no_series] for title in ["Reported copy lag", "Copy report age"]},
    **{f"overview/{title}": [no_series] for title in ["Shards per node", "Leaders per node", "Shard moves"]},
    **{f"log/Mirror {title}": [no_series] for title in ["sync point age", "recovery point age", "skips", "changes", "losses"]},
    **{f"log/Table {title}": [no_series] for title in ["state", "lag", "backlog", "size"]},
    "log/Applied records": [no_series],
    "log/Rejected records": [no_series],
    # These nodes have no Kafka port. check_kafka.py covers nodes that have one.
    "overview/Kafka requests": [no_series],
    "overview/Kafka errors": [no_series],
    "overview/Produce latency": [no_series, no_series],
    "overview/Kafka bytes": [no_series, no_series],
    "overview/Kafka connections": [no_series],
    "overview/Early producer evictions": [no_series],
    "overview/Group lag": [no_series],
    "overview/Group members": [no_series],
    "overview/Groups by state": [no_series],
    "overview/Rebalances": [no_series],
    "overview/Transactions": [no_series],
    "overview/Open transactions": [no_series],
    "archive/Archive lag (RPO)": [archive_lag("")],
    "archive/Recovery point age": [if_archived(once(lambda w: w.age(w.load.flushed)))],
    "archive/Recovery window": [if_archived(once(lambda w: RECOVERY_WINDOW_SECONDS))],
    "archive/Snapshot age": [if_archived(once(snapshot_age))],
    "archive/Last verification": [if_archived(once(lambda w: w.age(w.load.verified)))],
    "archive/Verification result": [if_archived(once(lambda w: 0))],
    "archive/Drill result": [if_archived(once(lambda w: 0))],
    "archive/Last passed drill": [if_archived(once(lambda w: w.age(w.load.drilled)))],
    "archive/Drill duration": [if_archived(once(lambda w: w.load.drill_seconds))],
    "archive/Recovery time (RTO)": [if_archived(once(lambda w: w.load.writable_seconds))],
    "archive/Encryption": [if_archived(once(lambda w: 0))],
    # No maintenance run is due, so the age counts from the creation of the archive. The single node's feature level has no merging.
    "archive/Last maintenance": [if_replicated(once(lambda w: w.age(w.load.created)))],
    "archive/Archive objects": [lambda w: {}],
    "archive/Archive size": [lambda w: {}],
    "archive/Freed by the last run": [lambda w: {}],
    "archive/Lag in seconds": [archive_lag("lag"), if_archived(once(lambda w: 5 * SEGMENT_AGE_SECONDS, "limit"))],
    "archive/Lag in entries": [if_archived(once(unarchived_entries, "lag"))],
    "archive/Lag in bytes": [if_archived(once(lambda w: ENCODED_BYTES * RECORDS_PER_APPEND * w.load.unarchived_appends, "lag"))],
    "archive/Archive failing": [if_archived(per_node(lambda w, n: 0))],
    "archive/Uploads": [uploads],
    "archive/Upload latency": [upload_latency(0.5, "p50"), upload_latency(0.99, "p99")],
    "archive/Bytes uploaded": [per_node(lambda w, n: w.rate(sum(request.segment_bytes for request in w.store_requests(n))))],
    "archive/Requests": [store_requests(1, only_failed=False)],
    "archive/Failed requests": [store_requests(60, only_failed=True)],
    "archive/Retries": [store_requests(60, only_failed=True)],
    "archive/Records by tenant": [tenant_records],
    "archive/Streams by tenant": [tenant_streams],
    "log/Fsync latency": [fsync_latency(0.5, "p50"), fsync_latency(0.99, "p99")],
    "log/Group commit": [
        group_size(0.5, "p50"),
        group_size(0.99, "p99"),
        if_fsynced(per_node(lambda w, n: about(sum(groups(w, n)) / len(groups(w, n)), 0.05), "mean")),
    ],
    "log/Fsyncs": [if_fsynced(per_node(lambda w, n: w.rate(about(len(groups(w, n)), 0.05))))],
    "log/Bytes written": [per_node(written)],
    "log/Write amplification": [per_node(lambda w, n: written(w, n) / w.rate(ENCODED_BYTES * RECORDS_PER_APPEND * appends(w)))],
    "log/Log time skew": [per_node(lambda w, n: 0)],
    "log/WAL segments": [per_node(lambda w, n: len(w.last[n].segments))],
    "log/WAL size": [per_node(lambda w, n: w.last[n].wal_bytes)],
    "log/Disk used": [disk_used],
    "log/Failed checkpoints": [per_node(lambda w, n: 0)],
    "log/WAL cache hit ratio": [per_node(wal_hit_ratio)],
    # Only the first read of the segment misses the cache.
    "log/Archive cache hit ratio": [if_archived(per_node(lambda w, n: about(1 - 1 / READS["archived"], 0.15)))],
    "log/Consumer lag": [lambda w: {f"{tenant}/{stream} billing": exactly(lag) for lag, tenant, stream in cursor_lags(w)[:10]}],
}

# Every other panel must be empty once all nodes of a cluster are down.
PANELS_WITHOUT_NODES = {"overview/Nodes", "overview/Nodes down"}
