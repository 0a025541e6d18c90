"""Writing, reading and waiting for compacted topics."""

import json

from batches import parse
from librdkafka import new_producer
from processes import DEADLINE_SECONDS, wait_for
from raw import EARLIEST, LATEST

# Every check finds a pass due, and the next one removes its tombstones.
EAGER = {"cleanup.policy": "compact", "max.compaction.lag.ms": "100", "delete.retention.ms": "0"}


def write(addresses, topic, records, partitions=(0,), codec="none"):
    """Appends the keys and values to each partition. The last record gets its own batch, so that all others can be compacted."""
    reports = []
    with new_producer(addresses, {"enable.idempotence": True, "compression.type": codec}) as producer:
        for part in records[:-1], records[-1:]:
            for partition in partitions:
                for key, value in part:
                    producer.produce(topic, value, key, partition=partition, on_delivery=lambda error, _: reports.append(error))
            assert producer.flush(DEADLINE_SECONDS) == 0
    assert not any(reports)


def status(node, topic):
    return node.ctl_json("stream", "describe", topic)[0]["compaction"]


def wait_for_pass(node, topic, **expected):
    """Waits until the status of every partition has these fields."""
    wait_for(f"{expected} in {topic}", lambda: all(found.items() >= expected.items() for found in status(node, topic)))


def fetch_all(client, topic, partition=0):
    """The offsets that a consumer gets."""
    offsets = []
    position = client.offset(topic, EARLIEST, partition)
    while position < client.offset(topic, LATEST, partition):
        for batch in parse(client.fetch(topic, position, partition).records):
            found = [record.offset for record in batch if record.offset >= position]
            offsets += found
            position = found[-1] + 1
    return offsets


def offsets_of(lines):
    """The offsets in the output of a read, a search or an export."""
    return [record["offset"] for record in map(json.loads, lines.splitlines()) if "offset" in record]


def read(node, topic, *options):
    return offsets_of(node.ctl("--json", "read", topic, *options))
