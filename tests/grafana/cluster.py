"""Starts and stops the nodes of one cluster."""

import time

from node import Node
from waiting import wait_until

DATA_SHARDS = 2
SEGMENT_AGE_SECONDS = 3600
RECOVERY_WINDOW_SECONDS = 7 * 86400

# Nothing happens in the background: a node uploads only on request, and keeps its WAL segments.
SETTINGS = {
    "archive.check_interval": "1d",
    "archive.recovery_window": f"{RECOVERY_WINDOW_SECONDS}s",
    "archive.segment_age": f"{SEGMENT_AGE_SECONDS}s",
    "archive.snapshot_schedule": f"0 0 {(time.gmtime().tm_hour + 12) % 24} * * *",
    "cluster.lease": "3s",
    "cluster.shards": str(DATA_SHARDS),
    "log.append_timeout": "2m",
    "log.batch_limit": "512KiB",
    "log.record_limit": "256KiB",
    "wal.cache": "1MiB",
    "wal.segment_size": "1MiB",
}
# A node deletes each WAL segment as soon as possible, so that its records can only be read from the archive.
PURGING_SETTINGS = SETTINGS | {"archive.segment_age": "1s", "local_retention.bytes": "0B"}


class Cluster:
    def __init__(self, name: str, nodes: list[Node], archive: str | None) -> None:
        self.name, self.nodes, self.archive = name, nodes, archive
        self.is_replicated = len(nodes) > 1
        if self.is_replicated:
            for node in nodes:
                node.settings |= {"listen.peers": node.address, "cluster.join": ",".join(peer.address for peer in nodes)}
        self.killed = 0.0

    @property
    def live(self) -> list[Node]:
        return [node for node in self.nodes if node.process]

    def start(self, settings: dict[str, str]) -> None:
        """Starts the nodes that are not running."""
        for node in self.nodes:
            if not node.process:
                node.start(settings)
        wait_until(f"the nodes of {self.name} are ready", lambda: all([node.is_ready() for node in self.nodes]))
        self.wait_until_stable()

    def close(self) -> None:
        for node in self.nodes:
            node.kill()

    def kill_leader(self) -> None:
        """Kills the leader of the first data shard."""
        self.wait_until_stable()
        number = self.live[0].admin("/cluster")["shards"][1]["leader"]
        next(node for node in self.live if node.number == number).kill()
        self.killed = time.time()

    def terms(self) -> list[int]:
        return [shard["term"] for node in self.live for shard in node.admin("/status")["shards"]]

    def wait_until_stable(self) -> None:
        def is_stable(node: Node) -> bool:
            view = node.admin("/cluster")
            has_leaders = {shard["leader"] for shard in view["shards"]} <= {peer.number for peer in self.live}
            return has_leaders and not view["spreading"] and (view["healthy"] or self.live != self.nodes)

        wait_until(f"the leaders of {self.name} are stable", lambda: all(map(is_stable, self.live)))
