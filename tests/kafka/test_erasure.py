"""Erasure: once both checks pass, a byte search finds no deleted value."""

import json
import subprocess
from functools import partial

import pytest
from batches import batch
from cluster import Cluster
from compacted import fetch_all, read, wait_for_pass, write
from node import BINARIES, Node
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError, wait_for, wait_until_equal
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
    branch = ["--branch", node.settings["archive.branch"]] if "archive.branch" in node.settings else []
    result = archiver(node, 0, "erase", "--check", "--before", before, *branch, *options, code=None)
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


def now_archived(node):
    time = now()
    node.ctl("archive", "flush")
    return time


def delete(node, client):
    client.delete("deleted")
    client.trim("trimmed", 1)
    return now_archived(node)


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
        before = now_archived(node)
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


def erase_now(node):
    before = now_archived(node)
    archiver(node, 0, "expire", "--window", "30d", "--erase", "--delete", "--yes")
    archiver(node, 0, "erase", "--before", before, "--yes")


def create_keyed(node, records):
    node.ctl("stream", "create", "keyed", "--compact", "--compression", "none")
    for record in records:
        write(node.kafka, "keyed", [record])


@pytest.mark.parametrize("moment", [{"running": True}, {"end": 3}])
def test_trim_during_or_after_a_pass_needs_another_pass(tmp_path, moment):
    with Node(tmp_path, {"compaction.rate": "64KiB"}) as node, RawClient(node.kafka) as client:
        create_keyed(node, [("slow", "x" * 300_000), ("person", PLANTED), ("a", "1"), ("b", "1")])
        client.configure("keyed", {"segment.ms": "1"})
        wait_for_pass(node, "keyed", **moment)
        client.trim("keyed", 2)
        before = now()
        wait_for_pass(node, "keyed", end=3)
        node.ctl("archive", "flush")
        assert "trimmed_image" in causes(node, before)
        client.configure("keyed", {"max.compaction.lag.ms": "1"})
        wait_for_pass(node, "keyed", kept_records=1)
        erase_now(node)
        archiver(node, 1, "expire", "--delete")
        assert causes(node, before) == holders(node.archive) == set()


def test_node_check_fails_for_a_later_image_with_a_deleted_value(tmp_path):
    with Node(tmp_path, {"local_retention.age": "1s"}) as node:
        create_keyed(node, [("person", PLANTED), ("person", None)])
        before = now()
        wait_for("the node to erase", partial(nodes_are_erased, node, before))
        node.kill()
        node.start({"local_retention.age": "7d"})
        node.ctl("stream", "set", "keyed", "--setting", "segment.ms=1")
        wait_for_pass(node, "keyed", end=1)
        erase_now(node)
        assert holders(node.data) and not nodes_are_erased(node, before)


def test_check_finds_later_restores_and_interrupted_uploads(tmp_path):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        create_keyed(node, [("a", "1"), ("person", PLANTED), ("person", None)])
        node.ctl("archive", "flush")
        segment = next(node.archive.glob("main/*/segments/*"))
        upload = segment.with_name(f"{segment.name}#1")
        upload.write_text(PLANTED)
        before = now()
        client.trim("keyed", 1)
        node.ctl("stream", "restore", "keyed", "--untrim")
        erase_now(node)
        assert causes(node, before) >= {"restored", "stray_file"}
        archiver(node, 1, "expire", "--delete")
        assert "restored" in causes(node, before) and not upload.exists()


def test_reads_stop_returning_records_after_an_erase_command(tmp_path):
    with Node(tmp_path) as node:
        create_keyed(node, [("person", PLANTED), ("person", "replaced"), ("other", "kept")])
        earlier = now()
        node.ctl("stream", "set", "keyed", "--setting", "max.compaction.lag.ms=1")
        wait_for_pass(node, "keyed", end=2)
        assert read(node, "keyed") == read(node, "keyed", "--as-of", earlier) == [0, 1, 2]
        erase_now(node)
        wait_until_equal(lambda: read(node, "keyed"), [1, 2])
        with pytest.raises(CommandError, match="expired"):
            read(node, "keyed", "--as-of", earlier)
