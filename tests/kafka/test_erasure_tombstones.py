"""The erasure check doesn't pass over a value that its tombstone has failed to delete."""

import json
import subprocess
import zlib

import pytest
from compacted import EAGER, fetch_all, wait_for_pass, write
from node import BINARIES, Node
from processes import ENVIRONMENT, wait_for
from raw import RawClient
from test_compaction import now, restore_tool
from test_erasure import PLANTED, archiver, causes, holders, now_archived
from test_erasure_copies import erase_and_sweep

DELETION = [("person", PLANTED), ("person", None), ("other", "kept")]


def report(node):
    return json.loads(archiver(node, 0, "erase", "--check", "--before", now_archived(node), code=None).stdout)


@pytest.mark.parametrize("undo", [None, ["--untrim"], ["--replace", "--yes"]])
def test_check_counts_tombstones_of_a_topic_that_was_compacted(tmp_path, undo):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", "keyed", "--partitions", "2", "--compression", "none")
        write(node.kafka, "keyed", DELETION, range(2))
        earlier = now()
        node.ctl("stream", "set", "keyed", "--compact")
        if undo:
            client.configure("keyed", {"segment.ms": "1"})
            wait_for_pass(node, "keyed", end=2)
        node.ctl("stream", "set", "keyed", "--no-compact")
        if undo:
            node.ctl("stream", "restore", "keyed", "--as-of", earlier, *undo)
        before = now_archived(node)
        erase_and_sweep(node, before)
        assert holders(node.archive) and causes(node, before) == {"tombstones"}
        assert causes(node, before, "--ignore-tombstones", "default/keyed") == set()

        command = [BINARIES / "duramen-archiver", "--archive", node.archive, "erase", "--check", "--before", before]
        assert subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True).stdout.count("\n- ") == 1
        node.ctl("append", "imported", "--import", stdin=restore_tool(node, "export", "keyed"))


def test_check_finds_a_value_from_before_its_topic_has_grown(tmp_path):
    key = next(key for key in map(str, range(99)) if zlib.crc32(key.encode()) % 4 == 3)
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        client.create("keyed", 2, EAGER | {"delete.retention.ms": "3600000"})
        write(node.kafka, "keyed", [(key, None), (key, PLANTED)], [1])
        assert report(node)["topics_with_scattered_keys"] == []

        client.grow("keyed", 4)
        write(node.kafka, "keyed", [(key, None), ("other", "kept")], [3])
        [missed] = [finding for finding in report(node)["findings"] if finding["cause"] == "other_partition"]
        assert (missed["stream"], missed["offset"]) == ("default/keyed~1", 1)
        assert "other_partition" not in causes(node, now_archived(node), "--ignore-tombstones", "default/keyed")
        write(node.kafka, "keyed", [(key, None)], [1])
        assert "other_partition" not in causes(node, now_archived(node))

        client.configure("keyed", EAGER)
        wait_for("the tombstone to expire", lambda: fetch_all(client, "keyed", 3) == [1])
        assert report(node)["topics_with_scattered_keys"] == ["default/keyed"]
