"""The records of all partitions, and the search for the first bad one."""

import re

from node import Node
from playwright.sync_api import expect
from registry import UNKNOWN, Registry, avro_order, framed

from console import append, orders


def fill(node, topic, count):
    node.ctl("topic", "create", topic, "--partitions", "100")
    append(node, topic, [order | {"partition": number * 37 % 100} for number, order in enumerate(orders(count))])
    return keys(node, topic)


def keys(node, topic):
    return [record["key"] for record in node.ctl_json("read", topic, "--all-partitions")]


def assert_keys(console, expected):
    expect(console.rows.locator("td.key")).to_have_text(expected)


def test_first_bad_record_is_found_and_rolled_back(console, secure_cluster):
    node = secure_cluster.nodes[1]
    good = fill(node, "orders", 300)
    for partition in 93, 0, 41:
        append(node, "orders", [{"partition": partition, "key": f"bad-{partition}", "value": "<img src=x onerror=alert(1)> garbage"}])
    console.open(node, "stream?name=orders")
    console.review("topic-records")
    expect(console.rows.nth(7)).to_be_in_viewport(ratio=0.9)
    expect(console.page.locator(".ticks span").first).to_have_text(re.compile(r"^\d\d(:\d0|-\d\d)$"))
    console.follow("Search")
    console.review("search-empty")
    console.enter("Search for", "garbage")
    assert_keys(console, ["bad-93", "bad-0", "bad-41"])
    console.shows("after searching all 303", "<img src=x")
    console.rows.first.get_by_role("link").click()
    console.shows("Appended")
    console.review("search-results")
    console.follow("View just before this append", "Restore to this time…")
    console.enter("To confirm", "orders")
    console.shows("The restore has finished")
    assert sorted(keys(node, "orders")) == sorted(good)


def test_pages_cover_all_partitions_in_both_directions(console, node):
    expected = fill(node, "wide", 120)
    console.open(node, "stream?name=wide")
    assert_keys(console, expected[70:])
    for link, shown in (
        ("Newest", expected[70:][::-1]),
        ("Older", expected[20:70][::-1]),
        ("Older", expected[19::-1]),
        ("Oldest", expected[:50]),
        ("Newer", expected[50:100]),
    ):
        console.follow(link)
        assert_keys(console, shown)
    console.follow("Tail live")
    node.append("wide~77", ["fresh"])
    console.shows("fresh")

    console.follow("Search")
    console.page.get_by_label("Condition").select_option("regex")
    console.enter("Search for", "(")
    console.shows("unclosed group")
    console.review("search-invalid")
    console.enter("Search for", "^lamp")
    console.shows("No record matches")
    console.enter("Search for", "l.mp")
    assert_keys(console, expected[:50])
    console.follow("Later matches")
    assert_keys(console, expected[50:100])


def test_slow_search_is_stopped_and_continued(console, node):
    node.ctl("append", "slow", "--batch-records=1", stdin=f"{'x' * 10_000}\n" * 500 + "needle\n")
    node.ctl("tenant", "limit", "default", "--read-rate=50KiB")
    console.open(node, "stream?name=slow&tab=search&text=needle")
    console.shows("of 501")
    console.follow("Stop")
    console.review("search-stopped")
    node.ctl("tenant", "limit", "default", "--read-rate=1GiB")
    console.follow("Continue")
    console.shows("Found 1 record after searching all 501")


def test_integer_keys_are_shown_as_numbers(console, node):
    append(node, "numbers", [{"key": key} for key in ["text", "\0\0\0*", {"base64": "//////////4="}]])
    console.open(node, "stream?name=numbers")
    assert_keys(console, ["int64 -2", "int32 42", "text"])


def test_records_are_decoded_or_show_the_reason(console, tmp_path):
    with Registry() as registry, Node(tmp_path, {"schema_registry.url": registry.url}) as node:
        node.ctl("topic", "create", "orders", "--partitions=2")
        values = [avro_order("<img src=x onerror=alert(1)>\u202e", 7), avro_order("lamp", 9), framed(UNKNOWN, b"\xff")]
        append(node, "orders", [{"key": str(number), "value": value, "partition": 1} for number, value in enumerate(values)])
        for view in "&partition=1", "&from=0-0-0", "":
            console.open(node, f"stream?name=orders{view}")
            console.shows(r'"name":"<img src=x onerror=alert(1)>\u202e"', "Not decoded")
        console.review("decoded-records")
        console.rows.first.get_by_role("link").click()
        console.shows('"cents": 7', "1 (avro)")
        console.review("decoded-record")
        console.follow("Search")
        console.enter("Search for", '"cents":9')
        assert_keys(console, ["1"])
        console.shows("Matches may be missing")
        console.review("search-incomplete")
        console.page.get_by_label("Condition").select_option("undecodable")
        console.button("Search").click()
        assert_keys(console, ["2"])
        console.rows.first.get_by_role("link").click()
        console.shows("has no schema with this id")
        console.review("undecodable-record")
        console.visit("stream?name=orders&tab=search&by=bytes&text=%08lamp")
        assert_keys(console, ["1"])
