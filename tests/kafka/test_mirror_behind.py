"""A topic that is behind stops no other topic's backup, and restored groups skip no record meanwhile."""

import os
import time
from datetime import UTC, datetime
from pathlib import Path

import codes
import pytest
from batches import batch, numbered
from codes import rejected
from librdkafka import deliver
from mirrored import Mirror
from node import CLIENT_PORT, Node
from processes import DEADLINE_SECONDS, run, wait_for, wait_until_equal
from raw import EARLIEST, LATEST, RawClient
from test_compaction import now
from test_mirror import begin
from test_mirror_coverage import fails, has_warning
from test_mirror_losses import delete

pytestmark = pytest.mark.slow


def behind(mirror):
    return [entry["topic"] for entry in mirror.status()["behind"]]


def wait_for_cycle(mirror):
    """Waits until the topics that are not behind have a sync point after the call."""
    start = datetime.now(UTC)
    wait_for("a cycle", lambda: (point := mirror.status()["topic_sync_point"]) and datetime.fromisoformat(point) > start)


@pytest.fixture
def blocker(kafka, client, mirror, topic, group, copied):
    """The group has moved from 4 to 10, but an open transaction hides its output from the running mirror."""
    output = f"{topic}-output"
    kafka.client.create(output)
    mirror.once()
    producer = begin(kafka, topic)
    deliver(producer, output, ["open"])
    kafka.client.produce(output, batch(["result"]))
    kafka.client.commit(group, topic, 10)
    with mirror:
        wait_until_equal(lambda: client.committed(group), {0: (10, "")})
        wait_until_equal(lambda: behind(mirror), [output])
        yield producer


def restored_offset(kafka, mirror, topic, group, name, *options):
    """Restores the topic under another name. Returns the group's offset there, and the result."""
    result = mirror.ctl("restore", topic, "--as", name, *options)
    [found] = kafka.client.call("OffsetFetch", 7, group_id=group, topics=[{"name": name, "partition_indexes": [0]}]).topics
    return found.partitions[0].committed_offset, result


def test_restore_takes_the_offsets_from_before_an_output_fell_behind(kafka, mirror, topic, group, blocker):
    stalled = mirror.status()["sync_point"]
    kafka.client.produce(topic, batch(["later"]))
    wait_for_cycle(mirror)
    assert mirror.status()["sync_point"] == stalled
    offset, result = restored_offset(kafka, mirror, topic, group, f"safe-{topic}")
    assert (offset, result["records"]) == (4, 11) and has_warning(result, f"{topic}-output")
    offset, result = restored_offset(kafka, mirror, topic, group, f"risky-{topic}", "--groups-as-of", mirror.status()["topic_sync_point"])
    assert offset == 10 and has_warning(result, "may skip records")

    blocker.abort_transaction(DEADLINE_SECONDS)
    mirror.sync()
    assert (behind(mirror), restored_offset(kafka, mirror, topic, group, f"last-{topic}")[0]) == ([], 10)


def test_forced_promotion_takes_the_safe_offsets_too(client, mirror, topic, group, blocker):
    mirror.ctl("promote", topic, "--force", "--yes")
    wait_for_cycle(mirror)
    assert client.committed(group) == {0: (4, "")}


def test_last_release_restores_the_safe_offsets_and_cannot_promote(kafka, node, mirror, topic, group, blocker):
    old = [Path(os.environ["LAST_RELEASE"]) / "duramenctl", "-e", f"http://{node.host}:{CLIENT_PORT}", "mirror"]
    assert topic in run(node.directory, *old, "status", mirror.file, "--json")
    run(node.directory, *old, "restore", mirror.file, topic, "--as", f"old-{topic}")
    [found] = kafka.client.call("OffsetFetch", 7, group_id=group, topics=[{"name": f"old-{topic}", "partition_indexes": [0]}]).topics
    assert found.partitions[0].committed_offset == 4
    fails("behind", run, node.directory, *old, "promote", mirror.file, topic, "--force", "--yes")


def test_trim_waits_for_the_topics_that_were_behind(kafka, client, mirror, topic, copied):
    middle, output = f"{topic}-repartition", f"{topic}-output"
    for name in middle, output:
        kafka.client.create(name)
    kafka.client.produce(middle, batch(["input"]))
    mirror.once()
    producer = begin(kafka, topic)
    deliver(producer, output, ["open"])
    with mirror:
        wait_until_equal(lambda: behind(mirror), [output])
        kafka.client.trim(middle, 1)
        for _ in range(3):
            wait_for_cycle(mirror)
        assert client.offset(middle, EARLIEST) == 0
        producer.commit_transaction(DEADLINE_SECONDS)
        wait_until_equal(lambda: client.offset(middle, EARLIEST), 1)


def test_group_offset_waits_for_its_output_at_feature_level_3(kafka, tmp_path, topic, group):
    with Node(tmp_path, {"cluster.level": 3}) as node, RawClient(node.kafka) as client:
        mirror, output = Mirror(node, kafka.addresses, topic), f"{topic}-output"
        for name in topic, output:
            kafka.client.create(name)
        kafka.client.produce(topic, batch(numbered("old", 10)))
        kafka.client.commit(group, topic, 4)
        mirror.once()
        producer = begin(kafka, topic)
        deliver(producer, output, ["open"])
        kafka.client.commit(group, topic, 10)
        with mirror:
            wait_for("the reason", lambda: "open transaction" in (mirror.status()["waiting_for"] or ""))
            wait_for("twelve intervals", lambda: mirror.status()["sync_point_age_seconds"] > 6)
            assert (client.committed(group), client.offset(output, LATEST), behind(mirror)) == ({0: (4, "")}, 0, [])
            producer.abort_transaction(DEADLINE_SECONDS)
            mirror.sync()
        assert client.committed(group) == {0: (10, "")}


def test_frequent_deletions_stop_no_sync_point(kafka, client, mirror, topic, group, copied):
    names = numbered(f"{topic}-scratch", 20)
    for name in names:
        kafka.client.create(name)
    mirror.configure(auto_accept=[f"{topic}-scratch-*"])
    with mirror:
        mirror.sync()
        kafka.client.delete(names.pop())
        kafka.client.commit(group, topic, 9)
        committed = datetime.now(UTC)
        # A deletion is reported after six intervals, so some topic is always missing.
        while datetime.fromisoformat(mirror.status()["sync_point"]) < committed:
            kafka.client.delete(names.pop())
            time.sleep(2)
        assert client.committed(group) == {0: (9, "")}


def test_auto_accept_keeps_the_unread_records_of_a_deleted_topic(kafka, client, mirror, topic, group):
    read, unread = f"{topic}-a-repartition", f"{topic}-b-repartition"
    for name, offset in (read, 5), (unread, 2):
        kafka.client.create(name)
        kafka.client.produce(name, batch(numbered("word", 5)))
        kafka.client.commit(group, name, offset)
    mirror.once()
    for name in read, unread:
        delete(kafka, name)
    with mirror:
        wait_for("the decision", lambda: "has unread records" in mirror.log.read_text() and read not in client.topics())
        mirror.sync()
        assert (mirror.pending(), client.values(unread)) == (["deleted"], numbered("word", 5))


def test_reader_does_not_take_the_name_of_a_replaced_copy(kafka, client, mirror, topic, copied):
    delete(kafka, topic)
    kafka.client.create(topic, 3)
    kafka.client.produce(topic, batch(["new"]))
    fails("recreated|frozen", mirror.once)
    mirror.ctl("accept", topic, "--yes")
    with rejected(codes.UNKNOWN_TOPIC_OR_PARTITION):
        client.describe(topic, create=True)
    mirror.once()
    assert client.values(topic) == ["new"]


def test_restore_of_an_output_that_was_deleted_earlier_needs_the_time_of_the_groups(kafka, mirror, topic, group, copied):
    output = f"{topic}-output"
    kafka.client.create(output)
    with mirror:
        mirror.sync()
        safe = now()
        delete(kafka, output)
        wait_until_equal(mirror.pending, ["deleted"])
        kafka.client.commit(group, topic, 10)
        mirror.sync()
    delete(kafka, topic)
    fails("--groups-as-of", mirror.ctl, "restore", f"{topic}*")
    mirror.ctl("restore", f"{topic}*", "--groups-as-of", safe)
    assert kafka.client.committed(group) == {0: (4, "")}
