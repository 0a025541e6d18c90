"""Mirrors, restores and promotions of topics from which compaction, retention or a truncation removes records."""

import signal
import time

import pytest
from batches import batch, numbered
from brokers import read_all
from compacted import wait_for_pass
from librdkafka import deliver
from processes import DEADLINE_SECONDS, wait_for, wait_until_equal
from raw import EARLIEST, LATEST
from test_compaction import now
from test_mirror import COMPACTED, begin
from test_mirror_coverage import fails, has_warning

pytestmark = pytest.mark.slow


def values(addresses, topic):
    return [value for _, value, *_ in read_all(addresses, topic)[0].values()]


def test_second_truncation_needs_a_copy_too(kafka, mirror, topic, copied):
    kafka.client.produce(topic, batch(["x" * 5000]))
    mirror.once()
    good = now()
    fails("exit code 3", mirror.ctl, "restore", topic, "--truncate", "--yes", "--set=max.message.bytes=1000")
    kafka.client.produce(topic, batch(["uncopied"]))
    fails("has not copied", mirror.ctl, "restore", topic, "--truncate", "--yes", "--as-of", good)


def test_truncation_of_a_topic_without_a_copy_needs_force(kafka, mirror, topic, copied):
    kafka.client.create(f"other-{topic}")
    kafka.client.produce(f"other-{topic}", batch(["uncopied"]))
    command = ["restore", topic, "--as", f"other-{topic}", "--truncate", "--yes"]
    fails("has not copied", mirror.ctl, *command)
    assert mirror.ctl(*command, "--force")["records"] == len(copied)


def test_cut_off_keeps_a_value_that_was_overwritten_behind_it(kafka, node, mirror, topic):
    kafka.client.create(topic, settings=COMPACTED)
    start = int(time.time() * 1000)
    for age, (key, value) in enumerate([(b"a", "good"), (b"b", "good"), (b"b", "bad"), (b"c", "bad")]):
        kafka.client.produce(topic, batch([value], key=key, timestamp=start + age))
        mirror.once()
    wait_for_pass(node, topic, end=3)
    mirror.ctl("restore", topic, "--as", f"new-{topic}", f"--before-timestamp={start + 2}")
    assert values(kafka.addresses, f"new-{topic}") == [b"good", b"good"]


@pytest.mark.parametrize("change", [{"min.compaction.lag.ms": "0", "max.compaction.lag.ms": "60000"}, {"delete.retention.ms": "600000"}])
def test_earlier_compaction_is_pending_while_copying_continues(kafka, client, mirror, topic, change):
    old = {"cleanup.policy": "compact", "min.compaction.lag.ms": "3600000", "delete.retention.ms": "3600000"}
    kafka.client.create(topic, settings=old)
    mirror.once()
    kafka.client.configure(topic, change)
    wait_for("the new settings", lambda: kafka.client.settings(topic).items() >= change.items())
    kafka.client.produce(topic, batch(["new"], key=b"a"))
    fails("has a pending change", mirror.once)
    assert client.offset(topic, LATEST) == 1 and client.settings(topic).items() >= old.items()
    assert has_warning(mirror.ctl("restore", topic, "--as", f"new-{topic}", "--dry-run"), "the settings from before their change")
    mirror.ctl("accept", topic, "--yes")
    assert client.settings(topic).items() >= change.items()


def test_compaction_of_a_copy_stops_at_the_oldest_group(kafka, node, mirror, topic, group):
    # Kafka doesn't compact its active segment, which stays open as long as the timestamps are equal.
    kafka.client.create(topic, settings=COMPACTED)
    timestamp = int(time.time() * 1000)
    kafka.client.commit(group, topic, 0)
    for offset in range(6):
        kafka.client.produce(topic, batch([str(offset)], key=b"a", timestamp=timestamp))
        mirror.once()
    for unread in 2, 4:
        kafka.client.commit(group, topic, unread)
        mirror.once()
        wait_for_pass(node, topic, end=unread)
        assert list(read_all(node.kafka, topic)[0]) == [*range(unread - 1, 6)]


@pytest.mark.parametrize("is_frozen", [True, False])
def test_group_is_restored_with_a_tombstone_that_the_copy_has_compacted(kafka, node, mirror, topic, group, is_frozen):
    kafka.client.create(topic, settings=COMPACTED | {"delete.retention.ms": "1000"})
    mirror.once()
    timestamp = int(time.time() * 1000)
    for key, value in (b"c", "old"), (b"c", "new"), (b"a", "1"), (b"a", None), (b"b", "1"):
        kafka.client.produce(topic, batch([value], key=key, timestamp=timestamp))
        mirror.once()
    wait_until_equal(lambda: values(node.kafka, topic), [b"new", b"1"])
    kafka.client.commit(group, topic, 3)
    with mirror:
        mirror.sync()
        if is_frozen:
            kafka.client.delete(topic)
            wait_until_equal(mirror.pending, ["deleted"])
    if not is_frozen:
        kafka.client.delete(topic)
    assert has_warning(mirror.ctl("promote", topic, "--force", "--dry-run"), "may miss deletions")
    mirror.ctl("restore", topic, "--set=cleanup.policy=delete")
    assert (values(kafka.addresses, topic), kafka.client.committed(group)) == ([b"new", None, b"1"], {0: (1, "")})


@pytest.mark.parametrize(("start", "pending"), [(5, []), (9, ["trim"]), (10, ["trim"])])
def test_trim_is_retention_by_size_only_if_it_keeps_enough(kafka, client, mirror, topic, start, pending):
    kafka.client.create(topic, settings={"retention.bytes": "5000"})
    for _ in range(10):
        kafka.client.produce(topic, batch(["x" * 1000]))
        mirror.once()
    kafka.client.trim(topic, start)
    with mirror:
        mirror.sync()
    assert (mirror.pending(), client.offset(topic, EARLIEST)) == (pending, 0 if pending else start)


def test_size_limit_covers_the_restored_records(kafka, mirror, topic):
    kafka.client.create(topic, settings={"retention.bytes": "1000"})
    kafka.client.produce(topic, batch(["x" * 5000]))
    mirror.once()
    assert has_warning(mirror.ctl("restore", topic, "--as", f"new-{topic}"), "retention.bytes is raised")
    wait_for("the raised limit", lambda: 6000 < int(kafka.client.settings(f"new-{topic}")["retention.bytes"]) < 7000)
    assert mirror.ctl("restore", topic, "--as", f"own-{topic}", "--set=retention.bytes=9")["settings"]["retention.bytes"] == "9"


def test_input_offset_waits_for_the_output_of_a_purged_record(kafka, client, mirror, topic, group, copied):
    middle, output = f"{topic}-repartition", f"{topic}-output"
    for name in middle, output:
        kafka.client.create(name)
    mirror.once()
    first, second = begin(kafka, middle), begin(kafka, output)
    deliver(first, middle, ["open"])
    kafka.client.produce(middle, batch(["intermediate"]))
    kafka.client.commit(group, topic, 10)

    def wait_for_transaction(name):
        wait_for(name, lambda: all(part in (mirror.status()["waiting_for"] or "") for part in (name, "open transaction")))

    with mirror:
        wait_for_transaction(middle)
        mirror.process.send_signal(signal.SIGSTOP)
        deliver(second, output, ["open"])
        kafka.client.produce(output, batch(["result"]))
        kafka.client.trim(middle, 2)
        first.abort_transaction(DEADLINE_SECONDS)
        mirror.process.send_signal(signal.SIGCONT)
        wait_for_transaction(output)
        assert client.committed(group) == {0: (4, "")}
        second.abort_transaction(DEADLINE_SECONDS)
        wait_until_equal(lambda: client.committed(group), {0: (10, "")})


def test_promotion_after_a_long_outage_suspends_retention(kafka, client, mirror, topic):
    kafka.client.create(topic, settings={"retention.ms": "10000"})
    kafka.client.create(f"{topic}-long", settings={"retention.ms": "86400000"})
    mirror.once()
    wait_for("an old sync point", lambda: mirror.status()["sync_point_age_seconds"] > 1)
    mirror.ctl("promote", "--all", "--force", "--yes")
    assert [client.settings(name)["retention.ms"] for name in (topic, f"{topic}-long")] == ["-1", "86400000"]


def test_deleted_groups_leave_room_for_new_ones(kafka, node, mirror, topic, group, copied):
    names = [f"{group}-{number}" for number in range(1010)]
    for name in names:
        kafka.client.commit(name, topic, 1)
    mirror.once()
    kafka.client.call("DeleteGroups", 1, groups_names=names)
    mirror.once()
    kept = [cursor["cursor"] for cursor in node.ctl_json("cursor", "list", topic)]
    assert len(kept) == 1001 and group in kept


def test_truncation_does_not_strand_a_group(mirror, topic, copied):
    command = ["restore", topic, "--truncate", "--yes", "--no-groups"]
    fails("will be out of range", mirror.ctl, *command)
    assert has_warning(mirror.ctl(*command, "--force"), "will be out of range")


def test_restore_reports_a_group_whose_next_record_is_gone(kafka, mirror, topic, group, copied):
    kafka.client.trim(topic, 5)
    mirror.configure(auto_accept=[topic])
    mirror.once()
    assert has_warning(mirror.ctl("restore", topic, "--as", f"new-{topic}", "--dry-run"), f"before group {group} had read them")


def test_records_of_a_topic_that_clients_have_recreated_are_kept_too(kafka, mirror, topic, copied):
    kafka.client.delete(topic)
    kafka.client.create(topic, 2)
    kafka.client.produce(topic, batch(["new"]))
    with mirror:
        wait_until_equal(mirror.pending, ["recreated"])
        fails("has 1 offset in 2 partitions", mirror.ctl, "restore", topic)
        before = mirror.ctl("accept", topic, "--yes")["undo_as_of"]
        assert mirror.differences() == []
        kafka.client.delete(topic)
        wait_for("the deletion", lambda: topic not in kafka.client.topics())
        mirror.ctl("restore", topic, "--as-of", before)
        mirror.ctl("restore", topic, "--as", f"new-{topic}")
    assert [values(kafka.addresses, name) for name in (topic, f"new-{topic}")] == [[value.encode() for value in copied], [b"new"]]


def test_promotion_keeps_needed_records_that_are_beyond_the_limits(kafka, client, mirror, topic, group):
    size = {"retention.bytes": "10000"}
    cases = {
        f"{topic}-aged": ({"retention.ms": "1000"}, 2),
        f"{topic}-keyed": (size | {"cleanup.policy": "compact,delete"}, 30),
        f"{topic}-large": (size, 2),
        f"{topic}-read": (size, 29),
    }
    # Kafka goes by these timestamps, so it keeps the records.
    timestamp = int(time.time() * 1000) + 600_000
    for name, (settings, offset) in cases.items():
        kafka.client.create(name, settings=settings)
        for _ in range(30):
            kafka.client.produce(name, batch(["x" * 1000], key=b"a", timestamp=timestamp))
        kafka.client.commit(group, name, offset)
    with mirror:
        mirror.sync()
        result = mirror.ctl("promote", "--all", "--yes")
    assert [has_warning(result, f"{name} gets unlimited retention") for name in cases] == [True, True, True, False]
    assert [client.settings(name)["retention.ms"] == "-1" for name in cases] == [True, True, True, False]


def test_first_sync_point_covers_a_topic_that_it_has_found(kafka, mirror, topic):
    mirror.configure(sync_interval="5s")
    with mirror:
        mirror.sync()
        kafka.client.create(topic)
        kafka.client.produce(topic, batch(["only"]))
        mirror.sync()
    assert mirror.ctl("restore", topic, "--as", f"new-{topic}")["records"] == 1


def test_recreated_topic_that_is_deleted_again_counts_as_deleted(kafka, mirror, topic, copied):
    kafka.client.delete(topic)
    wait_for("the deletion", lambda: topic not in kafka.client.topics())
    kafka.client.create(topic)
    with mirror:
        wait_until_equal(mirror.pending, ["recreated"])
        kafka.client.delete(topic)
        wait_until_equal(mirror.pending, ["deleted"])


def test_deletion_counts_the_offsets_that_were_not_copied(kafka, mirror, topic, copied):
    blocker = begin(kafka, topic)
    deliver(blocker, topic, ["open"])
    kafka.client.produce(topic, batch(numbered("held", 5)))
    with mirror:
        wait_for("the delay", lambda: "open transaction" in (mirror.status()["waiting_for"] or ""))
        kafka.client.delete(topic)
        wait_until_equal(mirror.pending, ["deleted"])
        assert mirror.status()["lost_offsets"] == 6
    assert has_warning(mirror.ctl("restore", topic, "--dry-run"), "before they were copied")
