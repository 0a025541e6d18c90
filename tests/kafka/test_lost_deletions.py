"""A partition accepts a change during its topic's deletion, and a cluster restore then loses a part of the deletion or of its undelete."""

from datetime import datetime, timedelta
from itertools import count

import pytest
from batches import batch
from node import BINARIES, Node
from processes import ENVIRONMENT, wait_for, wait_until_equal
from test_deletion_races import call
from test_disk_loss import SETTINGS, archive_shard, archived_ends, evict_events, last_restore_state, lose_disk, position, shard_of
from transactional import read_committed


@pytest.fixture
def node(tmp_path, monkeypatch):
    """It deletes a topic's further partitions only in the background, up to a second after partition 0."""
    if b"FAILPOINTS" not in (BINARIES / "duramen").read_bytes():
        pytest.skip("it needs failpoints, which only the build for tests has")
    monkeypatch.setitem(ENVIRONMENT, "FAILPOINTS", "topics.propagate=return")
    with Node(tmp_path, SETTINGS) as node:
        yield node


def append_racing(node, topic):
    return call(node, "POST", f"{topic}~1/records?ack=archived", {"records": [{"value": "racing"}]})


def delete_during(node, client, change):
    """Deletes a topic with an old record in both partitions, and changes it in between. Returns its name, and the shard of partition 0."""
    names = (f"topic-{number}" for number in count())

    def attempt():
        topic = next(names)
        client.create(topic, 2)
        for name in topic, f"{topic}~1":
            node.append(name, ["old"])
        shard = shard_of(node, topic)
        node.ctl("archive", "flush")
        # The background job has just run when it has deleted another topic's partition.
        client.create("other", 2)
        wait_for("the other partition", lambda: call(node, "GET", "other~1"))
        client.delete("other")
        wait_for("the background job", lambda: not call(node, "GET", "other~1"))
        client.delete(topic)
        return change(node, topic) and (topic, shard)

    topic, shard = wait_for("a change during a deletion", attempt)
    wait_for("the partition's deletion", lambda: not call(node, "GET", f"{topic}~1"))
    return topic, shard


def just_before_deletion(node, topic):
    [time] = [event["just_before"] for event in node.ctl_json("stream", "history", topic) if event["kind"] == "deleted"]
    return time


def lose_deletion_of_partition(node, client, shard):
    evict_events(node, client, shard)
    archive_shard(node, shard)
    assert "outdated" in lose_disk(node)


@pytest.mark.parametrize("is_earlier", [False, True])
def test_resumed_undelete_keeps_the_records_of_a_partition_that_has_lost_its_deletion(node, client, is_earlier):
    topic, shard = delete_during(node, client, append_racing)
    early = {found["shard"]: found["archived"] for found in node.ctl_json("archive", "status")[0]["shards"]}
    before = just_before_deletion(node, topic)
    earlier = (datetime.fromisoformat(before) - timedelta(microseconds=1)).isoformat()
    job = node.ctl_json("stream", "restore", topic, "--as-of", earlier if is_earlier else before)[0]["id"]
    node.ctl("archive", "flush")
    # The id is the index of the entry that has begun the job.
    lose_disk(node, position(early | {shard: int(job) + 1}))
    wait_until_equal(lambda: last_restore_state(node, topic), "finished")
    if is_earlier:
        node.ctl("stream", "restore", topic, "--as-of", before, "--replace", "--yes")
    assert sorted(read_committed(node, topic)) == ["old", "old", "racing"]


@pytest.mark.slow
def test_restores_have_the_records_of_a_partition_that_was_never_deleted(node, client):
    topic, shard = delete_during(node, client, append_racing)
    lose_deletion_of_partition(node, client, shard)
    node.ctl("stream", "restore", topic, "--as", "copy")
    node.ctl("stream", "restore", topic)
    assert [sorted(read_committed(node, name)) for name in ("copy", topic)] == [["old", "old", "racing"]] * 2


@pytest.mark.slow
def test_restore_warns_if_another_topic_has_adopted_a_partition(node, client):
    topic, shard = delete_during(node, client, append_racing)
    lose_deletion_of_partition(node, client, shard)
    before = just_before_deletion(node, topic)
    client.create(topic, 2)
    wait_for("the adoption", lambda: not client.describe(topic).partitions[1].error_code)
    client.produce(topic, batch(["new"]), 1)
    assert "lost the deletion" in node.ctl("stream", "restore", topic, "--as-of", before, "--as", "copy")
    assert read_committed(node, "copy") == ["old", "old"]
    assert "lost the deletion" not in node.ctl("stream", "restore", topic, "--keep-new")
    assert sorted(read_committed(node, topic)) == ["new", "old", "old", "racing"]


@pytest.mark.parametrize("is_recreated", [False, True])
def test_suggested_command_repeats_an_undelete_that_partition_0_has_lost(node, client, is_recreated):
    def change(node, topic):
        if is_recreated:
            node.append(topic, ["new"])
        return append_racing(node, topic)

    topic, shard = delete_during(node, client, change)
    before = archived_ends(node)
    node.ctl("stream", "restore", topic, *["--keep-new"] * is_recreated)
    found = lose_disk(node, position(archived_ends(node) | {shard: before[shard]}))
    node.ctl(*found["restored_alone"]["message"].split("`")[1].split()[1:], "--yes")
    assert sorted(read_committed(node, topic)) == ["old", "old", "racing"]


@pytest.mark.parametrize("options", [[], ["--keep-new"]], ids=" ".join)
def test_repeated_undelete_keeps_the_changes_of_a_partition_that_was_restored_alone(node, client, group, options):
    topic, shard = delete_during(node, client, lambda *_: True)
    if options:
        node.append(topic, ["new"])
    before = archived_ends(node)
    node.ctl("stream", "restore", topic, *options)
    client.commit(group, topic, 1, 1)
    if options:
        client.produce(topic, batch(["later"]), 1)
    assert "restored_alone" in lose_disk(node, position(archived_ends(node) | {shard: before[shard]}))
    node.ctl("stream", "restore", topic, *options)
    assert node.ctl_json("cursor", "get", f"{topic}~1", group)[0]["offset"] == 1
    assert ("later" in read_committed(node, topic)) == bool(options)


def test_copy_omits_what_a_partition_accepted_as_a_part_of_the_undeleted_topic(node, client):
    topic, shard = delete_during(node, client, append_racing)
    ends = {found["shard"]: found["archived"] for found in node.ctl_json("archive", "status")[0]["shards"]}
    before = just_before_deletion(node, topic)
    node.ctl("stream", "restore", topic)
    lose_disk(node, position(ends | {shard: archived_ends(node)[shard]}))
    node.append(f"{topic}~1", ["later"])
    node.ctl("stream", "restore", topic, "--as-of", before, "--as", "copy")
    assert "later" not in read_committed(node, "copy")


def test_restored_cursors_include_one_that_began_during_the_deletion(node, client, group):
    topic, _ = delete_during(node, client, lambda node, topic: call(node, "PUT", f"{topic}~1/cursors/{group}", {"offset": 1}))
    before = just_before_deletion(node, topic)
    node.ctl("stream", "restore", topic)
    client.commit(group, topic, 1)
    node.ctl("stream", "restore", topic, "--as-of", before, "--replace", "--restore-cursors", "--yes")
    assert client.committed(group) == {0: (0, ""), 1: (1, "")}
