"""Measures a mirror: `tests/kafka/check target/release -s -o python_files=measure_mirror.py`. It is not part of the test suite."""

import os
import statistics
import subprocess
import time
from datetime import UTC, datetime

import pytest
from batches import batch, numbered
from brokers import ApacheKafka
from librdkafka import deliver, new_producer
from measure_scaling import seconds
from mirrored import Mirror
from node import BINARIES, Node
from processes import peak_memory, start, wait_for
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
    errors, began = [], time.monotonic()
    settings = {"linger.ms": 20, "queue.buffering.max.kbytes": 128 << 10, "delivery.report.only.error": True}
    producer = new_producer(addresses, settings | {"on_delivery": lambda error, _: errors.append(error)})
    for number in range(size // len(VALUE)):
        if number % 100 == 0:
            time.sleep(max(0, began + number * len(VALUE) / rate - time.monotonic()))
            while len(producer) > 10_000:
                producer.poll(0.005)
        if number * len(VALUE) % rate == 0:
            each_second()
        producer.produce(topic, VALUE, partition=number // 10 % partitions)
    assert (producer.flush(PATIENCE_SECONDS), errors) == (0, [])
    return size / (time.monotonic() - began)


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


def test_sync_points_beside_a_stalled_topic_and_deletions(system, topic):
    kafka, _, mirror = system
    scratch, ages = numbered(f"{topic}-scratch", 12), []
    for name in topic, f"{topic}-stalled", *scratch:
        kafka.client.create(name)
    producer = new_producer(kafka.addresses, {"transactional.id": topic, "transaction.timeout.ms": 600_000})
    producer.init_transactions(PATIENCE_SECONDS)
    producer.begin_transaction()
    deliver(producer, f"{topic}-stalled", ["open"])
    with mirror:
        wait_for("the stalled topic", lambda: mirror.status()["behind"], PATIENCE_SECONDS)
        for second in range(10 * len(scratch)):
            if second % 10 == 0:
                kafka.client.delete(scratch.pop())
            kafka.client.produce(topic, batch(["x"]))
            time.sleep(1)
            ages.append((datetime.now(UTC) - datetime.fromisoformat(mirror.status()["topic_sync_point"])).total_seconds())
    # The cycle that has found the stalled topic has waited for it.
    print(f"\nthe other topics' sync point is {statistics.quantiles(ages[10:], n=100)[98]:.1f} s old at p99")


def test_restore_of_many_topics(system, topic, tmp_path):
    kafka, node, mirror = system
    for name in numbered(topic, 1000):
        kafka.client.create(name)
        kafka.client.produce(name, batch(numbered("record", 100)))
        kafka.client.commit(name, name, 50)
    with mirror:
        mirror.sync(PATIENCE_SECONDS)
    node.ctl("archive", "flush")
    node.kill()
    kafka.brokers[0].kill()
    with ApacheKafka(tmp_path, settings={"log.index.size.max.bytes": 1 << 14}) as target:
        (tmp_path / "new.properties").write_text(f"bootstrap.servers={target.addresses}\n")
        began = time.monotonic()
        command = [BINARIES / "duramen-restore", "kafka", "new.properties", "*", "--archive", node.archive]
        process = start(tmp_path / "restore.log", *command, stdout=subprocess.DEVNULL)
        _, status, usage = os.wait4(process.pid, 0)
        assert status == 0, (tmp_path / "restore.log").read_text()
        print(f"\n1,000 topics: {time.monotonic() - began:.0f} s and {usage.ru_maxrss >> 10} MiB")
