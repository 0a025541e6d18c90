"""`duramenctl stream restore --keep-new`, which undeletes a topic that clients have created again."""

import itertools
import threading
import zlib
from contextlib import contextmanager

import codes
import pytest
from batches import batch
from cluster import Cluster
from codes import rejected
from confluent_kafka import KafkaException
from kafka.partitioner import murmur2
from librdkafka import GroupConsumer, deliver, new_producer
from processes import DEADLINE_SECONDS, CommandError, wait_for, wait_until_equal
from python_client import PythonConsumer
from raw import EARLIEST, RawClient

HASHES = {"java": lambda key: murmur2(key) & 0x7FFFFFFF, "librdkafka": zlib.crc32}
KEYS = [f"key-{number}".encode() for number in range(30)]


@pytest.mark.parametrize("partitioner", HASHES)
def test_new_records_follow_their_keys(node, client, topic, group, partitioner):
    expected = [[] for _ in range(6)]
    for age, partitions in ("old", 6), ("new", 1):
        client.create(topic, partitions)
        for key in KEYS:
            value, hashed = f"{age}-{key.decode()}", HASHES[partitioner](key)
            client.produce(topic, batch([value], key=key), hashed % partitions)
            expected[hashed % 6].append(value)
        client.commit(group, topic, 1 if age == "old" else len(KEYS))
        if age == "old":
            client.delete(topic)

    with pytest.raises(CommandError, match="--keep-new"):
        node.ctl("stream", "restore", topic)
    [plan] = node.ctl_json("stream", "restore", topic, "--keep-new")
    assert any("had no offset" in warning and group in warning for warning in plan["warnings"])
    assert (plan["partitioner"], plan["kept_records"], plan["records"], plan["discarded_records"]) == (partitioner, 30, 60, 0)
    # The group must not reset its position in the partitions in which it had no offset.
    assert client.committed(group)[0] == (1, "")
    assert set(client.committed(group)) == set(range(6))
    # A repetition would duplicate the restored records.
    with pytest.raises(CommandError):
        node.ctl("stream", "restore", topic, "--keep-new")
    assert [client.values(topic, index) for index in range(6)] == expected


def test_unknown_partitioner_must_be_given(node, client, topic):
    client.create(topic, 6)
    client.produce(topic, batch(["no-key"]), 5)
    client.delete(topic)
    client.create(topic)
    client.produce(topic, batch(["new"], key=b"key"))
    client.produce(topic, batch(["no-key"] * 300))
    with pytest.raises(CommandError, match="--partitioner"):
        node.ctl("stream", "restore", topic, "--keep-new")
    node.ctl("stream", "restore", topic, "--keep-new", "--partitioner", "java")
    assert "new" in client.values(topic, HASHES["java"](b"key") % 6)


@contextmanager
def running_producer(addresses, topic):
    """Yields the growing list of acknowledged values."""
    acknowledged, stop = [], threading.Event()
    producer = new_producer(addresses, {"topic.metadata.refresh.interval.ms": 1000})

    def report(error, message):
        if not error:
            acknowledged.append(message.value().decode())

    def send():
        for number in itertools.takewhile(lambda _: not stop.wait(0.01), itertools.count()):
            try:
                producer.produce(topic, str(number), str(number), on_delivery=report)
            except KafkaException as error:
                print(error)
            producer.poll(0)
        producer.flush(DEADLINE_SECONDS)

    thread = threading.Thread(target=send, daemon=True)
    thread.start()
    try:
        yield acknowledged
    finally:
        stop.set()
        thread.join()


def test_running_clients_lose_nothing_in_a_large_topic(tmp_path, topic):
    partitions = range(100)
    with Cluster(tmp_path, {"cluster.lease": "1s", "cluster.shards": 8}) as cluster, RawClient(cluster.kafka) as client:
        client.create(topic, len(partitions))
        deliver(new_producer(cluster.kafka), topic, ["first"])
        with (
            GroupConsumer(cluster.kafka, "librdkafka", topic, {"topic.metadata.refresh.interval.ms": 1000}) as librdkafka,
            PythonConsumer(cluster.kafka, "python", topic, metadata_max_age_ms=1000) as python,
        ):
            with running_producer(cluster.kafka, topic) as acknowledged:

                def wait_for_records():
                    wanted = len(acknowledged) + 300
                    wait_for("further acknowledgements", lambda: len(acknowledged) >= wanted)

                wait_for_records()
                client.delete(topic)
                wait_for_records()
                assert len(client.describe(topic).partitions) == 1
                leader = client.leader(topic)
                other = next(node for node in cluster.nodes if node.kafka != leader)
                other.ctl("stream", "restore", topic, "--keep-new", "--no-wait")
                with cluster.without(leader):
                    wait_until_equal(lambda: other.ctl_json("stream", "restore", topic, "--status")[0]["state"], "finished")
                wait_for_records()

            assert set(acknowledged) <= {value for index in partitions for value in client.values(topic, index)}
            for member in librdkafka, python:

                def missing(member=member):
                    return set(acknowledged) - {value for index in partitions for _, value in member.records(index)}

                wait_until_equal(missing, set())


def test_deletions_are_undone_from_the_last_to_the_first(node, client, topic, group):
    for value, partitions in ("first", 4), ("second", 1), ("third", 2):
        client.create(topic, partitions)
        client.produce(topic, batch([value]))
        if value != "third":
            client.delete(topic)
    client.commit(group, topic, 0, 1)
    earlier = next(event["just_before"] for event in node.ctl_json("stream", "history", topic) if event["kind"] == "deleted")
    restore = ["stream", "restore", topic, "--keep-new"]
    assert "1 record that this restore omits" in node.ctl(*restore, "--as-of", earlier, "--dry-run")
    node.ctl(*restore)
    assert "omits" not in node.ctl(*restore, "--as-of", earlier)
    with pytest.raises(CommandError, match="restored already"):
        node.ctl(*restore)
    assert client.values(topic) == ["first", "second", "third"]
    assert client.committed(group) == dict.fromkeys(range(4), (0, ""))


def test_rollback_to_the_new_topic_warns_of_the_undeleted_records(node, client, topic):
    client.create(topic)
    client.produce(topic, batch(["old"] * 5))
    client.delete(topic)
    client.create(topic)
    client.produce(topic, batch(["new"] * 3))
    node.ctl("restore-point", "create", topic)
    node.ctl("stream", "restore", topic, "--keep-new")
    [plan] = node.ctl_json("stream", "restore", topic, "--restore-point", topic, "--replace", "--yes")
    assert (plan["records"], plan["discarded_records"]) == (3, 8)
    assert any("--keep-new" in warning for warning in plan["warnings"])
    assert client.values(topic) == ["new"] * 3


def test_first_commits_during_the_copy_are_not_lost(node, client, topic, group):
    client.create(topic, 2)
    for _ in range(8):
        client.produce(topic, batch(["x" * 500_000]))
    client.delete(topic)
    client.create(topic)
    node.ctl("stream", "restore", topic, "--keep-new", "--rate", "1MiB", "--no-wait")
    node.ctl("cursor", "commit", topic, "native", "0")
    client.commit(group, topic, 0)
    assert node.ctl_json("stream", "restore", topic, "--status")[0]["state"] == "finished"
    assert {cursor["cursor"] for cursor in node.ctl_json("cursor", "list", topic)} == {"native", group}


def test_position_in_the_new_topic_is_invalid_even_before_the_first_restored_offset(node, client, topic, group):
    client.create(topic)
    for _ in range(3):
        client.produce(topic, batch(["old"]))
    client.trim(topic, 2)
    client.delete(topic)
    client.create(topic)
    epoch = client.epoch(topic)
    node.ctl("stream", "restore", topic, "--keep-new")
    assert client.end_of_epoch(topic, epoch) == 2
    with rejected(codes.OFFSET_OUT_OF_RANGE):
        client.commit(group, topic, 1, epoch=epoch)
    for offset, code in (1, codes.OFFSET_OUT_OF_RANGE), (3, codes.FENCED_LEADER_EPOCH):
        with rejected(code):
            client.fetch(topic, offset, last_epoch=epoch)
    assert client.fetch(topic, 2, last_epoch=epoch).records
    # The consumer must run into a later trim.
    client.trim(topic, 3)
    assert client.end_of_epoch(topic, epoch) == 2


def test_kept_records_respect_a_size_limit(node, client, topic):
    node.ctl("stream", "create", topic, "--partitions", "4", "--retention-bytes", "20000")
    client.delete(topic)
    client.create(topic)
    for _ in range(40):
        client.produce(topic, batch(["x" * 1000]))
    assert "retention by size, which would trim" in node.ctl("stream", "restore", topic, "--keep-new")
    client.produce(topic, batch(["next"]))
    assert wait_for("a trim", lambda: client.offset(topic, EARLIEST)) == 22


def test_cancellation_keeps_the_partitions_that_producers_have_seen(node, client, topic, group):
    client.create(topic, 4)
    for _ in range(20):
        client.produce(topic, batch(["x" * 500_000]))
    client.delete(topic)
    node.append(topic, ["new"])
    client.commit(group, topic, 0)
    with GroupConsumer(node.kafka, group, topic, {"auto.offset.reset": "latest"}) as member:
        wait_until_equal(member.records, [(0, "new")])
        node.ctl("stream", "restore", topic, "--keep-new", "--rate", "64KiB", "--no-wait")
        node.ctl("stream", "restore", topic, "--cancel")
        assert len(client.describe(topic).partitions) == 4
        client.produce(topic, batch(["later"]), 3)
        wait_until_equal(lambda: member.records(3), [(0, "later")])
    assert set(client.committed(group)) == {0, 1, 2, 3}
    node.ctl("stream", "restore", topic, "--keep-new")
    assert (client.values(topic)[20:], client.values(topic, 3)) == (["new"], ["later"])
