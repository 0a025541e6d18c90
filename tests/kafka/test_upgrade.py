"""The Kafka port on a cluster whose upgrade is not finalized."""

import pytest
from batches import batch
from node import Node
from raw import RawClient, fetch_request, produce_request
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
