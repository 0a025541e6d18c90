"""Restores after so many later events that a shard's journal, or its whole history, has forgotten the one that they concern."""

import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import codes
import pytest
from batches import batch, numbered
from codes import rejected
from member import StaticMember
from node import BINARIES, CLIENT_PORT, Node
from placed import PlacedCluster, retry
from processes import ENVIRONMENT, CommandError, wait_for
from raw import EARLIEST, RawClient
from test_compaction import now
from test_disk_loss import shard_of, stream_in_shard
from test_setting_changes import majority_of_another_shard
from transactional import read_committed

pytestmark = pytest.mark.slow

PARTITIONS = range(4)
JOURNAL_EVENTS, HISTORY_EVENTS = 1000, 33_000
MAX_SKEW_SECONDS = 1


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, {"cluster.shards": 2}) as node:
        yield node


@pytest.fixture
def client(node):
    with RawClient(node.kafka) as client:
        yield client


def flood(node, events):
    """Adds this many events to each shard, in another tenant."""
    node.ctl("tenant", "create", "noise")
    for _ in range(events // 512 + 1):
        node.ctl("--tenant", "noise", "stream", "create", "wide", "--partitions", "1024")
        node.ctl("--tenant", "noise", "stream", "delete", "wide")
        # The history is read from past states, which would otherwise replay the whole log.
        node.ctl("archive", "snapshot")


def fill(client, topic, value):
    for index in PARTITIONS:
        client.produce(topic, batch([value]), index)


def test_restores_of_times_before_the_history(node, client):
    for topic in "replaced", "deleted", "recreated":
        client.create(topic, len(PARTITIONS))
        fill(client, topic, "first")
    good = now()
    for topic in "replaced", "deleted":
        fill(client, topic, "second")
    output = node.ctl("stream", "restore", "replaced", "--as-of", good, "--replace", "--yes")
    [undo] = re.findall(r"duramenctl (stream restore .*)", output)
    client.delete("deleted")
    client.delete("recreated")
    client.create("recreated")
    flood(node, HISTORY_EVENTS)

    node.ctl(*undo.split(), "--yes")
    undone = [client.values("replaced", index) for index in PARTITIONS]
    warnings = node.ctl("--json", "stream", "restore", "deleted", "--as-of", good, "--dry-run")
    try:
        skipped = node.ctl("tenant", "restore", "default", "--as-of", good, "--prefix", "recreated", "--yes")
    except CommandError as error:
        skipped = str(error)
    assert (undone, "may omit" in warnings, "exit code 1" in skipped) == ([["first", "second"]] * len(PARTITIONS), True, True), skipped


def test_tenant_restore_warns_of_omitted_records_after_the_journal_has_moved_on(node, client):
    for topic, partitions in ("stream", 1), ("topic", len(PARTITIONS)):
        client.create(topic, partitions)
    good = now()
    for topic in "stream", "topic":
        client.produce(topic, batch(["omitted"]))
        client.delete(topic)
    flood(node, JOURNAL_EVENTS)
    warnings = node.ctl_json("tenant", "restore", "default", "--as-of", good, "--yes")[0]["warnings"]
    assert sorted(warning.split(":")[0] for warning in warnings if "omit" in warning) == ["stream", "topic"], warnings


def delete_under_appends(node, client, topic, shard):
    """Appends to the shard's last partition of 1,000 until it is deleted, and returns the number of acknowledged records."""
    partition = next(name for name in (f"{topic}~999", f"{topic}~998") if shard_of(node, name) == shard)
    url = f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{partition}/records"
    with ThreadPoolExecutor() as pool:
        deletion = pool.submit(client.delete, topic)
        for acknowledged in count():
            try:
                urlopen(Request(url, b'{"records":[{"value":"racing"}]}', {"Content-Type": "application/json"})).close()
            except HTTPError:
                deletion.result()
                return acknowledged


def test_restores_without_a_time_if_one_shard_has_forgotten_the_event(node, client, topic):
    client.create(topic, 2)
    neighbour = stream_in_shard(node, shard_of(node, topic))
    since = now()
    # Only further partitions of this topic are in the shard that forgets. They may have got records after the deletion of partition 0.
    deleted = stream_in_shard(node, 3 - shard_of(node, topic))
    client.grow(deleted, 1000)
    acknowledged = delete_under_appends(node, client, deleted, shard_of(node, topic))
    for index in 0, 1:
        client.produce(topic, batch(["trimmed"]), index)
    for index in 0, 1:
        client.trim(topic, 1, index)
    for number in range(HISTORY_EVENTS + JOURNAL_EVENTS):
        client.configure(neighbour, {"retention.ms": str(10**9 + number)})
        if number % JOURNAL_EVENTS == 0:
            node.ctl("archive", "snapshot")
    with pytest.raises(CommandError, match="give the time"):
        node.ctl("stream", "restore", topic, "--untrim")
    assert [client.offset(topic, EARLIEST, index) for index in (0, 1)] == [1, 1]
    assert "omit" not in node.ctl("stream", "restore", deleted)
    assert read_committed(node, deleted).count("racing") == acknowledged
    command = [BINARIES / "duramenctl", "--endpoint", f"{node.host}:{CLIENT_PORT}", "--json", "tenant", "restore", "default"]
    result = subprocess.run([*command, "--deleted-since", since], env=ENVIRONMENT, capture_output=True, text=True, check=True)
    assert (result.stdout, "history starts" in result.stderr) == ("", True)


@pytest.mark.parametrize("is_reverted", [False, True])
def test_consumer_of_a_discarded_topic_is_sent_to_the_first_restored_offset(node, client, topic, is_reverted):
    """An earlier offset is out of range, so `auto.offset.reset=latest` would skip the restored records."""
    client.create(topic)
    client.produce(topic, batch(["trimmed", "trimmed", "kept"]))
    client.trim(topic, 2)
    good = now()
    client.delete(topic)
    client.create(topic)
    client.produce(topic, batch(["discarded"] * 5))
    epoch = client.epoch(topic)
    node.ctl("stream", "restore", topic, "--as-of", good, "--replace", "--yes")
    if is_reverted:
        restored = now()
        client.produce(topic, batch(["bad"]))
        node.ctl("stream", "restore", topic, "--as-of", restored, "--revert", "--yes")
    assert client.end_of_epoch(topic, epoch) == 2
    flood(node, JOURNAL_EVENTS)
    assert client.end_of_epoch(topic, epoch) == 2


def test_members_rejoin_if_their_topic_was_replaced_while_their_shard_was_down(tmp_path, topic):
    with PlacedCluster(tmp_path, {"cluster.lease": "2s", "cluster.replace_after": "30m"}) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        lost = majority_of_another_shard(cluster, retry(cluster.nodes[0], "stream", "create", topic)["shard"])
        members = [StaticMember(client, group, topic) for group in numbered("group", 24)]
        for node in lost:
            node.kill()
        gateway = cluster.running()[0]
        retry(gateway, "stream", "delete", topic)
        retry(gateway, "stream", "create", topic)
        for number in range(JOURNAL_EVENTS):
            client.configure(topic, {"retention.ms": str(10**9 + number)})
        cluster.start(lost)
        for member in members:
            with rejected(codes.UNKNOWN_MEMBER_ID):
                member.heartbeat()


@pytest.mark.parametrize("mode", ["--untrim", "--revert"])
def test_new_coordinator_keeps_the_members_after_a_restore_that_keeps_positions(node, client, topic, group, mode):
    client.create(topic, len(PARTITIONS))
    fill(client, topic, "good")
    # Within the tolerated clock skew of the group's generation, an evicted creation may have replaced the topic that the member knows.
    old_enough = time.monotonic() + MAX_SKEW_SECONDS
    wait_for("the topic to be older than the skew", lambda: time.monotonic() > old_enough)
    member = StaticMember(client, group, topic)
    good = now()
    fill(client, topic, "later")
    client.trim(topic, 1)
    node.ctl("stream", "restore", topic, mode, "--as-of", good, "--yes")
    flood(node, JOURNAL_EVENTS)
    node.kill()
    node.start()
    member.heartbeat()


def test_stopped_group_starts_the_partitions_of_a_cancelled_undelete_at_zero(node, client, topic, group):
    client.create(topic, len(PARTITIONS))
    for _ in range(20):
        client.produce(topic, batch(["x" * 500_000]))
    client.delete(topic)
    node.append(topic, ["new"])
    client.commit(group, topic, 1)
    node.ctl("stream", "restore", topic, "--keep-new", "--rate", "64KiB", "--no-wait")
    node.ctl("stream", "restore", topic, "--cancel")
    client.produce(topic, batch(["later"]), 3)
    flood(node, JOURNAL_EVENTS)
    assert [offset for offset, _ in client.committed(group).values()] == [1, 0, 0, 0]
