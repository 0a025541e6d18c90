"""Kafka clients and native clients share records, positions and settings."""

import json
from contextlib import closing
from itertools import islice

from batches import batch, numbered
from librdkafka import GroupConsumer
from processes import DEADLINE_SECONDS, wait_until_equal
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
