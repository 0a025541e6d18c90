"""Three nodes: their addresses, and the loss of leaders and coordinators."""

import os
import socket
import statistics
import time
from itertools import pairwise

import codes
import pytest
from batches import batch, numbered, parse
from cluster import Cluster
from codes import rejected
from java_clients import JavaProducer
from librdkafka import GroupConsumer, share
from member import StaticMember
from node import CLIENT_PORT, EXTERNAL_PORT
from processes import wait_for, wait_until_equal
from raw import TOPIC_RESOURCE, RawClient, produce_request

REQUESTED_KILLS = os.environ.get("DURAMEN_KAFKA_KILLS")
KILLS = int(REQUESTED_KILLS or 3)
# The long variant measures pauses with the default lease and shard count. With those, debug builds on a busy machine never stop electing.
SETTINGS = {"cluster.shards": None} if REQUESTED_KILLS else {"cluster.lease": "1s"}
PARTITIONS = 4


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), SETTINGS) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with RawClient(cluster.kafka) as client:
        yield client


@pytest.mark.parametrize(("requested", "listed"), [(1, 1), (2, 2), (5, 3), (-1, 3)])
def test_topic_lists_the_replicas_that_it_asked_for(cluster, client, topic, requested, listed):
    """Terraform's Kafka provider replaces a topic whose replication factor or settings have drifted."""

    def check():
        for partition in client.describe(topic).partitions:
            assert (len(partition.replica_nodes), partition.replica_nodes[0]) == (listed, partition.leader_id)
            assert set(partition.isr_nodes) <= set(partition.replica_nodes)
        assert "replication.factor" not in client.settings(topic)

    client.create(topic, 5, replicas=requested)
    check()
    client.call("AlterConfigs", 2, resources=[{"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configs": []}])
    client.configure(topic, {"replication.factor": None})
    client.grow(topic, 7)
    check()
    client.delete(topic)
    cluster.nodes[0].ctl("stream", "restore", topic)
    check()


def test_each_listener_advertises_its_own_addresses(cluster):
    def check(address, expected):
        with RawClient(address) as client:
            wait_until_equal(lambda: {f"{found.host}:{found.port}" for found in client.call("Metadata", 12, topics=[]).brokers}, expected)
            wait_until_equal(lambda: {f"{found.host}:{found.port}" for found in client.call("DescribeCluster", 0).brokers}, expected)
            coordinator = client.call("FindCoordinator", 3, key="group")
            assert f"{coordinator.host}:{coordinator.port}" in expected

    for node in cluster.nodes:
        check(node.kafka, {peer.kafka for peer in cluster.nodes})
        check(f"{node.host}:{EXTERNAL_PORT}", {peer.settings["listen.advertise_kafka_external"] for peer in cluster.nodes})


def test_every_node_serves_committed_offsets(cluster, client, topic, group):
    client.create(topic)
    client.commit(group, topic, 0, metadata="note")
    for node in cluster.nodes:
        with RawClient(node.kafka) as direct:
            assert direct.committed(group) == {0: (0, "note")}


def test_retry_after_the_leader_is_killed_is_not_duplicated(cluster, client, topic):
    """Source: Redpanda #3039."""
    client.create(topic)
    producer, values = client.new_producer(), numbered("record", 5)
    batches = [batch([value], producer=producer, sequence=sequence) for sequence, value in enumerate(values)]
    # Three batches are certainly committed, as if only their responses were lost. The other two are in flight during the kill.
    for records in batches[:3]:
        client.produce(topic, records)
    leader = client.leader(topic)
    for records in batches[3:]:
        client.connection.send(**produce_request(topic, {0: records}))
    with cluster.without(leader):
        client.disconnect()
        assert [client.produce(topic, records) for records in batches] == [0, 1, 2, 3, 4]
        assert client.values(topic) == values


def test_stopping_member_serves_until_it_has_handed_over(cluster, client, topic):
    client.create(topic)
    node = cluster.nodes[0]
    with RawClient(node.kafka) as direct, socket.create_connection((node.host, CLIENT_PORT)) as slow:
        # This unfinished request delays the shutdown.
        head = f"POST /v1/tenants/default/streams/{topic}/records HTTP/1.1\r\nhost: {node.host}\r\ncontent-type: application/json\r\n"
        slow.sendall(f"{head}expect: 100-continue\r\ncontent-length: 9\r\n\r\n".encode())
        assert b"100" in slow.recv(100)
        node.process.terminate()
        try:
            wait_for("the shutdown to begin", lambda: "INFO stopping" in node.log.read_text())
            assert topic in direct.topics()
        finally:
            with cluster.without(node.kafka):
                pass


def test_failover_reports_no_truncation(cluster, client, topic):
    """Source: Redpanda #5435."""
    client.create(topic)
    producer = client.new_producer()
    client.produce(topic, batch(["a", "b"], producer=producer, sequence=0))
    assert client.epoch(topic) == 1
    with cluster.without(client.leader(topic)):
        assert client.end_of_epoch(topic, 1) == 2
        client.produce(topic, batch(["c"], producer=producer, sequence=2))
        assert (client.epoch(topic), client.end_of_epoch(topic, 1)) == (1, 3)
        assert [found.leader_epoch for found in parse(client.fetch(topic, 2, epoch=1).records)] == [1]


def test_coordinator_moves_without_a_rebalance(cluster, client, topic, group):
    """Source: Redpanda #3732."""
    member = StaticMember(client, group, topic)
    with cluster.without(client.coordinator(group)):
        member.heartbeat()
        assert member.sync() == member.assignment != b""


def test_coordinator_without_a_majority_rejects_heartbeats(cluster, client, topic, group):
    """Heartbeats need no lease, but must not keep a member with a node that the others may have replaced."""
    member = StaticMember(client, group, topic)
    others = [node for node in cluster.nodes if node.kafka != client.addresses[0]]
    heartbeat = {"member_id": member.id, "generation_id": member.generation, **member.instance}
    for node in others:
        node.kill()
    try:
        with rejected(codes.NOT_COORDINATOR):
            wait_for("a rejection", lambda: client.connection.call("Heartbeat", 4, **heartbeat).error_code)
    finally:
        for node in others:
            node.spawn()
        wait_for("the killed nodes to return", cluster.is_complete)
    member.heartbeat()


def test_replaced_static_member_survives_a_coordinator_move(cluster, client, topic, group):
    """Source: apache/kafka #9270."""
    old = StaticMember(client, group, topic)
    new = StaticMember(client, group, topic)
    assert new.id != old.id
    assert new.generation == old.generation
    with cluster.without(client.coordinator(group)):
        new.heartbeat()
        assert new.sync() == old.assignment
        with rejected(codes.FENCED_INSTANCE_ID):
            old.heartbeat()


def test_leader_kills_lose_nothing_and_rebalance_no_group(cluster, client, topic, group, tmp_path, capsys):
    client.create(topic, PARTITIONS)
    with GroupConsumer(cluster.kafka, group, topic) as first, GroupConsumer(cluster.kafka, group, topic) as second:
        wait_for("both members to have partitions", lambda: share([first, second], PARTITIONS))
        changes = first.assignment_changes, second.assignment_changes

        with JavaProducer(tmp_path, cluster.kafka, topic) as producer:
            kill_times = []
            for kill in range(KILLS):
                wait_for_progress(producer)
                victim = client.leader(topic, kill % PARTITIONS)
                kill_times.append(time.time() * 1000)
                with cluster.without(victim):
                    wait_for_progress(producer)
            producer.finish()
            acknowledged = [producer.acknowledgements(index) for index in range(PARTITIONS)]

        # The coordinator accepts these commits only from members of the current generation.
        count = len(acknowledged[0])
        wait_until_equal(lambda: client.committed(group), dict.fromkeys(range(PARTITIONS), (count, "")))
        assert (first.assignment_changes, second.assignment_changes) == changes

    values = [str(number) for number in range(count)]
    for index in range(PARTITIONS):
        assert [(found.offset, str(found.number)) for found in acknowledged[index]] == list(enumerate(values))
        assert client.values(topic, index) == values
        assert first.records(index) + second.records(index) == list(enumerate(values))

    pauses = [longest_wait(acknowledged, start, end) for start, end in pairwise([*kill_times, float("inf")])]
    with capsys.disabled():
        print(f"\nproducer pauses in {KILLS} kills: max {max(pauses)} ms, median {statistics.median(pauses):.0f} ms")


def wait_for_progress(producer):
    now = time.time() * 1000
    wait_for("new records in every partition", lambda: all(producer.has_delivered_since(index, now) for index in range(PARTITIONS)))


def longest_wait(acknowledged, start, end):
    """The longest time that a record waited for an acknowledgement that arrived in this period, in milliseconds."""
    return max(found.received_ms - found.sent_ms for partition in acknowledged for found in partition if start <= found.received_ms < end)
