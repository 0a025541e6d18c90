"""Consumer groups and their offsets on a single node."""

from contextlib import ExitStack, closing
from itertools import islice

import codes
import pytest
from batches import batch, numbered
from codes import rejected
from librdkafka import GroupConsumer, new_producer, share
from member import StaticMember
from node import Node
from processes import DEADLINE_SECONDS, wait_for, wait_until_equal
from raw import RawClient

from kafka import KafkaConsumer


def test_chained_groups_rebalance_at_the_same_time(node, client, topic):
    """Source: Tansu, compat/franz-go/FINDINGS.md. Each group copies its topic to the topic of the next group."""
    strategies, topics, values = ["range", "cooperative-sticky", "roundrobin"], numbered(topic, 4), []
    for name in topics:
        client.create(name, 2)

    def join(stage):
        def forward(message):
            producer.produce(topics[stage + 1], message.value(), partition=message.partition())

        return GroupConsumer(node.kafka, topics[stage], topics[stage], {"partition.assignment.strategy": strategies[stage]}, forward)

    def feed_until_balanced(*members):
        def feed():
            values.append(str(len(values)))
            for partition in 0, 1:
                client.produce(topics[0], batch(values[-1:]), partition)
            return all(share(group, 2) for group in zip(*members, strict=True))

        wait_for("every group to rebalance", feed)
        # A rebalance may repeat the records that were not committed yet.
        wait_until_equal(lambda: [list(dict.fromkeys(client.values(topics[-1], index))) for index in (0, 1)], [values, values])

    with new_producer(node.kafka) as producer, ExitStack() as leaving, ExitStack() as staying:
        first = [leaving.enter_context(join(stage)) for stage in range(3)]
        feed_until_balanced(first)
        second = [staying.enter_context(join(stage)) for stage in range(3)]
        feed_until_balanced(first, second)
        leaving.close()
        feed_until_balanced(second)


def test_commit_metadata_reads_back(client, topic, group):
    """Source: Tansu, compat/librdkafka/FINDINGS.md."""
    client.create(topic)
    client.produce(topic, batch(["a"]))
    for metadata in "first", "", "größer", "x" * 4096:
        client.commit(group, topic, 1, metadata=metadata)
        assert client.committed(group) == {0: (1, metadata)}
    with rejected(codes.OFFSET_METADATA_TOO_LARGE):
        client.commit(group, topic, 1, metadata="x" * 4097)


def test_negative_commits_reset_or_remove_the_offset(client, topic, group):
    """KafkaJS commits -2 for the earliest offset, and -1 for the latest."""
    client.create(topic)
    client.produce(topic, batch(["a"]))
    for offset, expected in (-2, {0: (0, "")}), (-1, {}):
        client.commit(group, topic, offset)
        assert client.committed(group) == expected


def test_kafka_python_group_resumes_and_commits(node, client, topic, group):
    client.create(topic)
    client.produce(topic, batch(["a", "b", "c"]))
    client.commit(group, topic, 1)
    with closing(
        KafkaConsumer(topic, bootstrap_servers=node.kafka, group_id=group, consumer_timeout_ms=DEADLINE_SECONDS * 1000)
    ) as consumer:
        assert [record.value for record in islice(consumer, 2)] == [b"b", b"c"]
        consumer.commit()
    assert client.committed(group) == {0: (3, "")}


def test_lag_metric_sums_the_partitions(node, client, topic, group):
    client.create(topic, 2)
    for partition, offset in enumerate([3, 8]):
        client.produce(topic, batch(numbered("record", 10)), partition)
        client.commit(group, topic, offset, partition)
    wait_until_equal(lambda: node.metric("duramen_kafka_group_lag_records", tenant="default", group=group, topic=topic), [7 + 2])


@pytest.mark.slow
def test_only_unused_groups_expire(tmp_path, topic):
    with Node(tmp_path, {"kafka.offsets_retention": "60s", "cluster.shards": 1}) as node, RawClient(node.kafka) as client:
        node.append(topic, ["a"])
        node.ctl("cursor", "commit", topic, "native", "1")
        client.commit("joined", topic, 1)
        StaticMember(client, "joined", topic)
        client.commit("committing", topic, 1)
        client.commit("unused", topic, 1)

        def has_expired():
            assert client.committed("committing") == {0: (1, "")}
            client.commit("committing", topic, 1)
            return "unused" not in client.groups()

        wait_for("the unused group to expire", has_expired, seconds=300)
        assert client.groups() == {"joined", "committing"}
        assert {cursor["cursor"] for cursor in node.ctl_json("cursor", "list", topic)} == {"native", "joined", "committing"}
