"""Finding and undoing mistakes on three nodes with TLS and tokens."""

import os
import re
import shlex

import pytest
from playwright.sync_api import expect
from processes import wait_for, wait_until_equal

from console import append, orders, restore_point


@pytest.fixture
def node(secure_cluster):
    return secure_cluster.nodes[1]


def token(node, name, *options):
    return node.ctl("token", "create", name, *options).strip()


def test_deleted_stream_is_found_with_the_slider_and_restored(console, node):
    append(node, "orders", orders(120))
    node.ctl("cursor", "commit", "orders", "billing", "70")
    original = node.ctl_json("read", "orders")
    node.ctl("stream", "delete", "orders")
    console.open(node, token=token(node, "operator", "--allow", "admin"))
    console.shows("3 of 3 nodes up", "Any moment from")
    console.review("overview")
    console.follow("Streams")
    expect(console.link("orders")).to_have_count(0)

    marker = console.page.get_by_title("Just before orders was deleted")
    expect(marker).to_be_visible()
    left, _, y = console.grab_slider()
    console.page.mouse.move(left, y, steps=3)
    box = marker.bounding_box()
    console.page.mouse.move(box["x"] + box["width"] / 2 - 3, y, steps=3)
    console.page.mouse.up()
    console.shows("Viewing the past", "Just before orders was deleted")
    console.settle()
    expect(console.rows.filter(has_text="orders")).to_contain_text("Deleted")
    console.review("streams-past")
    console.follow("orders")
    console.page.reload()
    console.shows("Viewing the past", "order-119")
    console.follow("Consumers")
    console.shows("billing", "50 records")
    console.review("consumers-past")

    console.follow("Restore to this time…")
    console.shows("120 records (offsets 0 to 119)")
    console.enter("To confirm", "order")
    expect(console.button("Start the restore")).to_be_disabled()
    console.enter("To confirm", "orders")
    console.shows("The restore has finished", "duramenctl stream restore orders")
    console.review("restore-finished")
    assert node.ctl_json("read", "orders") == original
    assert node.ctl_json("cursor", "get", "orders", "billing")[0]["offset"] == 70
    console.follow("Audit log")
    expect(console.rows.filter(has_text="restore_stream").filter(has_text="default/orders")).to_contain_text("operator")
    console.review("audit")


def test_read_only_token_sees_its_own_past_and_cannot_restore(console, node):
    for stream in "public", "secret":
        append(node, stream, orders(2))
        node.ctl("stream", "delete", stream)
    console.open(node, token=token(node, "reader", "--allow", "read", "--tenant", "default", "--streams", "public"))
    console.review("overview-denied")
    console.follow("Go to the streams", "‹ Previous event")
    assert console.first_column() == ["public"]
    assert "secret" not in console.page.content()
    console.follow("public", "Restore to this time…")
    console.shows("Your token doesn't allow this")
    expect(console.button("Start the restore")).to_have_count(0)
    console.review("restore-denied")
    forced = "import('./api.js').then(({ Api }) => new Api().send('POST', 'v1/tenants/default/streams/public/restore', {}, {}))"
    assert console.page.evaluate(f"{forced}.catch((error) => error.code)") == "permission_denied"
    assert node.ctl_json("stream", "list", "public") == []

    node.ctl("token", "revoke", "reader")
    console.follow("Streams")
    console.shows("no longer valid")
    console.enter("Access token", "wrong")
    console.shows("Signing in failed")
    console.review("sign-in")


def test_reverted_stream_shows_the_records_around_its_gap(console, node):
    node.append("rates", ["good"])
    good = restore_point(node, "rates")
    node.append("rates", ["bad"] * 100_000)
    console.open(node, f"restore?name=rates&at={good}")
    console.follow(re.compile("^Revert"))
    console.shows("no records are copied", "can't read across a gap", "--revert")
    console.review("revert-plan")
    console.page.get_by_label("To confirm").fill("rates")
    console.button("Start the restore").click()
    console.shows("The restore has finished", "--revert")
    node.append("rates", ["new"])
    console.follow("Open the stream")
    wait_until_equal(console.first_column, ["100,002", "0"])
    console.shows(re.compile(r"(?<![\d,])2 records"))


def test_rollback_by_keyboard_asks_again_if_the_plan_has_changed(console, node):
    node.append("prices", ["good"])
    node.append("prices", ["bad"])
    console.open(node, "stream?name=prices")
    keyboard = console.page.keyboard

    def tab_to(target):
        wait_for("the focus", lambda: keyboard.press("Tab") or target.evaluate("(element) => element === document.activeElement"))

    tab_to(console.page.get_by_role("slider"))
    keyboard.press("ArrowLeft")
    console.shows("Viewing the past")
    keyboard.press("End")
    for name in "1", "View just before this append", "Restore to this time…":
        console.settle()
        tab_to(console.link(name))
        keyboard.press("Enter")
    tab_to(console.page.get_by_label("To confirm"))
    node.append("prices", ["late"])
    keyboard.type("prices\n")
    console.shows("The plan has changed", "2 records")
    console.review("restore-plan")
    assert len(node.ctl_json("read", "prices")) == 3
    tab_to(console.button("Start the restore"))
    keyboard.press("Enter")
    console.shows("The restore has finished")
    assert [record["value"] for record in node.ctl_json("read", "prices")] == ["good"]


def test_undelete_from_too_early_names_the_records_that_it_omits(console, node):
    node.append("invoices", ["first"])
    early = restore_point(node, "early")
    node.append("invoices", ["second", "third"])
    node.ctl("stream", "delete", "invoices")
    console.open(node, f"restore?name=invoices&at={early}")
    console.shows("leaves out 2 records")
    console.review("restore-too-early")
    console.follow("Restore to just before the deletion")
    console.shows("3 records (offsets 0 to 2)")
    expect(console.content).not_to_contain_text("leaves out")


def test_shown_commands_copy_and_untrim_a_topic(console, node):
    node.ctl("topic", "create", "events", "--partitions", "2")
    append(node, "events~1", orders(5))
    node.ctl("stream", "trim", "events~1", "4")
    console.open(node, "stream?name=events&tab=partitions")
    console.follow("‹ Previous event")
    console.shows("4 trimmed")
    console.review("partitions-past")
    console.follow("Restore to this time…")
    commands = [console.page.locator(".command code").inner_text()]
    console.follow(re.compile("^Copy"))
    for command in console.page.locator(".command code").inner_text(), *commands:
        node.ctl(*shlex.split(command)[1:], "--yes")
    assert [len(node.ctl_json("read", name)) for name in ("events~1", "events-copy~1")] == [5, 5]


def test_lost_response_to_a_restore_is_not_retried(console, node):
    node.append("refunds", ["one"])
    node.ctl("stream", "delete", "refunds")
    console.open(node, "deleted?prefix=ref")
    console.review("deleted")
    console.follow("refunds", "Restore to this time…")
    console.page.route("**/restore", lambda route: route.fetch() and route.abort(), times=1)
    console.enter("To confirm", "refunds")
    console.shows("may have started")
    expect(console.button("Start the restore")).to_be_disabled()
    console.follow("Check the stream's latest restore")
    console.shows("The restore has finished")


def test_running_restore_shows_progress_and_can_be_cancelled(console, node):
    for _ in range(8):
        node.append("large", [os.urandom(450_000).hex()])
    node.ctl("stream", "delete", "large")
    node.ctl("stream", "restore", "large", "--rate", "16KiB", "--no-wait")
    console.open(node, "stream?name=large")
    console.review("stream-missing")
    console.follow("Show the progress")
    console.shows("The restore is running", "of 8 offsets")
    console.review("restore-running")
    console.page.once("dialog", lambda dialog: dialog.accept())
    console.button("Cancel the restore").click()
    console.shows("was cancelled")


def test_bad_append_is_undone_after_a_trim_and_its_restore(console, node):
    append(node, "mixed", orders(10))
    node.append("mixed", ["bad"])
    node.ctl("stream", "trim", "mixed", "4")
    trimmed = restore_point(node, "trimmed")
    console.open(node, "stream?name=mixed&record=10")
    console.follow("View just before this append", "Restore to this time…")
    console.shows("Choose the kind of restore")
    console.follow(re.compile("^Undo the trim"))
    console.enter("To confirm", "mixed")
    console.shows("The restore has finished")
    console.page.go_back()
    console.shows("no longer possible", "Choose the kind of restore")
    console.review("restore-choice")
    console.visit(f"restore?name=mixed&at={trimmed}&mode=replace")
    expect(console.page.locator("#plan .danger")).to_have_text("4 offsets")

    console.visit("stream?name=mixed&record=10")
    console.follow("View the original record", "View just before this append", "Restore to this time…", re.compile("^Roll back"))
    console.enter("To confirm", "mixed")
    console.shows("The restore has finished")
    assert [record["offset"] for record in node.ctl_json("read", "mixed")] == list(range(10))


def test_shared_link_names_its_tenant_and_a_copy_its_new_name(console, node):
    node.append("shared", ["one"])
    console.open(node, f"streams?at={restore_point(node, 'shared')}")
    console.follow("shared", "Restore to this time…")
    # The rollback can't be confirmed while the plan of the copy is loading.
    held = []
    console.page.route("**/restore", lambda route: held.append(route))
    console.link(re.compile("^Copy")).click()
    expect(console.content).to_have_attribute("inert", "")
    wait_for("the request for the plan", lambda: console.page.title() and held)[0].continue_()
    console.page.unroute_all()
    assert "tenant=default" in console.page.url
    console.page.get_by_label("Name of the copy").fill("mine")
    expect(console.page.get_by_label("To confirm")).to_be_disabled()
    console.page.keyboard.press("Enter")
    console.settle()
    console.enter("To confirm", "mine")
    console.shows("The restore has finished")
    assert len(node.ctl_json("read", "mine")) == 1


def test_recreated_topic_is_undeleted_with_its_new_records(console, node):
    node.ctl("stream", "create", "recreated", "--partitions", "3")
    for stream in "recreated~1", "recreated~2":
        node.append(stream, ["old"] * 5)
        node.ctl("cursor", "commit", stream, "billing", "2")
    node.ctl("stream", "delete", "recreated")
    node.append("recreated", ["new"] * 4)
    console.open(node, token=token(node, "keeper", "--allow", "admin"))
    console.follow("Streams", "recreated", "History", "View just before", "Restore to this time…")
    console.page.get_by_role("link", name="Undelete").click()
    console.shows("14 records in 3 partitions", "4 new records", "billing is restored in 2 partitions")
    console.enter("To confirm", "recreated")
    console.shows("The restore has finished", "--keep-new")
    assert [len(node.ctl_json("read", "recreated", "--partition", index)) for index in "012"] == [4, 5, 5]
