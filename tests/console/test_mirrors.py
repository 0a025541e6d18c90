"""A mirror whose source is another node's Kafka port."""

import time

from mirrored import Mirror
from node import Node
from playwright.sync_api import expect
from processes import wait_for, wait_until_equal


def test_mirrored_topic_shows_its_sync_point_and_pending_change(console, node, tmp_path):
    source = Node(tmp_path, {"archive.url": tmp_path / "source"})
    with source, Mirror(node, source.kafka, "orders", name="prod") as mirror:
        source.append("orders", ["kept"])
        mirror.sync()
        source.ctl("stream", "trim", "orders", "1")
        wait_until_equal(mirror.pending, ["trim"])
        console.open(node, "streams")
        console.shows("Mirrored", "Sync point", "trim")
        console.review("mirrors")
        console.open(node, "stream?name=orders")
        console.shows("belongs to the mirror prod", "Pending change: trim", "kept", "up to 1 record")
        console.open(node, f"restore?name=orders&at={time.time_ns() // 1000}")
        console.shows("duramenctl mirror restore FILE orders")
        expect(console.page.locator(".choices strong")).to_have_text(["Copy"])
        console.review("restore-mirrored")
        source.ctl("stream", "delete", "orders")
        source.append("orders", ["other"])
        wait_until_equal(lambda: [topic["state"] for topic in mirror.status()["behind"]], ["stalled"])
        console.open(node, "streams")
        console.shows("stalled", "ACLs")
        console.open(node, "stream?name=orders")
        console.shows("This topic is stalled.", "before it fell behind")
        source.kill()
        wait_for("the outage", lambda: source.kafka in (mirror.status()["waiting_for"] or ""))
        mirror.process.kill()
    mirror.process = None
    wait_for("the end of the lease", lambda: mirror.status()["state"] != "running")
    console.open(node, "streams")
    console.shows(source.kafka, mirror.status()["state"])
    console.review("mirrors-stopped")
    console.visit("")
    console.shows("Check the mirror", f"prod is {mirror.status()['state']}")
    console.review("overview-mirror-stopped")
    console.visit("backups")
    console.shows("Mirrors of Kafka", "2 pending changes", "1 stalled topic")
