"""A rejected cluster restore changes nothing and names a time that works, and the manual's checks notice a failed one."""

import re
from datetime import UTC, datetime, timedelta

import pytest
from cluster import Cluster
from manual import play
from node import Node
from processes import CommandError, wait_for
from test_cluster_restore import FIRST, ON_REQUEST, begin, branch_of, branches, finish, lose_disks, make_mistake, read, restore
from test_compaction import now, restore_tool
from test_disk_loss import shard_of
from test_erasure import archiver

BACK, LOSS = "Go back to a point in time", "Recover from the loss of all disks"
VALUES = ["0", "1", "2", "3"]
NOT_COVERED, CORRUPT = 4, 3
# The folder of a lost object, and the offset of its value: in the middle of the history, or at its end.
LOSSES = [("segments", 2), ("segments", 3), ("manifest", 2), ("manifest", 3)]


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, ON_REQUEST | {"cluster.shards": 1}) as node:
        yield node


def objects(node):
    return {file: file.read_bytes() for file in node.archive.rglob("*") if file.is_file()}


def write_history(node):
    """Archives each value separately. Returns the time after each, and the objects that it has added to the stream's shard."""
    times, added = [], []
    for value in VALUES:
        earlier = objects(node).keys()
        node.append("orders", [value])
        times.append(now())
        node.ctl("archive", "flush")
        shard = f"shard-{shard_of(node, 'orders'):04}"
        added.append(sorted(file for file in objects(node).keys() - earlier if shard in file.parts))
    return times, added


def suggested_time(node, code, *target):
    """Stops the node, and returns the last time in the error of a restore."""
    node.kill()
    earlier = objects(node)
    with pytest.raises(CommandError, match=f"^exit code {code}:") as rejected:
        restore(node, *target, "--wait", "0s")
    assert objects(node) == earlier
    times = re.findall(r"\d{4}-\d\d-\d\dT[\d:.]+Z", str(rejected.value))
    assert times, rejected.value
    return times[-1]


def restore_to(node, time, *options):
    """Restores the node on an empty disk, and returns its records."""
    lose_disks(node)
    restore_tool(node, "cluster", "--as-of", time, *options, "--dry-run")
    waiting = begin(node, "--as-of", time, *options)
    node.start()
    finish(waiting)
    node.append("orders", ["new"])
    *restored, new = read(node, "orders")
    assert (branch_of(node), new) == (FIRST, "new")
    return restored


def test_error_for_an_unarchived_target_names_a_time_that_works(node):
    write_history(node)
    node.append("orders", ["unarchived"])
    assert restore_to(node, suggested_time(node, NOT_COVERED, "--as-of", now())) == VALUES


def test_error_for_a_future_target_names_a_time_that_works(node):
    write_history(node)
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    assert restore_to(node, suggested_time(node, NOT_COVERED, "--as-of", tomorrow.isoformat())) == VALUES


def test_error_for_a_target_before_the_log_names_a_time_that_works(node):
    write_history(node)
    assert restore_to(node, suggested_time(node, NOT_COVERED, "--as-of", "2020-01-01T00:00:00Z")) == []


def test_error_for_an_expired_target_names_a_time_that_works(node):
    times, _ = write_history(node)
    node.kill()
    for day in range(2, 22, 2):
        archiver(node, day, "expire", "--window", "1d", "--floor", times[2], "--delete", "--yes")
    assert restore_to(node, suggested_time(node, NOT_COVERED, "--as-of", times[0])) == VALUES[:3]


def lose_object(node, folder, lost):
    """Removes an object of the value at offset `lost`, and returns the time that the errors name."""
    times, added = write_history(node)
    next(file for file in added[lost] if file.parent.name == folder).unlink()
    time = suggested_time(node, CORRUPT, "--as-of", times[-1])
    assert suggested_time(node, CORRUPT, "--latest") == time
    return time


@pytest.mark.parametrize("folder, lost", LOSSES)
def test_error_for_a_missing_object_names_a_time_that_works(tmp_path, folder, lost):
    # With 7 shards, `orders` shares its shard with neither the tokens nor the schemas.
    with Node(tmp_path, ON_REQUEST | {"cluster.shards": 7}) as node:
        assert restore_to(node, lose_object(node, folder, lost)) == VALUES[:lost]


@pytest.mark.parametrize("folder, lost", LOSSES)
def test_missing_object_that_hides_tokens_and_schemas_needs_options(node, folder, lost):
    time = lose_object(node, folder, lost)
    with pytest.raises(CommandError, match=f"^exit code {CORRUPT}:.*`--no-tokens --schemas none`"):
        restore(node, "--as-of", time, "--wait", "0s")
    assert branches(node) == ["main"]
    assert restore_to(node, time, "--no-tokens", "--schemas", "none") == VALUES[:lost]
    with pytest.raises(CommandError, match="`duramenctl token create`"):
        node.ctl("token", "accept-restored")


def play_procedure(node, heading, before, writable_within="50s"):
    target = '--as-of "$BEFORE"' if heading == BACK else "--latest"
    replacements = {
        "set -a; . /etc/duramen/duramen.env; . ./restore.env; set +a": f"export DURAMEN_ARCHIVE={node.archive} BEFORE={before}",
        "--wait 10m": "--wait 2s",
        target: f"{target} --confirm main --wait {writable_within}",
    }
    return play(node, "cluster-restore.md", heading, replacements)


@pytest.mark.parametrize("heading", [BACK, LOSS], ids=["back", "loss"])
def test_procedure_is_not_done_with_a_missing_object(node, heading):
    times, added = write_history(node)
    next(file for file in added[1] if file.parent.name == "segments").unlink()
    if heading == LOSS:
        lose_disks(node)
    with pytest.raises(CommandError, match=f"^exit code {CORRUPT}:"):
        play_procedure(node, heading, times[-1])
    assert branches(node) == ["main"]


@pytest.mark.slow
@pytest.mark.parametrize("heading", [BACK, LOSS], ids=["back", "loss"])
def test_procedure_is_not_done_until_every_node_is_back(tmp_path, heading):
    with Cluster(tmp_path, ON_REQUEST | {"cluster.lease": "2s"}) as cluster:
        first, second, third = cluster.nodes
        before = make_mistake(first)
        if heading == LOSS:
            lose_disks(*cluster.nodes)
            first.spawn()
        second.kill()
        third.kill()
        with pytest.raises(CommandError, match="^exit code 1:"):
            play_procedure(first, heading, before, "0s")
        wait_for("the founding", (first.archive / FIRST / "founded.json").exists)
        with pytest.raises(CommandError, match="^exit code 1:(.|\n)*not writable"):
            play_procedure(first, heading, before, "3s")

        # With a majority, `cluster` succeeds, and only `wait-healthy` fails.
        second.spawn()
        with pytest.raises(CommandError, match="^exit code 1:(.|\n)*\nwritable after(.|\n)*cluster.join lists 3 nodes"):
            play_procedure(first, heading, before)

        third.spawn()
        wait_for("the third node", third.is_ready)
        first.ctl("cluster", "wait-healthy", "--wait", "50s")
        assert branches(first) == ["main", FIRST]
        assert read(third, "orders") == (["good"] if heading == BACK else ["good", "bad"])
