"""Repeated fetches of many partitions, in a session (KIP-227) or as full requests."""

import random
import time

import codes
import pytest
from batches import batch, parse
from cluster import Cluster
from codes import rejected
from raw import RawClient, fetch_request
from wire import Connection

PARTITIONS = 100
LONG_WAIT = {"max_wait_ms": 50_000, "min_bytes": 1}


class Fetcher:
    """Fetches all partitions from offset 0. In a session, it names only those whose position has changed."""

    def __init__(self, address, topic, has_session, partitions=range(PARTITIONS)):
        self.connection, self.topic, self.has_session = Connection(address), topic, has_session
        self.offsets, self.sent, self.id, self.epoch = dict.fromkeys(partitions, 0), {}, 0, 0

    def send(self, **fields):
        named = self.offsets
        if self.has_session:
            named = {index: offset for index, offset in self.offsets.items() if self.sent.get(index) != offset}
            forgotten = [{"topic": self.topic, "partitions": list(self.sent.keys() - self.offsets.keys())}]
            fields = {"session_id": self.id, "session_epoch": self.epoch, "forgotten_topics_data": forgotten} | fields
        self.connection.send(**fetch_request(self.topic, named), **fields)
        self.sent, self.epoch = dict(self.offsets), self.epoch + 1

    def receive(self):
        """The values of each partition in the response."""
        response = self.connection.receive()
        self.id, values = response.session_id, {}
        for partition in (partition for topic in response.responses for partition in topic.partitions):
            index = partition.partition_index
            records = [record for found in parse(partition.records or b"") for record in found]
            assert [record.offset for record in records] == list(range(self.offsets[index], partition.high_watermark))
            values[index] = [record.value.decode() for record in records]
            self.offsets[index] += len(records)
        return values

    def fetch(self, **fields):
        self.send(**fields)
        return self.receive()

    def errors(self, **fields):
        """Fetches until a response has errors, and returns their codes."""
        with pytest.raises(codes.Rejected) as caught:
            for _ in range(600):
                self.fetch(max_wait_ms=100, min_bytes=1, **fields)
        return {partition.error_code for topic in caught.value.response.responses for partition in topic.partitions} - {0}


@pytest.fixture(params=[True, False], ids=["session", "full"])
def fetcher(request, node, client, topic):
    """All its partitions are quiet."""
    client.create(topic, PARTITIONS)
    fetcher = Fetcher(node.kafka, topic, request.param)
    with fetcher.connection:
        assert len(fetcher.fetch()) == PARTITIONS
        yield fetcher


def test_response_has_what_has_changed(fetcher, client, topic):
    idle = {} if fetcher.has_session else {index: [] for index in range(PARTITIONS)}
    assert (fetcher.id != 0) == fetcher.has_session
    assert fetcher.fetch() == idle
    client.produce(topic, batch(["before"]), 7)
    assert fetcher.fetch() == idle | {7: ["before"]}
    fetcher.send(**LONG_WAIT)
    client.produce(topic, batch(["during"]), 93)
    assert fetcher.receive() == idle | {93: ["during"]}
    assert fetcher.fetch() == idle
    fetcher.offsets[7] = 0
    assert fetcher.fetch() == idle | {7: ["before"]}


def test_no_append_is_missed_while_partitions_come_and_go(fetcher, client, topic):
    choices, tails, paused = random.Random(3), dict.fromkeys(range(PARTITIONS), 0), {}
    for _ in range(200):
        index = choices.randrange(8)
        if choices.random() < 0.5:
            tails[index] = client.produce(topic, batch(["value"]), index) + 1
        elif index in paused:
            fetcher.offsets[index] = paused.pop(index)
        else:
            paused[index] = fetcher.offsets.pop(index)
        if choices.random() < 0.5:
            fetcher.fetch()
            assert fetcher.offsets == {index: tails[index] for index in fetcher.offsets}


def test_quiet_partitions_notice_their_deletion(fetcher, client, topic):
    client.delete(topic)
    assert fetcher.errors() == {codes.UNKNOWN_TOPIC_OR_PARTITION}


def test_quiet_partition_notices_a_rollback(fetcher, node, client, topic):
    before = str(time.time_ns() // 1000)
    client.produce(topic, batch(["bad"]), 50)
    for _ in range(2):
        fetcher.fetch()
    node.ctl("stream", "restore", topic, "--replace", "--as-of", before, "--yes")
    assert fetcher.errors() == {codes.OFFSET_OUT_OF_RANGE}


def test_quiet_partitions_notice_a_new_leader(tmp_path, topic):
    with Cluster(tmp_path, {"cluster.lease": "1s"}) as cluster, RawClient(cluster.kafka) as client:
        client.create(topic)
        leader = client.leader(topic)
        fetcher = Fetcher(leader, topic, True, [0])
        assert fetcher.fetch() == {0: []}
        for node in cluster.nodes:
            if node.kafka != leader:
                node.kill()
        try:
            assert fetcher.errors() == {codes.NOT_LEADER_OR_FOLLOWER}
        except ConnectionError:
            # A node that is cut off from all its shards closes its connections.
            pass


@pytest.mark.parametrize(
    ("wrong", "code"), [({"session_epoch": 2}, codes.INVALID_FETCH_SESSION_EPOCH), ({"session_id": -5}, codes.FETCH_SESSION_ID_NOT_FOUND)]
)
def test_request_out_of_step_ends_the_session(node, client, topic, wrong, code):
    client.create(topic)
    fetcher = Fetcher(node.kafka, topic, True, [0])
    fetcher.fetch()
    with rejected(code):
        fetcher.fetch(**wrong)
    with rejected(codes.FETCH_SESSION_ID_NOT_FOUND):
        fetcher.fetch(session_epoch=1)


def test_partition_may_be_named_twice(client, topic):
    client.create(topic, 20)
    client.produce(topic, batch(["value"]), 3)
    request = fetch_request(topic, dict.fromkeys(range(20), 0))
    request["topics"] *= 2
    response = client.call(**request, session_epoch=0)
    assert response.session_id == 0
    assert [bool(topic.partitions[3].records) for topic in response.responses] == [True, True]
