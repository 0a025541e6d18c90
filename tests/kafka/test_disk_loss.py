"""The loss of a disk while the shards of a topic are archived to different times."""

import json
import random
import shutil
from time import sleep
from urllib.request import urlopen

import pytest
from batches import batch, numbered
from mirrored import Mirror
from node import BINARIES, CLIENT_PORT, Node
from processes import run, wait_for, wait_until_equal
from raw import RawClient
from test_compaction import now, restore_tool
from test_transaction_restores import Application
from transactional import read_committed, values_of

PARTITIONS = 4
SETTINGS = {"archive.segment_age": "10m", "cluster.shards": 8}


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, SETTINGS) as node:
        node.ctl("archive", "flush")
        yield node


def shard_of(node, stream):
    return json.load(urlopen(f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{stream}"))["shard"]


def append_archived(node, stream, tenant="default"):
    node.ctl("append", stream, "--ack", "archived", "--plain", "--tenant", tenant, stdin="archived\n")


def stream_in_shard(node, shard):
    for name in numbered("other", 100):
        node.append(name, ["x"])
        if shard_of(node, name) == shard:
            return name
    raise AssertionError(f"no stream is in shard {shard}")


def archive_shard(node, shard):
    """Archives one shard, by way of an unrelated stream."""
    append_archived(node, stream_in_shard(node, shard))


def lose_disk(node, target="--latest-per-shard"):
    """Returns the disagreements that the restore reports."""
    node.kill()
    shutil.rmtree(node.data)
    options = ["--archive", node.archive, "--to", node.data, target, "--json"]
    report = json.loads(run(node.directory, BINARIES / "duramen-restore", "hydrate", *options))
    node.start()
    return {found["kind"]: found for found in report["topic_disagreements"]}


def await_deletion(node):
    wait_for("the node to finish the deletion", lambda: "finished the deletion" in node.log.read_text())


def filled_topic(client, topic):
    client.create(topic, PARTITIONS, {"segment.ms": "60000"})
    values = [numbered(f"p{index}", 3) for index in range(PARTITIONS)]
    for index, added in enumerate(values):
        client.produce(topic, batch(added), index)
    return values


def test_archived_record_includes_its_topic_and_tenant(node, topic):
    node.ctl("tenant", "create", "acme")
    node.ctl("stream", "create", topic, "--partitions", "4", "--tenant", "acme")
    append_archived(node, f"{topic}~2", "acme")
    assert set(lose_disk(node)) == {"not_created"}
    assert node.ctl("read", topic, "--partition", "2", "--tenant", "acme", "--format", "value") == "archived\n"
    assert "acme" in node.ctl("tenant", "list")


def test_lost_description_is_reported_and_recovered(node, client, topic):
    values = filled_topic(client, topic)
    archive_shard(node, shard_of(node, f"{topic}~2"))
    found = lose_disk(node)["description_lost"]
    assert (found["topic"], found["partitions"], found["records"]) == (topic, [2], 3)
    wait_for("the topic to return", lambda: topic in client.topics())
    assert client.settings(topic)["segment.ms"] == "60000"
    assert [client.values(topic, index) for index in range(PARTITIONS)] == [[], [], values[2], []]


def test_partial_deletion_of_a_recovered_topic_can_be_undone(node, client, topic):
    values = filled_topic(client, topic)
    shard = shard_of(node, topic)
    archive_shard(node, shard_of(node, f"{topic}~2"))
    lose_disk(node)
    wait_for("the topic to return", lambda: topic in client.topics())
    expected = [client.values(topic, index) for index in range(PARTITIONS)]
    node.ctl("archive", "flush")
    client.delete(topic)
    archive_shard(node, shard)
    assert set(lose_disk(node)) == {"not_deleted"}
    await_deletion(node)
    node.ctl("stream", "restore", topic)
    assert [client.values(topic, index) for index in range(PARTITIONS)] == expected == [[], [], values[2], []]


def test_export_has_the_partitions_whose_description_is_lost(node, client, topic):
    client.create(topic)
    other = stream_in_shard(node, shard_of(node, topic) % 8 + 1)
    node.ctl("archive", "flush")
    client.grow(topic, 100)
    for index in range(100):
        client.produce(topic, batch(["new"]), index)
    append_archived(node, other)
    node.kill()
    exported = [values_of(restore_tool(node, "export", wanted, "--latest-per-shard")).count("new") for wanted in (topic, "--all")]
    assert "description_lost" in lose_disk(node)
    wait_until_equal(lambda: len(client.describe(topic).partitions), 100)
    assert exported == [read_committed(node, topic).count("new")] * 2 != [0, 0]


def archived_ends(node):
    node.ctl("archive", "flush")
    return {shard["shard"]: shard["archived"] for shard in node.ctl_json("archive", "status")[0]["shards"]}


def position(ends):
    return "--target-position=" + ",".join(f"{shard}:{end}" for shard, end in ends.items())


@pytest.mark.parametrize("has_position, is_damaged", [(False, False), (True, False), (True, True)])
def test_offsets_that_their_group_has_lost_return_to_it(node, client, topic, has_position, is_damaged):
    groups = numbered("group", 4)
    for name in "early", topic:
        node.append(name, ["x"])
    for group in groups:
        client.commit(group, "early", 1)
    ends, early = archived_ends(node), set(node.archive.glob("main/*/segments/*"))
    for group in groups:
        client.commit(group, topic, 1)
    append_archived(node, topic)
    target = "--latest-per-shard"
    if has_position:
        ends[shard_of(node, topic)] = archived_ends(node)[shard_of(node, topic)]
        target = position(ends)
    if is_damaged:
        own = f"shard-{shard_of(node, topic):04}"
        node.kill()
        for segment in set(node.archive.glob("main/*/segments/*")) - early:
            if own not in segment.parts:
                segment.unlink()
    found = lose_disk(node, target)["not_in_group"]
    assert (found["topic"], found["partitions"]) == (topic, [0])
    wait_for("the offsets", lambda: all(topic in node.ctl("--json", "group", "describe", group) for group in groups))
    for group in groups:
        client.delete_group(group)
    assert node.ctl_json("cursor", "list", topic) == []


@pytest.mark.parametrize("is_point_in_time", [False, True])
def test_native_cursor_does_not_join_the_group_of_its_name(node, client, topic, is_point_in_time):
    groups = numbered("group", 4)
    for name in "early", topic:
        node.append(name, ["x"])
    for group in groups:
        client.commit(group, "early", 1)
        node.ctl("cursor", "commit", topic, group, "1")
    time = now()
    node.ctl("archive", "flush")
    append_archived(node, topic)
    assert lose_disk(node, f"--target-time={time}" if is_point_in_time else "--latest-per-shard") == {}
    # Nothing shows the end of a repair that changes nothing.
    sleep(2)
    for group in groups:
        client.delete_group(group)
    assert [cursor["cursor"] for cursor in node.ctl_json("cursor", "list", topic)] == groups


def test_undeleted_topic_is_whole(node, client, topic):
    values = filled_topic(client, topic)
    client.delete(topic)
    node.ctl("archive", "flush")
    node.ctl("stream", "restore", topic)
    append_archived(node, topic)
    values[0].append("archived")
    assert lose_disk(node) == {}
    assert [client.values(topic, index) for index in range(PARTITIONS)] == values


@pytest.mark.parametrize("suffix, kind", [("", "not_deleted"), ("~2", "deleted_alone")])
def test_partial_deletion_is_undone_by_the_suggested_command(node, client, topic, suffix, kind):
    values = filled_topic(client, topic)
    shard = shard_of(node, topic + suffix)
    node.ctl("archive", "flush")
    client.delete(topic)
    archive_shard(node, shard)
    _, *command = lose_disk(node)[kind]["message"].split("`")[1].split()
    if kind == "not_deleted":
        await_deletion(node)
    node.ctl(*command, "--yes")
    wait_until_equal(lambda: [client.values(topic, index) for index in range(PARTITIONS)], values)


def evict_events(node, client, shard, events=1000):
    """Pushes the earlier events out of the shard's journal."""
    neighbour = stream_in_shard(node, shard)
    for number in range(events):
        client.configure(neighbour, {"retention.ms": str(10**9 + number)})


@pytest.mark.parametrize("is_recreated", [False, True])
def test_partial_deletion_is_reported_after_the_journal_has_evicted_it(node, client, topic, is_recreated):
    filled_topic(client, topic)
    shard = shard_of(node, topic)
    node.ctl("archive", "flush")
    client.delete(topic)
    if is_recreated:
        client.create(topic, PARTITIONS)
    evict_events(node, client, shard)
    archive_shard(node, shard)
    assert 2 in lose_disk(node)["outdated"]["partitions"]
    # The manual's remedy.
    assert "deleted" in node.ctl("stream", "history", topic)
    if not is_recreated:
        client.create(topic, PARTITIONS)
    client.delete(topic)
    client.create(topic, PARTITIONS)
    assert client.values(topic, 2) == []


@pytest.mark.parametrize("is_recreated", [False, True])
def test_restore_does_not_take_partitions_from_a_later_deletion(node, client, topic, is_recreated):
    values = filled_topic(client, topic)
    shard = shard_of(node, topic)
    node.ctl("archive", "flush")
    client.delete(topic)
    evict_events(node, client, shard)
    archive_shard(node, shard)
    assert set(lose_disk(node)) == {"outdated"}
    [before] = [event["just_before"] for event in node.ctl_json("stream", "history", topic) if event["kind"] == "deleted"]
    if is_recreated:
        client.create(topic, PARTITIONS)
    else:
        node.ctl("stream", "restore", topic)
    for index in range(PARTITIONS):
        client.trim(topic, client.produce(topic, batch(["later"]), index), index)
    client.delete(topic)
    node.ctl("stream", "restore", topic, "--as-of", before)
    assert [client.values(topic, index) for index in range(PARTITIONS)] == values


def last_restore_state(node, topic):
    return node.ctl_json("stream", "restore", topic, "--status")[0]["state"]


@pytest.mark.parametrize("later_events", [0, pytest.param(1000, marks=pytest.mark.slow)])
def test_restore_that_has_lost_its_cancellation_stays_cancelled(node, client, topic, later_events):
    values = filled_topic(client, topic)
    for seed in range(20):
        client.produce(topic, batch([random.Random(seed).randbytes(4000).hex()]))
    client.trim(topic, 1)
    node.ctl("stream", "restore", topic, "--untrim", "--rate", "1KiB", "--no-wait")
    node.ctl("archive", "flush")
    node.ctl("stream", "restore", topic, "--cancel")
    client.produce(topic, batch(["later"]), 2)
    evict_events(node, client, shard_of(node, f"{topic}~2"), later_events)
    archive_shard(node, shard_of(node, f"{topic}~2"))
    lose_disk(node)
    wait_until_equal(lambda: last_restore_state(node, topic), "cancelled")
    assert "have cancelled it" in node.log.read_text()
    assert client.values(topic, 2) == [*values[2], "later"]


def test_linked_rollback_that_has_lost_its_cancellation_stays_cancelled(node, client):
    application = Application(node, client, "app")
    values = [random.Random(seed).randbytes(8000).hex() for seed in range(10)]
    for offset, value in enumerate(values, 1):
        before_last = now()
        application.process(value, offset).commit()
    application.roll_back(before_last, "--linked", "--rate", "1KiB", "--no-wait")
    wait_for("the member", lambda: application.changelog in node.ctl("stream", "restore", "--status"))
    node.ctl("archive", "flush")
    node.ctl("stream", "restore", application.output, "--cancel")
    node.append(application.changelog, ["later"])
    archive_shard(node, shard_of(node, application.changelog))
    lose_disk(node)
    wait_until_equal(lambda: last_restore_state(node, application.output), "cancelled")
    application.assert_has(values, changelog=[*values, "later"])


@pytest.mark.parametrize("change", ["setting", "promotion"])
def test_lost_description_of_a_mirrored_topic_is_recovered(node, client, topic, tmp_path, change):
    (tmp_path / "source").mkdir()
    with Node(tmp_path / "source") as source, RawClient(source.kafka) as writer:
        values = filled_topic(writer, topic)
        mirror = Mirror(node, source.kafka, topic)
        mirror.once()
        node.ctl("archive", "flush")
        if change == "setting":
            writer.configure(topic, {"segment.ms": "70000"})
            # `--once` would archive the change.
            with mirror:
                mirror.sync()
        else:
            mirror.ctl("promote", topic, "--force", "--yes")
    archive_shard(node, shard_of(node, f"{topic}~2"))
    assert set(lose_disk(node)) == {"description_lost"}
    wait_for("the repair", lambda: "recovered the description" in node.log.read_text())
    if change == "setting":
        assert client.settings(topic)["segment.ms"] == "70000"
    else:
        assert client.produce(topic, batch(["new"])) == len(values[0])


def test_partition_that_awaits_adoption_degrades_health_until_finalize(tmp_path, topic):
    with Node(tmp_path, SETTINGS | {"cluster.level": 2}) as node, RawClient(node.kafka) as client:

        def degraded_checks():
            return [check["name"] for check in json.loads(node.admin("/health"))["checks"] if check["condition"] != "ok"]

        filled_topic(client, topic)
        node.ctl("archive", "flush")
        client.delete(topic)
        client.create(topic, PARTITIONS)
        client.produce(topic, batch(["new"]), 2)
        archive_shard(node, shard_of(node, f"{topic}~2"))
        assert lose_disk(node)
        wait_until_equal(degraded_checks, ["topics"])
        node.ctl("cluster", "finalize")
        assert client.values(topic, 2) == ["new"]
        assert degraded_checks() == []


def test_salvage_reports_a_disagreement(node, client, topic, tmp_path):
    node.kill()
    shutil.copytree(node.data, tmp_path / "outdated")
    node.start()
    filled_topic(client, topic)
    archive_shard(node, shard_of(node, f"{topic}~2"))
    node.kill()
    options = ["--archive", node.archive, "--from", tmp_path / "outdated", "--to", tmp_path / "salvaged", "--json"]
    report = json.loads(run(tmp_path, BINARIES / "duramen-restore", "salvage", *options))
    assert [(found["kind"], found["partitions"]) for found in report["topic_disagreements"]] == [("description_lost", [2])]
