"""`duramenctl group`, through nodes that don't coordinate the group."""

import json
import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

import pytest
from cluster import Cluster
from librdkafka import GroupConsumer, share
from node import BINARIES, CLIENT_PORT, Node
from processes import CommandError, run, wait_for, wait_until_equal
from raw import RawClient
from store import Store

PARTITIONS = 100


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Store() as store, Cluster(tmp_path_factory.mktemp("groups"), {"archive.url": store.url, "cluster.lease": "2s"}) as started:
        yield started


def append(node, topic, value, partitions=PARTITIONS, **fields):
    """Appends one record to each partition."""
    lines = (json.dumps({"partition": index, "value": value} | fields) for index in range(partitions))
    node.ctl("append", topic, "--import", stdin="\n".join(lines))


def create(node, topic, values, partitions=PARTITIONS):
    node.ctl("topic", "create", topic, f"--partitions={partitions}")
    for value in values:
        append(node, topic, value, partitions)


def first_time(node, topic, value):
    return node.ctl_json("search", topic, "--contains", value, "-n1")[0]["log_time"]


def mark(node, name):
    return node.ctl_json("restore-point", "create", name)[0]["time"]


def reset(node, group, *options):
    return node.ctl_json("group", "reset", group, "--yes", *options)[0]


def offsets(system, group):
    """As a Kafka client gets them."""
    with RawClient(system.kafka) as client:
        return [offset for _, (offset, _) in sorted(client.committed(group).items())]


def test_every_node_describes_and_protects_an_active_group(cluster, topic, group):
    create(cluster.nodes[0], topic, ["a"])
    with (
        GroupConsumer(cluster.kafka, group, topic, {"client.id": "one\x1b[2J"}) as one,
        GroupConsumer(cluster.kafka, group, topic, {"client.id": "two"}) as two,
    ):
        wait_for("the assignments", lambda: share([one, two], PARTITIONS))
        wait_until_equal(lambda: offsets(cluster, group), [1] * PARTITIONS)
        for node in cluster.nodes:
            [found] = node.ctl_json("group", "describe", group)
            assert node.ctl_json("group", "list", "--topic", topic) == [found["group"]]
            assert [found["group"][field] for field in ("state", "member_count", "lag_records")] == ["Stable", 2, 0]
            members = [(member["host"], set(member["assignment"][topic])) for member in found["members"]]
            assert members == [("127.0.0.1", one.assignment), ("127.0.0.1", two.assignment)]
            assert "\x1b" not in node.ctl("group", "describe", group)
            assert reset(node, group, "--to-start", "--dry-run")["member_count"] == 2
            for command in ["reset", "--to-start", "--yes"], ["delete"]:
                with pytest.raises(CommandError, match="invalid_argument"):
                    node.ctl_json("group", *command, group)
    append(node, topic, "b", 77)
    # A consumer that is closed during a rebalance may not leave the group, and then has to time out.
    wait_until_equal(lambda: node.ctl_json("group", "list", "--topic", topic)[0]["member_count"], 0)
    [found] = node.ctl_json("group", "list", "--topic", topic)
    assert (found["state"], found["lag_records"]) == ("Empty", 77)


def test_each_target_moves_all_partitions(cluster, topic, group):
    first = cluster.nodes[0]
    create(first, topic, [])
    for value, timestamp in ("a", 1000), ("b", 2000), ("c", 3000):
        append(first, topic, value, timestamp=timestamp)
    targets = {"--to-end": 3, "--to-start": 0, f"--to-time={first_time(first, topic, 'b')}": 1, "--to-timestamp=1970-01-01T00:00:02.5Z": 2}
    for node, (target, expected) in zip(cluster.nodes * 2, targets.items(), strict=False):
        reset(node, group, target, "--topic", topic)
        assert offsets(cluster, group) == [expected] * PARTITIONS
    assert reset(first, group, "--to-start", "--dry-run")["replayed_records"] == 200
    for options in ["--to-start"], ["--yes", "--to-end", "--partition=100"], ["--yes", "--to-time=2999-01-01T00:00:00Z"]:
        with pytest.raises(CommandError):
            first.ctl("group", "reset", group, *options)
    assert reset(first, group, "--to-end", "--partition=0,99")["skipped_records"] == 2
    assert offsets(cluster, group) == [3, *[2] * 98, 3]


def test_reset_after_a_rollback_skips_no_new_record(cluster, topic, group):
    node = cluster.nodes[1]
    create(node, topic, ["early"])
    reset(node, group, "--to-end", "--topic", topic)
    append(node, topic, "late")
    late, good = first_time(node, topic, "late"), mark(node, "good")
    append(node, topic, "garbage", 30)
    reset(node, group, "--to-end")
    bad, after = first_time(node, topic, "garbage"), mark(node, "after")
    assert node.ctl_json("group", "list", "--topic", topic, "--since", bad)[0]["consumed_records"] == 30
    node.ctl("stream", "restore", topic, "--as-of", good, "--replace", "--yes")
    append(node, topic, "new")
    assert node.ctl_json("group", "list", "--topic", topic, "--since", bad)[0]["consumed_records"] == 30
    for target, expected, warnings in [
        (f"--as-of={after}", 2, 1),
        (f"--to-time={late}", 1, 0),
        (f"--to-time={after}", 2, 1),
        (f"--as-of={good}", 1, 0),
    ]:
        assert len(reset(node, group, target)["warnings"]) == warnings
        assert offsets(cluster, group) == [expected] * PARTITIONS, target
    with GroupConsumer(cluster.kafka, group, topic, {"auto.offset.reset": "latest"}) as consumer:
        wait_until_equal(lambda: [consumer.records(index) for index in range(PARTITIONS)], [[(1, "late"), (2, "new")]] * PARTITIONS)
    node.ctl("topic", "set", topic, "--partitions=101")
    assert [node.ctl_json("group", "list", "--topic", topic, "--since", time)[0]["consumed_records"] for time in (late, bad)] == [230, 130]


def test_printed_commands_undo_a_reset_and_a_deletion(cluster, topic):
    group = "-it's ../a group"
    create(cluster.nodes[0], topic, ["a", "b"], 1)
    with RawClient(cluster.kafka) as client:
        client.commit(group, topic, 1, metadata="state")
        for node in cluster.nodes:
            for command, changed in (["reset", "--to-end", "--yes"], {0: (2, "")}), (["delete"], {}):
                _, *undo = shlex.split(node.ctl("group", *command, "--", group).splitlines()[-1])
                assert client.committed(group) == changed
                node.ctl(*undo[:2], "--yes", *undo[2:])
                assert client.committed(group) == {0: (1, "state")}


def test_past_offsets_that_lost_their_meaning_skip_nothing(node, topic, group):
    create(node, topic, ["a"], 2)
    reset(node, group, "--to-end", "--topic", topic)
    then = mark(node, topic)
    node.ctl("topic", "set", topic, "--partitions=3")
    append(node, topic, "b", 3)
    node.ctl("stream", "trim", f"{topic}~1", "2")
    [found] = node.ctl_json("group", "list", "--topic", topic)
    assert (found["lag_records"], found["uncommitted_partitions"], found["trimmed_records"]) == (1, 1, 1)
    assert len(reset(node, group, "--as-of", then)["warnings"]) == 2
    assert offsets(node, group) == [1, 2, 0]
    node.ctl("topic", "delete", topic)
    create(node, topic, ["c", "d"], 2)
    assert reset(node, group, "--as-of", then)["warnings"]
    assert offsets(node, group) == [0, 0]


def test_revert_changes_no_count_of_consumed_records(node, topic, group):
    def consumed():
        return [found["consumed_records"] for found in node.ctl_json("group", "list", "--topic", topic, "--since", good)]

    create(node, topic, ["good"] * 3, 2)
    reset(node, f"{group}-early", "--to-end", "--topic", topic)
    good = mark(node, topic)
    append(node, topic, "bad", 2)
    reset(node, f"{group}-late", "--to-end", "--topic", topic)
    assert consumed() == [0, 2]
    node.ctl("stream", "restore", topic, "--as-of", good, "--revert", "--yes")
    assert consumed() == [0, 2]
    append(node, topic, "new", 2)
    reset(node, f"{group}-late", "--to-end")
    assert consumed() == [0, 4]


def test_consumption_outlasts_a_deletion_or_is_unknown(node, topic, group):
    def consumed(since):
        return node.ctl_json("group", "list", "--topic", topic, "--since", since)[0]["consumed_records"]

    create(node, topic, ["good", "bad"], 2)
    reset(node, group, "--to-end", "--topic", topic)
    bad = first_time(node, topic, "bad")
    node.ctl("topic", "delete", topic)
    create(node, topic, ["new"], 2)
    new = first_time(node, topic, "new")
    assert (consumed(bad), consumed(new)) == (2, None)
    node.ctl("stream", "restore", topic, "--keep-new", "--partitioner=java")
    assert (consumed(bad), consumed(new)) == (2, 0)
    reset(node, group, "--to-end")
    assert consumed(new) is None
    for command in ["list", "--since"], ["reset", group, "--yes", "--to-time"]:
        with pytest.raises(CommandError, match="invalid_argument"):
            node.ctl_json("group", *command, first_time(node, topic, "good"), "--topic", topic)
    assert reset(node, group, "--to-time", new, "--dry-run")["warnings"]


def test_reset_covers_a_topic_that_was_created_again(node, topic, group):
    names = [topic, f"{topic}-2"]
    for name in names:
        create(node, name, ["a"], 1)
        reset(node, group, "--to-end", "--topic", name)
    node.ctl("topic", "delete", topic)
    create(node, topic, ["b"], 1)
    assert [change["topic"] for change in reset(node, group, "--to-start")["partitions"]] == names


def test_joining_member_gets_the_last_acknowledged_reset(cluster, topic, group):
    node = cluster.nodes[2]
    create(node, topic, ["a", "b"])
    targets = {f"--to-time={first_time(node, topic, 'b')}": [(1, "b")], "--to-start": [(0, "a"), (1, "b")]}
    acknowledged = ["--to-start"]
    reset(node, group, "--to-start", "--topic", topic)

    def reset_until_rejected():
        for target, _ in zip(cycle(targets), range(1000), strict=False):
            reset(node, group, target)
            acknowledged.append(target)

    with ThreadPoolExecutor() as pool:
        resets = pool.submit(reset_until_rejected)
        with GroupConsumer(cluster.kafka, group, topic) as consumer:
            assert "invalid_argument" in str(resets.exception())
            wait_until_equal(lambda: [consumer.records(index) for index in range(PARTITIONS)], [targets[acknowledged[-1]]] * PARTITIONS)


def test_log_times_before_a_forgotten_restore_stay_right(tmp_path):
    with Node(tmp_path, {"cluster.shards": 1}) as node:
        create(node, "t", ["a", "b"], 3)
        time = first_time(node, "t", "b")
        node.ctl("stream", "restore", "t", "--as-of=now", "--replace", "--yes")
        append(node, "t", "c", 3)
        # The creations push the restore out of the shard's journal.
        create(node, "wide", [], 1024)
        with pytest.raises(CommandError, match="invalid_argument"):
            node.ctl_json("search", "t", "--before", time)
        assert len(node.ctl_json("search", "t", "--before", first_time(node, "t", "c"))) == 6
        reset(node, "g", "--topic=t", "--to-time", time)
        assert offsets(node, "g") == [1, 1, 1]


def test_token_sees_and_resets_only_the_groups_of_its_topics(tenant, tmp_path):
    node, scope = tenant.node, f"--tenant={tenant.name}"
    for topic, groups in ("mine", ["own", "shared"]), ("secret", ["shared", "gone"]):
        node.ctl("append", topic, scope, stdin="a\n")
        for group in groups:
            tenant.owner.commit(group, topic, 1)
    then = node.ctl_json("group", "delete", "gone", scope)[0]["undo_as_of"]
    tenant.login("read,admin", "--streams=mine", name="limited")
    options = [scope, f"--endpoint=https://{node.host}:{CLIENT_PORT}", f"--ca={node.ca}", f"--token-file={node.directory}/limited.token"]

    def limited(line):
        return run(tmp_path, BINARIES / "duramenctl", "--json", *options, *line.split())

    assert re.findall('"name":"(.*?)"', limited("group list")) == ["own"]
    assert re.findall("own|shared|secret", limited("group list --topic mine")) == ["own", "shared"]
    resets = [f"reset {rest} --dry-run" for rest in ("shared --to-end --topic mine", "own --to-end --topic secret", f"gone --as-of {then}")]
    for line in "search secret", *(f"group {rest}" for rest in ("list --topic secret", "describe shared", "delete shared", *resets)):
        with pytest.raises(CommandError, match="permission_denied"):
            limited(line)
    limited("group reset own --to-start --yes")
    entries = wait_for("the audit entry", lambda: [entry for entry in node.ctl_json("audit") if entry["act"] == "reset_group"])
    assert [(entry["actor"], entry["cursor"], entry["outcome"]) for entry in entries] == [("limited", "own", "ok")]
    assert "gone" in [entry["cursor"] for entry in node.ctl_json("audit") if entry["act"] == "delete_group"]
