"""Erasure: once both checks pass, a byte search finds no deleted value."""

import json
import subprocess
from functools import partial

import pytest
from batches import batch
from cluster import Cluster
from compacted import fetch_all, wait_for_pass, write
from node import BINARIES, Node
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError, wait_for
from raw import RawClient
from test_compaction import now, restore_tool
from test_maintenance import FAKED_CLOCK

PLANTED = "PLANTED-VALUE"


def archiver(node, day, *arguments, code=0):
    command = [*FAKED_CLOCK, f"FAKETIME=+{day}d", BINARIES / "duramen-archiver", "--archive", node.archive, "--json", *arguments]
    result = subprocess.run(command, env=ENVIRONMENT, input="", capture_output=True, text=True, timeout=DEADLINE_SECONDS)
    assert code in (None, result.returncode), result.stderr
    return result


def causes(node, before, *options):
    result = archiver(node, 0, "erase", "--check", "--before", before, *options, code=None)
    assert result.stdout, result.stderr
    found = {finding["cause"] for finding in json.loads(result.stdout)["findings"]}
    assert result.returncode == bool(found)
    return found


def holders(directory):
    search = subprocess.run(["grep", "-rlsaF", PLANTED, "."], cwd=directory, capture_output=True, text=True)
    return {path.split("/")[1] for path in search.stdout.split()}


def nodes_are_erased(node, before):
    try:
        return node.ctl_json("cluster", "erasure", "--before", before)[0]["erased"]
    except CommandError:
        return False


def plant(node, client):
    """Writes a deleted stream, and a trimmed batch with its duplicate, beside far more bytes that stay."""
    for name in "deleted", "trimmed", "kept":
        node.ctl("stream", "create", name, "--partitions", "3", "--compression", "none")
    for partition in range(3):
        client.produce("deleted", batch([PLANTED]), partition)
        client.produce("kept", batch(["x" * 100_000]), partition)
    repeated = batch([PLANTED], producer=client.new_producer(), sequence=0)
    assert [client.produce("trimmed", records) for records in (repeated, repeated, batch(["kept"]))] == [0, 0, 1]


def delete(node, client):
    client.delete("deleted")
    client.trim("trimmed", 1)
    before = now()
    node.ctl("archive", "flush")
    return before


def test_hurried_erasure_clears_the_archive_and_three_nodes(tmp_path):
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client:
        node = cluster.nodes[0]
        plant(node, client)
        node.ctl("stream", "create", "keyed", "--compact", "--compression", "none")
        write(cluster.kafka, "keyed", [("person", PLANTED), ("person", None), ("other", "kept")])
        early = delete(node, client)
        assert len(holders(tmp_path)) == 4
        assert causes(node, early) == {"retention_window", "tombstones"}
        assert "not_archived" in causes(node, "2100-01-01T00:00:00Z")
        archiver(node, 0, "erase", "--yes", code=2)
        archiver(node, 0, "expire", "--window", "30d", "--hosted", "--delete", "--yes")

        client.configure("keyed", {"max.compaction.lag.ms": "1"})
        wait_for_pass(node, "keyed", end=2)
        before = now()
        node.ctl("archive", "flush")
        archiver(node, 0, "erase", "--before", before, code=2)
        archiver(node, 0, "erase", "--before", before, "--dry-run")
        assert causes(node, before) == {"retention_window"}
        for _ in range(2):
            assert json.loads(archiver(node, 0, "erase", "--before", before, "--yes").stdout)["merging"]["hosted"]
            assert causes(node, before) == {"awaiting_deletion"}
        archiver(node, 1, "expire", "--delete")
        assert causes(node, before) == causes(node, early) == set()
        assert "archive" not in holders(tmp_path)

        with pytest.raises(CommandError, match=r"local_retention\.age"):
            node.ctl("cluster", "erasure", "--before", before)
        cluster.kill()
        cluster.start({"local_retention.age": "1s"})
        wait_for("the nodes to erase", partial(nodes_are_erased, node, before))
        assert holders(tmp_path) == set()
        assert [fetch_all(client, name) for name in ("trimmed", "keyed", "kept")] == [[1], [1, 2], [0]]
        restore_tool(node, "verify", "--full")

        (cluster.nodes[1].data / "wal.damaged-1").mkdir()
        with pytest.raises(CommandError, match=r"wal\.damaged-1"):
            node.ctl("cluster", "erasure", "--before", before)
        cluster.nodes[1].kill()
        assert not nodes_are_erased(node, before)


def test_daily_runs_erase_within_the_window_and_46_days(tmp_path):
    with Node(tmp_path, {"local_retention.age": "1s"}) as node, RawClient(node.kafka) as client:
        plant(node, client)
        node.ctl("archive", "snapshot")
        node.ctl("archive", "flush")
        # The deletion just misses an examination.
        horizon = now()
        for day in range(2, 12, 2):
            archiver(node, day, "expire", "--window", "1d", "--floor", horizon, "--erase", "--delete", "--yes")
        before = delete(node, client)
        for day in range(12, 58, 2):
            archiver(node, day, "expire", "--delete")
            if day == 30:
                assert causes(node, before) == {"not_thinned"}
        assert causes(node, before) == set()
        wait_for("the idle node to erase", partial(nodes_are_erased, node, before))
        assert holders(tmp_path) == set()


def test_old_branch_and_hydrated_files_keep_records_until_deleted(tmp_path):
    with Node(tmp_path, {"local_retention.age": "1s"}) as node, RawClient(node.kafka) as client:
        plant(node, client)
        node.ctl("restore-point", "create", "all")
        node.restore("all")
        node.start()
        before = delete(node, client)
        archiver(node, 0, "expire", "--window", "30d", "--merge", "--delete", "--yes")
        archiver(node, 0, "erase", "--before", before, "--yes")
        assert causes(node, before) == causes(node, before, "--ignore-branch", "main") == {"branch", "awaiting_deletion"}
        restore_tool(node, "branch", "delete", "main", "--confirm", "main")
        archiver(node, 0, "erase", "--before", now(), "--yes")
        assert holders(node.data) == {"hydrated"}
        archiver(node, 1, "expire", "--delete")
        assert causes(node, before) == set()
        wait_for("the node to erase", partial(nodes_are_erased, node, before))
        assert holders(node.data) == holders(node.archive) == set()
        assert fetch_all(client, "trimmed") == [1]
