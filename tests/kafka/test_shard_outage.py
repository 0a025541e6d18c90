"""Kafka clients of the healthy shards, while another shard has no majority, and clients of a removed node."""

import os

import pytest
from batches import batch
from cluster import Cluster
from librdkafka import GroupConsumer
from placed import PlacedCluster, number_of, retry
from processes import run, wait_for, wait_until_equal
from raw import RawClient
from test_placement import assert_no_topic_list
from wire import Connection

SHARDS = 8
INCOMPLETE = "(this list is incomplete, because a shard is unavailable)"


def stop_a_majority(cluster, topic):
    """Kills two nodes that lack partition 0 of `topic`. Returns those, and the partitions that have lost their majority."""
    first = retry(cluster.nodes[0], "stream", "describe", topic)["shard"]
    holders = [cluster.holders((first - 1 + index) % SHARDS + 1) for index in range(SHARDS)]
    others = [node for node in cluster.nodes if node not in holders[0]]
    lost = next(found[:2] for nodes in holders if len(found := [node for node in nodes if node in others]) >= 2)
    for node in lost:
        node.kill()
    return lost, {index for index, nodes in enumerate(holders) if all(node in nodes for node in lost)}


def test_clients_of_healthy_shards_start_during_an_outage(tmp_path):
    def received(consumer):
        return {index: consumer.records(index) for index in range(SHARDS) if consumer.records(index)}

    # A group lives in the shard of the stream with its name.
    topic = group = "orders"
    with PlacedCluster(tmp_path, {"cluster.replace_after": "10m"}) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        client.create(topic, SHARDS)
        shard = retry(cluster.nodes[0], "stream", "describe", topic)["shard"]
        names = (f"healthy-{number}" for number in range(200))
        healthy = next(name for name in names if retry(cluster.nodes[0], "stream", "create", name)["shard"] == shard)
        for index in range(SHARDS):
            client.produce(topic, batch(["consumed", "waiting"], producer=client.new_producer(), sequence=0), index)
            client.commit(group, topic, 1, index)
        lost, unavailable = stop_a_majority(cluster, topic)
        running = cluster.running()
        addresses = ",".join(node.kafka for node in running)
        for node in running:
            wait_for(
                "the outage", lambda node=node: sum(found["state"] != "up" for found in retry(node, "cluster", "status")["nodes"]) == 2
            )

        # A reset to the end would skip the waiting records.
        with GroupConsumer(addresses, group, topic, {"auto.offset.reset": "latest"}) as consumer:
            wait_until_equal(lambda: received(consumer), {index: [(1, "waiting")] for index in set(range(SHARDS)) - unavailable})

            listed = run(tmp_path, os.environ["GO_WRITERS"], addresses, healthy).splitlines()
            assert {topic, healthy, INCOMPLETE, "kafka-go has a list: false"} <= set(listed)
            assert client.values(healthy) == ["sarama", "kafka-go"]
            assert_no_topic_list(running[0])
            with pytest.raises(ConnectionError), Connection(running[0].kafka, "duramen-mirror") as connection:
                connection.call("Metadata", 12, topics=None)

            cluster.start(lost)
            wait_until_equal(lambda: received(consumer), {index: [(1, "waiting")] for index in range(SHARDS)})
        listed = run(tmp_path, os.environ["GO_WRITERS"], addresses, healthy).splitlines()
        assert INCOMPLETE not in listed and "kafka-go has a list: true" in listed


def test_removed_node_describes_no_topics(tmp_path):
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client:
        client.create("known")
        removed, other, _ = cluster.nodes
        number = number_of(removed)
        removed.kill()
        retry(other, "cluster", "remove", number)
        client.create("unknown")
        removed.spawn()
        wait_for("the node to learn of its removal", lambda: "was removed" in removed.log.read_text())
        for topics in None, [{"name": "known"}]:
            with pytest.raises(ConnectionError), Connection(removed.kafka) as connection:
                connection.call("Metadata", 12, topics=topics)
