"""Kafka clients and native clients share records, positions and settings."""

import json
import socket
from contextlib import closing
from itertools import islice
from select import select
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread

from batches import batch, numbered
from librdkafka import GroupConsumer
from node import BINARIES, CLIENT_PORT
from processes import DEADLINE_SECONDS, run, wait_until_equal
from raw import EARLIEST

from kafka import KafkaConsumer, KafkaProducer, TopicPartition


def test_records_keep_their_fields_in_both_directions(node, client, topic):
    client.create(topic, 2)
    headers = [("trace", b"abc")]
    with closing(KafkaProducer(bootstrap_servers=node.kafka)) as producer:
        producer.send(topic, b"value", b"key", headers, partition=1, timestamp_ms=1234).get(DEADLINE_SECONDS)
        producer.send(topic, None, b"tombstone", partition=1, timestamp_ms=1235).get(DEADLINE_SECONDS)

    native = node.ctl_json("read", f"{topic}~1")
    assert [(record["offset"], record["key"], record.get("value")) for record in native] == [(0, "key", "value"), (1, "tombstone", None)]
    node.ctl("append", f"{topic}~1", "--import", stdin="".join(json.dumps(record) + "\n" for record in native))

    options = {"bootstrap_servers": node.kafka, "auto_offset_reset": "earliest", "consumer_timeout_ms": DEADLINE_SECONDS * 1000}
    with closing(KafkaConsumer(**options)) as consumer:
        consumer.assign([TopicPartition(topic, 1)])
        received = [(record.offset, (record.key, record.value, record.headers, record.timestamp)) for record in islice(consumer, 4)]
    assert received == list(enumerate([(b"key", b"value", headers, 1234), (b"tombstone", None, [], 1235)] * 2))


def test_group_offsets_are_cursors(node, topic, group):
    values = numbered("native", 10)
    node.append(topic, values)
    node.ctl("cursor", "commit", topic, group, "4")
    with GroupConsumer(node.kafka, group, topic) as consumer:
        wait_until_equal(consumer.records, list(enumerate(values))[4:])
    node.append(topic, ["unread"])
    assert node.ctl("read", topic, "--from", f"cursor:{group}", "--format", "value").split() == ["unread"]


def test_trims_and_retention_settings_are_shared(node, client, topic):
    node.ctl("stream", "create", topic, "--retention-age", "1h")
    assert client.settings(topic)["retention.ms"] == "3600000"
    client.produce(topic, batch(["a", "b", "c"]))
    client.trim(topic, 2)
    assert client.offset(topic, EARLIEST) == 2
    assert [record["offset"] for record in node.ctl_json("read", topic)] == [2]


def test_append_creates_its_stream_although_the_first_request_is_lost(node, topic):
    lost = []

    class Relay(BaseRequestHandler):
        def handle(self):
            with socket.create_connection((node.host, CLIENT_PORT)) as upstream:
                peers = {self.request: upstream, upstream: self.request}
                while data := (sender := select(peers, [], [])[0][0]).recv(65536):
                    if topic.encode() in data and not lost:
                        lost.append(data)
                        return
                    peers[sender].sendall(data)

    with ThreadingTCPServer(("127.0.0.1", 0), Relay) as relay:
        Thread(target=relay.serve_forever, daemon=True).start()
        command = [BINARIES / "duramenctl", "--endpoint", f"127.0.0.1:{relay.server_address[1]}", "append", "--stream-field", "to"]
        run(node.directory, *command, stdin=json.dumps({"to": topic}))
        relay.shutdown()
    assert lost and len(node.ctl_json("read", topic)) == 1
