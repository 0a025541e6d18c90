"""A transactional producer that sends single requests, and the readers of its records."""

import json
from collections import Counter

from batches import parse
from kafka.record.default_records import DefaultRecordBatchBuilder
from processes import wait_for
from raw import TIMEOUT_MS, fetch_request, produce_request


class RawProducer:
    """`version` is that of the transaction protocol."""

    def __init__(self, client, name, version=2, timeout_ms=TIMEOUT_MS):
        self.client, self.name, self.version = client, name, version
        self.adopt(client.call("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=timeout_ms))

    def adopt(self, response):
        self.id, self.epoch, self.sequences = response.producer_id, response.producer_epoch, Counter()

    @property
    def identity(self):
        return {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch}

    def batch(self, topic, value, partition=0, key=None):
        builder = DefaultRecordBatchBuilder(2, 0, True, self.id, self.epoch, self.sequences[topic, partition], 1 << 30)
        builder.append(0, None, key and key.encode(), value.encode(), [])
        self.sequences[topic, partition] += 1
        return bytes(builder.build())

    def add(self, topic, partitions=(0,)):
        fields = self.identity | {"topics": [{"name": topic, "partitions": list(partitions)}]}
        self.client.call("AddPartitionsToTxn", 3, **{f"v3_and_below_{name}": value for name, value in fields.items()})

    def send(self, topic, batches):
        self.client.call(**produce_request(topic, batches) | {"version": 10 + self.version, "transactional_id": self.name})

    def write(self, topic, value, partitions=(0,), key=None):
        if self.version == 1:
            self.add(topic, partitions)
        for partition in partitions:
            self.send(topic, {partition: self.batch(topic, value, partition, key)})
        return self

    def move(self, group, topic, offset, **member):
        if self.version == 1:
            self.client.call("AddOffsetsToTxn", 3, group_id=group, **self.identity)
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}]}]
        self.client.call("TxnOffsetCommit", 3 + self.version, group_id=group, topics=topics, **self.identity, **member)
        return self

    def end_request(self, commits):
        return {"api": "EndTxn", "version": 3 + self.version, "committed": commits} | self.identity

    def end(self, commits):
        response = self.client.call(**self.end_request(commits))
        if self.version == 2:
            self.adopt(response)
        return self

    def commit(self):
        return self.end(True)

    def abort(self):
        return self.end(False)


def fetch_committed(client, topic, partition=0, isolation_level=1):
    """The values of a partition. The position must reach the end, even if the last records are hidden."""
    values, position = [], 0
    while True:
        found = client.call(**fetch_request(topic, {partition: position}), isolation_level=isolation_level).responses[0].partitions[0]
        if position == (found.last_stable_offset if isolation_level else found.high_watermark):
            return values
        assert found.records, f"the consumer is stuck at offset {position}"
        for batch in parse(found.records):
            values += [] if batch.is_control_batch else [record.value.decode() for record in batch]
            position = batch.next_offset


def values_of(lines):
    """The values in the output of a read, a search or an export."""
    return [record["value"] for record in map(json.loads, lines.splitlines()) if "offset" in record]


def read_committed(node, topic, *options):
    return values_of(node.ctl("--json", "read", topic, "--all-partitions", *options))


def wait_for_markers(node):
    wait_for("the markers", lambda: all(found["state"] == "Ongoing" for found in node.ctl_json("transaction", "list")))
