"""`duramenctl stream restore` on a topic with several partitions."""

import json

import codes
import pytest
from batches import batch, numbered
from codes import rejected
from java_clients import JavaConsumer
from member import StaticMember
from node import Node
from processes import CommandError, wait_until_equal
from raw import RawClient

PARTITIONS = 4


def fill(client, topic, prefix, count):
    """Appends a different number of records to each partition, and returns their values."""
    values = [numbered(f"{prefix}{partition}", count + partition) for partition in range(PARTITIONS)]
    for partition, added in enumerate(values):
        client.produce(topic, batch(added, key=b"key"), partition)
    return values


def contents(client, topic):
    return [client.values(topic, partition) for partition in range(PARTITIONS)]


def test_undelete_restores_records_settings_and_offsets(node, client, topic, group):
    client.create(topic, PARTITIONS, {"cleanup.policy": "compact", "retention.ms": "86400000", "segment.ms": "60000"})
    values, offsets = fill(client, topic, "kept", 3), {index: (index + 1, f"note-{index}") for index in range(PARTITIONS)}
    for partition, (offset, metadata) in offsets.items():
        client.commit(group, topic, offset, partition, metadata)
    before, settings = client.describe(topic), client.settings(topic)
    client.delete(topic)
    assert topic not in client.topics()
    assert client.committed(group) == {}

    node.ctl("stream", "restore", topic)
    after = client.describe(topic)
    assert after.topic_id == before.topic_id
    assert all(new.leader_epoch > old.leader_epoch for old, new in zip(before.partitions, after.partitions, strict=True))
    assert (contents(client, topic), client.settings(topic), client.committed(group)) == (values, settings, offsets)
    with rejected(codes.INVALID_RECORD):
        client.produce(topic, batch(["no-key"]), 3)
    assert client.produce(topic, batch(["next"], key=b"key"), 3) == len(values[3])


def test_replace_is_rejected_while_a_group_has_members(node, client, topic, group):
    client.create(topic, PARTITIONS)
    kept = fill(client, topic, "kept", 3)
    node.ctl("restore-point", "create", topic)
    fill(client, topic, "bad", 3)
    client.commit(group, topic, 8, 1)
    everything, member = contents(client, topic), StaticMember(client, group, topic)

    replace = ["--json", "stream", "restore", topic, "--restore-point", topic, "--replace", "--yes"]
    with pytest.raises(CommandError, match="invalid_argument") as caught:
        node.ctl(*replace)
    assert group in str(caught.value)
    assert contents(client, topic) == everything

    member.leave()
    node.ctl(*replace)
    assert contents(client, topic) == kept
    assert client.committed(group) == {1: (len(kept[1]), "")}


@pytest.mark.parametrize("mode", ["--replace", "--revert"])
def test_undone_rollback_counts_only_the_later_records(node, client, topic, mode):
    def restore(point, mode):
        return node.ctl_json("stream", "restore", topic, "--restore-point", f"{topic[-20:]}-{point}", mode, "--yes")[-1]

    client.create(topic, PARTITIONS)
    for point in "first", "second":
        fill(client, topic, point, 3)
        node.ctl("restore-point", "create", f"{topic[-20:]}-{point}")
    expected = contents(client, topic)
    restore("first", mode)
    client.produce(topic, batch(["later"]), 2)
    assert restore("second", "--replace")["discarded_records"] == 1
    assert contents(client, topic) == expected


def test_cancelled_replace_changes_and_reports_nothing(node, client, topic):
    client.create(topic, PARTITIONS)
    for _ in range(4):
        fill(client, topic, "x" * 100_000, 3)
    node.ctl("restore-point", "create", topic)
    fill(client, topic, "later", 3)
    everything = contents(client, topic)

    node.ctl("stream", "restore", topic, "--restore-point", topic, "--replace", "--yes", "--rate", "1KiB", "--no-wait")
    [cancelled] = node.ctl_json("stream", "restore", topic, "--cancel")
    assert (cancelled["state"], cancelled["partitions"], cancelled["bytes"]) == ("cancelled", PARTITIONS, 0)
    added = fill(client, topic, "new", 1)
    assert contents(client, topic) == [old + new for old, new in zip(everything, added, strict=True)]


def test_running_consumer_notices_a_replace(node, client, topic, tmp_path):
    client.create(topic, PARTITIONS)
    kept = fill(client, topic, "kept", 3)
    node.ctl("restore-point", "create", topic)
    fill(client, topic, "bad", 3)
    expected = [list(enumerate(values)) for values in contents(client, topic)]
    with JavaConsumer(tmp_path, node.kafka, topic) as consumer:
        wait_until_equal(lambda: [consumer.records(index) for index in range(PARTITIONS)], expected)
        node.ctl("stream", "restore", topic, "--restore-point", topic, "--replace", "--yes")
        for partition, values in enumerate(fill(client, topic, "new", 10)):
            expected[partition] += enumerate(values, len(kept[partition]))
        wait_until_equal(lambda: [consumer.records(index) for index in range(PARTITIONS)], expected)


def test_member_that_joins_during_a_rollback_waits_for_its_end(node, client, topic, group):
    client.create(topic, PARTITIONS)
    for _ in range(8):
        client.produce(topic, batch(["x" * 500_000]))
    node.ctl("restore-point", "create", topic)
    fill(client, topic, "bad", 3)
    node.ctl("stream", "restore", topic, "--restore-point", topic, "--replace", "--yes", "--rate", "1MiB", "--no-wait")
    member = StaticMember(client, group, topic)
    assert node.ctl_json("stream", "restore", topic, "--status")[0]["state"] == "finished"
    member.heartbeat()


def test_member_survives_an_untrim_but_not_a_new_topic(node, client, topic, group):
    client.create(topic, PARTITIONS)
    fill(client, topic, "kept", 3)
    member, epoch = StaticMember(client, group, topic), client.epoch(topic)
    client.trim(topic, 2, 1)
    node.ctl("stream", "restore", topic, "--untrim")
    member.heartbeat()

    client.delete(topic)
    client.create(topic)
    client.produce(topic, batch(numbered("new", 5)))
    assert client.end_of_epoch(topic, epoch) == 0
    with rejected(codes.UNKNOWN_MEMBER_ID):
        member.heartbeat()


@pytest.mark.parametrize("restores", [False, True], ids=["current", "restored"])
def test_rollback_plans_and_sets_the_offsets_of_every_partition(node, client, topic, group, restores):
    client.create(topic, PARTITIONS)
    kept = fill(client, topic, "kept", 3)
    for partition in range(PARTITIONS):
        client.commit(group, topic, 1, partition, "then")
    client.commit(f"{group}-gone", topic, 2, 3)
    node.ctl("restore-point", "create", topic)
    fill(client, topic, "bad", 10)
    for partition in range(PARTITIONS):
        client.commit(group, topic, 12, partition, "now")
    client.delete_group(f"{group}-gone")
    # Its old offsets don't block the rollback.
    member = StaticMember(client, group, "another-topic")

    [plan] = node.ctl_json("stream", "restore", topic, "--restore-point", topic, "--replace", "--yes", *["--restore-cursors"] * restores)
    expected = {index: (1, "then") if restores else (len(kept[index]), "") for index in range(PARTITIONS)}
    assert client.committed(group) == expected
    planned = {change["partition"]: change["after"] for change in plan["partition_cursors"] if change["cursor"] == group}
    assert planned == {index: offset for index, (offset, _) in expected.items()}
    assert client.committed(f"{group}-gone") == ({3: (2, "")} if restores else {})
    member.heartbeat()


def test_restored_group_keeps_an_offset_in_every_partition(node, client, topic, group):
    """librdkafka commits nothing for an empty partition, and without an offset `auto.offset.reset=latest` would skip its new records."""
    client.create(topic, 2)
    client.produce(topic, batch(["kept"]), 1)
    client.commit(group, topic, 1, 1)
    node.ctl("restore-point", "create", topic)
    client.produce(topic, batch(["bad"]), 0)
    for name in group, f"{group}-later":
        client.commit(name, topic, 1, 0)
    node.ctl("stream", "restore", topic, "--restore-point", topic, "--replace", "--restore-cursors", "--yes")
    assert client.committed(group) == {0: (0, ""), 1: (1, "")}
    assert client.committed(f"{group}-later") == {}


def test_undelete_brings_back_a_group_that_was_deleted_meanwhile(node, client, topic, group):
    client.create(topic, PARTITIONS)
    fill(client, topic, "kept", 3)
    client.commit(group, topic, 2, 1)
    client.delete(topic)
    client.delete_group(group)
    node.ctl("stream", "restore", topic)
    assert group in client.groups()
    assert client.committed(group) == {1: (2, "")}


def test_history_covers_every_partition(node, client, topic):
    client.create(topic, PARTITIONS)
    values = fill(client, topic, "kept", 3)
    for partition in reversed(range(PARTITIONS)):
        client.trim(topic, 3, partition)
    assert "12 offsets in 4 partitions" in node.ctl("stream", "history", topic)
    [before] = {event["just_before"] for event in node.ctl_json("stream", "history", topic) if event["kind"] == "trimmed"}
    # The console's "Previous event" goes to this time.
    timeline = json.loads(node.admin(f"/v1/tenants/default/timeline?stream={topic}"))["events"]
    [marker] = {event["just_before"] for event in timeline}
    assert len(timeline) == PARTITIONS
    assert node.ctl_json("stream", "describe", f"{topic}~{PARTITIONS - 1}", "--as-of", str(marker))[0]["first_readable"] == 0
    node.ctl("stream", "restore", topic, "--untrim", "--as-of", before)
    assert contents(client, topic) == values

    client.delete(topic)
    deletion = node.ctl_json("stream", "history", topic)[-1]
    assert deletion["tail"] - deletion["first_readable"] == sum(map(len, values))


def test_right_untrim_follows_a_wrong_one_and_covers_added_partitions(node, client, topic):
    client.create(topic, 2)
    node.ctl("restore-point", "create", "right")
    client.grow(topic, PARTITIONS)
    values = fill(client, topic, "kept", 3)
    for name, offset in ("wrong", 1), ("too-late", 3):
        for partition in range(PARTITIONS):
            client.trim(topic, offset, partition)
        node.ctl("restore-point", "create", name)

    assert "is not undone" in node.ctl("stream", "restore", topic, "--untrim", "--restore-point", "wrong")
    later = fill(client, topic, "later", 1)
    node.ctl("stream", "restore", topic, "--untrim", "--restore-point", "right")
    assert contents(client, topic) == [old + new for old, new in zip(values, later, strict=True)]


def test_warnings_cover_the_records_and_cursors_of_every_partition(node, client, topic, group):
    def warnings(*options):
        [plan] = node.ctl_json("stream", "restore", topic, "--restore-point", topic, "--dry-run", *options)
        return plan["warnings"]

    client.create(topic, PARTITIONS)
    fill(client, topic, "kept", 3)
    client.commit(f"{group}-behind", topic, 1, 2)
    client.trim(topic, 2, 2)
    node.ctl("restore-point", "create", topic)
    client.trim(topic, 4, 3)
    client.commit(f"{group}-past", topic, 5, 3)
    untrim = warnings("--untrim")
    assert [sum(f"{group}-{name}" in warning for warning in untrim) for name in ("behind", "past")] == [1, 1]

    omitted = sum(map(len, fill(client, topic, "omitted", 10)))
    client.delete(topic)
    assert any(f"{omitted} records" in warning for warning in warnings())


def test_tenant_restore_warns_of_the_omitted_records_of_an_added_partition(node, client, topic):
    for name in topic, f"{topic}-whole":
        client.create(name, 2)
    node.ctl("restore-point", "create", topic[-40:])
    client.grow(topic, 3)
    client.produce(topic, batch(["omitted"]), 2)
    for name in topic, f"{topic}-whole":
        client.delete(name)
    first, _ = node.ctl_json("tenant", "restore", "default", "--restore-point", topic[-40:], "--prefix", topic)
    assert [warning.split(":")[0] for warning in first["warnings"]] == [topic]


def test_offset_fetch_returns_the_epoch_of_a_restored_topic(node, client, topic, group):
    client.create(topic)
    client.produce(topic, batch(["kept"]))
    client.delete(topic)
    node.ctl("stream", "restore", topic)
    client.produce(topic, batch(["new"]))
    epoch = client.epoch(topic)
    client.commit(group, topic, 2, epoch=epoch)
    [found] = client.call("OffsetFetch", 7, group_id=group, topics=None).topics[0].partitions
    assert found.committed_leader_epoch == epoch > 1


def test_new_restore_options_wait_for_feature_level_3(tmp_path, topic):
    with Node(tmp_path, {"cluster.level": 2}) as node, RawClient(node.kafka) as client:
        client.create(topic, PARTITIONS)
        old = fill(client, topic, "old", 3)
        node.ctl("restore-point", "create", "good")
        with pytest.raises(CommandError, match="finalize"):
            node.ctl("stream", "restore", topic, "--restore-point", "good", "--replace", "--restore-cursors", "--yes")
        client.delete(topic)
        client.create(topic)
        client.produce(topic, batch(["new"]))
        with pytest.raises(CommandError, match="finalize"):
            node.ctl("stream", "restore", topic, "--keep-new")
        assert client.values(topic) == ["new"]

        node.ctl("cluster", "finalize")
        node.ctl("stream", "restore", topic, "--keep-new")
        assert sorted(sum(contents(client, topic), [])) == sorted(sum(old, ["new"]))
