"""Idempotence, validation and compression of produced batches."""

from urllib.request import Request, urlopen

import codes
from batches import batch, numbered, parse, without_max_timestamp
from codes import rejected
from java_clients import JavaConsumer
from librdkafka import deliver, new_producer
from node import CLIENT_PORT
from processes import DEADLINE_SECONDS, wait_until_equal
from raw import produce_request
from wire import Connection

# In the order of their numbers in a batch's attributes.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


def test_failed_first_batch_is_not_overtaken(node, client, topic):
    """Source: apache/kafka #23234."""
    producer, values = client.new_producer(), numbered("record", 5)
    requests = [produce_request(topic, {0: batch([value], producer=producer, sequence=sequence)}) for sequence, value in enumerate(values)]
    with Connection(node.kafka) as connection:
        with rejected(codes.UNKNOWN_TOPIC_OR_PARTITION):
            connection.call(**requests[0])
        client.create(topic)
        # The cause of the failure is gone when the rest of the pipeline arrives. Then the producer resends everything.
        for request in requests[1:] + requests:
            connection.send(**request)
        for _ in requests[1:]:
            with rejected(codes.UNKNOWN_TOPIC_OR_PARTITION):
                connection.receive()
        for _ in requests:
            connection.receive()
    assert client.values(topic) == values


def test_batch_after_an_invalid_first_batch_is_out_of_order(node, client, topic):
    client.create(topic, settings={"cleanup.policy": "compact"})
    producer = client.new_producer()
    with Connection(node.kafka) as connection:
        connection.send(**produce_request(topic, {0: batch(["no-key"], producer=producer, sequence=0)}))
        connection.send(**produce_request(topic, {0: batch(["valid"], key=b"key", producer=producer, sequence=1)}))
        for code in codes.INVALID_RECORD, codes.OUT_OF_ORDER_SEQUENCE_NUMBER:
            with rejected(code):
                connection.receive()
    assert client.values(topic) == []


def test_unknown_producer_starts_at_any_sequence(client, topic):
    client.create(topic)
    producer = client.new_producer()
    first = batch(["a"], producer=producer, sequence=17)
    assert [client.produce(topic, first), client.produce(topic, first)] == [0, 0]
    with rejected(codes.OUT_OF_ORDER_SEQUENCE_NUMBER):
        client.produce(topic, batch(["gap"], producer=producer, sequence=19))
    assert client.produce(topic, batch(["b"], producer=producer, sequence=18)) == 1


def test_producer_keeps_its_id_from_another_cluster(client, topic):
    client.create(topic)
    for offset, producer in enumerate([0, 4000, 2**62]):
        moved = batch(["moved"], producer=producer, sequence=17)
        assert client.produce(topic, moved) == offset
        assert client.produce(topic, moved) == offset, "a retry should be recognised"
    assert [found.producer_id for found in parse(client.fetch(topic, 0).records)] == [0, 4000, 2**62]


def test_foreign_id_is_not_taken_for_a_native_one(node, client, topic):
    """Release 0.2.0 has issued small ids, which native producers may still use."""
    client.create(topic)
    url = f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{topic}/records?producer=1:0:0"
    urlopen(Request(url, b"native", {"Content-Type": "text/plain"}), timeout=DEADLINE_SECONDS).close()
    client.produce(topic, batch(["moved"], producer=1, sequence=0))
    assert client.values(topic) == ["native", "moved"]


def test_forgotten_producer_continues(node, client, topic):
    """Source: Redpanda #22670 and #22687."""
    client.create(topic)
    with new_producer(node.kafka, {"enable.idempotence": True}) as producer:
        deliver(producer, topic, ["a"])
        # A restored topic has its records, but knows no producers.
        client.delete(topic)
        node.ctl("stream", "restore", topic)
        assert deliver(producer, topic, ["b"]) == [1]
    assert client.values(topic) == ["a", "b"]
    [last] = parse(client.fetch(topic, 1).records)
    assert (last.producer_epoch, last.base_sequence) == (0, 1)


def test_batch_without_max_timestamp_is_found_by_time(client, topic):
    """Source: sarama #3108 and Redpanda #27529."""
    client.create(topic)
    for timestamp in 1000, 2000:
        client.produce(topic, without_max_timestamp(batch(["a", "b", "c"], timestamp=timestamp)))
    assert [client.offset(topic, timestamp) for timestamp in (1, 1002, 1003, 2001, 2003)] == [0, 2, 3, 4, -1]
    assert [found.max_timestamp for found in parse(client.fetch(topic, 0).records)] == [1002, 2002]


def test_max_message_bytes_holds_in_every_partition(client, topic):
    """Source: Tansu, compat/franz-go/FINDINGS.md."""
    largest = batch(["x" * 2000])
    client.create(topic, 2, {"max.message.bytes": str(len(largest))})
    for partition in 0, 1:
        with rejected(codes.MESSAGE_TOO_LARGE):
            client.produce(topic, batch(["x" * 2001]), partition)
        assert client.produce(topic, largest, partition) == 0


def test_compacted_topic_rejects_records_without_a_key(client, topic):
    """Source: Tansu, compat/librdkafka/FINDINGS.md."""
    client.create(topic, settings={"cleanup.policy": "compact"})
    with rejected(codes.INVALID_RECORD):
        client.produce(topic, batch(["a"]))
    assert client.produce(topic, batch(["a"], key=b"")) == 0


def test_every_codec_reaches_java_and_native_readers(node, client, topic, tmp_path):
    client.create(topic)
    values = []
    for number, codec in enumerate(CODECS):
        # librdkafka compresses a batch only if that makes it smaller.
        added = numbered(codec * 200, 20)
        with new_producer(node.kafka, {"compression.type": codec}) as producer:
            deliver(producer, topic, added)
        assert {found.compression_type for found in parse(client.fetch(topic, len(values)).records)} == {number}
        values += added
    assert node.ctl("read", topic, "--format", "value").split() == values
    with JavaConsumer(tmp_path, node.kafka, topic, {"isolation.level": "read_committed"}) as consumer:
        wait_until_equal(consumer.records, list(enumerate(values)))
