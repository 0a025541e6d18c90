"""Reading the past with a client id that contains a time."""

from datetime import UTC, datetime, timedelta

import codes
import pytest
from batches import batch
from codes import rejected
from librdkafka import GroupConsumer
from member import StaticMember
from processes import wait_for, wait_until_equal
from raw import LATEST, RawClient


@pytest.fixture
def past(node, client, topic, group):
    """A client for the time at which partition 1 had three records, and the group had read one of them."""
    client.create(topic, 2, {"segment.ms": "60000"})
    client.produce(topic, batch(["a", "b", "c"]), 1)
    client.commit(group, topic, 1, 1, "then")
    then = datetime.now(UTC) + timedelta(milliseconds=10)
    wait_for("the time to pass", lambda: datetime.now(UTC) > then)
    client.produce(topic, batch(["later"]), 1)
    client.commit(group, topic, 4, 1, "now")
    with RawClient(node.kafka, f"report-as-of-{then:%Y%m%dT%H%M%S.%f}Z-1") as past:
        yield past


def test_past_has_the_records_offsets_and_topics_of_its_time(client, past, topic, group):
    client.create(f"{topic}-later")
    client.grow(topic, 3)
    client.configure(topic, {"segment.ms": "70000"})
    assert past.values(topic, 1) == ["a", "b", "c"]
    assert not past.fetch(topic, 3, 1).records
    assert past.committed(group) == {1: (1, "then")}
    assert client.topics() - past.topics() == {f"{topic}-later"}
    assert (len(past.describe(topic).partitions), past.settings(topic)["segment.ms"]) == (2, "60000")


def test_consumer_reads_a_deleted_topic(node, client, past, topic, group):
    client.delete(topic)
    with GroupConsumer(node.kafka, f"{group}-new", topic, {"client.id": past.client_id}) as consumer:
        wait_until_equal(lambda: consumer.records(1), [(0, "a"), (1, "b"), (2, "c")])
    assert topic not in client.topics()
    assert f"{group}-new" not in client.groups()


def test_past_group_is_separate_from_the_live_group(node, client, past, topic, group):
    live = StaticMember(client, group, topic)
    with GroupConsumer(node.kafka, group, topic, {"client.id": past.client_id}) as consumer:
        wait_until_equal(lambda: consumer.records(1), [(1, "b"), (2, "c")])
        wait_until_equal(lambda: past.committed(group)[1][0], 3)
        assert consumer.assignment == {0, 1}
        live.heartbeat()
    assert client.committed(group) == {1: (4, "now")}


def test_past_rejects_writes(client, past, topic, group):
    for code, write in [
        (codes.TOPIC_AUTHORIZATION_FAILED, lambda: past.produce(topic, batch(["x"]), 1)),
        (codes.TOPIC_AUTHORIZATION_FAILED, lambda: past.create(f"{topic}-new")),
        (codes.TOPIC_AUTHORIZATION_FAILED, lambda: past.configure(topic, {"segment.ms": "70000"})),
        (codes.TOPIC_AUTHORIZATION_FAILED, lambda: past.grow(topic, 3)),
        (codes.TOPIC_AUTHORIZATION_FAILED, lambda: past.trim(topic, 0)),
        (codes.TOPIC_AUTHORIZATION_FAILED, lambda: past.delete(topic)),
        (codes.UNKNOWN_TOPIC_OR_PARTITION, lambda: past.describe(f"{topic}-new", create=True)),
        (codes.GROUP_AUTHORIZATION_FAILED, lambda: past.delete_group(group)),
        (codes.GROUP_AUTHORIZATION_FAILED, lambda: past.delete_offset(group, topic)),
        (codes.CLUSTER_AUTHORIZATION_FAILED, past.new_producer),
    ]:
        with rejected(code):
            write()
    assert (client.values(topic, 1), client.committed(group)) == (["a", "b", "c", "later"], {1: (4, "now")})
    assert f"{topic}-new" not in client.topics()


@pytest.mark.parametrize("time", ["yesterday", "20261220T140000", "20261340T140000Z", "22000101T000000Z", "20010101T000000Z"])
def test_unusable_time_never_reads_the_present(node, client, topic, group, time):
    client.create(topic)
    with RawClient(node.kafka, f"as-of-{time}") as past:
        for request in (
            lambda: past.describe(topic),
            lambda: past.fetch(topic, 0),
            lambda: past.offset(topic, LATEST),
            lambda: past.produce(topic, batch(["x"])),
        ):
            with rejected(codes.TOPIC_AUTHORIZATION_FAILED):
                request()
        with rejected(codes.GROUP_AUTHORIZATION_FAILED):
            past.committed(group)
