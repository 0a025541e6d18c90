"""The erasure checks fail while a later copy of a deleted value is stored."""

import json
from datetime import UTC, datetime, timedelta
from functools import partial
from urllib.request import Request, urlopen

import pytest
from batches import batch
from cluster import Cluster
from compacted import read, wait_for_pass, write
from node import CLIENT_PORT, Node
from processes import DEADLINE_SECONDS, CommandError, wait_for
from raw import RawClient
from test_compaction import restore_tool
from test_erasure import PLANTED, archiver, causes, create_keyed, delete, holders, nodes_are_erased, now_archived, plant

LONG_PROVISIONAL_WINDOW = {"cluster.shards": 1, "cluster.lease": "5s", "cluster.window_age": "30s"}


def erase_and_sweep(node, before, day=2):
    """It begins when the hold of a stream restore has lapsed."""
    node.ctl("archive", "flush")
    archiver(node, day, "expire", "--window", "30d", "--erase", "--delete", "--yes")
    archiver(node, day, "erase", "--before", before, "--yes")
    archiver(node, day + 2, "expire", "--delete")


@pytest.mark.parametrize("later_events", [0, 1024])
def test_check_finds_a_restore_whose_time_has_expired(tmp_path, later_events):
    with Node(tmp_path, {"cluster.shards": 1}) as node, RawClient(node.kafka) as client:
        plant(node, client)
        before = delete(node, client)
        node.ctl("stream", "restore", "deleted")
        # Each partition's creation is an event, and a journal keeps a thousand.
        client.create("later", max(later_events, 1))
        for _ in range(3):
            client.produce("later", batch(["kept"]))
            node.ctl("archive", "flush")
            node.ctl("archive", "snapshot")
        assert "restored" in causes(node, before)

        later = now_archived(node)
        erase_and_sweep(node, later)
        for day in range(6, 16, 2):
            archiver(node, day, "expire", "--delete")
        assert holders(node.archive) and causes(node, before) - {"retention_window"} in ({"restored"}, {"unknown_restores"})
        assert causes(node, later) == set()


@pytest.mark.parametrize("target", ["deleted", "renamed"])
def test_check_finds_the_copy_of_a_cancelled_restore(tmp_path, target):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", "deleted", "--compression", "none")
        for _ in range(40):
            client.produce("deleted", batch([PLANTED * 10_000]))
        client.delete("deleted")
        before = now_archived(node)
        node.ctl("stream", "restore", "deleted", "--rate", "100KiB", "--no-wait", *(["--as", target] if target != "deleted" else []))
        wait_for("a copied batch", lambda: node.ctl_json("stream", "restore", target, "--status")[0]["position"])
        node.ctl("stream", "restore", target, "--cancel")
        erase_and_sweep(node, before)
        assert holders(node.archive) and causes(node, before) == {"restored"}


def test_check_finds_an_undelete_on_an_old_branch(tmp_path):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        plant(node, client)
        before = delete(node, client)
        node.ctl("restore-point", "create", "deleted")
        node.ctl("stream", "restore", "deleted")
        node.restore("deleted", "branch")
        node.start()
        node.append("later", ["kept"])
        erase_and_sweep(node, now_archived(node))
        assert holders(node.archive) and causes(node, before) == {"branch"}
        restore_tool(node, "branch", "delete", "main", "--confirm", "main")
        # The deletion has the time of the last run.
        erase_and_sweep(node, (datetime.now(UTC) + timedelta(days=5)).isoformat(), day=6)
        assert causes(node, before) == holders(node.archive) == set()


def test_check_finds_a_late_retry_of_a_trimmed_batch(tmp_path):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", "trimmed", "--compression", "none")
        repeated = batch([PLANTED], producer=client.new_producer(), sequence=0)
        client.produce("trimmed", repeated)
        client.trim("trimmed", 1)
        before = now_archived(node)
        assert client.produce("trimmed", repeated) == 0
        erase_and_sweep(node, before)
        assert holders(node.archive) and causes(node, before) == {"retention_window"}
        erase_and_sweep(node, now_archived(node), day=6)
        assert causes(node, before) == holders(node.archive) == set()


def append_provisionally(node, stream, value):
    url = f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{stream}/records?ack=local"
    request = Request(url, json.dumps({"records": [{"key": "person", "value": value}]}).encode(), {"Content-Type": "application/json"})
    return json.load(urlopen(request, timeout=DEADLINE_SECONDS)).get("provisional")


def displace_planted_records(cluster, client, streams):
    """Returns the old leader, which is down and has the only copy of the records, and another node."""
    [leader] = [node for node in cluster.nodes if node.kafka == client.leader(streams[0])]
    followers = [node for node in cluster.nodes if node is not leader]
    wait_for("the provisional window", partial(append_provisionally, leader, streams[0], "first"))
    for node in followers:
        node.kill()
    assert all(append_provisionally(leader, stream, PLANTED) for stream in streams)
    leader.kill()
    for node in followers:
        node.spawn()
    for node in followers:
        wait_for("a new leader", node.is_ready)
    return leader, node


def test_check_finds_the_late_rescue_of_a_deleted_stream(tmp_path):
    with Cluster(tmp_path, LONG_PROVISIONAL_WINDOW) as cluster, RawClient(cluster.kafka) as client:
        cluster.nodes[0].ctl("stream", "create", "deleted", "--compression", "none")
        leader, node = displace_planted_records(cluster, client, ["deleted"])
        client.delete("deleted")
        before = now_archived(node)

        leader.start()
        wait_for("the rejected rescue", lambda: "deleted" in node.ctl("cluster", "rescued"))
        erase_and_sweep(node, before)
        assert holders(node.archive) and causes(node, before) == {"retention_window"}


def rescued_streams_in_the_way(node, before):
    findings = json.loads(archiver(node, 0, "erase", "--check", "--before", before, code=None).stdout)["findings"]
    return {finding["stream"] for finding in findings if finding["cause"] == "rescued"}


def test_rescue_keeps_a_key_deleted_and_the_check_finds_the_copy(tmp_path):
    with Cluster(tmp_path, LONG_PROVISIONAL_WINDOW) as cluster, RawClient(cluster.kafka) as client:
        for name, *options in ["kept"], ["deleted"], ["keyed", "--compact", "--rescue", "append"]:
            cluster.nodes[0].ctl("stream", "create", name, "--compression", "none", *options)
        leader, node = displace_planted_records(cluster, client, ["kept", "deleted", "keyed"])
        write(node.kafka, "keyed", [("person", None)])
        tombstoned = now_archived(node)

        leader.start()
        wait_for("the rescue", lambda: all(name in node.ctl("cluster", "rescued") for name in ("kept", "deleted", "keyed")))
        assert read(node, "keyed") == read(node, "keyed~rescued") == [0]
        client.delete("deleted")
        before = now_archived(node)
        assert rescued_streams_in_the_way(node, tombstoned) == {"default/keyed~rescued"}
        assert rescued_streams_in_the_way(node, before) == {"default/keyed~rescued", "default/deleted~rescued"}
        for name in "keyed~rescued", "deleted~rescued":
            node.ctl("stream", "delete", name)
        assert rescued_streams_in_the_way(node, now_archived(node)) == set()


def test_check_finds_a_late_rescue_into_a_restored_topic(tmp_path):
    with Cluster(tmp_path, LONG_PROVISIONAL_WINDOW) as cluster, RawClient(cluster.kafka) as client:
        for name, *options in ["kept"], ["keyed", "--compact"]:
            cluster.nodes[0].ctl("stream", "create", name, "--compression", "none", *options)
        leader, node = displace_planted_records(cluster, client, ["kept", "keyed"])
        client.delete("keyed")
        node.ctl("stream", "restore", "keyed")
        before = now_archived(node)

        leader.start()
        wait_for("the rescue", lambda: "keyed" in node.ctl("cluster", "rescued"))
        erase_and_sweep(node, before)
        assert holders(node.archive) and causes(node, before) == {"retention_window"}


def test_undelete_names_the_missing_rescued_stream_of_a_partition(tmp_path):
    rescued = "orders~1~rescued"
    with Cluster(tmp_path, LONG_PROVISIONAL_WINDOW) as cluster, RawClient(cluster.kafka) as client:
        client.create("orders", 2)
        leader, node = displace_planted_records(cluster, client, ["orders", "orders~1"])
        leader.start()
        wait_for("the rescue", lambda: rescued in node.ctl("--json", "stream", "list"))
        for name in "orders", rescued:
            node.ctl("stream", "delete", name)
        assert rescued in str(node.ctl_json("stream", "restore", "orders", "--dry-run")[0]["warnings"])
        node.ctl("stream", "restore", rescued)
        assert PLANTED in node.ctl("read", rescued)


def test_check_counts_tombstones_after_compaction_was_switched_off(tmp_path):
    with Node(tmp_path) as node:
        create_keyed(node, [("person", PLANTED), ("other", "kept"), ("person", None)])
        node.ctl("stream", "set", "keyed", "--setting", "segment.ms=1")
        wait_for_pass(node, "keyed", end=2)
        node.ctl("stream", "set", "keyed", "--no-compact")
        assert "tombstones" in causes(node, now_archived(node))
        node.ctl("stream", "delete", "keyed")
        node.ctl("stream", "restore", "keyed")
        assert "tombstones" in causes(node, now_archived(node))

        node.ctl("stream", "set", "keyed", "--compact", "--setting", "max.compaction.lag.ms=1")
        write(node.kafka, "keyed", [("other", "kept")])
        wait_for_pass(node, "keyed", end=3)
        node.ctl("stream", "set", "keyed", "--no-compact")
        assert "tombstones" not in causes(node, now_archived(node))
        write(node.kafka, "keyed", [("other", None)])
        assert "tombstones" in causes(node, now_archived(node))


def test_erase_fails_while_a_hold_keeps_older_records(tmp_path):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        plant(node, client)
        client.delete("kept")
        node.ctl("stream", "restore", "kept", "--rate", "100MiB")
        before = delete(node, client)
        archiver(node, 0, "expire", "--window", "30d", "--erase", "--delete", "--yes")
        [hold] = json.loads(archiver(node, 0, "erase", "--before", before, "--yes", code=1).stdout)["merging"]["blocking_holds"]
        restore_tool(node, "hold", "release", hold)
        archiver(node, 0, "erase", "--before", before, "--yes")
        archiver(node, 1, "expire", "--delete")
        assert causes(node, before) == holders(node.archive) == set()


def test_node_check_finds_old_directories_and_copies_of_lost_segments(tmp_path):
    with Node(tmp_path, {"cluster.shards": 1, "local_retention.age": "1s"}) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", "deleted", "--compression", "none")
        client.produce("deleted", batch([PLANTED]))
        for _ in range(3):
            node.ctl("archive", "flush")
            node.ctl("archive", "snapshot")
            node.append("other", ["kept"])
        node.ctl("restore-point", "create", "all")
        node.restore("all")
        node.start()
        client.delete("deleted")
        before = now_archived(node)
        wait_for("the WAL to be purged", partial(nodes_are_erased, node, before))

        for leftover in node.data / ".old-1", node.data / "hydrated/.lost":
            leftover.mkdir()
            with pytest.raises(CommandError, match=leftover.name):
                node.ctl("cluster", "erasure", "--before", before)
            leftover.rmdir()
        [lost] = [path for path in node.archive.glob("main/*/segments/*") if PLANTED.encode() in path.read_bytes()]
        lost.unlink()
        with pytest.raises(CommandError, match=lost.name):
            node.ctl("cluster", "erasure", "--before", before)
