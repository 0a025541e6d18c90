"""Mirrors under kills, elections and a failover with running clients."""

import os
import random
import shutil
import socket
import socketserver
import threading
import time
from contextlib import ExitStack, suppress

import pytest
from batches import batch, numbered
from brokers import ApacheKafka, Client, read_all
from cluster import Cluster
from java_clients import JavaConsumer, JavaProducer
from librdkafka import GroupConsumer, deliver, new_producer
from mirrored import Mirror
from placed import PlacedCluster, number_of, retry
from processes import DEADLINE_SECONDS, CommandError, wait_for, wait_until_equal
from raw import LATEST, RawClient
from store import Store
from test_mirror import begin, fill
from traffic import PARTITIONS, Traffic
from transactional import values_of

pytestmark = pytest.mark.slow
KILLS = int(os.environ.get("DURAMEN_KAFKA_KILLS") or 10)


def test_copy_is_exact_after_kills_of_the_mirror_its_nodes_and_the_brokers(tmp_path, topic):
    with ExitStack() as stack:
        kafka = stack.enter_context(ApacheKafka(tmp_path, 3, {"min.insync.replicas": 2}))
        store = stack.enter_context(Store())
        cluster = stack.enter_context(Cluster(tmp_path, {"archive.url": store.url, "cluster.lease": "2s"}))
        fill(kafka, topic, PARTITIONS)
        kafka.client.create(f"{topic}-busy", PARTITIONS)
        mirror = Mirror(cluster.nodes[0], kafka.addresses, topic)
        mirror.nodes = cluster.nodes
        stack.enter_context(mirror)
        with Traffic(kafka.addresses, f"{topic}-busy", 0.005) as traffic:
            for number in range(KILLS):
                time.sleep(random.uniform(0.5, 3.5))
                if number % 10 == 9:
                    broker = random.choice(kafka.brokers)
                    broker.kill()
                    kafka.start(broker)
                elif number % 3 == 1:
                    with cluster.without(random.choice(cluster.nodes).kafka):
                        pass
                else:
                    assert mirror.process.poll() is None, mirror.log.read_text()[-2000:]
                    mirror.process.kill()
                    mirror.process.wait()
                    mirror.process = mirror.spawn("run")
            mirror.sync(3 * DEADLINE_SECONDS)
            assert mirror.differences() == []
        mirror.sync()
        assert mirror.differences() == []
        assert read_all(cluster.kafka, topic, PARTITIONS) == read_all(kafka.addresses, topic, PARTITIONS)
        copied = enumerate(read_all(cluster.kafka, f"{topic}-busy", PARTITIONS))
        found = {(index, offset, value.decode()) for index, records in copied for offset, (_, value, *_) in records.items()}
        assert found == set(traffic.acknowledged)
        print(f"{len(found)} records through {KILLS} kills")


def test_unclean_election_freezes_the_topic(tmp_path, node, client, topic):
    counts = {f"{topic}-longer": 30, f"{topic}-shorter": 1}
    with ApacheKafka(tmp_path, 2, {"unclean.leader.election.enable": "true"}) as kafka:
        mirror = Mirror(node, kafka.addresses, topic)
        for name in counts:
            kafka.client.create(name)
            kafka.client.produce(name, batch(["shared"]))
        survivor, lost = kafka.brokers
        survivor.kill()
        with Client(lost.address) as source:
            for name in counts:
                wait_until_equal(lambda name=name: source.describe(name).partitions[0].isr_nodes, [lost.number])
                source.produce(name, batch(numbered("lost", 9)))
        mirror.once()
        lost.kill()
        kafka.start(survivor)
        for name, count in counts.items():
            assert kafka.client.produce(name, batch(numbered("other", count))) == 1
        with mirror:
            wait_until_equal(mirror.pending, ["diverged"] * 2)
            assert [client.values(name) for name in counts] == [["shared", *numbered("lost", 9)]] * 2
            # The old copies had offset 0, but other records at offsets 1 to 4.
            longer, shorter = counts
            kafka.client.trim(longer, 5)
            kafka.client.trim(shorter, 1)
            mirror.ctl("accept", *counts, "--yes")
            mirror.sync()
            assert (mirror.pending(), mirror.status()["lost_offsets"]) == (["loss"], 4)
            mirror.ctl("accept", longer, "--yes")
            assert mirror.differences() == []


def test_broker_from_a_disk_snapshot_freezes_the_topic(tmp_path, node, topic):
    """Both histories have the same leader epochs, so only their records differ."""
    with ApacheKafka(tmp_path, settings={"broker.session.timeout.ms": 6000}) as kafka:
        [broker], mirror = kafka.brokers, Mirror(node, kafka.addresses, topic)
        names = [topic, f"{topic}-compacted", f"{topic}-transactional"]
        for name, policy in zip(names, ["delete", "compact", "delete"], strict=True):
            kafka.client.create(name, settings={"cleanup.policy": policy})

        def write(value):
            for name in names[:2]:
                kafka.client.produce(name, batch([value], key=value.encode()))
            producer = begin(kafka, topic)
            [offset] = deliver(producer, names[2], [value])
            producer.commit_transaction(DEADLINE_SECONDS)
            wait_until_equal(lambda: kafka.client.offset(names[2], LATEST), offset + 2)

        broker.kill()
        shutil.copytree(broker.data, tmp_path / "snapshot")
        kafka.start(broker)
        write("first history")
        mirror.once()
        broker.kill()
        shutil.rmtree(broker.data)
        shutil.copytree(tmp_path / "snapshot", broker.data)
        kafka.start(broker)
        write("second history")
        write("more")
        with mirror:
            wait_until_equal(mirror.pending, ["diverged"] * 3)
    assert [values_of(node.ctl("read", name, "--json")) for name in names] == [["first history"]] * 3


@pytest.fixture
def forgetful_kafka(tmp_path):
    """It forgets a producer of old records within a second."""
    with ApacheKafka(tmp_path, settings={"producer.id.expiration.ms": 1000, "producer.id.expiration.check.interval.ms": 200}) as kafka:
        yield kafka


def test_killed_restore_has_each_record_once(forgetful_kafka, node, topic, group):
    kafka, mirror = forgetful_kafka, Mirror(node, forgetful_kafka.addresses, topic)
    values = numbered("x" * 100, 50 * KILLS)
    kafka.client.create(topic, PARTITIONS)
    for index in range(PARTITIONS):
        kafka.client.produce(topic, batch(values, timestamp=int(time.time() - 3600) * 1000), index)
        kafka.client.commit(group, topic, index, index)
    mirror.once()
    kafka.client.delete(topic)
    wait_for("the deletion", lambda: topic not in kafka.client.topics())

    def size():
        return sum(path.stat().st_size for path in kafka.brokers[0].data.glob(f"{topic}-*[0-9]/*.log"))

    wait_for("the removal of the old files", lambda: size() == 0)
    for _ in range(KILLS):
        before, process = size(), mirror.spawn("restore", topic, "--set=max.message.bytes=1000")
        wait_for("some records", lambda before=before, process=process: size() > before or process.poll() is not None)
        assert process.poll() is None, mirror.log.read_text()[-2000:]
        process.kill()
        process.wait()
    assert mirror.ctl("restore", topic, "--set=max.message.bytes=1000000")["is_resumed"]
    assert all(kafka.client.values(topic, index) == values for index in range(PARTITIONS))
    assert kafka.client.committed(group) == {index: (index, "") for index in range(PARTITIONS)}


class Forwarder(socketserver.ThreadingTCPServer):
    """Takes over a broker's address, as a change of its DNS name would."""

    allow_reuse_address = daemon_threads = True
    block_on_close = False

    def __init__(self, address, target):
        (host, port), self.target = address.split(":"), target.split(":")
        super().__init__((host, int(port)), None)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def finish_request(self, request, _):
        def pump(source, sink):
            with suppress(OSError):
                while data := source.recv(1 << 16):
                    sink.sendall(data)
                sink.shutdown(socket.SHUT_RDWR)

        with socket.create_connection(self.target) as target:
            threading.Thread(target=pump, args=(target, request), daemon=True).start()
            pump(request, target)


def test_running_clients_skip_nothing_after_a_forced_promotion(tmp_path, topic):
    partitions = range(PARTITIONS)
    with ApacheKafka(tmp_path) as kafka, Store() as store, ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path, {"archive.url": store.url}))
        client = stack.enter_context(RawClient(cluster.kafka))
        mirror, busy = Mirror(cluster.nodes[0], kafka.addresses, topic, sync_interval="2s"), f"{topic}-busy"
        kafka.client.create(topic, PARTITIONS)
        kafka.client.create(busy)
        # Without a group membership, librdkafka gives up if Kafka's coordinator is not ready yet.
        kafka.client.call("FindCoordinator", 2, key="unjoined")
        kafka.client.committed("unjoined")
        producer = stack.enter_context(new_producer(kafka.addresses, {"enable.idempotence": True, "reconnect.backoff.max.ms": 500}))
        java_producer = stack.enter_context(JavaProducer(tmp_path, kafka.addresses, busy))
        committing = {"group.id": f"{topic}-java", "enable.auto.commit": "true", "auto.commit.interval.ms": 200}
        consumers = [
            stack.enter_context(consumer)
            for consumer in (
                GroupConsumer(kafka.addresses, f"{topic}-librdkafka", topic),
                GroupConsumer(kafka.addresses, "unjoined", topic, partitions=partitions),
                JavaConsumer(tmp_path, kafka.addresses, topic, committing),
                JavaConsumer(tmp_path, kafka.addresses, topic),
            )
        ]

        def wait_for_consumers(values):
            def count_missing(consumer):
                return sum(len(set(values) - {value for _, value in consumer.records(index)}) for index in partitions)

            wait_until_equal(lambda: list(map(count_missing, consumers)), [0] * 4)

        def write(values):
            offsets = {deliver(producer, topic, values, index)[0] for index in partitions}
            wait_for_consumers(values)
            return offsets

        write(numbered("copied", 80))
        wait_for("the Java producer", lambda: java_producer.acknowledgements(0))
        mirror.once()
        write(numbered("uncopied", 20))
        kafka.brokers[0].kill()
        mirror.ctl("promote", "--all", "--force", "--yes")
        # The consumers' old position is valid again before they arrive.
        assert {client.produce(topic, batch(numbered("new", 40)), index) for index in partitions} == {80}
        with Forwarder(kafka.addresses, cluster.nodes[1].kafka):
            moved = time.time() * 1000
            assert write(["last"]) == {120}
            wait_for_consumers(numbered("new", 40))
            wait_for("the Java producer", lambda: java_producer.has_delivered_since(0, moved))
            java_producer.finish()


def test_mirror_works_through_a_node_that_lacks_shards(kafka, tmp_path, topic, group):
    fill(kafka, topic, PARTITIONS)
    kafka.client.commit(group, topic, 3, 77)
    with PlacedCluster(tmp_path) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        with Mirror(cluster.nodes[5], kafka.addresses, topic, sync_interval="2s") as mirror:
            mirror.sync()
            assert mirror.differences() == []
            mirror.ctl("promote", "--all", "--yes")
        assert read_all(cluster.kafka, topic, PARTITIONS) == read_all(kafka.addresses, topic, PARTITIONS)
        assert client.committed(group) == {77: (3, "")}
        assert {client.produce(topic, batch(["new"]), index) for index in range(PARTITIONS)} == {kafka.client.offset(topic, LATEST)}


def test_recovery_from_a_stale_replica_voids_the_sync_point(kafka, tmp_path, topic):
    kafka.client.create(topic, 8)
    settings = {"archive.segment_age": "5m", "cluster.replace_after": "30m", "cluster.lease": None, "cluster.shards": 4}
    with PlacedCluster(tmp_path, settings) as cluster:
        cluster.start(cluster.nodes)
        *lost, stale = cluster.holders(1)
        other = next(node for node in cluster.nodes if node not in [*lost, stale])
        mirror = Mirror(other, kafka.addresses, topic, sync_interval="2s")

        def copy(value):
            for index in range(8):
                kafka.client.produce(topic, batch([value]), index)
            mirror.once()

        copy("kept")
        retry(other, "archive", "flush")
        stale.kill()
        copy("lost")
        numbers = ",".join(map(number_of, lost))
        for node in lost:
            node.kill()
        stale.spawn()
        retry(other, "cluster", "recover", "--lost", numbers, "--yes")
        with pytest.raises(CommandError, match="--force"):
            mirror.ctl("restore", topic, "--as", f"restored-{topic}")
        mirror.ctl("resume")
        mirror.once()
        assert mirror.differences() == []
        assert mirror.ctl("restore", topic, "--as", f"restored-{topic}")["records"] == 16
