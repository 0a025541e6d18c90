"""The Kafka port on a cluster whose upgrade is not finalized."""

import codes
import pytest
from batches import batch
from codes import rejected
from confluent_kafka import Consumer
from node import Node
from processes import DEADLINE_SECONDS
from raw import RawClient, fetch_request, produce_request
from transactional import RawProducer
from wire import Connection


def test_port_serves_nothing_until_finalize(tmp_path, topic):
    with Node(tmp_path, {"cluster.level": 1}) as node, RawClient(node.kafka) as client:
        node.append(topic, ["before"])
        metadata = {"api": "Metadata", "version": 12, "topics": None}
        for request in metadata, fetch_request(topic, {0: 0}), produce_request(topic, {0: batch(["early"])}):
            with pytest.raises(ConnectionError), Connection(node.kafka) as connection:
                connection.call(**request)
        node.ctl("cluster", "finalize")
        client.produce(topic, batch(["after"]))
        assert client.values(topic) == ["before", "after"]


def test_transactions_and_the_consumer_protocol_need_level_3(tmp_path, topic):
    with Node(tmp_path, {"cluster.level": 2}) as node, RawClient(node.kafka) as client:
        client.create(topic)
        with rejected(codes.TRANSACTIONAL_ID_AUTHORIZATION_FAILED):
            RawProducer(client, topic)
        with Consumer({"bootstrap.servers": node.kafka, "group.id": topic, "group.protocol": "consumer"}) as member:
            member.subscribe([topic])
            assert "version" in member.poll(DEADLINE_SECONDS).error().str().lower()
        node.ctl("cluster", "finalize")
        RawProducer(client, topic).write(topic, "value").commit()
        assert client.values(topic) == ["value"]
