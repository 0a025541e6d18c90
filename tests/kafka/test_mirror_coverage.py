"""Restores and promotions of copies that are incomplete, or that differ from Kafka."""

import subprocess
import time
from contextlib import ExitStack

import pytest
from batches import batch, numbered
from brokers import ApacheKafka, read_all
from java_clients import JavaProgram
from librdkafka import GroupConsumer, deliver
from mirrored import Mirror
from node import Node
from processes import DEADLINE_SECONDS, CommandError, wait_for, wait_until_equal
from raw import EARLIEST, LATEST, RawClient
from test_compaction import now
from test_mirror import begin
from transactional import RawProducer, values_of

pytestmark = pytest.mark.slow
DAY_MS = 86_400_000


def fails(complaint, action, *arguments):
    with pytest.raises(CommandError, match=complaint):
        action(*arguments)


def has_warning(result, text):
    return any(text in warning for warning in result["warnings"])


@pytest.mark.parametrize(("old", "new"), [("compact", "delete"), ("delete", "compact")])
def test_copy_removes_nothing_while_another_policy_is_pending(kafka, client, mirror, topic, old, new):
    kafka.client.create(topic, settings={"cleanup.policy": old})
    mirror.once()
    kafka.client.configure(topic, {"cleanup.policy": new})
    wait_until_equal(lambda: kafka.client.settings(topic)["cleanup.policy"], new)
    for _ in range(2):
        fails("pending", mirror.once)
        assert client.settings(topic).items() >= {"cleanup.policy": "delete", "retention.ms": "-1"}.items()
    mirror.ctl("accept", topic, "--yes")
    assert mirror.differences() == []


def test_restore_ignores_a_local_group(kafka, client, mirror, topic, group, copied):
    client.commit(f"{group}-both", topic, 10)
    kafka.client.commit(f"{group}-both", topic, 2)
    kafka.client.create(f"{topic}-unrelated")
    with mirror:
        mirror.sync()
        assert has_warning(mirror.ctl("restore", topic, "--dry-run", "--truncate"), "is not mirrored")
        fails("is not mirrored", mirror.ctl, "promote", topic, "--yes")
        mirror.ctl("promote", f"{topic}-unrelated", "--yes")
    mirror.ctl("restore", topic, "--truncate", "--yes")
    assert kafka.client.committed(f"{group}-both") == {0: (10, "")}


def test_retention_covers_the_oldest_restored_record(kafka, client, mirror, topic):
    client.create(topic, settings={"retention.ms": str(DAY_MS)})
    client.produce(topic, batch(["old"], timestamp=int(time.time()) * 1000 - 5 * DAY_MS))
    mirror.ctl("restore", topic)
    wait_until_equal(lambda: int(kafka.client.settings(topic)["retention.ms"]) // DAY_MS, 6)
    assert has_warning(mirror.ctl("restore", topic, "--as", f"{topic}-short", "--set=retention.ms=1000"), "will delete")


def test_cut_off_reports_what_it_omits(client, mirror, topic):
    client.create(topic)
    for timestamp in 1000, 9000, 2000, 3000:
        client.produce(topic, batch(["x"], timestamp=timestamp))
    fails("no record is restored", mirror.ctl, "restore", topic, "--before-timestamp=5")
    assert has_warning(mirror.ctl("restore", topic, "--before-timestamp=5000", "--dry-run"), "omits 2 records")
    assert mirror.ctl("restore", topic, "--before-timestamp=5000")["records"] == 1


def test_truncation_counts_the_later_records_and_names_their_time(kafka, mirror, topic, copied):
    good = now()
    kafka.client.produce(topic, batch(numbered("later", 7)))
    mirror.once()
    assert not has_warning(mirror.ctl("restore", topic, "--truncate", "--dry-run"), "discards")
    [warning] = [found for found in mirror.ctl("restore", topic, "--truncate", "--yes", "--as-of", good)["warnings"] if "discards" in found]
    assert "7 later records" in warning
    time = warning.split("`")[1].split()[1]
    assert mirror.ctl("restore", topic, "--as-of", time, "--as", f"all-{topic}", "--no-groups")["records"] == len(copied) + 7


def test_sync_point_does_not_cover_a_later_copy_or_partition(kafka, client, mirror, topic, group, copied):
    late = f"{topic}-late"
    kafka.client.create(late)
    kafka.client.grow(topic, 2)
    blocker = begin(kafka, topic)
    deliver(blocker, late, ["open"])
    kafka.client.produce(topic, batch(["unread"]), 1)
    with mirror:
        wait_for("the delay", lambda: "open transaction" in (mirror.status()["waiting_for"] or ""))
        wait_until_equal(lambda: client.offset(topic, LATEST, 1), 1)
    blocker.abort_transaction(DEADLINE_SECONDS)
    fails("may be incomplete", mirror.ctl, "restore", late, "--as", f"new-{late}")
    mirror.ctl("restore", topic, "--truncate", "--yes")
    assert kafka.client.committed(group) == {0: (14, ""), 1: (1, "")}
    assert has_warning(mirror.ctl("promote", "--all", "--force", "--yes"), "may be incomplete")
    assert client.committed(group) == {0: (4, ""), 1: (0, "")}


def test_sync_point_does_not_survive_a_cluster_restore(kafka, tmp_path, topic):
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(["kept"]))
    with Node(tmp_path) as node:
        mirror = Mirror(node, kafka.addresses, topic)
        mirror.once()
        good = now()
        node.ctl("restore-point", "create", "good")
        node.restore("good", "branch")
        node.start()
        fails("restored or repaired", mirror.ctl, "restore", topic, "--as", f"new-{topic}")
        assert mirror.ctl("restore", topic, "--as", f"new-{topic}", "--as-of", good)["records"] == 1


def test_restore_in_place_is_pending_for_a_compacted_copy(kafka, client, mirror, topic):
    kafka.client.create(topic, settings={"cleanup.policy": "compact"})
    kafka.client.produce(topic, batch(["good"], key=b"a"))
    mirror.once()
    good = now()
    kafka.client.produce(topic, batch(["bad"], key=b"b"))
    mirror.once()
    mirror.ctl("restore", topic, "--truncate", "--yes", "--as-of", good)
    wait_until_equal(lambda: kafka.client.settings(topic)["cleanup.policy"], "compact")
    fails("pending", mirror.once)
    fails("records twice", mirror.ctl, "restore", topic, "--as", f"new-{topic}")
    mirror.ctl("accept", topic, "--yes")
    assert (client.offset(topic, EARLIEST), mirror.differences()) == (2, [])


def test_truncation_needs_a_copy_of_the_records(kafka, mirror, topic, copied):
    kafka.client.produce(topic, batch(numbered("uncopied", 3)))
    fails("3 offsets that the mirror has not copied", mirror.ctl, "restore", topic, "--truncate", "--yes")
    assert has_warning(mirror.ctl("restore", topic, "--truncate", "--yes", "--force"), "the mirror is stopped")


def test_unfinished_restore_deletes_nothing_and_its_settings_are_not_mirrored(kafka, client, mirror, topic, copied):
    kafka.client.produce(topic, batch(["x" * 5000]))
    mirror.once()
    fails("exit code 3", mirror.ctl, "restore", topic, "--truncate", "--yes", "--set=max.message.bytes=1000")
    fails("has them twice", mirror.once)
    assert (kafka.client.offset(topic, EARLIEST), client.settings(topic)["retention.ms"]) == (0, str(7 * DAY_MS))


def test_frozen_copy_keeps_its_sync_point_and_its_records(kafka, client, mirror, topic, copied):
    other = f"{topic}-other"
    kafka.client.create(other)
    mirror.once()
    for name in topic, other:
        kafka.client.delete(name)
    with mirror:
        wait_until_equal(mirror.pending, ["deleted"] * 2)
    mirror.ctl("accept", other, "--yes")
    assert mirror.ctl("restore", topic)["records"] == 10
    mirror.ctl("promote", "--all", "--force", "--yes")
    assert client.settings(topic)["retention.ms"] == "-1"


def test_purge_is_pending_even_without_a_sync_point(kafka, mirror, topic, copied):
    other = f"{topic}-other"
    kafka.client.create(other)
    mirror.once()
    kafka.client.delete(other)
    kafka.client.create(other)
    kafka.client.trim(topic, 10)
    with mirror:
        wait_until_equal(mirror.pending, ["trim", "recreated"])


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_promotion_waits_for_a_member_without_offsets(kafka, mirror, topic, group, copied, protocol):
    settings = {"auto.offset.reset": "latest", "group.protocol": protocol}
    with mirror, GroupConsumer(kafka.addresses, f"{group}-new", topic, settings) as consumer:
        wait_for("the member", lambda: consumer.assignment)
        mirror.sync()
        fails("still has members", mirror.ctl, "promote", topic, "--yes", "--wait=0s")


def test_exact_promotion_drops_a_deleted_group(kafka, client, mirror, topic, group, copied):
    kafka.client.delete_group(group)
    with mirror:
        mirror.sync()
        assert client.committed(group) == {0: (4, "")}
        mirror.ctl("promote", topic, "--yes")
    assert client.committed(group) == {}


def test_promotion_keeps_the_positions_of_a_replaced_copy_invalid(kafka, client, mirror, topic, copied):
    replaced = client.epoch(topic)
    kafka.client.delete(topic)
    wait_for("the deletion", lambda: topic not in kafka.client.topics())
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(numbered("other", 20)))
    with mirror:
        wait_until_equal(mirror.pending, ["recreated"])
        mirror.ctl("accept", topic, "--yes")
        mirror.sync()
    epochs = [replaced, client.epoch(topic), 0, 7]
    assert [client.end_of_epoch(topic, epoch) for epoch in epochs] == [0, 20, 20, 20]
    mirror.ctl("promote", topic, "--force", "--yes")
    client.produce(topic, batch(["new"]))
    assert [client.end_of_epoch(topic, epoch) for epoch in epochs] == [0, 20, 20, 20]


def test_promotion_keeps_the_positions_of_a_deleted_local_topic_invalid(kafka, client, mirror, topic):
    client.create(topic)
    client.produce(topic, batch(["local"]))
    deleted = client.epoch(topic)
    client.delete(topic)
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(numbered("copied", 5)))
    mirror.once()
    mirror.ctl("promote", topic, "--force", "--yes")
    assert client.end_of_epoch(topic, deleted) == 0


@pytest.mark.parametrize(("policy", "is_running"), [("delete", True), ("compact", False)])
def test_revert_on_a_duramen_source_freezes_the_copy(tmp_path, node, client, topic, policy, is_running):
    with Node(tmp_path) as source, RawClient(source.kafka) as writer, ExitStack() as stack:
        mirror = stack.enter_context(Mirror(node, source.kafka, topic))
        writer.create(topic, settings={"cleanup.policy": policy})
        writer.produce(topic, batch(["good"], key=b"a"))
        source.ctl("restore-point", "create", "good")
        writer.produce(topic, batch(["bad"], key=b"b"))
        mirror.sync()
        if not is_running:
            stack.close()
        source.ctl("stream", "restore", topic, "--restore-point", "good", "--revert", "--yes")
        writer.produce(topic, batch(["new"], key=b"c"))
        if not is_running:
            stack.enter_context(mirror)
        wait_until_equal(mirror.pending, ["diverged"])
        assert client.values(topic) == ["good", "bad"]
        mirror.ctl("accept", topic, "--yes")
        mirror.sync()
        assert (mirror.differences(), values_of(node.ctl("read", topic, "--json"))) == ([], ["good", "new"])


def test_count_of_a_copy_is_marked_as_an_upper_bound(node, topic, copied):
    assert node.ctl_json("stream", "describe", topic)[-1]["records_is_upper_bound"]
    assert "may have gaps" in node.ctl("stream", "restore", topic, "--as", f"new-{topic}", "--as-of", now(), "--dry-run")


def test_share_group_is_reported(tmp_path, node, topic, group):
    settings = {"group.share.enable": "true", "share.coordinator.state.topic.replication.factor": 1}
    with ApacheKafka(tmp_path, settings=settings) as kafka:
        mirror = Mirror(node, kafka.addresses, topic, sync_interval="2s")
        kafka.client.create(topic)
        with JavaProgram(tmp_path, "ShareMember", topic, {"bootstrap.servers": kafka.addresses, "group.id": group}):
            wait_for("the group", lambda: group in kafka.client.groups())
        assert "share group" in mirror.ctl("run", "--dry-run")["skipped"][f"group {group}"]
        fails("share group", mirror.once)
        with mirror:
            mirror.sync()
            fails("is not mirrored", mirror.ctl, "promote", topic, "--yes")
        mirror.configure(exclude_groups=[group])
        mirror.once()


def test_mistake_in_the_group_filter_is_reported_and_reversible(kafka, client, mirror, topic, group, copied):
    mirror.configure(groups=[f"{group}.*"])
    kafka.client.commit(group, topic, 7)
    fails("is skipped", mirror.once)
    assert set(mirror.status()["skipped"]) == {f"group {group}", f"group {group}.*"}
    assert client.committed(group) == {0: (4, "")}
    mirror.configure(groups=[f"{group}*"])
    mirror.once()
    assert client.committed(group) == {0: (7, "")}


def test_promotion_waits_for_a_slow_producer(kafka, mirror, topic, copied):
    mirror.configure(sync_interval="3s")
    with mirror:
        mirror.sync()
        promotion = mirror.spawn("promote", topic, "--yes", "--wait=20s")
        while promotion.poll() is None:
            kafka.client.produce(topic, batch(["rare"]))
            time.sleep(7)
    assert promotion.returncode == 1 and f"because clients still write to {topic}" in mirror.log.read_text()


def test_ordinary_stream_is_not_taken_for_a_copy(node, mirror, topic, copied):
    node.append(f"{topic}-native", ["native"])
    fails("is an ordinary stream", mirror.ctl, "restore", f"{topic}-native")
    assert mirror.ctl("restore", f"{topic}-native", "--force")["records"] == 1


def test_continued_restore_still_skips_the_groups(kafka, mirror, topic, copied):
    kafka.client.produce(topic, batch(["x" * 5000]))
    mirror.once()
    fails("exit code 3", mirror.ctl, "restore", topic, "--as", f"new-{topic}", "--no-groups", "--set=max.message.bytes=1000")
    assert mirror.ctl("restore", topic, "--as", f"new-{topic}", "--set=max.message.bytes=100000")["groups"] == []


def test_untrim_on_a_duramen_source_is_reported(tmp_path, node, topic):
    with Node(tmp_path) as source:
        mirror = Mirror(node, source.kafka, topic)
        source.append(topic, numbered("old", 5))
        source.ctl("stream", "trim", topic, "3")
        mirror.once()
        source.ctl("stream", "restore", topic, "--untrim", "--yes")
        fails("before the start of its copy", mirror.once)
        assert len(mirror.differences()) == 1


@pytest.mark.parametrize("key", ["exclude_topics", "exclude_groups"])
def test_promotion_needs_the_filters_of_the_process(kafka, client, mirror, topic, copied, key):
    other = f"{topic}-other"
    kafka.client.create(other)
    kafka.client.commit(other, topic, 3)
    mirror.configure(**{key: [other]})
    with mirror:
        mirror.sync()
        mirror.configure(**{key: []})
        fails("other filters", mirror.ctl, "promote", "--all", "--yes")
        assert has_warning(mirror.ctl("promote", "--all", "--force", "--dry-run"), "other filters")
    mirror.once()
    assert other in client.topics() and client.committed(other) == {0: (3, "")}


def test_copy_of_another_cluster_is_not_taken_for_the_backup(tmp_path, node, mirror, topic):
    with Node(tmp_path) as staging:
        staging.append(topic, ["staging"])
        Mirror(node, staging.kafka, f"{topic}-staging", topics=[topic]).once()
    fails("is skipped", mirror.once)
    fails("not a copy that mirror", mirror.ctl, "restore", topic)
    assert mirror.ctl("restore", topic, "--force")["records"] == 1


def test_group_starts_at_the_first_record_of_an_idle_partition(kafka, client, mirror, topic, group, copied):
    kafka.client.grow(topic, 2)
    kafka.client.offset(topic, LATEST, 1)
    mirror.once()
    blocker = begin(kafka, topic)
    deliver(blocker, topic, ["open"])
    kafka.client.produce(topic, batch(["unread"]), 1)
    with mirror:
        wait_until_equal(lambda: client.offset(topic, LATEST, 1), 1)
    blocker.abort_transaction(DEADLINE_SECONDS)
    kafka.client.delete(topic)
    wait_for("the deletion", lambda: topic not in kafka.client.topics())
    mirror.ctl("restore", topic)
    mirror.ctl("promote", topic, "--force", "--yes")
    assert [side.committed(group) for side in (kafka.client, client)] == [{0: (4, ""), 1: (0, "")}] * 2


@pytest.mark.parametrize("local_records", [0, 2])
def test_write_to_a_promoted_topic_is_found_after_a_restart(kafka, client, mirror, topic, copied, local_records):
    mirror.ctl("promote", topic, "--force", "--yes")
    for value in numbered("local", local_records):
        client.produce(topic, batch([value]))
    mirror.once()
    kafka.client.produce(topic, batch(["late"]))
    fails("from after its promotion", mirror.once)


def test_restore_warns_of_an_open_transaction(client, mirror, topic):
    client.create(topic)
    producer = RawProducer(client, topic)
    producer.write(topic, "open")
    client.produce(topic, batch(["x" * 5000]))
    fails("exit code 3", mirror.ctl, "restore", topic, "--set=max.message.bytes=1000")
    producer.commit()
    result = mirror.ctl("restore", topic, "--set=max.message.bytes=100000")
    assert result["records"] == 1 and has_warning(result, "still open")


def test_interrupted_restore_continues_after_its_copy_is_deleted(kafka, mirror, topic, group, copied):
    kafka.client.produce(topic, batch(["x" * 5000]))
    mirror.once()
    kafka.client.delete(topic)
    wait_for("the deletion", lambda: topic not in kafka.client.topics())
    fails("exit code 3", mirror.ctl, "restore", topic, "--set=max.message.bytes=1000")
    fails("frozen", mirror.once)
    mirror.ctl("accept", topic, "--yes")
    mirror.once()
    mirror.ctl("restore", topic, "--set=max.message.bytes=100000")
    assert (kafka.client.values(topic), kafka.client.committed(group)) == ([*copied, "x" * 5000], {0: (4, "")})


def test_later_purge_does_not_hide_restored_duplicates(kafka, mirror, topic, copied):
    mirror.ctl("restore", topic, "--truncate", "--yes")
    fails("pending", mirror.once)
    kafka.client.trim(topic, 20)
    fails("pending", mirror.once)
    fails("records twice", mirror.ctl, "restore", topic)


def test_application_topics_with_internal_prefixes_are_copied_or_named(kafka, client, mirror, topic):
    ksql, other = f"_confluent-ksql-{topic}", f"__{topic}"
    for name in topic, ksql, other:
        kafka.client.create(name)
        kafka.client.produce(name, batch(["a"]))
    mirror.configure(topics=[f"*{topic}"])
    selection = mirror.ctl("run", "--dry-run")
    assert (selection["topics"], selection["internal_topics"]) == ({topic: 1}, [other, ksql])
    mirror.configure(topics=[f"_confluent-ksql-{topic[:-1]}*"])
    mirror.once()
    assert client.values(ksql) == ["a"]


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_header_name_that_is_not_utf_8_is_copied_as_java_reads_it(kafka, node, mirror, topic, codec):
    kafka.client.create(topic)
    kcat = ["kcat", "-b", kafka.addresses, "-P", "-t", topic, "-z", codec, "-H", b"gr\xf6\xdfe=1"]
    subprocess.run(kcat, input=b"odd" * 100 + b"\n", check=True, timeout=DEADLINE_SECONDS)
    # The next run compares the last copied batch with Kafka's.
    mirror.once()
    kafka.client.produce(topic, batch(["later"]))
    mirror.once()
    found = [(value, headers) for _, value, headers, _ in read_all(node.kafka, topic)[0].values()]
    assert found == [(b"odd" * 100, [("gr\ufffd\ufffde", b"1")]), (b"later", None)]
    assert mirror.differences() == [] and "header names" in node.log.read_text()
