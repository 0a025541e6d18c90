"""The times and commands that are shown for undoing a rollback lead to the whole state before it."""

import json
import re
import shutil
from collections import Counter
from datetime import UTC, datetime, timedelta
from urllib.request import urlopen

import pytest
from batches import batch
from cluster import Cluster
from node import CLIENT_PORT, Node
from processes import wait_until_equal
from raw import RawClient, produce_request
from test_compaction import now, restore_tool
from test_transaction_restores import Application
from transactional import read_committed, values_of, wait_for_markers

PARTITIONS = 100


@pytest.fixture
def level():
    return 3


@pytest.fixture
def node(tmp_path, level):
    with Node(tmp_path, {"cluster.level": level}) as node:
        yield node


def fill(client, topic, value, count=PARTITIONS):
    client.call(**produce_request(topic, dict.fromkeys(range(count), batch([value]))))


def just_before_restore(node, topic):
    return [event for event in node.ctl_json("stream", "history", topic) if event["kind"] == "restored"][-1]["just_before"]


def just_before_in_timeline(node, topic):
    events = json.load(urlopen(f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/timeline"))["events"]
    own = [event for event in events if event["kind"] == "restored" and event["stream"].split("~")[0] == topic]
    return {datetime.fromtimestamp(0, UTC) + timedelta(microseconds=event["just_before"]) for event in own}


def await_restores(node):
    wait_until_equal(lambda: node.ctl_json("stream", "restore", "--status"), [])


@pytest.mark.parametrize("level, mode", [(2, "--replace"), (3, "--replace"), (3, "--revert")])
def test_printed_time_has_the_discarded_records_of_every_partition(node, client, topic, mode):
    client.create(topic, PARTITIONS)
    fill(client, topic, "good")
    good = now()
    fill(client, topic, "discarded")
    [printed] = re.findall(r"duramenctl search \S+ --as-of (\S+)", node.ctl("stream", "restore", topic, "--as-of", good, mode, "--yes"))
    ended = node.ctl_json("stream", "restore", topic, "--status")[0]["ended"]
    node.ctl("archive", "flush")
    for time, expected in (printed, PARTITIONS), (ended, 0):
        assert read_committed(node, topic, "--as-of", time).count("discarded") == expected
        assert values_of(restore_tool(node, "export", topic, "--target-time", time)).count("discarded") == expected


@pytest.mark.parametrize(
    "level, count, added, mode",
    [
        (2, PARTITIONS, 0, "--replace"),
        (2, 2, PARTITIONS, "--replace"),
        (3, 1, 0, "--replace"),
        (3, PARTITIONS, 0, "--replace"),
        (3, PARTITIONS, 0, "--revert"),
    ],
)
def test_branch_from_just_before_a_rollback_does_not_repeat_it(node, client, topic, count, added, mode):
    client.create(topic, count)
    fill(client, topic, "first", count)
    wrong = now()
    if added:
        client.grow(topic, count + added)
    fill(client, topic, "second", count + added)
    node.ctl("stream", "restore", topic, "--as-of", wrong, mode, "--yes")
    before = just_before_restore(node, topic)
    assert just_before_in_timeline(node, topic) == {datetime.fromisoformat(before)}
    node.ctl("archive", "flush")
    node.kill()
    restore_tool(node, "branch", "undo", "--target-time", before)
    shutil.rmtree(node.data)
    node.start({"archive.branch": "undo"})
    await_restores(node)
    assert Counter(read_committed(node, topic)) == {"first": count, "second": count + added}
    # The new history has rollbacks of its own.
    fill(client, topic, "third", count)
    node.ctl("stream", "restore", topic, "--as-of", wrong, mode, "--yes")
    assert read_committed(node, topic) == ["first"] * count


@pytest.mark.slow
def test_cluster_restore_into_a_cancelled_rollback_keeps_the_records(tmp_path, topic):
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client:
        node = cluster.nodes[0]
        client.create(topic, PARTITIONS)
        for _ in range(4):
            client.produce(topic, batch(["x" * 400_000]))
        wrong = now()
        for index in range(PARTITIONS):
            client.produce(topic, batch(["kept"]), index)
        node.ctl("stream", "restore", topic, "--as-of", wrong, "--replace", "--yes", "--rate", "300KiB", "--no-wait")
        node.ctl("restore-point", "create", "during")
        node.ctl("stream", "restore", topic, "--cancel")
        cluster.restore("during")
        cluster.start()
        await_restores(node)
        assert read_committed(node, topic).count("kept") == PARTITIONS


def test_history_of_a_linked_topic_has_a_time_before_the_rollback(node, client):
    application = Application(node, client, "app")
    application.process("good", 1).commit()
    good = now()
    application.process("discarded", 2).commit()
    application.roll_back(good, "--linked")
    for topic in application.output, application.changelog:
        before = just_before_restore(node, topic)
        assert "discarded" in read_committed(node, topic, "--as-of", before), topic
        assert just_before_in_timeline(node, topic) == {datetime.fromisoformat(before)}


def test_printed_searches_find_the_discarded_records_of_every_linked_topic(node, client):
    application = Application(node, client, "app")
    application.process("good", 1).commit()
    good = now()
    application.process("discarded", 2).commit()
    wait_for_markers(node)
    printed = node.ctl("stream", "restore", application.output, "--as-of", good, "--revert", "--linked", "--yes")
    searches = re.findall(r"duramenctl search (\S+) --as-of (\S+) --since (\S+)", printed)
    assert {topic for topic, *_ in searches} == {application.output, application.changelog}
    for topic, as_of, since in searches:
        assert set(values_of(node.ctl("--json", "search", topic, "--as-of", as_of, "--since", since))) == {"discarded"}


def test_linked_rollback_to_the_end_of_an_earlier_rollback_has_whole_transactions(node, client):
    application = Application(node, client, "app")
    application.process("first", 1).commit()
    wrong = now()
    application.process("second", 2).commit()
    application.roll_back(wrong, "--split-transactions")
    [event] = [event for event in node.ctl_json("stream", "history", application.output) if event["kind"] == "restored"]
    before_last_swap = datetime.fromisoformat(event["time"]) - timedelta(microseconds=1)
    application.process("third", 3).commit()
    wait_for_markers(node)
    application.roll_back(before_last_swap.isoformat(), "--linked", topic=application.changelog)
    application.assert_has(["first", "second"])


@pytest.mark.parametrize("discarded", [0, 3])
def test_printed_command_undoes_the_restore_of_cursors(node, client, topic, group, discarded):
    client.create(topic, 8)
    fill(client, topic, "read", 8)
    good = now()
    for index in range(8):
        client.commit(group, topic, 1, index)
    for index in range(discarded):
        client.produce(topic, batch(["discarded"]), index)
    before = client.committed(group)
    output = node.ctl("stream", "restore", topic, "--as-of", good, "--replace", "--restore-cursors", "--yes")
    assert client.committed(group) == {}
    [undo] = re.findall(r"duramenctl (stream restore .*)", output)
    node.ctl(*undo.split(), "--yes")
    assert client.committed(group) == before
