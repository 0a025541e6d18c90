"""The accepted loss of a WAL tail, under running clients."""

import shutil
from datetime import UTC, datetime

import pytest
from cluster import Cluster
from compacted import write
from librdkafka import GroupConsumer
from placed import retry
from processes import wait_for, wait_until_equal
from raw import RawClient
from transactional import read_committed

PARTITIONS = range(100)
LOST = "the lost record"


def cut_wal_before(node, value):
    """The node loses the value and its sync mark, as in a power cut."""
    [file] = (file for file in (node.data / "wal").iterdir() if value.encode() in file.read_bytes())
    content = file.read_bytes()
    file.write_bytes(content[: content.index(value.encode())])
    (node.data / "wal/synced").unlink()


@pytest.mark.slow
def test_running_consumers_skip_nothing_after_an_accepted_loss(tmp_path, topic):
    def produce(*values):
        write(cluster.kafka, topic, [("key", value) for value in values], PARTITIONS)
        for consumer in consumers:

            def incomplete(consumer=consumer):
                return [index for index in PARTITIONS if not {value for _, value in consumer.records(index)} >= {*values}]

            wait_until_equal(incomplete, [])

    with Cluster(tmp_path, {"archive.segment_age": "10m", "cluster.lease": "1s"}) as cluster, RawClient(cluster.kafka) as client:
        suspect, destroyed, lagging = cluster.nodes
        client.create(topic, len(PARTITIONS))
        with (
            GroupConsumer(cluster.kafka, "classic", topic) as classic,
            GroupConsumer(cluster.kafka, "consumer", topic, {"group.protocol": "consumer"}) as consumer,
            GroupConsumer(cluster.kafka, "no-group", topic, partitions=PARTITIONS) as assigned,
        ):
            consumers = classic, consumer, assigned
            produce("first")
            lagging.kill()
            produce("kept")
            produce(LOST)
            during = datetime.now(UTC).isoformat()
            cluster.kill()
            shutil.rmtree(destroyed.data)
            cut_wal_before(suspect, LOST)
            suspect.spawn()
            lagging.spawn()
            assert len(retry(suspect, "node", "accept-tail-loss")["ignored_nodes"]) == 1
            wait_for("the remaining nodes", lambda: suspect.is_ready() and lagging.is_ready())
            produce("reused", "later")
            destroyed.spawn()
            wait_for("the replacement", cluster.is_complete)
            produce("last")
        assert [client.values(topic, index) for index in PARTITIONS] == [["first", "kept", "reused", "later", "last"]] * len(PARTITIONS)
        assert sorted(read_committed(lagging, topic, "--as-of", during)) == sorted(["first", "kept"] * len(PARTITIONS))
