"""Targets of `duramen-restore cluster` that have two meanings, or at which some work is unfinished."""

import json
import os
import shlex
from collections import Counter

import pytest
from batches import batch
from node import BINARIES, Node
from processes import CommandError, run
from raw import RawClient
from store import Store
from test_cluster_restore import (
    FIRST,
    ON_REQUEST,
    SECOND,
    age_archive,
    begin,
    branch_of,
    branches,
    commit,
    finish,
    lose_disks,
    make_mistake,
    read,
    restore,
)
from test_compaction import now, restore_tool
from test_erasure import archiver
from test_undoing_rollbacks import await_restores
from transactional import RawProducer

SLOW_CLOCK = ["env", "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1", "FAKETIME=-120s", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
SLOW_CLOCK += ["FAKETIME_FORCE_MONOTONIC_FIX=0", "FAKETIME_DISABLE_SHM=1"]


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, ON_REQUEST) as node:
        yield node


def go_back(node, *options, confirm="main"):
    """Restores a stopped node, which saves its poll interval. Returns the command's output."""
    node.kill()
    waiting = begin(node, *options, confirm=confirm)
    node.start()
    return finish(waiting)


def now_archived(node):
    time = now()
    node.ctl("archive", "flush")
    return time


def sample(node, *options):
    arguments = ["drill", "--json", "--scratch", node.directory / "scratch", "--keep-free", "0", "--sample", "1MiB"]
    return json.loads(restore_tool(node, *arguments, *options))["drills"]


def test_transaction_that_commits_after_the_target_is_reported(node):
    with RawClient(node.kafka) as client:
        client.create("orders", 3)
        RawProducer(client, "early").write("orders", "kept", range(3)).commit()
        producer = RawProducer(client, "late").write("orders", "aborted", range(3))
        during = now()
        producer.commit()
    node.ctl("archive", "flush")
    assert restore(node, "--as-of", now_archived(node), "--dry-run")["summary"]["aborted_transactions"] == 0
    assert restore(node, "--as-of", during, "--dry-run")["summary"]["aborted_transactions"] == 1
    output = go_back(node, "--as-of", during)
    assert "aborted 1 transaction" in output
    assert "--branch main --all" in output
    assert read(node, "orders") == ["kept"]


def test_transaction_that_commits_after_the_recovery_point_is_reported(node):
    with RawClient(node.kafka) as client:
        client.create("orders")
        producer = RawProducer(client, "late").write("orders", "aborted")
        node.ctl("archive", "flush")
        closed = set(node.archive.glob("main/closed/*"))
        producer.commit()
    node.ctl("archive", "flush")
    node.kill()
    for file in set(node.archive.glob("main/closed/*")) - closed:
        file.unlink()
    assert restore(node, "--latest", "--dry-run")["summary"]["aborted_transactions"] == 1


def test_time_that_two_branches_have_needs_a_branch(node):
    node.append("orders", ["first"])
    early = now()
    before = make_mistake(node)
    node.prefix = SLOW_CLOCK
    go_back(node, "--as-of", early)
    node.kill()
    node.prefix = []
    node.start()
    now_archived(node)
    for command in ["cluster", "--confirm", FIRST, "--wait", "0s"], ["export", "orders"]:
        with pytest.raises(CommandError, match="exit code 2(.|\n)*--branch"):
            restore_tool(node, *command, "--as-of", before)
    go_back(node, "--branch", "main", "--as-of", before, confirm=FIRST)
    assert read(node, "orders") == ["first", "good"]


def test_restore_point_whose_name_was_reused_needs_a_branch(node):
    node.append("orders", ["monday"])
    node.ctl("restore-point", "create", "deploy")
    between = now()
    node.append("orders", ["tuesday"])
    node.ctl("restore-point", "delete", "deploy")
    node.ctl("restore-point", "create", "deploy")
    now_archived(node)
    go_back(node, "--as-of", between)
    with pytest.raises(CommandError, match="exit code 2(.|\n)*--branch"):
        restore(node, "--restore-point", "deploy", "--wait", "0s", confirm=FIRST)

    go_back(node, "--branch", "main", "--restore-point", "deploy", confirm=FIRST)
    assert read(node, "orders") == ["monday", "tuesday"]
    # The newest point of that name is not ambiguous.
    node.ctl("restore-point", "create", "deploy")
    now_archived(node)
    assert restore(node, "--restore-point", "deploy", "--dry-run", confirm=SECOND)["summary"]["plan"]["branch"] == SECOND


def test_time_that_hydrate_has_left_out_is_taken_from_the_old_branch(node):
    node.append("orders", ["first"])
    early = now()
    before = make_mistake(node)
    end = now_archived(node)
    lose_disks(node)
    restore_tool(node, "hydrate", "--to", node.data, "--as-of", early)
    node.start()
    hydrated = branch_of(node)
    make_mistake(node)
    for branch, confirm in (hydrated, hydrated), ("main", "main"):
        with pytest.raises(CommandError, match=f"exit code 2(.|\n)*main.* --replacing {hydrated}"):
            restore(node, "--branch", branch, "--as-of", before, "--wait", "0s", confirm=confirm)
    go_back(node, "--branch", "main", "--replacing", hydrated, "--as-of", before, confirm=hydrated)
    assert read(node, "orders") == ["first", "good"]
    go_back(node, "--branch", "main", "--replacing", hydrated, "--as-of", end, confirm=f"{hydrated}-restore-001")
    assert read(node, "orders") == ["first", "good", "bad"]


def test_time_that_hydrate_has_left_out_is_rejected_after_later_restores(node):
    node.append("orders", ["first"])
    early = now()
    idle = now()
    before = make_mistake(node)
    lose_disks(node)
    restore_tool(node, "hydrate", "--to", node.data, "--as-of", early)
    node.start()
    hydrated = branch_of(node)
    go_back(node, "--branch", hydrated, "--as-of", make_mistake(node), confirm=hydrated)
    current = branch_of(node)
    now_archived(node)
    cluster = ["cluster", "--dry-run", "--confirm", current]
    for command in cluster, [*cluster, "--branch", current], ["export", "orders"]:
        with pytest.raises(CommandError, match="exit code 2(.|\n)*writes to main"):
            on_branch(node, hydrated, *command, "--as-of", before)
        # Both branches have the same records at this time.
        on_branch(node, hydrated, *command, "--as-of", idle)
    go_back(node, "--branch", "main", "--replacing", current, "--as-of", before, confirm=current)
    assert read(node, "orders") == ["first", "good"]


@pytest.mark.parametrize("name", [[], ["--new-branch", "moved"]])
def test_time_of_a_restore_branch_that_hydrate_has_left_is_found(node, name):
    early = make_mistake(node)
    go_back(node, "--as-of", make_mistake(node))
    node.append("orders", ["restored"])
    served = now_archived(node)
    lose_disks(node)
    restore_tool(node, "hydrate", "--to", node.data, "--as-of", early, *name)
    node.start()
    hydrated = branch_of(node)
    make_mistake(node)
    with pytest.raises(CommandError, match=f"exit code 2(.|\n)*{FIRST}.* --replacing {hydrated}"):
        restore(node, "--branch", hydrated, "--as-of", served, "--dry-run", confirm=hydrated)
    go_back(node, "--branch", FIRST, "--replacing", hydrated, "--as-of", served, confirm=hydrated)
    assert read(node, "orders") == ["good", "bad", "good", "restored"]


def test_restore_point_that_hydrate_has_brought_back_needs_a_branch(node):
    node.ctl("restore-point", "create", "deploy")
    between = make_mistake(node)
    node.ctl("restore-point", "delete", "deploy")
    node.ctl("restore-point", "create", "deploy")
    now_archived(node)
    lose_disks(node)
    restore_tool(node, "hydrate", "--to", node.data, "--as-of", between)
    node.start()
    with pytest.raises(CommandError, match="exit code 2(.|\n)*--branch"):
        on_branch(node, branch_of(node), "export", "--all", "--restore-point", "deploy")


def test_kept_branch_is_restored_into_the_cluster_that_is_named(node):
    restore_tool(node, "branch", "year-end", "--keep", "--as-of", make_mistake(node))
    with pytest.raises(CommandError, match="exit code 2(.|\n)*--replacing"):
        restore(node, "--branch", "year-end", "--latest", "--wait", "0s", confirm="year-end")
    summary = restore(node, "--branch", "year-end", "--latest", "--replacing", "main")["summary"]
    assert (summary["leaves"]["records"], summary["leaves"]["changes"]) == (1, None)
    assert (branch_of(node), read(node, "orders")) == (FIRST, ["good"])


def test_production_is_not_deleted_beside_a_restored_staging_cluster(node):
    before = make_mistake(node)
    restore_tool(node, "branch", "staging", "--as-of", before)
    with Node(node.directory, ON_REQUEST | {"archive.branch": "staging"}) as staging:
        go_back(staging, "--branch", "staging", "--as-of", before, confirm="staging")
        make_mistake(staging)
    make_mistake(node)
    with pytest.raises(CommandError, match="exit code 1"):
        restore_tool(node, "branch", "delete", "main", "--confirm", "main")


def test_replaced_branch_is_not_deleted_while_its_successor_is_corrupt(node):
    go_back(node, "--as-of", make_mistake(node))
    make_mistake(node)
    node.kill()
    manifest = max(node.archive.glob(f"{FIRST}/shard-0001/manifest/*"))
    intact = manifest.read_bytes()
    manifest.write_bytes(b"corrupt")
    with pytest.raises(CommandError, match="exit code 3"):
        restore_tool(node, "branch", "delete", "main", "--confirm", "main")
    manifest.write_bytes(intact)
    restore_tool(node, "branch", "delete", "main", "--confirm", "main")


def test_printed_undo_repeats_the_archive_and_the_schema_topic(node):
    node.append("registry", ["one"])
    output = go_back(node, "--as-of", make_mistake(node), "--schemas", "registry", "--key-id", "none")
    node.append("registry", ["two"])
    now_archived(node)
    _, *undo = shlex.split(output.split("to undo:")[1].splitlines()[0])
    assert "--key-id" in undo
    run(node.directory, BINARIES / "duramen-restore", *undo, "--confirm", FIRST)
    assert (read(node, "orders"), read(node, "registry")) == (["good", "bad"], ["one", "two"])


@pytest.mark.parametrize("is_restored", [False, True])
def test_abandoned_branch_is_not_taken_before_its_successor_has_writes(node, is_restored):
    early = make_mistake(node)
    if is_restored:
        go_back(node, "--as-of", make_mistake(node))
    old = branch_of(node)
    restore_tool(node, "hydrate", "--to", node.directory / "rebuilt", "--as-of", early, "--replace")
    stray = make_mistake(node)
    for command in ["export", "orders"], ["cluster", "--as-of", stray, "--confirm", old, "--dry-run"]:
        with pytest.raises(CommandError, match=r"exit code 2(.|\n)*--branch main\S*-\d{8}t"):
            restore_tool(node, *command)
    assert len(json.loads(restore_tool(node, "verify", "--json"))["others"]) == 1
    assert len(restore_tool(node, "export", "orders", "--as-of", early).splitlines()) == 1


def rebuild(node, *options):
    """Rebuilds the node as the manual does, and returns its new branch."""
    lose_disks(node)
    restore_tool(node, "hydrate", "--to", node.data, "--replace", *options)
    node.start()
    return branch_of(node)


def on_branch(node, branch, *arguments):
    return run(node.directory, "env", f"DURAMEN_BRANCH={branch}", BINARIES / "duramen-restore", "--archive", node.archive, *arguments)


def test_named_successor_is_known_before_it_has_writes(node):
    early = make_mistake(node)
    before = make_mistake(node)
    rebuild(node, "--as-of", early, "--new-branch", "moved")
    with pytest.raises(CommandError, match="exit code 2(.|\n)*--branch moved"):
        restore_tool(node, "export", "orders")
    for command in ["cluster", "--dry-run"], ["export", "orders"]:
        with pytest.raises(CommandError, match="exit code 2(.|\n)*--replacing moved"):
            on_branch(node, "moved", *command, "--as-of", before)
    assert len(on_branch(node, "moved", "export", "orders", "--as-of", early).splitlines()) == 1


@pytest.mark.parametrize(("options", "marks"), [([], 1), (["--copy"], 0)])
def test_variable_marks_a_rebuild_but_no_copy(node, options, marks):
    make_mistake(node)
    hydrate = ["hydrate", "--archive", node.archive, "--to", node.directory / "rebuilt", "--latest", *options]
    run(node.directory, "env", "DURAMEN_HYDRATE_REPLACE=true", BINARIES / "duramen-restore", *hydrate)
    assert len(list(node.archive.glob("verdicts/abandoned/main/*"))) == marks


def test_newer_restore_point_on_the_parent_of_a_rebuilt_node_needs_a_branch(node):
    early = make_mistake(node)
    node.ctl("restore-point", "create", "deploy")
    now_archived(node)
    go_back(node, "--as-of", early)
    between = make_mistake(node)
    node.ctl("restore-point", "create", "deploy")
    now_archived(node)
    hydrated = rebuild(node, "--as-of", between)
    with pytest.raises(CommandError, match="exit code 2(.|\n)*--branch"):
        on_branch(node, hydrated, "export", "orders", "--restore-point", "deploy")


def test_staging_is_no_successor_and_fills_no_outage_of_production(node):
    restore_tool(node, "branch", "staging", "--as-of", make_mistake(node))
    node.kill()
    with Node(node.directory, ON_REQUEST | {"archive.branch": "staging"}) as staging:
        outage = make_mistake(staging)
        production = rebuild(node, "--branch", "main", "--latest")
        del staging.settings["archive.branch"]
        rebuild(staging, "--branch", "staging", "--latest")
    with pytest.raises(CommandError, match=f"exit code 2(.|\n)*rebuilt on {production}"):
        restore(node, "--branch", "main", "--latest", "--dry-run")
    make_mistake(node)
    restore(node, "--branch", production, "--as-of", outage, "--dry-run", confirm=production)


def test_old_cluster_is_restored_again_once_its_successor_is_deleted(node):
    make_mistake(node)
    hydrated = json.loads(restore_tool(node, "hydrate", "--to", node.directory / "unused", "--latest", "--replace", "--json"))["branch"]
    before = make_mistake(node)
    with pytest.raises(CommandError, match=f"exit code 2(.|\n)*rebuilt on {hydrated}"):
        restore(node, "--as-of", before, "--dry-run")
    restore_tool(node, "branch", "delete", hydrated, "--confirm", hydrated)
    restore(node, "--as-of", before, "--dry-run")


def test_empty_node_follows_the_restore_of_a_rebuilt_node_without_writes(node):
    make_mistake(node)
    hydrated = rebuild(node, "--latest")
    lose_disks(node)
    go_back(node, "--branch", hydrated, "--latest", confirm=hydrated)
    assert (branch_of(node), read(node, "orders")) == (f"{hydrated}-restore-001", ["good", "bad"])


def test_rejected_rebuild_abandons_nothing(node):
    make_mistake(node)
    with pytest.raises(CommandError, match="exit code 5"):
        restore_tool(node, "hydrate", "--to", node.directory / "rebuilt", "--restore-point", "unknown", "--replace")
    assert not (node.archive / "verdicts/abandoned").exists()


def test_plan_after_earlier_restores_reads_each_manifest_once(tmp_path):
    with Store() as store, Node(tmp_path, ON_REQUEST | {"archive.url": store.url}) as node:
        for branch in "main", FIRST:
            go_back(node, "--as-of", make_mistake(node), confirm=branch)
        before = make_mistake(node)
        node.kill()
        store.fetched.clear()
        restore(node, "--as-of", before, "--dry-run", confirm=SECOND)
        assert set(Counter(key for key in store.fetched if "/manifest/" in key).values()) == {1}


def test_rebuild_abandons_the_branch_that_was_serving(node):
    early = make_mistake(node)
    go_back(node, "--as-of", make_mistake(node))
    now_archived(node)
    restore_tool(node, "hydrate", "--to", node.directory / "rebuilt", "--as-of", early, "--replace")
    with Node(node.directory, ON_REQUEST | {"node.data": node.directory / "rebuilt"}) as rebuilt:
        make_mistake(rebuilt)
    make_mistake(node)
    with pytest.raises(CommandError, match="exit code 2(.|\n)*--branch"):
        restore_tool(node, "export", "orders")


def begin_slow_undelete(node):
    """Returns an archived time at which the restore of `large` is copying."""
    with RawClient(node.kafka) as client:
        client.create("large")
        for _ in range(4):
            client.produce("large", batch([os.urandom(150_000).hex()]))
        client.delete("large")
    make_mistake(node)
    node.ctl("stream", "restore", "large", "--yes", "--rate", "150KiB", "--no-wait")
    return now_archived(node)


def test_latest_state_reports_a_stream_restore_whose_source_has_expired(node):
    begin_slow_undelete(node)
    lose_disks(node)
    assert restore(node, "--latest", "--dry-run")["summary"]["stalled_streams"] == []
    for day in range(2, 24, 2):
        archiver(node, day, "expire", "--window", "1d", "--merge", "--delete", "--yes")
    with pytest.raises(CommandError, match="exit code 1(.|\n)*default/large"):
        sample(node)
    commit(node, "--latest")
    waiting = begin(node, "--latest")
    node.start()
    assert "default/large" in finish(waiting, 3).split("MISSING")[1]


def test_stream_restore_whose_source_has_expired_rules_out_its_time(node):
    during = begin_slow_undelete(node)
    await_restores(node)
    after = now_archived(node)
    node.kill()
    restore(node, "--as-of", during, "--dry-run")
    for day in range(2, 12, 2):
        archiver(node, day, "expire", "--window", "1d", "--floor", during, "--delete", "--yes")
    with pytest.raises(CommandError, match="exit code 2(.|\n)*default/large"):
        restore(node, "--as-of", during, "--wait", "0s")
    with pytest.raises(CommandError, match="exit code 1(.|\n)*default/large"):
        sample(node, "--as-of", during)
    assert branches(node) == ["main"]
    go_back(node, "--as-of", after)
    assert len(read(node, "large")) == 4


@pytest.mark.parametrize(
    ("earlier", "later", "expected"),
    [
        ({"retention.ms": "3600000"}, {"retention.ms": "-1"}, {"retention.ms": "-1"}),
        ({"retention.ms": "3600000"}, {"cleanup.policy": "compact"}, {"cleanup.policy": "compact"}),
        ({"retention.ms": "7200000"}, {"retention.ms": "3600000"}, {"retention.ms": "7200000"}),
    ],
)
def test_schemas_get_the_longer_retention(node, earlier, later, expected):
    with RawClient(node.kafka) as client:
        client.create("_schemas", settings=earlier)
        client.produce("_schemas", batch(["one"], key=b"one"))
        before = now()
        client.configure("_schemas", later)
    now_archived(node)
    go_back(node, "--as-of", before)
    with RawClient(node.kafka) as client:
        assert expected.items() <= client.settings("_schemas").items()


def test_schemas_that_are_created_after_the_target_get_no_retention_limit(node):
    before = make_mistake(node)
    with RawClient(node.kafka) as client:
        client.create("_schemas", settings={"retention.ms": "3600000"})
    now_archived(node)
    go_back(node, "--as-of", before)
    with RawClient(node.kafka) as client:
        assert client.settings("_schemas")["retention.ms"] == "-1"


def test_sample_fails_if_the_command_would_reject_the_schemas(node):
    with RawClient(node.kafka) as client:
        client.create("_schemas", 2)
    make_mistake(node)
    with pytest.raises(CommandError, match="exit code 1(.|\n)*--schemas none"):
        sample(node)
    assert sample(node, "--schemas", "none")[0]["warning"] is None


def test_tools_ask_while_a_node_ignores_a_restore(tmp_path):
    with Node(tmp_path, ON_REQUEST | {"cluster.level": 3}) as node:
        before = make_mistake(node)
        assert "below feature level 4" in sample(node)[0]["warning"]
        age_archive(node)
        commit(node, "--as-of", before)
        restore_tool(node, "export", "orders")
        make_mistake(node)
        for command in ["export", "orders"], ["hydrate", "--latest", "--to", tmp_path / "new"]:
            with pytest.raises(CommandError, match="exit code 2(.|\n)*--branch main "):
                restore_tool(node, *command)
        assert len(restore_tool(node, "export", "orders", "--as-of", now_archived(node)).splitlines()) >= 4
        assert [drill["branch"] for drill in sample(node)] == [FIRST, "main"]
        commit(node, "--as-of", before)
