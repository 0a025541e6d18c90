"""The erasure check doesn't pass over a value that its tombstone has failed to delete."""

import json
import subprocess
import zlib

import pytest
from compacted import EAGER, fetch_all, status, wait_for_pass, write
from kafka.partitioner.default import murmur2
from node import BINARIES, Node
from processes import ENVIRONMENT, wait_for
from raw import RawClient
from test_compaction import now, restore_tool
from test_erasure import PLANTED, archiver, causes, holders, now_archived
from test_erasure_copies import erase_and_sweep

DELETION = [("person", PLANTED), ("person", None), ("other", "kept")]


def key_in(java, librdkafka):
    """A key that the two partitioners put into these of four partitions."""
    return next(key for key in (b"%d" % number for number in range(999)) if (murmur2(key) % 4, zlib.crc32(key) % 4) == (java, librdkafka))


@pytest.mark.parametrize(("policy", "undo"), [("compact,delete", None), ("compact,delete", "--untrim"), ("compact", "--replace")])
def test_check_counts_tombstones_of_a_topic_that_was_compacted(tmp_path, policy, undo):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", "keyed", "--partitions", "2", "--compression", "none")
        write(node.kafka, "keyed", DELETION, range(2))
        earlier = now()
        client.configure("keyed", {"cleanup.policy": policy})
        if undo:
            client.configure("keyed", {"segment.ms": "1"})
            wait_for_pass(node, "keyed", end=2)
        node.ctl("stream", "set", "keyed", "--no-compact")
        if undo:
            node.ctl("stream", "restore", "keyed", "--as-of", earlier, undo, "--yes")
        before = now_archived(node)
        erase_and_sweep(node, before)
        assert holders(node.archive) and causes(node, before, "--ignore-partitioning", "default/keyed") == {"tombstones"}
        assert causes(node, before, "--ignore-tombstones", "default/keyed") == set()
        archiver(node, 0, "erase", "--check", "--before", before, "--ignore-tombstones", "default/keyed~1", code=2)

        command = [BINARIES / "duramen-archiver", "--archive", node.archive, "erase", "--check", "--before", before]
        assert subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True).stdout.count("\n- ") == 2
        node.ctl("append", "imported", "--import", stdin=restore_tool(node, "export", "keyed"))


@pytest.mark.parametrize("mistake", [None, "growth", "partitioner"])
def test_check_remembers_an_expired_tombstone_in_the_wrong_partition(tmp_path, mistake):
    key = key_in(java=2, librdkafka=1)
    value_at = 0 if mistake == "growth" else 2
    tombstone_at = 1 if mistake == "partitioner" else 2
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", "keyed", "--partitions", "2" if mistake == "growth" else "4", "--compression", "none")
        client.configure("keyed", EAGER)
        write(node.kafka, "keyed", [(key, PLANTED), (key_in(value_at, 3), "kept")], [value_at])
        wait_for("a pass", lambda: status(node, "keyed")[value_at]["end"])
        if mistake == "growth":
            client.grow("keyed", 4)
        write(node.kafka, "keyed", [(key, None), (key_in(tombstone_at, 3), "kept")], [tombstone_at])
        before = now_archived(node)
        assert ("partitioning" in causes(node, before)) == bool(mistake)

        tombstone = 0 if mistake else 2
        wait_for("the tombstone to expire", lambda: tombstone not in fetch_all(client, "keyed", tombstone_at))
        erase_and_sweep(node, now_archived(node))
        assert (causes(node, before), holders(node.archive)) == (({"partitioning"}, {"main"}) if mistake else (set(), set()))
        assert causes(node, before, "--ignore-partitioning", "default/keyed") == set()


def test_check_counts_tombstones_after_an_undelete_to_before_compaction(tmp_path):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", "keyed", "--partitions", "100", "--compression", "none")
        write(node.kafka, "keyed", DELETION, [99])
        earlier = now_archived(node)
        node.ctl("stream", "set", "keyed", "--compact")
        client.delete("keyed")
        node.ctl("stream", "restore", "keyed", "--as-of", earlier, "--yes")
        before = now_archived(node)
        erase_and_sweep(node, before)
        assert holders(node.archive) and causes(node, before, "--ignore-partitioning", "default/keyed") == {"tombstones"}


def test_check_names_its_topics_and_rejects_unknown_ones(tmp_path):
    with Node(tmp_path, {"cluster.level": 2}) as node, RawClient(node.kafka) as client:
        for topic in "keyed", "plain":
            client.create(topic, 1, {"cleanup.policy": "compact"})
        write(node.kafka, "plain", DELETION)
        client.configure("plain", {"cleanup.policy": "delete"})
        node.ctl("cluster", "finalize")
        before = now_archived(node)
        check = ["erase", "--check", "--before", before]
        for option in "--ignore-tombstones", "--ignore-partitioning", "--count-tombstones":
            archiver(node, 0, *check, option, "default/misspelled", code=2)
        assert json.loads(archiver(node, 0, *check).stdout)["counted_tombstones"] == ["default/keyed"]
        assert causes(node, before, "--count-tombstones", "default/plain") == {"tombstones"}


@pytest.mark.parametrize("removal", ["trim", "restore"])
def test_check_fails_if_a_misplaced_tombstone_has_left_no_trace(tmp_path, removal):
    key = key_in(java=2, librdkafka=1)
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", "keyed", "--partitions", "4", "--compression", "none")
        client.configure("keyed", EAGER | {"cleanup.policy": "compact,delete"})
        write(node.kafka, "keyed", [(key, PLANTED)], [2])
        write(node.kafka, "keyed", [(key, None), (key_in(1, 3), "kept")], [1])
        if removal == "trim":
            node.ctl("stream", "trim", "keyed~1", "1")
        else:
            wait_for("the tombstone to expire", lambda: fetch_all(client, "keyed", 1) == [1])
            client.delete("keyed")
            node.ctl("stream", "restore", "keyed")
        write(node.kafka, "keyed", [(key_in(1, 3), "later")], [1])
        wait_for("a later pass", lambda: status(node, "keyed")[1]["end"] == 2)
        before = now_archived(node)
        erase_and_sweep(node, before)
        assert holders(node.archive) and causes(node, before) == {"unknown_partitioning"}
        assert causes(node, before, "--ignore-partitioning", "default/keyed") == set()
