"""`duramen-restore cluster`, and the nodes that follow it."""

import json
import os
import pty
import shutil
import subprocess
from contextlib import ExitStack

import pytest
from batches import batch, numbered
from cluster import Cluster
from manual import play
from node import BINARIES, Node
from placed import PlacedCluster
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError, wait_for, wait_until_equal
from raw import RawClient
from test_compaction import now, restore_tool
from test_transaction_restores import Application
from transactional import RawProducer, values_of

ON_REQUEST = {"archive.segment_age": "10m"}
FIRST, SECOND = "main-restore-001", "main-restore-002"


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, ON_REQUEST) as node:
        yield node


def restore(node, *options, confirm="main"):
    return json.loads(restore_tool(node, "cluster", "--json", "--confirm", confirm, *options))


def commit(node, *options, confirm="main"):
    """Commits a restore without waiting for it."""
    with pytest.raises(CommandError, match="exit code 1(.|\n)*the restore continues"):
        restore(node, *options, "--wait", "0s", confirm=confirm)


def begin(node, *options, confirm="main"):
    """Starts the command in the background, and returns once it waits for the nodes."""
    command = [BINARIES / "duramen-restore", "--archive", node.archive, "cluster", "--confirm", confirm, *options]
    process = subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert any(line.startswith(("created", "resuming")) for line in process.stdout)
    return process


def finish(process, code=0):
    output = process.stdout.read()
    assert process.wait(DEADLINE_SECONDS) == code, output
    return output


def read(node, stream, *options):
    return values_of(node.ctl("--json", "read", stream, *options))


def branches(node):
    return sorted(file.stem for file in (node.archive / "branches").iterdir())


def branch_of(node):
    return json.loads(node.admin("/status"))["branch"]


def problem(node):
    checks = json.loads(node.admin("/health"))["checks"]
    return next((check["detail"] for check in checks if check["name"] == "cluster_restore"), None)


def make_mistake(node):
    """Returns a time at which `orders` had only the record `good`."""
    node.append("orders", ["good"])
    before = now()
    node.append("orders", ["bad"])
    node.ctl("archive", "flush")
    return before


def age_archive(node):
    """Saves the wait for a quiet period."""
    for file in node.archive.glob("*/closed/*"):
        os.utime(file, (1e9, 1e9))


def lose_disks(*nodes):
    for node in nodes:
        node.kill()
        shutil.rmtree(node.data)
    age_archive(nodes[0])


def with_failpoint(name):
    return ["env", f"FAILPOINTS={name}=return"]


def test_running_node_follows_and_later_restores_correct_and_undo(node):
    node.append("orders", ["first"])
    early = now()
    before = make_mistake(node)
    report = restore(node, "--as-of", early)
    assert (report["branch"], report["outcome"]["leaves"]["records"]) == (FIRST, 2)
    assert (branch_of(node), read(node, "orders")) == (FIRST, ["first"])
    assert list((node.data / ".old-main/wal").iterdir()) and problem(node) is None
    created = json.loads((node.archive / f"branches/{FIRST}.json").read_text())["body"]["created"]
    metrics = dict(line.split() for line in node.admin("/metrics").splitlines() if line.startswith("duramen_archive_restored"))
    assert float(metrics["duramen_archive_restored_timestamp_seconds"]) == pytest.approx(created / 1e6, abs=0.001)
    node.append("orders", ["new"])
    node.ctl("archive", "flush")

    # The tools follow the restore, and resolve an earlier time on the branch that served then.
    assert values_of(restore_tool(node, "export", "orders")) == ["first", "new"]
    assert values_of(restore_tool(node, "export", "orders", "--as-of", before)) == ["first", "good"]
    assert FIRST in restore_tool(node, "verify", "--full")

    corrected = restore(node, "--as-of", before, confirm=FIRST)
    assert (corrected["summary"]["plan"]["branch"], corrected["outcome"]["leaves"]["records"]) == ("main", 1)
    assert (branch_of(node), read(node, "orders")) == (SECOND, ["first", "good"])
    restore(node, "--branch", "main", "--as-of", str(report["outcome"]["previous_end"]), confirm=SECOND)
    assert read(node, "orders") == ["first", "good", "bad"]
    restore_tool(node, "verify", "--full")


def test_rejected_restore_changes_nothing(node):
    before = make_mistake(node)
    for options, error in [
        (["--as-of", before], "exit code 2(.|\n)*add --confirm main"),
        (["--as-of", before, "--confirm", "staging"], "exit code 2(.|\n)*current branch, which is main"),
        (["--as-of", now(), "--confirm", "main"], "exit code 4"),
        (["--restore-point", "unknown", "--confirm", "main"], "exit code 5"),
    ]:
        with pytest.raises(CommandError, match=error):
            restore_tool(node, "cluster", *options)
    assert "leaves       1 record" in restore_tool(node, "cluster", "--as-of", before, "--dry-run")
    for segment in node.archive.glob("main/shard-000[1-3]/segments/*"):
        segment.unlink()
    with pytest.raises(CommandError, match="exit code 3"):
        restore(node, "--as-of", before)
    assert branches(node) == ["main"]


def test_prompt_confirms_and_a_repeat_does_not_restore_again(node):
    before = make_mistake(node)
    keyboard, terminal = pty.openpty()
    command = [BINARIES / "duramen-restore", "--archive", node.archive, "cluster", "--as-of", before]
    for reply, code in (b"yes\n", 2), (b"main\n", 0):
        os.write(keyboard, reply)
        assert subprocess.run(command, env=ENVIRONMENT, stdin=terminal, timeout=DEADLINE_SECONDS).returncode == code
    with pytest.raises(CommandError, match=f"exit code 2(.|\n)*which is {FIRST}"):
        restore(node, "--as-of", before)
    with pytest.raises(CommandError, match="exit code 2(.|\n)*latest state is outdated"):
        restore(node, "--branch", "main", "--latest", confirm=FIRST)
    assert branches(node) == ["main", FIRST]


def test_racing_commands_create_one_branch(node):
    times = [make_mistake(node) for _ in range(4)]
    node.kill()
    command = [BINARIES / "duramen-restore", "--archive", node.archive, "cluster", "--confirm", "main", "--wait", "0s", "--as-of"]
    racing = [subprocess.Popen([*command, time], env=ENVIRONMENT) for time in times]
    assert sorted(process.wait(DEADLINE_SECONDS) for process in racing) == [1, 2, 2, 2]
    assert branches(node) == ["main", FIRST]


@pytest.mark.slow
def test_latest_state_of_a_cluster_that_keeps_writing_is_rejected(node):
    make_mistake(node)
    command = [BINARIES / "duramen-restore", "--archive", node.archive, "cluster", "--confirm", "main", "--latest"]
    process = subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert any(line.startswith("waiting until") for line in process.stdout)
    make_mistake(node)
    assert "still writing" in finish(process, 2)
    assert branches(node) == ["main"]


@pytest.mark.parametrize("is_latest", [False, True])
def test_unarchived_records_stay_on_the_disk_and_are_reported(node, is_latest):
    before = make_mistake(node)
    node.append("orders", ["unarchived"])
    node.kill()
    age_archive(node)
    waiting = begin(node, *(["--latest"] if is_latest else ["--as-of", before]))
    node.start()
    assert ".old-main may have records" in finish(waiting, 3 if is_latest else 0)
    assert "salvage --copy" in problem(node)
    restore_tool(node, "salvage", "--copy", "--from", node.data / ".old-main", "--to", node.directory / "copy")
    with Node(node.directory, {"node.data": node.directory / "copy"}) as copy:
        assert read(copy, "orders") == ["good", "bad", "unarchived"]
    shutil.rmtree(node.data / ".old-main")
    assert problem(node) is None


def test_schemas_keep_their_later_records(node):
    with RawClient(node.kafka) as client:
        client.create("_schemas", settings={"cleanup.policy": "compact"})
    node.ctl("append", "_schemas", "--key-field", "id", stdin='{"id": "one"}\n')
    before = make_mistake(node)
    node.ctl("append", "_schemas", "--key-field", "id", stdin='{"id": "two"}\n')
    node.ctl("tenant", "create", "acme")
    node.ctl("append", "_schemas", "--tenant", "acme", stdin="new\n")
    node.ctl("archive", "flush")
    expected = node.ctl_json("read", "_schemas")
    assert restore(node, "--as-of", before)["summary"]["later_schema_records"] == 2
    assert (node.ctl_json("read", "_schemas"), read(node, "_schemas", "--tenant", "acme")) == (expected, ["new"])
    with RawClient(node.kafka) as client:
        assert (client.values("_schemas"), client.settings("_schemas")["cleanup.policy"]) == (['{"id": "one"}', '{"id": "two"}'], "compact")


@pytest.mark.parametrize("change", ["deleted", "recreated", "grown", "transaction"])
def test_schemas_that_cannot_be_kept_need_a_decision(node, change):
    with RawClient(node.kafka) as client:
        client.create("_schemas")
        client.produce("_schemas", batch(["one"]))
        before = make_mistake(node)
        if change in ("deleted", "recreated"):
            client.delete("_schemas")
        if change == "recreated":
            node.append("_schemas", ["other", "two"])
        if change == "grown":
            client.grow("_schemas", 2)
        if change == "transaction":
            RawProducer(client, "registry").write("_schemas", "two")
    node.ctl("archive", "flush")
    with pytest.raises(CommandError, match="exit code 2(.|\n)*--schemas none"):
        restore(node, "--as-of", before)
    assert "restart it and its clients" in restore_tool(node, "cluster", "--as-of", before, "--schemas", "none", "--dry-run")


@pytest.mark.parametrize("keeps_tokens", [True, False])
def test_newest_tokens_work_unless_they_are_left_out(tmp_path, keeps_tokens):
    with Node(tmp_path, ON_REQUEST | {"access.tokens": "require", "access.accept_restored": "false" if keeps_tokens else "true"}) as node:
        admin = ["--token-file", node.data / "admin.token"]

        def read_with(name):
            return read(node, "orders", "--token-file", tmp_path / name, "--timeout", "5s")

        node.ctl("append", "orders", *admin, stdin="good\n")
        node.ctl("token", "create", "revoked", "--allow", "read", "--out", tmp_path / "revoked", *admin)
        before = now()
        node.ctl("token", "create", "later", "--allow", "read", "--out", tmp_path / "later", *admin)
        node.ctl("token", "revoke", "revoked", *admin)
        node.ctl("archive", "flush", *admin)
        report = restore(node, "--as-of", before, *([] if keeps_tokens else ["--no-tokens"]))
        assert report["outcome"]["leaves"]["records"] == 0
        if not keeps_tokens:
            # A later restore must not accept them either.
            restore(node, "--as-of", before, confirm=FIRST)
            wait_for("the warning", lambda: "accept-restored" in node.log.read_text().rsplit("restarting", 1)[1])
            with pytest.raises(CommandError, match="unauthenticated"):
                read_with("later")
            assert "accept-restored" not in node.ctl("health", *admin)
            node.ctl("token", "accept-restored", *admin)
        assert read_with("later") == ["good"]
        with pytest.raises(CommandError, match="unauthenticated"):
            read_with("revoked")
        node.ctl("health", *admin)
        assert "cluster_restore" in node.ctl("read", "audit~0", "--tenant", "duramen", *admin)
        assert "cluster_replaced" in restore_tool(node, "export", "audit~0", "--tenant", "duramen", "--branch", "main")


@pytest.mark.parametrize(
    "failpoint",
    ["restore.left", "claim.kept", "claim.owned", "restore.seeded", "restore.carried", "restore.flushed", "restore.founded"],
)
def test_killed_founder_finishes_at_its_next_start(node, failpoint):
    before = make_mistake(node)
    node.append("_schemas", ["one", "two"])
    node.ctl("archive", "flush")
    node.kill()
    waiting = begin(node, "--as-of", before)
    node.prefix = with_failpoint(failpoint)
    node.spawn()
    assert node.process.wait(DEADLINE_SECONDS) == -9
    node.prefix = []
    node.start()
    finish(waiting)
    assert (read(node, "orders"), read(node, "_schemas")) == (["good"], ["one", "two"])
    restore_tool(node, "verify", "--full")


def test_restore_after_a_lost_founder_takes_the_schemas_of_the_last_serving_branch(node):
    before = make_mistake(node)
    node.append("_schemas", ["one"])
    node.ctl("archive", "flush")
    lose_disks(node)
    commit(node, "--as-of", before)
    node.prefix = with_failpoint("restore.seeded")
    node.spawn()
    assert node.process.wait(DEADLINE_SECONDS) == -9
    lose_disks(node)
    with pytest.raises(CommandError, match="can't be deleted"):
        restore_tool(node, "branch", "delete", "main", "--confirm", "main")
    commit(node, "--as-of", before, confirm=FIRST)
    node.prefix = []
    node.start()
    assert (branch_of(node), read(node, "orders"), read(node, "_schemas")) == (SECOND, ["good"], ["one"])
    restore_tool(node, "branch", "delete", "main", "--confirm", "main")
    assert values_of(restore_tool(node, "export", "orders")) == ["good"]


def test_founder_never_founds_a_shorter_history(node):
    make_mistake(node)
    make_mistake(node)
    lose_disks(node)
    waiting = begin(node, "--latest")
    newest = max(node.archive.glob("main/shard-000[1-3]/manifest/*"), key=lambda file: file.name)
    content = newest.read_bytes()
    newest.unlink()
    node.spawn()
    assert node.process.wait(DEADLINE_SECONDS) == 1
    assert any("can't continue" in line for line in waiting.stdout)
    newest.write_bytes(content)
    node.start()
    finish(waiting)
    assert read(node, "orders") == ["good", "bad"] * 2


def test_directory_that_lost_the_founding_can_be_hydrated(node):
    restore(node, "--as-of", make_mistake(node))
    lose_disks(node)
    node.spawn()
    assert node.process.wait(DEADLINE_SECONDS) == 1
    restore_tool(node, "hydrate", "--to", node.data, "--latest")
    node.start()
    assert read(node, "orders") == ["good"]


def test_empty_node_does_not_claim_a_history_whose_owner_is_missing(node):
    make_mistake(node)
    lose_disks(node)
    (node.archive / "main/owner.json").unlink()
    node.spawn()
    assert node.process.wait(DEADLINE_SECONDS) == 1
    assert "owner.json is missing" in node.log.read_text()


def rebuild(node):
    """Returns the branch that `hydrate` creates."""
    lose_disks(node)
    restore_tool(node, "hydrate", "--to", node.data, "--latest")
    node.start()
    return branch_of(node)


def test_restore_never_goes_past_a_rebuilt_cluster(node):
    make_mistake(node)
    successor = rebuild(node)
    with pytest.raises(CommandError, match=f"exit code 2(.|\n)*--branch {successor}"):
        restore(node, "--latest")
    make_mistake(node)
    lose_disks(node)
    with pytest.raises(CommandError, match=f"exit code 2(.|\n)*continues on {successor}"):
        restore(node, "--branch", "main", "--latest", confirm=successor)
    assert branches(node) == ["main", successor]


def test_time_stays_on_its_branch_after_further_restores(node):
    node.append("orders", ["first"])
    early = now()
    before = make_mistake(node)
    restore(node, "--as-of", early)
    restore(node, "--as-of", make_mistake(node), confirm=FIRST)
    node.append("orders", ["other"])
    node.ctl("archive", "flush")
    assert values_of(restore_tool(node, "export", "orders", "--as-of", before)) == ["first", "good"]
    rebuild(node)
    make_mistake(node)
    assert values_of(restore_tool(node, "export", "orders", "--as-of", before)) == ["first", "good"]


def test_latest_state_ignores_a_restore_that_no_node_has_followed(node):
    before = make_mistake(node)
    lose_disks(node)
    commit(node, "--as-of", before)
    commit(node, "--latest", confirm=FIRST)
    node.start()
    assert read(node, "orders") == ["good", "bad"]


def test_salvage_beside_a_restore_makes_the_tools_ask(node):
    before = make_mistake(node)
    node.append("orders", ["unarchived"])
    node.kill()
    commit(node, "--as-of", before)
    survivor = node.data.rename(node.directory / "survivor")
    restore_tool(node, "salvage", "--from", survivor, "--to", node.data)
    node.start()
    make_mistake(node)
    for command in ["export", "orders"], ["branch", "other", "--latest"]:
        with pytest.raises(CommandError, match="exit code 2(.|\n)*ambiguous"):
            restore_tool(node, *command)


def test_late_writes_of_a_node_that_does_not_follow_are_reported(tmp_path):
    with Node(tmp_path, ON_REQUEST | {"archive.follow_restores": "false", "archive.check_interval": "10s"}) as old:
        make_mistake(old)
        age_archive(old)
        waiting = begin(old, "--latest")
        old.append("orders", ["late"])
        old.ctl("archive", "flush")
        with Node(tmp_path):
            assert "MISSING: main has records" in finish(waiting, 3)
            with pytest.raises(CommandError, match="exit code 3(.|\n)*already finished(.|\n)*MISSING"):
                restore(old, "--latest")
        assert "archive.follow_restores is false" in wait_for("the warning", lambda: problem(old))
        assert branch_of(old) == "main"


@pytest.mark.parametrize("change", ["cursor commit orders billing 1", "stream delete orders"])
@pytest.mark.parametrize("is_archived", [True, False])
def test_late_changes_without_records_are_reported(node, change, is_archived):
    make_mistake(node)
    node.kill()
    age_archive(node)
    waiting = begin(node, "--latest")
    # The node misses the restore, as it does between two polls.
    (node.archive / f"branches/{FIRST}.json").rename(node.directory / "hidden")
    with Node(node.directory, ON_REQUEST | {"node.data": node.data, "archive.follow_restores": "false"}) as late:
        late.ctl(*change.split())
        if is_archived:
            late.ctl("archive", "flush")
        late.kill()
    (node.directory / "hidden").rename(node.archive / f"branches/{FIRST}.json")
    node.start()
    assert "MISSING" in finish(waiting, 3)


def test_cluster_below_level_4_is_not_replaced_while_it_runs(tmp_path):
    with Node(tmp_path, ON_REQUEST | {"cluster.level": 3}) as node:
        before = make_mistake(node)
        with pytest.raises(CommandError, match="exit code 2(.|\n)*below feature level 4"):
            restore(node, "--as-of", before)
        age_archive(node)
        commit(node, "--as-of", before)
        with pytest.raises(CommandError, match=f"{FIRST} has replaced"):
            node.ctl("cluster", "finalize")
        node.kill()
        node.start()
        assert (branch_of(node), read(node, "orders")) == ("main", ["good", "bad"])


def test_restore_of_staging_leaves_production_alone_and_follows_a_rebuilt_node(node):
    make_mistake(node)
    node.kill()
    shutil.rmtree(node.data)
    restore_tool(node, "hydrate", "--to", node.data, "--latest")
    node.start()
    production = branch_of(node)
    before = make_mistake(node)
    restore_tool(node, "branch", "staging", "--latest")
    with Node(node.directory, {"archive.branch": "staging"}) as staging:
        restore(staging, "--branch", "staging", "--as-of", make_mistake(staging), confirm="staging")
        staging.kill()
        staging.start()
        assert (branch_of(staging), branch_of(node)) == ("staging-restore-001", production)
    lose_disks(node)
    commit(node, "--branch", production, "--as-of", before, confirm=production)
    node.start()
    assert (branch_of(node), read(node, "orders")) == (f"{production}-restore-001", ["good", "bad", "good"])


def test_three_nodes_follow_in_place_and_after_the_loss_of_all_disks(tmp_path):
    with Cluster(tmp_path, {"cluster.lease": "3s", "archive.segment_age": "1s"}) as cluster, ExitStack() as stack:
        node = cluster.nodes[0]

        def connect():
            return stack.enter_context(RawClient(cluster.kafka))

        application = Application(node, connect(), "app")
        application.process("first", 1).commit()
        undecided = application.process("second", 2)
        before = now()
        undecided.commit()
        node.append("_schemas", numbered("schema", 3))
        node.ctl("archive", "flush")
        assert restore(node, "--as-of", before)["outcome"]["missed"] == []
        wait_until_equal(lambda: [wait_for("a status", lambda one=one: branch_of(one)) for one in cluster.nodes], [FIRST] * 3)
        wait_for("the cluster to form", cluster.is_complete)
        application.assert_has(["first"], connect())
        node.append("orders", ["after the restore"])
        node.ctl("archive", "flush")

        lose_disks(*cluster.nodes)
        for one in cluster.nodes:
            one.spawn()
        wait_for("the advice", lambda: "`duramen-restore cluster --latest`" in node.log.read_text())
        replacements = {
            "set -a; . /etc/duramen/duramen.env; . ./restore.env; set +a": f"export DURAMEN_ARCHIVE={node.archive}",
            "--latest": "--latest --confirm",
        }
        replacements["--confirm"] = f"--confirm {FIRST}"
        play(node, "cluster-restore.md", "Recover from the loss of all disks", replacements)
        application.assert_has(["first"], connect())
        assert (read(node, "orders"), read(node, "_schemas")) == (["after the restore"], numbered("schema", 3))
        restore_tool(node, "verify", "--full")


@pytest.mark.slow
def test_six_nodes_keep_their_replication_factor(tmp_path):
    with PlacedCluster(tmp_path) as cluster:
        node = cluster.nodes[0]
        cluster.start(cluster.nodes)
        streams = numbered("orders", 20)
        for stream in streams:
            node.append(stream, ["good"])
        before = make_mistake(node)
        restore(node, "--as-of", before)
        for stream in streams:
            cluster.nodes[1].append(stream, ["new"])
        wait_until_equal(lambda: [wait_for("a status", lambda one=one: branch_of(one)) for one in cluster.nodes], [FIRST] * 6)
        cluster.settle()
        assert sum(cluster.shard_counts()) == 3 * 8
        node.ctl("archive", "flush")

        lose_disks(*cluster.nodes)
        commit(node, "--latest", confirm=FIRST)
        cluster.start(cluster.nodes)
        assert sum(cluster.shard_counts()) == 3 * 8
        assert [read(node, stream) for stream in ["orders", *streams]] == [["good"]] + [["good", "new"]] * len(streams)
