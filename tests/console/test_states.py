"""The backup's state, failures, and the demo."""

import re
import signal
import subprocess
from pathlib import Path

import pytest
from cluster import Cluster
from node import BINARIES, Node
from placed import PlacedCluster
from playwright.sync_api import expect
from processes import CommandError, run, start

from console import Console, append, orders, restore_point


def test_empty_loading_and_error_states_explain_themselves(console, tmp_path):
    with Node(tmp_path, {"archive.url": None}) as node:
        console.open(node)
        for name, view, text in [
            ("no-archive", "backups", "has no archive"),
            ("no-audit", "audit", "no audit log"),
            ("no-streams", "streams", "has no streams"),
            ("too-early", "streams?at=-40d", "can't be read"),
            ("bad-time", "streams?at=2026-02-30T00:00Z", "not valid"),
            ("bad-name", "stream?name=..", "not a valid name"),
        ]:
            console.visit(view)
            console.shows(text)
            console.review(name)
        node.process.send_signal(signal.SIGSTOP)
        console.link("Streams").click()
        console.shows("Loading")
        console.review("loading")
        node.kill()
        console.shows("not responding")
        console.review("unreachable")
        node.start()
        console.shows("has no streams")


def test_lost_majority_is_announced_on_every_page_until_it_returns(console, tmp_path):
    with Cluster(tmp_path, {"cluster.lease": "1s"}) as cluster:
        first, second, third = cluster.nodes
        first.append("orders", ["one"])
        console.open(first)
        third.kill()
        console.shows("Degraded", "2 of 3 nodes up")
        console.review("degraded")
        second.kill()
        expect(console.page.locator("#alerts")).to_contain_text("No majority")
        console.shows("1 of 3 nodes up", "Paused")
        console.review("no-majority")
        console.follow("Streams")
        console.shows("No majority", "Temporarily unavailable")
        console.review("no-majority-streams")
        second.spawn()
        expect(console.link("orders")).to_be_visible()
        expect(console.page.locator("#alerts")).to_be_empty()


def test_node_without_shards_shows_the_placement_and_every_stream(console, tmp_path):
    with PlacedCluster(tmp_path, {"cluster.lease": "2s"}) as cluster:
        first, joining = cluster.nodes[0], cluster.nodes[3]
        cluster.start(cluster.nodes[:3])
        first.append("orders", ["stored elsewhere"])
        first.ctl("cluster", "pause-moves")
        cluster.start([joining])
        console.open(joining)
        console.shows("4 of 4 nodes up", "at most 1 per zone", "Shard moves", "resume-moves")
        console.review("placement")
        console.follow("Streams", "orders")
        console.shows("stored elsewhere")


def test_backups_show_branches_checks_and_corruption(console, node):
    def restore_tool(*arguments, branch="main"):
        run(node.directory, BINARIES / "duramen-restore", *arguments, "--archive", node.archive, "--branch", branch)

    append(node, "orders", orders(2000))
    restore_point(node, "before-migration")
    node.ctl("archive", "flush")
    restore_tool("verify", "--full")
    restore_tool("drill", "--scratch", node.directory, "--latest")
    restore_tool("drill", "--scratch", node.directory, "--sample", "1MiB")
    for name, parent in ("copy-a", "main"), ("copy-b", "copy-a"), ("copy-c", "main"):
        restore_tool("branch", name, "--latest", branch=parent)
    console.open(node, "backups")
    console.shows("found no corruption", "compared 2,000 records", "Writable after", "Not encrypted", "before-migration")
    expect(console.page.locator(".tree .tree .tree strong")).to_have_text("copy-b")
    console.review("backups")

    max((file for file in node.archive.rglob("*") if file.is_file()), key=lambda file: file.stat().st_size).unlink()
    with pytest.raises(CommandError):
        restore_tool("verify", "--full")
    console.follow("Overview")
    console.shows("Corrupt", "altered or missing", "In doubt", "RUNBOOK.md#verification-failed")
    assert not re.search("Any moment|Every committed record", console.content.inner_text())
    console.review("backup-corrupt")
    node.archive.rename(node.directory / "unmounted")
    console.shows("Failing")
    console.review("backup-failing")


def test_backups_show_the_last_maintenance_run(console, node):
    append(node, "orders", orders(10))
    node.ctl("archive", "flush")
    run(node.directory, BINARIES / "duramen-archiver", "expire", "--merge", "--delete", "--archive", node.archive)
    node.kill()
    node.start()
    console.open(node, "backups")
    console.shows("The last run", "in 0 objects")
    expect(console.content).to_contain_text(re.compile(r"It left [1-9]\d* objects"))
    console.review("maintenance")


def test_backups_show_a_second_archive_and_its_problem(console, node):
    append(node, "orders", orders(10))
    node.ctl("archive", "flush")
    source = ["--archive", node.archive]
    copy = [BINARIES / "duramen-archiver", "copy", "--follow", "--once", "--report", "west", "--to", node.directory / "west", *source]

    def show_next_report():
        run(node.directory, *copy)
        node.kill()
        node.start()
        console.open(node, "backups")

    run(node.directory, BINARIES / "duramen-restore", "branch", "side", "--latest", *source)
    show_next_report()
    console.shows("Second archive", "west: ", "behind, reported")
    run(node.directory, BINARIES / "duramen-restore", "branch", "delete", "side", *source)
    show_next_report()
    console.shows("Stalled", "side is deleted only in the source")
    console.review("second-archive")


def test_single_and_missing_keys_are_announced_on_every_page(console: Console, tmp_path: Path) -> None:
    key = tmp_path / "archive.key"
    banner = console.page.locator("#alerts")
    run(tmp_path, BINARIES / "duramen-archiver", "key", "generate", key)
    with Node(tmp_path, {"archive.key": f"file:{key}"}) as node:
        node.ctl("archive", "flush")
        run(tmp_path, BINARIES / "duramen-restore", "drill", "--scratch", tmp_path, "--archive", node.archive, "--key", f"file:{key}")
        console.open(node)
        console.shows("One key", "Encrypted", "compared no record", "RUNBOOK.md#archive-key-failing")
        console.review("one-key")
        key.unlink()
        console.page.reload()
        console.shows("Degraded", "Key failing", "key_missing", "In doubt", "Don't restart")
        console.review("key-missing")
        console.follow("Streams")
        expect(banner).to_contain_text("Don't restart")
        node.kill()
        node.start({"archive.key": None})
        console.visit("overview")
        console.shows("Key failing", "can't archive or restore")
        console.review("key-missing-after-restart")


def test_demo_leaves_a_node_with_mistakes_to_undo(console, tmp_path):
    demo = start(tmp_path / "demo.log", BINARIES / "duramen", "demo", "--ui", stdout=subprocess.PIPE)
    try:
        console.base = next(found[1] for line in demo.stdout if (found := re.search(r"(http\S+)/ui/", line)))
        console.visit("streams")
        console.page.get_by_title("Restore point before-the-deploy").click()
        console.shows("149 trimmed", "3 appended")
        console.review("demo")
        console.follow("ci", "Restore to this time…")
        console.enter("To confirm", "ci")
        console.shows("The restore has finished", "386 of 386 offsets")
        console.visit("stream?name=shop-orders")
        expect(console.page.locator(".activity .busy").nth(20)).to_be_visible()
        console.review("demo-topic")
        console.page.locator(".activity .busy").last.click()
        console.shows("Viewing the past", " appended")
        console.visit("stream?name=shop-orders&tab=search&text=null")
        console.rows.first.get_by_role("link").click()
        console.follow("Who has consumed it?")
        expect(console.rows).to_contain_text(["billing30 records", "reportsNone"])
    finally:
        demo.terminate()
    assert demo.wait() == 0
