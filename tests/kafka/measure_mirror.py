"""Measures a mirror: `tests/kafka/check target/release -s -o python_files=measure_mirror.py`. It is not part of the test suite."""

import statistics
import time
from datetime import UTC, datetime

import pytest
from brokers import ApacheKafka
from librdkafka import new_producer
from measure_scaling import seconds
from mirrored import Mirror
from node import Node
from processes import peak_memory
from raw import RawClient
from store import LATENCY_SECONDS, Store

SETTINGS = {"cluster.shards": None, "wal.segment_size": None, "local_retention.bytes": "512MiB"}
# The store is in memory, so the records must compress well. The producers don't compress them.
VALUE = b"x" * 10_000
PATIENCE_SECONDS = 600


@pytest.fixture
def system(tmp_path, topic):
    kafka = ApacheKafka(tmp_path, settings={"log.index.size.max.bytes": 1 << 14})
    kafka.brokers[0].command = ["java", "-Xmx3g", *kafka.brokers[0].command[-3:]]
    with kafka, Store() as store, Node(tmp_path, SETTINGS | {"archive.url": store.url}) as node:
        store.write_seconds = LATENCY_SECONDS
        yield kafka, node, Mirror(node, kafka.addresses, topic, sync_interval="10s")


def produce(addresses, topic, partitions, size, rate=float("inf"), each_second=lambda: None):
    """Returns the bytes per second. Ten consecutive records go to each partition."""
    errors, start = [], time.monotonic()
    settings = {"linger.ms": 20, "queue.buffering.max.kbytes": 128 << 10, "delivery.report.only.error": True}
    producer = new_producer(addresses, settings | {"on_delivery": lambda error, _: errors.append(error)})
    for number in range(size // len(VALUE)):
        if number % 100 == 0:
            time.sleep(max(0, start + number * len(VALUE) / rate - time.monotonic()))
            while len(producer) > 10_000:
                producer.poll(0.005)
        if number * len(VALUE) % rate == 0:
            each_second()
        producer.produce(topic, VALUE, partition=number // 10 % partitions)
    assert (producer.flush(PATIENCE_SECONDS), errors) == (0, [])
    return size / (time.monotonic() - start)


def test_sync_point_under_load_and_promotion(system, topic, group):
    kafka, _, mirror = system
    kafka.client.create(topic, 1000)
    kafka.client.commit(group, topic, 0)
    ages = []

    def sample():
        ages.append((datetime.now(UTC) - datetime.fromisoformat(mirror.status()["sync_point"])).total_seconds())

    with mirror:
        mirror.sync(PATIENCE_SECONDS)
        rate = produce(kafka.addresses, topic, 1000, 5 * 10**9, 50e6, sample)
        print(f"\n{rate / 1e6:.1f} MB/s: the sync point's age is {statistics.median(ages):.1f} s, and at most {max(ages):.1f} s")
        mirror.sync()
        assert mirror.ctl("check")["differences"] == []
        print(f"promotion: {seconds(mirror.ctl, 'promote', '--all', '--force', '--yes'):.1f} s")


def test_catching_up(system, topic):
    kafka, node, mirror = system
    kafka.client.create(topic, 100)
    with RawClient(node.kafka) as client:
        client.create("direct", 100)
    mirror.once()
    size = 10**9
    for _ in range(3):
        produce(kafka.addresses, topic, 100, size)
        copied = size / seconds(mirror.once)
        node.ctl("archive", "flush")
        direct = produce(node.kafka, "direct", 100, size)
        node.ctl("archive", "flush")
        print(f"\nmirror: {copied / 1e6:.0f} MB/s, direct: {direct / 1e6:.0f} MB/s, ratio: {copied / direct:.2f}")


def test_memory(system, topic):
    kafka, _, mirror = system
    for name in (f"{topic}-{number}" for number in range(10)):
        kafka.client.create(name, 1000)
        produce(kafka.addresses, name, 1000, 10**8)
        partitions = [{"partition_index": index, "committed_offset": 1} for index in range(1000)]
        kafka.client.commit(name, name, 0)
        kafka.client.call("OffsetCommit", 8, group_id=name, topics=[{"name": name, "partitions": partitions}])
    with mirror:
        mirror.sync(PATIENCE_SECONDS)
        mirror.sync(PATIENCE_SECONDS)
        print(f"\n10,000 partitions: {peak_memory(mirror.process) >> 20} MiB")
