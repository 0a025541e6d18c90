"""Lists, records and the load that the console causes."""

import json
from urllib.request import Request, urlopen

from node import CLIENT_PORT, Node
from playwright.sync_api import expect
from processes import wait_for

from console import Console, append, orders, restore_point


def test_records_are_paged_sought_and_tailed(console, node):
    append(node, "orders", [record | {"timestamp": 1_700_000_000_000 + 1000 * number} for number, record in enumerate(orders(130))])
    node.ctl("stream", "trim", "orders", "10")
    console.open(node, "stream?name=orders")
    seen = console.first_column()
    for _ in range(2):
        console.follow("Older")
        seen += console.first_column()
    assert seen == [str(offset) for offset in range(129, 9, -1)]
    for position, offset in (
        ("42", "42"),
        ("3", "10"),
        ("1700000077000", "77"),
        ("2023-11-14 22:15:00", "100"),
        ("2023-11-14T23:14:00+01:00", "40"),
    ):
        console.enter("Offset or timestamp", position)
        assert console.first_column()[0] == offset
    console.page.go_back()
    expect(console.rows.first).to_contain_text("order-100")
    console.follow("Tail live")
    node.append("orders", ["fresh"])
    expect(console.rows.first).to_contain_text("fresh")
    console.review("records-live")
    node.ctl("stream", "delete", "orders")
    console.shows("does not exist now")
    node.append("orders", ["again"])
    console.follow("Pause")
    node.append("orders", ["unseen"])
    console.shows("Offsets 0 to 1")
    assert console.first_column() == ["0"]


def test_pages_skip_the_gaps_of_a_compacted_stream(console, node):
    kept = [*range(5, 65), *range(100, 1500, 20), 4998]
    node.ctl("stream", "create", "keyed", "--compact", "--setting", "segment.ms=1")
    append(node, "keyed", [{"key": str(offset if offset in kept else kept[-1]), "value": "x"} for offset in range(4999)])
    append(node, "keyed", [{"key": "last", "value": "x"}])
    wait_for("a pass", lambda: node.ctl_json("stream", "describe", "keyed")[0]["compaction"][0]["end"])
    restore_point(node, "compacted")
    node.ctl("stream", "restore", "keyed", "--as", "copy", "--restore-point", "compacted")
    expected = [f"{offset:,}" for offset in [*kept, 4999]]
    console.open(node, "stream?name=copy")
    for start, step, order in ("Newest", "Older", -1), ("Oldest", "Newer", 1):
        seen = []
        for link in start, step, step:
            console.follow(link)
            seen += console.first_column()
        assert seen == expected[::order]


def test_consumers_of_a_topic_cover_all_partitions(console, node):
    node.ctl("topic", "create", "events", "--partitions", "3")
    for partition in 1, 2:
        append(node, f"events~{partition}", orders(partition))
        node.ctl("cursor", "commit", f"events~{partition}", f"group-{partition}", "0")
    console.open(node, "stream?name=events&tab=consumers")
    assert console.first_column() == ["group-2", "group-1"]
    console.review("topic-consumers")
    console.page.get_by_label("Partition").select_option("1")
    assert console.first_column() == ["group-1"]


def test_group_is_caught_up_only_in_all_of_100_partitions(console: Console, node: Node) -> None:
    node.ctl("topic", "create", "wide", "--partitions", "100")
    append(node, "wide~77", orders(777))
    for stream in "wide", *(f"wide~{partition}" for partition in range(1, 100)):
        url = f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{stream}/cursors/billing"
        urlopen(Request(url, b'{"offset":0}', {"content-type": "application/json"}, method="PUT")).close()
    then = restore_point(node, "then")
    view = "stream?name=wide&tab=consumers"
    console.open(node, view)
    expect(console.rows.first).to_contain_text("777 records")
    assert "Caught up" not in console.content.inner_text()
    console.review("wide-consumers")
    node.ctl("cursor", "delete", "wide~77", "billing")
    for query, text in (f"&at={then}", "777 records"), ("&partition=0", "None in this partition"), ("", "No commit in 1 other"):
        console.visit(view + query)
        console.shows(text)
        assert "Caught up" not in console.content.inner_text()
    node.ctl("cursor", "commit", "wide~77", "billing", "777")
    console.page.reload()
    expect(console.content.get_by_text("Caught up")).to_have_count(100)


def test_values_are_shown_exactly(console, node):
    values = ['{"id":12345678901234567890,"id":1.10}', {"base64": "AP9B"}, "", None]
    append(node, "values", [{"value": value, "timestamp": 2**62, "headers": [["trace", "7"]]} for value in values])
    console.open(node, "stream?name=values&record=0")
    assert console.page.locator("td.value").all_inner_texts()[:3] == ["null", "empty", "hex 00 ff 41"]
    assert console.page.locator(".record > pre").inner_text() == '{\n  "id": 12345678901234567890,\n  "id": 1.10\n}'
    console.review("record")
    console.follow("Hex")
    console.shows("000000  7b 22 69 64")
    console.follow("1")
    with console.page.expect_download() as download:
        console.button("Download").click()
    assert download.value.path().read_bytes() == b"\0\xffA"


def test_large_records_keep_the_page_small_and_none_is_skipped(console, node):
    node.append("large", [json.dumps([number] * 349_000) for number in range(7)])
    console.open(node, "stream?name=large&record=6")
    assert len(console.content.text_content()) < 100_000
    seen = console.first_column()
    console.follow("Older")
    assert seen + console.first_column() == list("6543210")


def test_pages_of_the_past_agree_with_the_present_and_fold_topics(console, node):
    def create(names):
        node.ctl("append", "--stream-field", "s", stdin="".join(f'{{"s":"{name}"}}\n' for name in names))

    old, new = [f"s.{number:03}" for number in range(0, 220, 2)], [f"s.{number:03}" for number in range(1, 60, 2)]
    node.ctl("topic", "create", "s", "--partitions", "3")
    node.append("s~2", ["a", "b"])
    create(old)
    time = restore_point(node, "then")
    create(new)
    node.ctl("stream", "delete", "s.200")
    console.open(node, f"streams?at={time}")
    assert console.rows.first.locator("td").all_inner_texts()[::2][:3] == ["s", "2", "3"]
    rows = console.rows.all_inner_texts()
    console.follow("Next page")
    rows += console.rows.all_inner_texts()
    expected = dict.fromkeys(["s", *old], "Same records") | dict.fromkeys(new, "Created later") | {"s.200": "Deleted"}
    assert [tuple(cell.strip() for cell in row.split("\t")[:2]) for row in rows] == sorted(expected.items())
    console.page.get_by_role("searchbox").press_sequentially("s.21", delay=150)
    expect(console.rows).to_have_count(5)


def test_dragging_sends_one_request_at_a_time_and_ends_at_the_last_position(console, node):
    node.append("orders", ["one"])
    console.open(node, "streams")
    held = []
    console.page.route("**/*as_of=*", lambda route: held.append(route))
    left, right, y = console.grab_slider()
    with console.page.expect_request("**/*as_of=*"):
        console.page.mouse.move(left, y)
    for x in right, left, right, left + 100:
        console.page.mouse.move(x, y, steps=40)
    console.page.mouse.up()
    assert len(held) == 1
    expect(console.content).to_have_attribute("inert", "")
    with console.page.expect_request("**/*as_of=*"):
        held[0].continue_()
    wait_for("the second request", lambda: console.page.title() and len(held) == 2)
    held[1].continue_()
    console.settle()
    [_, last] = (url for url in console.requests if "as_of" in url)
    assert last.split("as_of=")[1] == console.page.url.split("at=")[1]
    console.page.go_back()
    expect(console.page.get_by_role("slider")).to_have_attribute("aria-valuetext", "Now")


def test_past_shows_changed_settings_and_consumer_positions(console, node):
    append(node, "orders", orders(9))
    node.ctl("cursor", "commit", "orders", "billing", "2")
    time = restore_point(node, "then")
    node.ctl("cursor", "commit", "orders", "billing", "8")
    node.ctl("stream", "set", "orders", "--retention-age", "1h")
    console.open(node, f"stream?name=orders&tab=consumers&at={time}")
    console.shows("Moved to 8", "7 records", "Settings changed")
    console.follow("Settings")
    assert console.rows.filter(has_text="retention_age").locator("td").all_inner_texts()[1:] == ["unlimited", "3,600 (1 hour)"]
    console.review("settings-past")
    console.follow("History")
    expect(console.rows).to_have_count(2)
    console.review("history")
