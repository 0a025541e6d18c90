"""100,000 streams, a billion offsets and records of 1 MiB. The test prints how long each view takes, but asserts only on its content."""

import json
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection

import pytest
from kafka.record.default_records import DefaultRecordBatchBuilder
from node import CLIENT_PORT, KAFKA_PORT, Node

from console import restore_point

BATCH_RECORDS = 1_000_000


def create_streams(node, numbers):
    connection = HTTPConnection(node.host, CLIENT_PORT)
    for number in numbers:
        connection.request("PUT", f"/v1/tenants/default/streams/s{number:06}")
        with connection.getresponse() as response:
            assert response.read() and response.status == 201


def append_a_billion(node, stream):
    """Sends one compressed batch many times, in version 3 of Kafka's Produce request."""
    builder = DefaultRecordBatchBuilder(2, 1, False, -1, -1, -1, 1 << 30)
    for offset in range(BATCH_RECORDS):
        builder.append(offset, 1_700_000_000_000, None, b"", [])
    batch = bytes(builder.build())
    request = (
        struct.pack(f">hhihhhiih{len(stream)}siii", 0, 3, 1, -1, -1, 1, 60_000, 1, len(stream), stream.encode(), 1, 0, len(batch)) + batch
    )
    with socket.create_connection((node.host, KAFKA_PORT)) as connection, connection.makefile("rb") as responses:
        for _ in range(1_000_000_000 // BATCH_RECORDS):
            connection.sendall(struct.pack(">i", len(request)) + request)
            responses.read(*struct.unpack(">i", responses.read(4)))


@pytest.mark.slow
def test_views_of_a_large_cluster_stay_small(console, tmp_path):
    @contextmanager
    def timed(what):
        started = time.monotonic()
        yield
        console.page.locator("#page[aria-busy=false]").wait_for()
        print(f"{what}: {time.monotonic() - started:.2f} s")
        assert 0 < console.rows.count() <= 101

    with Node(tmp_path, {"cluster.shards": 8}) as node, ThreadPoolExecutor(32) as pool:
        node.ctl("stream", "create", "billion")
        billion = pool.submit(append_a_billion, node, "billion")
        list(pool.map(lambda first: create_streams(node, range(first, 100_000, 31)), range(31)))
        billion.result()
        node.append("large", [json.dumps([1] * 349_000)] * 60)
        then = restore_point(node, "then")
        node.ctl("stream", "delete", "s099999")
        node.ctl("archive", "flush")
        console.open(node)
        for what, view, text in [
            ("list", "streams", "1,000,000,000"),
            ("search in the past", f"streams?prefix=s09999&at={then}", "Same records"),
            ("deleted streams", "deleted", "s099999"),
            ("newest of a billion", "stream?name=billion", "999,999,950"),
            ("seek in the past", f"stream?name=billion&from=500000000&at={then}", "500,000,049"),
            ("open a record of 1 MiB", "stream?name=large&record=59", "the first 32.0 KiB"),
        ]:
            with timed(what):
                console.page.goto(f"{console.base}/ui/#/{view}")
            console.shows(text)
        console.visit("streams")
        console.page.get_by_label("Length of the timeline").select_option("60")
        console.requests.clear()
        left, right, y = console.grab_slider()
        with timed("600 movements of the slider"):
            for x in left, right - 20, left, right - 20:
                console.page.mouse.move(x, y, steps=150)
        print(f"reads of the past meanwhile: {sum('as_of' in url for url in console.requests)}")
