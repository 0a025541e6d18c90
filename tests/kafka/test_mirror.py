"""Mirrors of Apache Kafka: copying, changes on the source, promotion, and restores into Kafka."""

import csv
import signal
import time

import codes
import pytest
from batches import batch, numbered
from brokers import read_all
from codes import rejected
from librdkafka import GroupConsumer, deliver, new_producer
from mirrored import Mirror
from node import Node
from processes import DEADLINE_SECONDS, CommandError, wait_for, wait_until_equal
from raw import EARLIEST, LATEST, RawClient
from test_compaction import now, restore_tool
from transactional import RawProducer, values_of

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}


def begin(kafka, name):
    producer = new_producer(kafka.addresses, {"transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(DEADLINE_SECONDS)
    producer.begin_transaction()
    return producer


def fill(kafka, topic, partitions):
    """Writes every codec, and overlapping transactions. Each partition ends with an aborted one."""
    kafka.client.create(topic, partitions, {"retention.ms": "86400000", "flush.ms": "99999999"})

    def send(producer, value):
        for index in range(partitions):
            producer.produce(topic, value * 50, key=str(index), partition=index, headers=[("h", b"1"), ("h", None)])
            producer.produce(topic, None, partition=index)
        assert producer.flush(DEADLINE_SECONDS) == 0

    kept, lost = begin(kafka, f"{topic}-kept"), begin(kafka, f"{topic}-lost")
    send(lost, "aborted")
    send(kept, "committed")
    for codec in "none", "gzip", "snappy", "lz4", "zstd":
        send(new_producer(kafka.addresses, {"compression.type": codec, "enable.idempotence": True}), codec)
    lost.abort_transaction(DEADLINE_SECONDS)
    kept.commit_transaction(DEADLINE_SECONDS)
    for end in lost.commit_transaction, lost.abort_transaction:
        lost.begin_transaction()
        send(lost, end.__name__)
        end(DEADLINE_SECONDS)
    wait_until_equal(lambda: {kafka.client.offset(topic, LATEST, index, isolation_level=1) for index in range(partitions)}, {22})


def test_copy_has_the_same_records_offsets_and_settings(kafka, node, client, mirror, topic, group):
    fill(kafka, topic, 100)
    kafka.client.trim(topic, 5, 1)
    kafka.client.commit(group, topic, 3, metadata="state")
    kafka.client.commit(group, topic, 22, 99)
    # This offset is beyond the end, so its consumer would reset.
    kafka.client.commit(group, topic, 23, 98)
    assert mirror.ctl("run", "--dry-run")["topics"] == {topic: 100} and topic not in client.topics()
    mirror.once()
    assert read_all(node.kafka, topic, 100) == read_all(kafka.addresses, topic, 100)
    assert client.committed(group) == {0: (3, "state"), 99: (22, "")}
    assert (client.offset(topic, EARLIEST, 1), mirror.status()["lost_offsets"]) == (5, 0)
    assert client.settings(topic).items() >= {"retention.ms": "86400000", "flush.ms": "99999999", "max.message.bytes": "1048588"}.items()
    assert [record["offset"] for record in node.ctl_json("read", topic, "--from=-2")] == [16, 17]
    assert "offsets 2195" in " ".join(node.ctl("topic", "describe", topic).replace(":", " ").split())
    assert mirror.differences() == []

    kafka.client.grow(topic, 101)
    kafka.client.produce(topic, batch(["late"]), 100)
    kafka.client.produce(topic, batch(["late"]))
    kafka.client.commit(group, topic, 4)
    kafka.client.configure(topic, {"retention.ms": "-1"})
    wait_until_equal(lambda: kafka.client.settings(topic)["retention.ms"], "-1")
    assert len(mirror.differences()) == 4
    with mirror:
        mirror.sync()
        assert mirror.differences() == []


def test_copy_is_read_only_except_for_local_groups(kafka, node, client, mirror, topic, group, copied):
    with rejected(codes.POLICY_VIOLATION):
        client.produce(topic, batch(["local"]))
    with rejected(codes.POLICY_VIOLATION):
        client.commit(group, topic, 9)
    with rejected(codes.POLICY_VIOLATION):
        RawProducer(client, topic).move(group, topic, 9)
    for command in (
        ["append", topic, "--ack=local"],
        ["stream", "delete", topic],
        ["stream", "trim", topic, "5"],
        ["topic", "set", topic, "--partitions=2"],
        ["stream", "restore", topic, "--replace", "--as-of", now(), "--yes"],
        ["group", "delete", group],
        ["group", "reset", group, "--to-end", "--dry-run"],
    ):
        with pytest.raises(CommandError, match="fenced"):
            node.ctl(*command, stdin="local\n")
    node.ctl("stream", "restore", topic, "--as-of", now(), "--as", f"{topic}-taken")
    assert client.produce(f"{topic}-taken", batch(["writable"])) == 10

    client.commit(f"{group}-local", topic, 1)
    kafka.client.commit(f"{group}-local", topic, 7)
    kafka.client.create(f"{topic}-taken")
    with pytest.raises(CommandError, match="skipped"):
        mirror.once()
    assert set(mirror.status()["skipped"]) == {f"topic {topic}-taken", f"group {group}-local"}
    assert (client.committed(f"{group}-local"), client.values(topic)) == ({0: (1, "")}, copied)

    mirror.configure(topics=[topic], exclude_groups=["*"])
    mirror.once()
    client.commit(group, topic, 9)


def test_compacted_topic_keeps_its_offsets_and_reports_a_long_lag(kafka, node, mirror, topic):
    kafka.client.create(topic, settings=COMPACTED | {"delete.retention.ms": "100"})
    producer = new_producer(kafka.addresses, {"compression.type": "lz4", "linger.ms": 50})

    def write_until_compacted(records):
        for key, value in records:
            producer.produce(topic, value, key=key)

        def keys():
            deliver(producer, topic, ["x"], key="filler")
            return [key for key, *_ in read_all(kafka.addresses, topic)[0].values() if key != b"filler"]

        return keys

    wait_until_equal(write_until_compacted([("a", "1"), ("b", "1"), ("a", "2"), ("c", "1"), ("c", None)]), [b"b", b"a"])
    mirror.once()
    assert list(read_all(node.kafka, topic)[0])[:2] == [1, 2]
    assert mirror.differences() == []

    wait_until_equal(write_until_compacted([("b", None), ("a", "3")]), [b"a"])
    with pytest.raises(CommandError, match="pending"):
        mirror.once()
    assert mirror.pending() == ["tombstones"]
    mirror.ctl("accept", topic, "--yes")
    assert mirror.differences() == [f"partition 0 of {topic}: the key of the record at offset 1 has different latest values"]
    with mirror:
        mirror.sync()
        with pytest.raises(CommandError, match="different latest values"):
            mirror.ctl("promote", topic, "--yes")


def test_only_the_trims_of_retention_are_copied_at_once(kafka, node, client, mirror, topic):
    kafka.client.create(topic, settings={"retention.ms": "3600000"})
    with mirror:
        # Both batches are in one segment, so Kafka's own retention removes neither.
        kafka.client.produce(topic, batch(["expired"], timestamp=int(time.time() - 7200) * 1000))
        kafka.client.produce(topic, batch(["young"] * 3))
        mirror.sync()
        kafka.client.trim(topic, 1)
        wait_until_equal(lambda: client.offset(topic, EARLIEST), 1)
        kafka.client.trim(topic, 3)
        kafka.client.configure(topic, {"retention.ms": "1800000"})
        wait_until_equal(mirror.pending, ["trim", "settings"])
        wait_until_equal(lambda: node.metric("duramen_mirror_pending_changes", mirror=mirror.name, kind="trim"), [1])
        assert mirror.ctl("accept", topic, "--dry-run")["removed_offsets"] == 2
        kafka.client.produce(topic, batch(["later"]))
        mirror.sync()
        assert (list(read_all(node.kafka, topic)[0]), client.settings(topic)["retention.ms"]) == ([1, 2, 3, 4], "3600000")
    before = mirror.ctl("accept", topic, "--yes")["undo_as_of"]
    mirror.once()
    assert (client.offset(topic, EARLIEST), client.settings(topic)["retention.ms"]) == (3, "1800000")
    assert len(node.ctl_json("read", topic, "--as-of", before)) == 4


def test_records_that_were_never_copied_are_counted(kafka, node, mirror, topic, copied):
    names = [topic, f"{topic}-new", f"{topic}-repartition"]
    for name in names[1:]:
        kafka.client.create(name)
    for name in names:
        kafka.client.trim(name, kafka.client.produce(name, batch(["lost"] * 3 + ["kept"])) + 3)
    with pytest.raises(CommandError, match="pending"):
        mirror.once()
    assert (mirror.status()["losses"], mirror.pending()) == (dict.fromkeys(names[:2], 3), ["trim", "loss", "loss"])
    mirror.ctl("accept", *names[:2], "--only=loss", "--yes")
    assert (mirror.pending(), values_of(node.ctl("read", topic, "--json"))) == (["trim"], [*copied, "kept"])


def test_recreated_topic_waits_for_an_operator(kafka, node, client, mirror, topic, group, copied):
    with mirror:
        mirror.sync()
        mirror.process.send_signal(signal.SIGSTOP)
        kafka.client.delete(topic)
        kafka.client.create(topic)
        kafka.client.produce(topic, batch(numbered("new", 20)))
        mirror.process.send_signal(signal.SIGCONT)
        wait_until_equal(mirror.pending, ["recreated"])
        assert (client.values(topic), client.committed(group)) == (copied, {0: (4, "")})
        with pytest.raises(CommandError, match="can't be exact"):
            mirror.ctl("promote", topic, "--yes")
        before = mirror.ctl("accept", topic, "--yes")["undo_as_of"]
        mirror.sync()
    assert client.values(topic) == numbered("new", 20)
    mirror.ctl("restore", topic, "--as-of", before, "--as", f"old-{topic}")
    assert kafka.client.values(f"old-{topic}") == copied


def test_deleted_topic_is_restored_with_its_groups(kafka, mirror, topic, group, tmp_path):
    fill(kafka, topic, 23)
    for index in range(23):
        kafka.client.commit(group, topic, index, index, metadata="state")
    original = read_all(kafka.addresses, topic, 23)
    with mirror:
        mirror.sync()
        kafka.client.delete(topic)
        wait_until_equal(mirror.pending, ["deleted"])
        mirror.sync()
        assert mirror.ctl("restore", topic, "--dry-run")["groups"] == [group] and topic not in kafka.client.topics()
        with pytest.raises(CommandError, match="is not a map"):
            mirror.ctl("restore", topic, "--map", mirror.file)
        assert mirror.ctl("restore", topic, "--map", tmp_path / "map")["records"] == 23 * 14
    assert read_all(kafka.addresses, topic, 23) == [dict(enumerate(records.values())) for records in original]
    assert kafka.client.committed(group) == {index: (sum(offset < index for offset in original[index]), "state") for index in range(23)}
    assert 86_400_000 < int(kafka.client.settings(topic)["retention.ms"]) < 90_000_000
    rows = [row[1:] for row in csv.reader((tmp_path / "map").read_text().splitlines()) if row[0] == "7"]
    assert rows == [["2", "0", "12"], ["16", "12", "2"], ["22", "14", "0"]]


def test_restore_replaces_records_only_on_request(kafka, node, client, mirror, topic, group):
    client.create(topic, settings={"cleanup.policy": "compact"})
    for key in 1, 2, 3:
        client.produce(topic, batch([f"v{key}"], key=b"%d" % key, timestamp=1000 * key))
    client.commit(group, topic, 1)
    kafka.client.create(topic, settings={"cleanup.policy": "compact", "message.timestamp.before.max.ms": "3600000"})
    kafka.client.produce(topic, batch(["bad"] * 5, key=b"1"))
    kafka.client.commit(f"{group}-other", topic, 2)
    with pytest.raises(CommandError, match="--truncate"):
        mirror.ctl("restore", topic)
    with GroupConsumer(kafka.addresses, group, topic) as consumer:
        wait_for("the member", lambda: consumer.assignment)
        with pytest.raises(CommandError, match="has members"):
            mirror.ctl("restore", topic, "--truncate", "--force", "--yes")
    mirror.ctl("restore", topic, "--truncate", "--force", "--yes", "--before-timestamp=1970-01-01T00:00:03Z")
    assert read_all(kafka.addresses, topic) == [{5: (b"1", b"v1", None, 1000), 6: (b"2", b"v2", None, 2000)}]
    assert [kafka.client.committed(name)[0][0] for name in (group, f"{group}-other")] == [6, 5]
    wait_until_equal(lambda: kafka.client.settings(topic)["message.timestamp.before.max.ms"], "3600000")


@pytest.mark.parametrize("is_disturbed", [False, True])
def test_interrupted_restore_continues(kafka, client, mirror, topic, group, is_disturbed):
    values = ["a", "b", "c" * 5000, "d"]
    client.create(topic)
    client.produce(topic, batch(values))
    client.commit(group, topic, 3)
    with pytest.raises(CommandError, match="exit code 3"):
        mirror.ctl("restore", topic, "--set=max.message.bytes=1000")
    client.produce(topic, batch(["after the restored time"]))
    if is_disturbed:
        kafka.client.produce(topic, batch(["foreign"] * 2))
        with pytest.raises(CommandError, match=r"exit code 1: .*the restore has finished, but"):
            mirror.ctl("restore", topic, "--set=max.message.bytes=")
        assert (kafka.client.values(topic), kafka.client.committed(group)) == (
            [*values[:2], "foreign", "foreign", *values[2:]],
            {0: (2, "")},
        )
    else:
        assert mirror.ctl("restore", topic, "--set=max.message.bytes=100000")["is_resumed"]
        assert (kafka.client.values(topic), kafka.client.committed(group)) == (values, {0: (3, "")})


def test_promotion_waits_for_the_clients_to_leave(kafka, node, client, mirror, topic, group, copied):
    # A promotion fails if the mirror misses three heartbeats, and a busy machine can delay them.
    mirror.configure(sync_interval="2s")
    with mirror:
        mirror.sync()
        with GroupConsumer(kafka.addresses, group, topic) as consumer:
            wait_for("the records", consumer.records)
            with pytest.raises(CommandError, match="still has members"):
                mirror.ctl("promote", topic, "--yes", "--wait=1s")
        kafka.client.produce(topic, batch(["last"]))
        mirror.ctl("promote", topic, "--yes")
        kafka.client.produce(topic, batch(["ignored"]))
        mirror.sync()
        assert "after its promotion" in mirror.status()["skipped"][f"topic {topic}"]
        kafka.client.delete(topic)
        wait_until_equal(lambda: mirror.status()["skipped"], {})
        assert client.produce(topic, batch(["first"])) == 11
        assert (client.values(topic), client.committed(group)) == ([*copied, "last", "first"], {0: (10, "")})
        assert [client.end_of_epoch(topic, epoch) for epoch in (0, 7)] == [11, 11]
        with rejected(codes.FENCED_LEADER_EPOCH):
            client.fetch(topic, 12, epoch=0)
        client.commit(group, topic, 12)
        for _ in range(2):
            mirror.ctl("promote", "--all", "--yes")
        assert mirror.process.wait(DEADLINE_SECONDS) == 0


def test_restored_cluster_pauses_its_mirror(kafka, topic, tmp_path):
    fill(kafka, topic, 3)
    with Node(tmp_path) as node, RawClient(node.kafka) as client, Mirror(node, kafka.addresses, topic) as mirror:
        mirror.sync()
        node.ctl("restore-point", "create", "good")
        kafka.client.produce(topic, batch(["later"]))
        mirror.sync()
        node.restore("good", "branch")
        node.start()
        wait_for("the pause", lambda: "mirror resume" in mirror.log.read_text())
        assert (mirror.status()["state"], client.offset(topic, LATEST)) == ("paused", 22)
        mirror.ctl("resume")
        mirror.sync()
        assert read_all(node.kafka, topic, 3) == read_all(kafka.addresses, topic, 3)
    restore_tool(node, "verify", "--full")
    restore_tool(node, "drill", "--scratch=drill", "--target-name", "good")
