"""A restore respects what has changed since the restored time, or while it waited for the archive before it began."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from batches import batch, numbered
from codes import Rejected
from compacted import EAGER, status
from confluent_kafka import KafkaException
from librdkafka import new_producer
from node import Node
from processes import DEADLINE_SECONDS, CommandError, wait_until_equal
from raw import EARLIEST, RawClient
from store import Store
from test_compaction import now
from test_transaction_restores import Application
from test_undoing_rollbacks import PARTITIONS, await_restores, fill
from transactional import RawProducer, read_committed, wait_for_markers


@pytest.fixture
def store():
    with Store() as store:
        yield store


@pytest.fixture
def level():
    return 3


@pytest.fixture
def node(store, tmp_path, level):
    with Node(tmp_path, {"archive.url": store.url, "archive.segment_age": "10m", "cluster.level": level}) as node:
        yield node


@contextmanager
def planned_restore(node, store, *arguments):
    """The body runs while the restore waits for its first upload."""
    store.write_seconds = 4
    with ThreadPoolExecutor() as pool:
        restore = pool.submit(node.ctl, "stream", "restore", *arguments)
        time.sleep(2)
        yield
        store.write_seconds = 0
        restore.result()


def test_untrim_keeps_a_concurrent_change_of_settings(store, node, client, topic):
    client.create(topic, PARTITIONS, {"retention.ms": "3600000"})
    fill(client, topic, "trimmed")
    node.ctl("stream", "trim", topic, "1", "--all-partitions")
    with planned_restore(node, store, topic, "--untrim"):
        node.ctl("stream", "set", topic, "--retention-age", "none", "--ack", "archived")
    config = node.ctl_json("stream", "describe", f"{topic}~7")[0]["config"]
    assert (client.settings(topic)["retention.ms"], config["acknowledgement"]) == ("-1", "archived")
    assert client.offset(topic, EARLIEST, 7) == 0


@pytest.mark.parametrize("level", [2])
@pytest.mark.parametrize("change", [{"retention.ms": "-1"}, {"max.message.bytes": "1000"}, {"cleanup.policy": "compact"}])
def test_untrim_at_level_2_is_cancelled_by_a_concurrent_change(store, node, client, topic, change):
    client.create(topic, 4, {"retention.ms": "3600000"})
    fill(client, topic, "trimmed", 4)
    node.ctl("stream", "trim", topic, "1", "--all-partitions")
    with pytest.raises(CommandError, match="cancelled"), planned_restore(node, store, topic, "--untrim"):
        client.configure(topic, change)
    await_restores(node)
    node.ctl("stream", "restore", topic, "--untrim")
    assert change.items() <= client.settings(topic).items()
    assert client.offset(topic, EARLIEST, 3) == 0


def test_untrim_of_a_topic_that_became_compacted_is_not_outdated(node, client, topic):
    client.create(topic, 2, {"cleanup.policy": ""})
    fill(client, topic, "trimmed", 2)
    before = now()
    client.configure(topic, {"cleanup.policy": "compact,delete"})
    node.ctl("stream", "trim", topic, "1", "--all-partitions")
    node.ctl("stream", "restore", topic, "--untrim", "--as-of", before)
    assert client.offset(topic, EARLIEST, 1) == 0


@pytest.mark.parametrize("count, partition", [(PARTITIONS, 0), (PARTITIONS, 2), (2, 2)])
def test_keep_new_covers_a_group_that_starts_during_its_plan(store, node, client, topic, group, count, partition):
    client.create(topic, count)
    fill(client, topic, "old", count)
    client.commit("old", topic, 1, 1)
    client.delete(topic)
    client.create(topic, 3)
    client.produce(topic, batch(["new"], key=b"key"), partition)
    with planned_restore(node, store, topic, "--keep-new", "--partitioner", "java"):
        client.commit(group, topic, 0, partition)
    assert client.committed(group) == dict.fromkeys(range(count), (0, ""))
    assert client.committed("old") == {1: (1, "")}


@pytest.mark.filterwarnings("ignore:Producer abort_transaction failed")
@pytest.mark.parametrize("keeps_new", [False, True])
def test_undelete_aborts_a_transaction_whose_records_it_hides(node, client, topic, keeps_new):
    client.create(topic, PARTITIONS)
    with new_producer(node.kafka, {"transactional.id": "app"}) as producer:
        producer.init_transactions(DEADLINE_SECONDS)
        producer.begin_transaction()
        producer.produce(topic, "debit", partition=7)
        assert producer.flush(DEADLINE_SECONDS) == 0
        client.delete(topic)
        if keeps_new:
            client.create(topic)
        node.ctl("stream", "restore", topic, *["--keep-new"] * keeps_new)
        with pytest.raises(KafkaException, match="fenced"):
            producer.produce(topic, "credit", partition=8)
            producer.commit_transaction(DEADLINE_SECONDS)
    wait_for_markers(node)
    assert read_committed(node, topic) == []


def test_undelete_aborts_a_transaction_whose_offsets_it_has_lost(node, client):
    application = Application(node, client, "app")
    application.process("first", 1).commit()
    undecided = application.process("second", 2)
    client.delete(application.input)
    node.ctl("stream", "restore", application.input)
    with pytest.raises(Rejected):
        undecided.commit()
    application.assert_has(["first"])


@pytest.mark.parametrize("options", [[], ["--keep-new"], ["--rate", "100MiB"]], ids=" ".join)
def test_undelete_has_a_transaction_that_committed_after_the_deletion(node, client, options):
    application = Application(node, client, "app")
    application.process("first", 1).commit()
    aborted = RawProducer(client, "other").write(application.output, "aborted")
    undecided = application.process("second", 2)
    topics = application.input, application.output
    for topic in topics:
        client.delete(topic)
    undecided.commit()
    aborted.abort()
    node.ctl("archive", "snapshot")
    node.kill()
    node.start()
    client.disconnect()
    for topic in topics:
        if "--keep-new" in options:
            client.create(topic)
        assert "count as aborted" not in node.ctl("stream", "restore", topic, *options)
    application.assert_has(["first", "second"])


def test_late_commit_does_not_overwrite_a_later_offset(node, client, topic, group):
    client.create(topic)
    client.produce(topic, batch(numbered("record", 10)))
    producer = RawProducer(client, "app").move(group, topic, 8)
    client.commit(group, topic, 2)
    client.delete(topic)
    producer.commit()
    node.ctl("stream", "restore", topic)
    assert client.committed(group) == {0: (2, "")}


def test_transaction_that_committed_during_a_deletion_stays_whole(node, client, topic):
    partitions = 0, 1, 298, 299
    client.create(topic, 300)
    producer = RawProducer(client, "app").write(topic, "committed", partitions)
    with ThreadPoolExecutor() as pool, RawClient(node.kafka) as other:
        deletion = pool.submit(other.delete, topic)
        while topic in client.topics():
            pass
        producer.commit()
        deletion.result()
    node.ctl("stream", "restore", topic, "--as", "copy")
    assert read_committed(node, "copy") == []
    node.ctl("stream", "restore", topic)
    assert read_committed(node, topic) == ["committed"] * len(partitions)


def test_commit_after_a_deletion_links_the_undeleted_topic(node, client):
    application = Application(node, client, "app")
    before = now()
    undecided = application.process("first", 1)
    client.delete(application.output)
    undecided.commit()
    node.ctl("stream", "restore", application.output)
    assert application.roll_back(before, "--linked", topic=application.changelog)["linked_topics"] == [application.output]
    application.assert_has([])


def test_revert_is_rejected_if_a_later_size_limit_could_trim_a_key(node, client, topic):
    client.create(topic, 2, EAGER | {"cleanup.policy": "delete"})
    client.produce(topic, batch(["only value"], key=b"once"), 1)
    for _ in range(40):
        client.produce(topic, batch(["x" * 500], key=b"often"), 1)
    good = now()
    client.produce(topic, batch(["bad"], key=b"often"), 1)
    node.ctl("stream", "set", topic, "--compact")
    wait_until_equal(lambda: status(node, topic)[1]["end"], 41)
    client.configure(topic, {"retention.bytes": "10000"})
    revert = ["stream", "restore", topic, "--as-of", good, "--revert", "--yes"]
    with pytest.raises(CommandError, match="size limit"):
        node.ctl(*revert)
    client.configure(topic, {"retention.bytes": "100000"})
    node.ctl(*revert)
