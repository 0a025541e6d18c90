"""Restores of topics with 100 partitions on three nodes, under Kafka clients that keep running."""

import json
import re
import shutil
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager

import pytest
from batches import batch, numbered
from cluster import Cluster
from confluent_kafka import Consumer, KafkaException, TopicPartition
from librdkafka import GroupConsumer, new_producer
from node import BINARIES
from placed import retry
from processes import DEADLINE_SECONDS, run, wait_for, wait_until_equal
from raw import RawClient
from store import Store
from test_compaction import now, restore_tool
from test_disk_loss import append_archived
from test_undoing_rollbacks import PARTITIONS, await_restores, just_before_restore
from transactional import read_committed, wait_for_markers

pytestmark = pytest.mark.slow


@contextmanager
def repeating(step):
    """Calls `step` on another thread until the block ends."""
    stopping = threading.Event()

    def repeat():
        while not stopping.is_set():
            step()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()


@contextmanager
def copying(addresses, records=20, timeout=3):
    """Copies `input` to `output` in transactions, until the first error. Yields the values of the acknowledged commits."""
    consumer = Consumer({"bootstrap.servers": addresses, "group.id": "app", "auto.offset.reset": "earliest", "enable.auto.commit": False})
    producer = new_producer(addresses, {"transactional.id": "app", "allow.auto.create.topics": False})
    producer.init_transactions(DEADLINE_SECONDS)
    consumer.assign([TopicPartition("input", index) for index in range(PARTITIONS)])
    committed, failed = [], threading.Event()

    def step():
        if failed.wait(0.001) or not (messages := [found for found in consumer.consume(records, 0.1) if not found.error()]):
            return
        try:
            producer.begin_transaction()
            for message in messages:
                producer.produce("output", message.value(), partition=hash(message.value()) % PARTITIONS)
            offsets = {found.partition(): TopicPartition("input", found.partition(), found.offset() + 1) for found in messages}
            producer.send_offsets_to_transaction([*offsets.values()], consumer.consumer_group_metadata(), timeout)
            producer.commit_transaction(timeout)
            committed.extend(message.value().decode() for message in messages)
        except KafkaException:
            failed.set()

    with repeating(step):
        yield committed
    consumer.close()


def test_transactions_stay_whole_through_deletions_and_undeletes(tmp_path):
    values = {index: numbered(f"p{index}", 40) for index in range(PARTITIONS)}
    expected = Counter(value for own in values.values() for value in own)
    with Store() as store, Cluster(tmp_path, {"archive.url": store.url}) as cluster, RawClient(cluster.kafka) as client:
        node = cluster.nodes[0]
        store.write_seconds = 0.025
        for topic in "input", "output":
            client.create(topic, PARTITIONS)
        for index, own in values.items():
            client.produce("input", batch(own), index)
        for topics in [["input"], ["output"], ["input", "output"], ["output", "input"]] * 3:
            with copying(cluster.kafka) as committed:
                wait_for("commits", lambda: len(committed) > 40)
                for topic in topics:
                    client.delete(topic)
            for topic in topics:
                retry(node, "stream", "restore", topic)
            wait_for_markers(node)
            assert set(committed) <= set(read_committed(node, "output"))
        # On a busy machine, small transactions would take too long, and a short timeout would end the copying.
        with copying(cluster.kafka, records=500, timeout=DEADLINE_SECONDS):
            wait_until_equal(lambda: sum(offset for offset, _ in client.committed("app").values()), expected.total())
        wait_for_markers(node)
        assert Counter(read_committed(node, "output")) == expected


@pytest.mark.parametrize("level", [2, 3])
def test_undo_times_of_a_rollback_have_every_discarded_record(tmp_path, topic, level):
    with Cluster(tmp_path, {"cluster.level": level}) as cluster, RawClient(cluster.kafka) as client:
        node = cluster.nodes[0]
        client.create(topic, PARTITIONS)
        wrong = now()
        producer = new_producer(cluster.kafka, {"linger.ms": 0})
        numbers, acknowledged = iter(range(10**9)), set()

        def delivered(error, message):
            if not error:
                acknowledged.add(message.value().decode())

        def produce():
            number = next(numbers)
            producer.produce(topic, str(number), partition=number % PARTITIONS, on_delivery=delivered)
            producer.poll(0.002)

        with repeating(produce), GroupConsumer(cluster.kafka, "group", topic, partitions=range(PARTITIONS)):
            wait_for("records", lambda: len(acknowledged) > 5 * PARTITIONS)
            output = node.ctl("stream", "restore", topic, "--as-of", wrong, "--replace", "--yes")
        assert producer.flush(DEADLINE_SECONDS) == 0
        discarded = acknowledged - set(read_committed(node, topic))
        assert len(discarded) > 5 * PARTITIONS
        [printed] = re.findall(r"duramenctl search \S+ --as-of (\S+)", output)
        assert discarded <= set(read_committed(node, topic, "--as-of", printed))

        before = just_before_restore(node, topic)
        node.ctl("archive", "flush")
        cluster.kill()
        restore_tool(node, "branch", "undo", "--target-time", before)
        for member in cluster.nodes:
            shutil.rmtree(member.data)
        cluster.start({"archive.branch": "undo"})
        await_restores(node)
        assert discarded <= set(read_committed(node, topic))


def test_groups_get_their_offsets_back_after_the_loss_of_all_disks(tmp_path, topic):
    groups = numbered("group", 4)
    with Cluster(tmp_path, {"archive.segment_age": "10m", "cluster.shards": 8}) as cluster, RawClient(cluster.kafka) as client:
        node = cluster.nodes[0]
        client.create("early")
        client.create(topic, PARTITIONS)
        for index in range(PARTITIONS):
            client.produce(topic, batch(["read"]), index)
        for group in groups:
            client.commit(group, "early", 0)
        node.ctl("archive", "flush")
        with ExitStack() as consumers:
            for group in groups:
                consumers.enter_context(GroupConsumer(cluster.kafka, group, topic, partitions=range(PARTITIONS)))
            wait_until_equal(lambda: len(node.ctl_json("cursor", "list", topic)), len(groups) * PARTITIONS)
        append_archived(node, topic)
        cluster.kill()
        for member in cluster.nodes:
            shutil.rmtree(member.data)
        options = ["branch", "restored", "--archive", node.archive, "--latest-per-shard", "--json"]
        report = json.loads(run(node.directory, BINARIES / "duramen-restore", *options))
        assert {found["kind"] for found in report["topic_disagreements"]} == {"not_in_group"}
        cluster.start({"archive.branch": "restored"})
        client.disconnect()
        wait_for("the offsets", lambda: all(topic in node.ctl("--json", "group", "describe", group) for group in groups))
        for group in groups:
            client.delete_group(group)
        assert node.ctl_json("cursor", "list", topic) == []
