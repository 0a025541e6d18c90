"""A cluster with a replication factor."""

import json

from node import PEER_PORT, Node
from processes import DEADLINE_SECONDS, CommandError, wait_for

SETTINGS = {"cluster.replicas": 3, "cluster.shards": 8, "cluster.lease": "1s", "cluster.replace_after": "60s", "archive.segment_age": "1s"}


class PlacedCluster:
    """Six machines in three zones, of which the first three are the seeds. None runs until it is started."""

    def __init__(self, directory, settings=None):
        self.nodes = [Node(directory, SETTINGS | (settings or {})) for _ in range(6)]
        self.kafka = ",".join(node.kafka for node in self.nodes)
        seeds = ",".join(f"{node.host}:{PEER_PORT}" for node in self.nodes[:3])
        for node, zone in zip(self.nodes, "abcabc", strict=True):
            node.settings |= {"cluster.join": seeds, "listen.peers": f"{node.host}:{PEER_PORT}", "node.zone": zone}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def kill(self):
        for node in self.nodes:
            node.kill()

    def running(self):
        return [node for node in self.nodes if node.process]

    def start(self, nodes):
        for node in nodes:
            node.spawn()
        self.settle()

    def status(self):
        return json.loads(self.running()[0].admin("/cluster"))

    def settle(self):
        def is_healthy(node):
            status = node.is_ready() and json.loads(node.admin("/cluster"))
            return status["healthy"] and len(status["nodes"]) == len(self.running())

        wait_for("a healthy cluster", lambda: all(map(is_healthy, self.running())), 3 * DEADLINE_SECONDS)

    def shard_counts(self):
        return sorted(len(node["shards"]) for node in self.status()["placement"]["nodes"])

    def holders(self, shard):
        numbers = [str(replica["node"]) for replica in self.status()["shards"][shard]["replicas"]]
        return [node for node in self.running() if number_of(node) in numbers]


def number_of(node):
    return str(json.loads(node.admin("/status"))["node"])


def retry(node, *arguments):
    """An election on a busy machine leaves an outcome unknown, and the manual says to repeat the command."""

    def attempt():
        try:
            return node.ctl_json(*arguments)
        except CommandError as error:
            raise OSError(error) from None

    return wait_for(" ".join(arguments), attempt)[0]
