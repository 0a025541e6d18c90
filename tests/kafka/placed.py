"""A cluster with a replication factor, and Kafka clients that keep running while it changes."""

import json
import threading
import time
from contextlib import ExitStack

from librdkafka import GroupConsumer, new_producer
from node import PEER_PORT, Node
from processes import DEADLINE_SECONDS, wait_for

PARTITIONS = 100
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


class Traffic(ExitStack):
    """An idempotent producer and a consumer group. At the end, no append has failed, and the group has got every record."""

    def __init__(self, addresses, topic, interval=0.05):
        super().__init__()
        self.topic = topic
        self.interval = interval
        self.producer = new_producer(addresses, {"enable.idempotence": True, "reconnect.backoff.max.ms": 500})
        self.consumer = self.enter_context(GroupConsumer(addresses, topic, topic, {"client.rack": "b"}))
        self.acknowledged = []
        self.errors = []
        self.longest_wait = 0
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._produce, daemon=True)
        self.thread.start()
        self.push(self._finish)

    def _produce(self):
        count = 0
        while not self.stopping.is_set():
            self.producer.produce(self.topic, str(count), partition=count % PARTITIONS, on_delivery=self._delivered)
            self.producer.poll(0)
            count += 1
            time.sleep(self.interval)

    def _delivered(self, error, message):
        if error:
            self.errors.append(error)
        else:
            self.acknowledged.append((message.partition(), message.offset(), message.value().decode()))
            self.longest_wait = max(self.longest_wait, message.latency())

    def received(self):
        return {(partition, *record) for partition in range(PARTITIONS) for record in self.consumer.records(partition)}

    def wait_for_progress(self):
        target = len(self.acknowledged) + PARTITIONS
        wait_for("more records", lambda: len(self.received()) >= target)

    def _finish(self, failure, *_):
        self.stopping.set()
        self.thread.join()
        if not failure:
            assert self.producer.flush(DEADLINE_SECONDS) == 0 and not self.errors
            wait_for("the group to get every record", lambda: self.received() == set(self.acknowledged))
