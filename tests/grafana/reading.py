"""Facts about a node from sources other than Prometheus: the kernel, the node's files, its admin port and the store's proxy."""

import os
import re
import resource
import shutil
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from bounds import Histogram
from node import Node

BLOCK_BYTES = 4096
FRAME_HEADER = struct.Struct("<4sIQQI12x")


@dataclass(frozen=True)
class Frame:
    """One write to the WAL, as docs/internals/format/wal.md specifies it."""

    sequence: int
    synced_through: int
    size: int
    records: int


def read_frames(segment: Path) -> Iterator[Frame]:
    data, position = segment.read_bytes(), BLOCK_BYTES
    [expected] = struct.unpack_from("<Q", data, 48)
    while position < len(data):
        magic, length, sequence, synced_through, records = FRAME_HEADER.unpack_from(data, position)
        # A recycled file continues with frames of its former segment.
        if (magic, sequence) != (b"DFRM", expected):
            return
        size = -(-(FRAME_HEADER.size + length) // BLOCK_BYTES) * BLOCK_BYTES
        yield Frame(sequence, synced_through, size, records)
        position, expected = position + size, expected + 1


class Reading:
    """The facts at one moment."""

    def __init__(self, node: Node) -> None:
        assert node.process
        process = Path("/proc", str(node.process.pid))
        stat = (process / "stat").read_text().rpartition(") ")[2].split()
        self.cpu_seconds = (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")
        self.resident_bytes = int(stat[21]) * resource.getpagesize()
        self.open_files = len(list((process / "fd").iterdir()))
        self.open_files_limit = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)[0]
        self.disk = shutil.disk_usage(node.data)
        self.segments = sorted(node.data.glob("wal/*.wal"))
        self.wal_bytes = sum(file.stat().st_size for file in [*self.segments, *node.data.glob("wal/spare-*[0-9]")])
        self.frames = [frame for segment in self.segments for frame in read_frames(segment)]
        self.store_requests = list(node.store.requests) if node.store else []
        self.status = node.admin("/status")
        self.cluster = node.admin("/cluster")
        self.terms: int = sum(shard["term"] for shard in self.status["shards"])
        self._metrics: str = node.admin("/metrics")

    def wal_reads(self, source: str) -> int:
        [count] = re.findall(rf'^duramen_wal_reads_total\{{source="{source}"\}} (\d+)$', self._metrics, re.MULTILINE)
        return int(count)

    def histogram(self, metric: str, label: str) -> Histogram:
        """The node's own latency histogram. No other source sees the individual durations."""
        buckets = re.findall(rf'^{metric}_bucket\{{{label},?le="(.+)"\}} (\d+)$', self._metrics, re.MULTILINE)
        return {float(edge): float(count) for edge, count in buckets}
