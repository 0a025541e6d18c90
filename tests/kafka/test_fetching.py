"""The positions, size limits and sources of fetches."""

import socket
from contextlib import ExitStack

import codes
import pytest
from batches import batch, numbered, parse
from codes import rejected
from librdkafka import GroupConsumer
from node import Node
from processes import wait_until_equal
from raw import RawClient, fetch_request, produce_request
from wire import Connection

MAX_RESPONSE_BYTES = 8 << 20


def test_fetch_from_inside_the_last_batch(client, topic):
    """Source: Tansu, compat/franz-go/FINDINGS.md."""
    client.create(topic)
    client.produce(topic, batch(["a", "b"]))
    client.produce(topic, batch(["c", "d", "e"]))
    for offset in 2, 3, 4:
        [found] = parse(client.fetch(topic, offset).records)
        assert [(record.offset, record.value) for record in found] == [(2, b"c"), (3, b"d"), (4, b"e")]
    assert not client.fetch(topic, 5).records
    with rejected(codes.OFFSET_OUT_OF_RANGE):
        client.fetch(topic, 6)


def test_only_the_first_batch_may_exceed_the_limits(client, topic):
    """Source: Redpanda #1532, #3409 and #27511."""
    client.create(topic, 3)
    large = batch(["x" * 50_000])
    for partition in 1, 1, 2:
        client.produce(topic, large, partition)
    for limit in {"max_bytes": 100}, {"partition_max_bytes": 100}:
        [response] = client.call(**fetch_request(topic, {0: 0, 1: 0, 2: 0}, **limit)).responses
        assert [len(partition.records) for partition in response.partitions] == [0, len(large), 0]


def test_fetch_of_256_partitions_respects_the_limit(client, topic):
    """Source: Redpanda #1532, #3409 and #27511."""
    client.create(topic, 256)
    records = batch(["x" * 35_000])
    client.call(**produce_request(topic, dict.fromkeys(range(256), records)))
    assert 256 * len(records) > MAX_RESPONSE_BYTES
    for limit in 1 << 20, 1 << 30:
        unread = set(range(256))
        while unread:
            [response] = client.call(**fetch_request(topic, dict.fromkeys(unread, 0), max_bytes=limit)).responses
            assert 0 < sum(len(partition.records) for partition in response.partitions) <= min(limit, MAX_RESPONSE_BYTES)
            unread -= {partition.partition_index for partition in response.partitions if partition.records}
    client.delete(topic)


def test_backlog_of_the_first_partitions_does_not_starve_the_last(client, topic):
    """librdkafka names its partitions in a fixed order, and expects responses of up to 50 MiB."""
    client.create(topic, 12)
    records = batch(["x" * 900_000])
    for partition in range(12):
        client.produce(topic, records, partition)
    served = set()
    for _ in range(2):
        [response] = client.call(**fetch_request(topic, dict.fromkeys(range(12), 0))).responses
        served |= {partition.partition_index for partition in response.partitions if partition.records}
    assert served == set(range(12))
    client.delete(topic)


def test_unread_responses_neither_delay_nor_disconnect_anybody(node, client, topic):
    """A Java consumer sends its next fetch before it processes its records."""
    client.create(topic, 100)
    client.call(**produce_request(topic, dict.fromkeys(range(100), batch(["x" * 90_000]))))
    with ExitStack() as stack:
        busy = [stack.enter_context(Connection(node.kafka)) for _ in range(40)]
        for connection in busy:
            connection.send(**fetch_request(topic, dict.fromkeys(range(100), 0)))
            assert connection.socket.recv(1, socket.MSG_PEEK)
        assert client.fetch(topic, 0).records
        for connection in busy:
            assert connection.receive().responses[0].partitions[0].records
    client.delete(topic)


def test_backlog_does_not_starve_an_oversized_batch(client, topic):
    client.create(topic, 20)
    for partition in range(20):
        client.produce(topic, batch(["x" * (1_000_000 if partition == 3 else 880_000)]), partition)
    served = set()
    for _ in range(4):
        [response] = client.call(**fetch_request(topic, dict.fromkeys(range(20), 0), partition_max_bytes=900_000)).responses
        served |= {partition.partition_index for partition in response.partitions if partition.records}
    assert served == set(range(20))
    client.delete(topic)


@pytest.mark.parametrize("partitions", [[50], range(100)], ids=["one", "all"])
def test_local_reads_skip_the_batches_of_other_partitions(tmp_path, topic, partitions):
    values = [f"{number:16000}" for number in range(8)]
    with Node(tmp_path, {"archive.url": None, "cluster.shards": 1}) as node, RawClient(node.kafka) as client:
        client.create(topic, 100)
        for value in values:
            client.call(**produce_request(topic, {index: batch([f"{index}{value}"]) for index in range(100)}))
        # This empties the cache of the WAL.
        node.kill()
        node.start()
        before = node.bytes_read()
        received = {index: [] for index in partitions}
        while offsets := {index: len(found) for index, found in received.items() if len(found) < len(values)}:
            for partition in client.call(**fetch_request(topic, offsets, max_bytes=1 << 20)).responses[0].partitions:
                received[partition.partition_index] += [record.value.decode() for found in parse(partition.records) for record in found]
        assert received == {index: [f"{index}{value}" for value in values] for index in partitions}
        assert node.bytes_read() - before < 4 * len(partitions) * len("".join(values))


def test_prefetch_respects_seeks_trims_and_new_topics(client, topic):
    def fill(name):
        client.create(topic)
        for number in range(6):
            client.produce(topic, batch([f"{name} {number}".ljust(600_000)]))

    def read(offset):
        return [(record.offset, record.value.decode().strip()) for found in parse(client.fetch(topic, offset).records) for record in found]

    fill("old")
    for offset in 0, 1, 4, 0:
        assert read(offset) == [(offset, f"old {offset}")]
    client.trim(topic, 2)
    with rejected(codes.OFFSET_OUT_OF_RANGE):
        read(1)
    assert read(2) == [(2, "old 2")]
    client.delete(topic)
    fill("new")
    assert read(3) == [(3, "new 3")]
    client.delete(topic)


def test_consumer_reads_from_the_archive_into_the_wal(tmp_path, topic, group):
    values = numbered("archived", 100)
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        client.create(topic, 2)
        for first in range(0, 100, 10):
            client.produce(topic, batch(values[first : first + 10], timestamp=1000 + first), 1)
        client.commit(group, topic, 15, 1)
        node.ctl("archive", "snapshot")
        node.ctl("restore-point", "create", "all")
        node.restore("all", "branch")
        node.start()
        client.produce(topic, batch(["local"]), 1)
        with GroupConsumer(node.kafka, group, topic) as consumer:
            wait_until_equal(lambda: consumer.records(1), list(enumerate([*values, "local"]))[15:])
        assert sum(node.metric("duramen_read_bytes_total", source="archive")) > 0
        assert client.offset(topic, 1042, 1) == 42


def test_missing_timestamp_is_kept(client, topic):
    client.create(topic)
    client.produce(topic, batch(["value"], timestamp=-1))
    [found] = parse(client.fetch(topic, 0).records)
    assert [(record.timestamp, record.timestamp_type) for record in found] == [(-1, 0)]


def test_offset_queries_of_later_versions_are_rejected(client, topic):
    client.create(topic)
    for query in -4, -5:
        with rejected(codes.UNSUPPORTED_VERSION):
            client.offset(topic, query)
