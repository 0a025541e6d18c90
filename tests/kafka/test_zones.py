"""Three nodes in three zones: spaced leaders, and consumers that fetch from a follower."""

import signal
from contextlib import ExitStack, contextmanager
from functools import partial

import codes
import pytest
from batches import batch, parse
from cluster import Cluster
from java_clients import JavaConsumer
from librdkafka import GroupConsumer, deliver, new_producer
from processes import wait_for, wait_until_equal
from python_client import PythonConsumer
from raw import RawClient, fetch_request
from wire import Connection

PARTITIONS = 100


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("zones"), {"cluster.shards": 6, "cluster.lease": "1s"})
    for node, zone in zip(cluster.nodes, "abc", strict=True):
        node.settings["node.zone"] = zone
    with cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with RawClient(cluster.kafka) as client:
        yield client


def zone_of(node):
    return node.settings["node.zone"]


def wait_for_spaced_leaders(client, topic):
    def are_spaced():
        leaders = [partition.leader_id for partition in client.describe(topic).partitions]
        return all(len(set(leaders[first : first + 3])) == 3 for first in range(len(leaders) - 2))

    wait_for("any three consecutive partitions to have different leaders", are_spaced)


def roles(cluster, client, topic):
    """The leader and a follower of partition 0."""
    wait_for_spaced_leaders(client, topic)
    address = client.leader(topic)
    return sorted(cluster.nodes, key=lambda node: node.kafka != address)[:2]


def fetch(node, topic, offset, rack):
    """Returns the values or the error code. A node that is cut off closes the connection instead of rejecting the request."""
    try:
        with Connection(node.kafka) as connection:
            return values(connection.call(**fetch_request(topic, {0: offset}), rack_id=rack).responses[0].partitions[0])
    except codes.Rejected as error:
        return error.code
    except ConnectionError:
        return codes.NOT_LEADER_OR_FOLLOWER


def fetch_from_leader(client, topic, rack):
    return client.call(**fetch_request(topic, {0: 0}), rack_id=rack).responses[0].partitions[0]


def values(fetched):
    return [record.value.decode() for found in parse(fetched.records) for record in found]


@contextmanager
def paused(*nodes):
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            node.process.send_signal(signal.SIGCONT)


def test_leaders_of_a_topic_are_spaced_again_after_a_restart(cluster, client, topic):
    client.create(topic, 6)
    wait_for_spaced_leaders(client, topic)
    with cluster.without(client.leader(topic)):
        client.produce(topic, batch(["a"], producer=client.new_producer(), sequence=0))
    wait_for_spaced_leaders(client, topic)


def test_leader_names_the_follower_in_the_consumers_zone(cluster, client, topic):
    client.create(topic, 6)
    client.produce(topic, batch(["a"], producer=client.new_producer(), sequence=0))
    leader, follower = roles(cluster, client, topic)
    [broker] = [found.node_id for found in client.call("Metadata", 12, topics=[]).brokers if found.rack == zone_of(follower)]
    wait_for("a read replica", lambda: fetch_from_leader(client, topic, zone_of(follower)).preferred_read_replica == broker)
    wait_until_equal(partial(fetch, follower, topic, 0, zone_of(follower)), ["a"])
    for rack in "", "elsewhere":
        fetched = fetch_from_leader(client, topic, rack)
        assert (fetched.preferred_read_replica, values(fetched)) == (-1, ["a"])
    for rack in "", zone_of(leader):
        wait_until_equal(partial(fetch, follower, topic, 0, rack), codes.NOT_LEADER_OR_FOLLOWER)
    others = [node for node in cluster.nodes if node is not follower]
    with paused(follower):
        wait_for("the leader to serve", lambda: ["a"] in [fetch(node, topic, 0, zone_of(follower)) for node in others])


def test_leader_serves_a_consumer_that_returns_without_progress(cluster, client, topic):
    client.create(topic, 6)
    client.produce(topic, batch(["a"], producer=client.new_producer(), sequence=0))
    _, follower = roles(cluster, client, topic)
    wait_for("a read replica", lambda: fetch_from_leader(client, topic, zone_of(follower)).preferred_read_replica != -1)
    wait_until_equal(lambda: values(fetch_from_leader(client, topic, zone_of(follower))), ["a"])


def test_node_disconnects_a_consumer_that_takes_it_for_its_read_replica(cluster, client, topic):
    """After a cluster restore, Java keeps its connection for a broker id that has moved."""
    client.create(topic, 6)
    leader, follower = roles(cluster, client, topic)
    with Connection(leader.kafka) as connection:

        def is_closed():
            try:
                connection.call(**fetch_request(topic, dict.fromkeys(range(6), 0)), rack_id=zone_of(follower))
            except codes.Rejected:
                return False
            except ConnectionError:
                return True

        wait_for("the connection to be closed", is_closed)


def test_leader_names_no_follower_that_the_metadata_omits(client, topic):
    client.create(topic, replicas=1)
    client.produce(topic, batch(["a"], producer=client.new_producer(), sequence=0))
    assert [values(fetch_from_leader(client, topic, rack)) for rack in "abc"] == [["a"]] * 3


def test_lagging_follower_never_serves_its_outdated_state(cluster, client, topic):
    """Source: KAFKA-14372."""
    client.create(topic, 6)
    client.produce(topic, batch(["a"], producer=client.new_producer(), sequence=0))
    _, follower = roles(cluster, client, topic)
    others = [node for node in cluster.nodes if node is not follower]
    with RawClient(",".join(node.kafka for node in others)) as writer:
        producer = writer.new_producer()
        with paused(follower):
            writer.produce(topic, batch(["b"], producer=producer, sequence=0))
        with paused(*others):
            for offset in 0, 2:
                assert fetch(follower, topic, offset, zone_of(follower)) == codes.NOT_LEADER_OR_FOLLOWER
    wait_until_equal(lambda: fetch(follower, topic, 1, zone_of(follower)), ["b"])
    wait_until_equal(lambda: fetch(follower, topic, 3, zone_of(follower)), codes.OFFSET_OUT_OF_RANGE)


def test_kafka_python_continues_when_its_zone_fails(cluster, client, topic):
    client.create(topic, 6)
    _, follower = roles(cluster, client, topic)
    producer = client.new_producer()
    with PythonConsumer(cluster.kafka, None, topic, client_rack=zone_of(follower)) as consumer:
        wait_for("the first fetch", consumer.has_fetched)
        with cluster.without(follower.kafka):
            client.produce(topic, batch(["a"], producer=producer, sequence=0))
            wait_until_equal(consumer.records, [(0, "a")])


@pytest.mark.slow
def test_clients_read_in_their_zone_through_a_kill_and_a_rollback(cluster, client, topic, group, tmp_path):
    local = cluster.nodes[0]
    client.create(topic, PARTITIONS)
    wait_for_spaced_leaders(client, topic)
    with ExitStack() as stack, ExitStack() as members:
        consumers = [
            stack.enter_context(JavaConsumer(tmp_path, cluster.kafka, topic, {"client.rack": "a"})),
            members.enter_context(GroupConsumer(cluster.kafka, group, topic, {"client.rack": "a"})),
        ]
        expected = []

        def send(value):
            """Returns whether only the consumers' zone has served it."""
            before = [node.metric("duramen_read_records_total") for node in cluster.nodes[1:]]
            with new_producer(cluster.kafka, {"enable.idempotence": True}) as producer:
                for partition in range(1, PARTITIONS):
                    producer.produce(topic, value, partition=partition)
                expected.append((deliver(producer, topic, [value])[0], value))
            for consumer in consumers:
                wait_for(f"{value} in {consumer}", lambda one=consumer: all(one.records(index) == expected for index in range(PARTITIONS)))
            return before == [node.metric("duramen_read_records_total") for node in cluster.nodes[1:]]

        wait_for("reads within the zone", lambda: send("first"))
        with cluster.without(local.kafka):
            assert not send("during")
        wait_for("reads within the zone again", lambda: send("after"))

        # A group's members would block the rollback.
        members.close()
        consumers.pop()
        local.ctl("restore-point", "create", topic)
        send("discarded")
        local.ctl("stream", "restore", topic, "--restore-point", topic, "--replace", "--yes")
        send("restored")
        assert expected[-1][0] == expected[-2][0]
