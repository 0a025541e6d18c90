"""Three nodes, whose leaders may move at any time."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from node import EXTERNAL_PORT, PEER_PORT, Node
from processes import wait_for


class Cluster:
    def __init__(self, directory: Path, settings: dict[str, object]) -> None:
        self.nodes = [Node(directory, settings) for _ in range(3)]
        self.kafka = ",".join(node.kafka for node in self.nodes)
        for node in self.nodes:
            node.settings |= {
                "cluster.join": ",".join(f"{peer.host}:{PEER_PORT}" for peer in self.nodes),
                "listen.peers": f"{node.host}:{PEER_PORT}",
                "listen.kafka_external": f"{node.host}:{EXTERNAL_PORT}",
                "listen.advertise_kafka_external": f"node-{node.host}.invalid:9094",
            }

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self, overrides: dict[str, object] | None = None) -> None:
        for node in self.nodes:
            node.spawn(overrides)
        wait_for("the cluster to form", self.is_complete)

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def restore(self, restore_point: str) -> None:
        self.nodes[0].restore(restore_point, peers=self.nodes[1:])

    def is_complete(self) -> bool:
        """Whether the cluster can lose any one node."""
        for node in self.nodes:
            members = node.is_ready() and json.loads(node.admin("/cluster"))["nodes"]
            if [(member["state"], member["voter"]) for member in members] != [("up", True)] * len(self.nodes):
                return False
        return True

    @contextmanager
    def without(self, address: str) -> Iterator[None]:
        """Kills the node with this Kafka address, and restarts it after the block."""
        [node] = (node for node in self.nodes if node.kafka == address)
        node.kill()
        try:
            yield
        finally:
            node.spawn()
            wait_for("the killed node to return", self.is_complete)
