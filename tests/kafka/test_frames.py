"""A bad frame closes only its own connection, and takes a bounded amount of memory."""

import re
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from batches import batch
from node import Node
from processes import wait_until_equal
from raw import RawClient, produce_request
from wire import Connection

MIB = 1 << 20
MAX_INT = struct.pack(">i", 2**31 - 1)
PRODUCE, METADATA, CREATE_TOPICS = 0, 3, 19


def frame(api, version, body):
    """A request without a client id."""
    request = struct.pack(">hhih", api, version, 1, -1) + body
    return struct.pack(">i", len(request)) + request


HUGE_COUNTS = {
    "array": frame(METADATA, 1, MAX_INT),
    "compact-array": frame(METADATA, 9, b"\0\xff\xff\xff\xff\x07"),
    "nested-array": frame(CREATE_TOPICS, 2, struct.pack(">ih1sih", 1, 1, b"t", 1, 1) + MAX_INT),
    "tagged-fields": frame(METADATA, 9, b"\xff\xff\xff\xff\x07"),
    "empty-topics": frame(METADATA, 1, struct.pack(">i", 5 * MIB) + bytes(10 * MIB)),
}
MALFORMED = {
    "empty": bytes(4),
    "negative-size": struct.pack(">ihh", -1, METADATA, 1),
    "largest-size": MAX_INT + bytes(100),
    "oversized": frame(METADATA, 1, bytes(11 * MIB)),
    "oversized-produce": struct.pack(">ihh", 100 * MIB + 1, PRODUCE, 3),
    "http": b"GET / HTTP/1.1\r\n\r\n",
    "unknown-api": frame(999, 0, b""),
    "unknown-version": frame(METADATA, 99, bytes(8)),
    "truncated-string": frame(METADATA, 1, struct.pack(">ih", 1, 100) + b"short"),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("frames"), {"listen.header_timeout": "2s"}) as node:
        yield node


@pytest.fixture(autouse=True)
def bystander(client, topic):
    """Checks that another connection stays open, and can then send a frame that needs a share of the receive budget."""
    client.create(topic)
    retries = client.retries
    yield
    assert client.produce(topic, batch(["x" * 100_000])) == 0
    assert client.retries == retries


def send_until_closed(node, data):
    with Connection(node.kafka) as connection:
        # This ends the handshake, which has a lower limit for frames.
        connection.call("Metadata", 12, topics=[])
        with suppress(ConnectionError):
            connection.socket.sendall(data)
        connection.wait_until_closed()


@pytest.mark.parametrize("name", HUGE_COUNTS)
def test_huge_count_leaves_the_node_serving(node, name):
    """Source: kafka-protocol-rs #152."""
    before = node.peak_memory()
    send_until_closed(node, HUGE_COUNTS[name])
    assert node.peak_memory() - before < 64 * MIB


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_frame_closes_its_connection(node, name):
    before = node.peak_memory()
    send_until_closed(node, MALFORMED[name])
    assert node.peak_memory() - before < 64 * MIB


def test_stalled_frames_are_closed_within_the_memory_budget(node):
    # Together, the frames are almost four times as large as the receive budget of 128 MiB.
    large, before = frame(PRODUCE, 3, bytes(10 * MIB)), node.peak_memory()
    parts = [large[:2], large[:100]] + [large[:-1]] * 48
    with ThreadPoolExecutor(len(parts)) as pool:
        list(pool.map(lambda part: send_until_closed(node, part), parts))
    assert node.peak_memory() - before < 320 * MIB


def test_widest_produce_requests_are_served_within_the_memory_budget(tmp_path, topic):
    """franz-go and Sarama fill a request with up to 100 MiB."""
    partitions, clients = 100, 5
    request = produce_request(topic, dict.fromkeys(range(partitions), batch(["x" * 1_000_000])))

    def produce(_):
        with Connection(node.kafka) as connection:
            connection.call("Metadata", 12, topics=[])
            [response] = connection.call(**request).responses
            return [found.base_offset for found in response.partition_responses]

    with Node(tmp_path, {"archive.url": None, "log.byte_budget": "32MiB"}) as node, RawClient(node.kafka) as client:
        client.create(topic, partitions)
        before = node.peak_memory()
        with ThreadPoolExecutor(clients) as pool:
            offsets = list(pool.map(produce, range(clients)))
        assert {tuple(sorted(found)) for found in zip(*offsets, strict=True)} == {tuple(range(clients))}
        assert node.peak_memory() - before < 450 * MIB


def test_quiet_connection_outlasts_the_header_timeout(node):
    """Sarama's admin client connects at once, and may send its first request much later."""
    with Connection(node.kafka) as quiet:
        for _ in range(2):
            # The node closes this one when the timeout has passed.
            send_until_closed(node, b"\0")
        quiet.call("Metadata", 12, topics=[])


def test_quiet_connections_make_room_before_used_ones(tmp_path):
    with Node(tmp_path, {"listen.connections": 8}) as node, Connection(node.kafka) as used, ExitStack() as stack:
        used.call("Metadata", 12, topics=[])
        quiet = [stack.enter_context(Connection(node.kafka)) for _ in range(7)]
        # A connection counts as idle after a second.
        time.sleep(2)
        with Connection(node.kafka) as newcomer:
            newcomer.call("Metadata", 12, topics=[])
        used.call("Metadata", 12, topics=[])
        quiet[0].wait_until_closed()


def test_reason_for_closing_is_logged_once(tmp_path):
    with Node(tmp_path) as node:
        for api in 997, 997, 998:
            send_until_closed(node, frame(api, 0, b""))
        wait_until_equal(lambda: re.findall(r"WARN .*error=.*\b(99[78])\b", node.log.read_text()), ["997", "998"])
