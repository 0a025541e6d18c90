"""Once a change of a topic has succeeded, no partition goes by the old setting."""

import time
from itertools import combinations

import pytest
from batches import batch
from compacted import write
from node import Node
from placed import PlacedCluster, retry
from processes import DEADLINE_SECONDS, CommandError, wait_for
from raw import EARLIEST, RawClient, produce_request

pytestmark = pytest.mark.slow


def majority_of_another_shard(cluster, first_shard):
    """Two nodes without which the shard of partition 0, and shard 0, keep their majority."""
    holders = [{*cluster.holders(shard)} for shard in range(9)]
    pairs = [{*pair} for nodes in holders[1:] for pair in combinations(nodes, 2)]
    return next(pair for pair in pairs if not pair <= holders[first_shard] and len(holders[0] - pair) > len(holders[0]) / 2)


def test_limit_that_is_removed_during_a_check_trims_nothing(tmp_path):
    with Node(tmp_path, {"cluster.shards": 1}) as node, RawClient(node.kafka) as client:
        # A check takes the topics in this order.
        topics = {"first": 1000, "changed": 1, "last": 1}
        for topic, count in topics.items():
            client.create(topic, count)
            client.call(**produce_request(topic, dict.fromkeys(range(count), batch(["record"]))))
        for topic in reversed(topics):
            client.configure(topic, {"retention.ms": "1"})
        wait_for("the check to begin", lambda: client.offset("first", EARLIEST))
        client.configure("changed", {"retention.ms": "-1"})
        first = client.offset("changed", EARLIEST)
        wait_for("the check to end", lambda: client.offset("last", EARLIEST))
        assert client.offset("changed", EARLIEST) == first


def test_limit_that_is_removed_while_a_shard_is_down_trims_nothing(tmp_path, topic):
    partitions, age = range(100), 60
    settings = {"cluster.lease": "2s", "cluster.replace_after": "30m"}
    with PlacedCluster(tmp_path, settings) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        first_shard = retry(cluster.nodes[0], "stream", "create", topic, "--partitions", "100", "--retention-age", f"{age}s")["shard"]
        lost = majority_of_another_shard(cluster, first_shard)
        gateway = next(node for node in cluster.nodes if node not in lost)
        expiry = time.monotonic() + age
        write(cluster.kafka, topic, [("key", "value")], partitions)
        for node in lost:
            node.kill()
        retry(gateway, "stream", "set", topic, "--retention-age", "none")
        assert time.monotonic() < expiry
        time.sleep(expiry - time.monotonic() + 15)
        cluster.start(lost)
        # Its records are trimmed only after each shard's leader has checked the older topic.
        client.create("later", 8, {"retention.ms": "1"})
        write(cluster.kafka, "later", [("key", "value")], range(8))
        wait_for("a check", lambda: all(client.offset("later", EARLIEST, index) for index in range(8)), 2 * DEADLINE_SECONDS)
        assert [index for index in partitions if client.offset(topic, EARLIEST, index)] == []


def test_acknowledgement_level_fails_until_every_partition_has_it(tmp_path, topic):
    with PlacedCluster(tmp_path, {"cluster.lease": "2s", "cluster.replace_after": "30m"}) as cluster:
        cluster.start(cluster.nodes)
        lost = majority_of_another_shard(cluster, retry(cluster.nodes[0], "stream", "create", topic, "--partitions", "100")["shard"])
        gateway = next(node for node in cluster.nodes if node not in lost)
        for node in lost:
            node.kill()
        retry(gateway, "stream", "set", topic, "--retention-age", "7d")
        change = ["stream", "set", topic, "--ack", "archived"]
        for _ in range(2):
            with pytest.raises(CommandError, match=r"(?s)exit code 3: .*keep their old acknowledgement level"):
                gateway.ctl(*change)
        for node in lost:
            node.spawn()
        retry(gateway, *change)
        assert {retry(gateway, "stream", "describe", f"{topic}~{index}")["config"]["acknowledgement"] for index in range(1, 9)} == {
            "archived"
        }
