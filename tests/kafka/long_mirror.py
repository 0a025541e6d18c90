"""Round trips of whole Kafka clusters: `just mirrors`. They take too long for the test suite."""

import itertools
import os
import shutil
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from batches import batch, numbered
from brokers import COMMAND, ApacheKafka, Broker, read_all
from cluster import Cluster
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from java_clients import JAVA
from librdkafka import deliver, new_producer
from mirrored import Mirror
from node import BINARIES, Node
from processes import DEADLINE_SECONDS, run, start, wait_for, wait_until_equal
from store import Store
from test_applications import KEYS, ConnectWorker, RunningTotals
from test_mirror import begin
from test_mirror_losses import delete
from test_mirror_manual import WITH_ACLS, acls, allow, change_acls
from test_mirror_restores import values
from traffic import PARTITIONS, Traffic

PATIENCE_SECONDS = 600
ZOOKEEPER_PORT = 18714


def restore_everything(node, addresses, *options):
    (node.directory / "new.properties").write_text(f"bootstrap.servers={addresses}\n")
    command = [BINARIES / "duramen-restore", "kafka", "new.properties", "*", "--acls", "--keep-offsets", "--yes", *options]
    with (node.directory / "restore.out").open("w") as output:
        process = start(node.directory / "restore.log", *command, "--archive", node.archive, stdout=output)
        assert process.wait(PATIENCE_SECONDS) == 0, (node.directory / "restore.log").read_text()


def results(futures):
    return {key: future.result(DEADLINE_SECONDS) for key, future in futures.items()}


def contents(addresses):
    """The records and settings of each topic, and the number of records that each group has not read in each partition."""
    admin = AdminClient({"bootstrap.servers": addresses})
    topics = {name: len(found.partitions) for name, found in admin.list_topics(timeout=DEADLINE_SECONDS).topics.items() if name[:2] != "__"}
    records = {name: read_all(addresses, name, partitions) for name, partitions in topics.items()}
    described = results(admin.describe_configs([ConfigResource("topic", name) for name in topics]))
    settings = {resource.name: {name: entry.value for name, entry in found.items()} for resource, found in described.items()}
    unread = {}
    for group in admin.list_consumer_groups().result(DEADLINE_SECONDS).valid:
        [found] = results(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group.group_id)])).values()
        for position in found.topic_partitions if not group.group_id.startswith("duramen-restore-") else []:
            offsets = records[position.topic][position.partition]
            unread[group.group_id, position.topic, position.partition] = sum(offset >= position.offset for offset in offsets)
    return {name: [list(partition.values()) for partition in found] for name, found in records.items()}, settings, unread


@contextmanager
def repeating(action, seconds):
    stop = threading.Event()

    def repeat():
        for number in itertools.count():
            action(number)
            if stop.wait(seconds):
                return

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def test_applications_continue_after_kafka_and_the_node_are_destroyed(tmp_path):
    names, retained = numbered("events", 200), {"retention.ms": "-1"}
    streams = {"processing.guarantee": "exactly_once_v2", "session.timeout.ms": 6000, "output": "totals", "commit.interval.ms": 500}

    def worker(kafka):
        return ConnectWorker(tmp_path, SimpleNamespace(kafka=kafka.addresses, nodes=[node]))

    def add_ones(kafka):
        producer = new_producer(kafka.addresses, {"enable.idempotence": True})
        for key in KEYS * 10:
            producer.produce("input", "1", key)
        assert producer.flush(DEADLINE_SECONDS) == 0

    def write_numbers(connect, end):
        connect.change("/connectors/numbers/config", "PUT", {"connector.class": "NumberSource", "topic": "numbers", "end": end})
        wait_for("the source's offset", lambda: connect.offsets("numbers") == [{"next": end}], PATIENCE_SECONDS)

    with Store() as store:
        node = Node(tmp_path, {"archive.url": store.url, "archive.segment_age": "2s"})
        with ApacheKafka(tmp_path, 3, WITH_ACLS | {"min.insync.replicas": 2}) as kafka, ExitStack() as stack:
            admin = AdminClient({"bootstrap.servers": kafka.addresses})
            results(admin.create_topics([NewTopic(name, config=retained) for name in [*names, "numbers", "totals"]]))
            kafka.client.create("input", 4, retained)
            change_acls(kafka, [allow("TOPIC", name, f"team-{number % 7}") for number, name in enumerate(names)])
            mirror = Mirror(node, kafka.addresses, "kafka", topics=["*"], auto_accept=["scratch-*"], sync_interval="2s")
            node.arguments = ["--mirror", mirror.file]
            stack.enter_context(node)
            producer = begin(kafka, "writer")

            def write_transaction(number):
                for name in names[number % 4 :: 4]:
                    producer.produce(name, f"transaction {number}")
                (producer.abort_transaction if number % 3 == 2 else producer.commit_transaction)(DEADLINE_SECONDS)
                producer.begin_transaction()

            def replace_scratch_topic(number):
                results(admin.create_topics([NewTopic(f"scratch-{number}")]))
                time.sleep(5)
                results(admin.delete_topics([f"scratch-{number}"]))

            with repeating(write_transaction, 2), repeating(replace_scratch_topic, 1):
                with worker(kafka) as connect, RunningTotals(tmp_path, kafka.addresses, "input", streams) as application:
                    add_ones(kafka)
                    write_numbers(connect, 100)
                    wait_for("the totals", lambda: application.totals() == dict.fromkeys(KEYS, 10), PATIENCE_SECONDS)
                    wait_until_equal(lambda: len(values(kafka, "totals")), 10 * len(KEYS))
                add_ones(kafka)
                mirror.sync(PATIENCE_SECONDS)
            wait_for("the deletions", lambda: not any(name.startswith("scratch") for name in mirror.status()["topics"]), PATIENCE_SECONDS)
            mirror.sync(PATIENCE_SECONDS)
            assert mirror.differences() == []
            (records, settings, unread), bindings = contents(kafka.addresses), acls(kafka)
        for path in node.data, *(broker.data for broker in kafka.processes):
            shutil.rmtree(path)

        with ApacheKafka(tmp_path, 3, WITH_ACLS | {"min.insync.replicas": 2}) as kafka:
            restore_everything(node, kafka.addresses)
            restored_records, restored_settings, restored_unread = contents(kafka.addresses)
            assert (restored_records, restored_settings, acls(kafka)) == (records, settings, bindings)
            assert sum(unread.values()) == 10 * len(KEYS) and restored_unread == unread
            with worker(kafka) as connect, RunningTotals(tmp_path, kafka.addresses, "input", streams) as application:
                write_numbers(connect, 120)
                wait_for("the totals", lambda: application.totals() == dict.fromkeys(KEYS, 20), PATIENCE_SECONDS)
            assert values(kafka, "numbers") == [str(number) for number in range(120)]


def test_archive_of_three_nodes_restores_a_busy_topic(tmp_path, kafka, topic):
    kafka.client.create(topic, PARTITIONS)
    with Cluster(tmp_path, {}) as cluster, Traffic(kafka.addresses, topic, 0.02) as traffic:
        mirror = Mirror(cluster.nodes[0], kafka.addresses, topic, sync_interval="2s")
        mirror.nodes = cluster.nodes
        wait_for("some records", lambda: len(traffic.acknowledged) > 200)
        acknowledged = list(traffic.acknowledged)
        mirror.once()
        command = [BINARIES / "duramen-restore", "kafka", mirror.file, topic, "--as=restored", "--no-groups", "--keep-offsets"]
        run(tmp_path, *command, "--archive", cluster.nodes[0].archive)
    restored = read_all(kafka.addresses, "restored", PARTITIONS)
    assert all(restored[index][offset][1].decode() == value for index, offset, value in acknowledged)


@contextmanager
def older_kafka(directory, version):
    """One broker with ZooKeeper. It is too old for the requests of `ApacheKafka.client`."""
    broker = Broker(directory, 0, ["broker"])
    command = [*COMMAND[:-1], f"{os.environ['OLDER_KAFKA']}/{version}/*"]
    zookeeper = directory / f"zookeeper-{broker.host}.properties"
    zookeeper.write_text(
        f"dataDir={broker.data}-zookeeper\nclientPortAddress={broker.host}\nclientPort={ZOOKEEPER_PORT}\nadmin.enableServer=false\n"
    )
    settings = {
        "broker.id": 0,
        "listeners": broker.settings["listeners"],
        "log.dirs": broker.data,
        "zookeeper.connect": f"{broker.host}:{ZOOKEEPER_PORT}",
        "zookeeper.connection.timeout.ms": 60_000,
        "zookeeper.sasl.client": "false",
        "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
        "super.users": "User:ANONYMOUS",
        "auto.create.topics.enable": "false",
        "log.cleaner.dedupe.buffer.size": 16 << 20,
        "transaction.state.log.min.isr": 1,
    }
    for topic in "offsets.topic", "transaction.state.log":
        settings |= {f"{topic}.num.partitions": 1, f"{topic}.replication.factor": 1}
    broker.file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    with start(directory / "zookeeper.log", *command, "org.apache.zookeeper.server.ZooKeeperServerMain", zookeeper) as process:
        try:
            broker.command = [command[0], "-Dzookeeper.sasl.client=false", *command[1:]]
            broker.spawn()
            assert AdminClient({"bootstrap.servers": broker.address}).list_topics(timeout=2 * DEADLINE_SECONDS).brokers
            yield SimpleNamespace(addresses=broker.address)
        finally:
            broker.kill()
            process.kill()


@pytest.mark.parametrize("version", ["2.8", "3.9"])
def test_round_trip_on_an_older_kafka(tmp_path, version):
    node = Node(tmp_path)
    with older_kafka(tmp_path, version) as kafka, node:
        admin = AdminClient({"bootstrap.servers": kafka.addresses})
        settings = {"orders": {"retention.ms": "-1"}, "users": {"cleanup.policy": "compact"}}
        results(admin.create_topics([NewTopic(name, 3, 1, config=config) for name, config in settings.items()]))
        producer = begin(kafka, "writer")
        for end in producer.commit_transaction, producer.abort_transaction, producer.commit_transaction:
            for name, index in itertools.product(settings, range(3)):
                deliver(producer, name, numbered(end.__name__, 5), index, key="key", headers=[("h", b"1")])
            end(DEADLINE_SECONDS)
            producer.begin_transaction()
        consumer = Consumer({"bootstrap.servers": kafka.addresses, "group.id": "shop"})
        consumer.commit(offsets=[TopicPartition("orders", index, 4 * index) for index in range(3)], asynchronous=False)
        consumer.close()
        change_acls(kafka, [allow("TOPIC", "orders", "shop"), allow("GROUP", "sh", "shop", "PREFIXED")])
        mirror = Mirror(node, kafka.addresses, "kafka", topics=["*"])
        mirror.once()
        assert mirror.differences() == []
        original = contents(kafka.addresses), acls(kafka)
    with older_kafka(tmp_path, version) as kafka:
        restore_everything(node, kafka.addresses)
        assert (contents(kafka.addresses), acls(kafka)) == original


@pytest.fixture
def kafka(tmp_path):
    """Flink's transactions may last an hour."""
    with ApacheKafka(tmp_path, settings={"transaction.max.timeout.ms": 3_600_000}) as kafka:
        yield kafka


def test_flink_resumes_from_its_checkpoint_with_kept_offsets(tmp_path, kafka, node):
    checkpoints = tmp_path / "checkpoints"

    @contextmanager
    def flink(*options):
        options = ["-cp", os.environ["FLINK"], f"-Djava.io.tmpdir={tmp_path}", "--add-opens=java.base/java.util=ALL-UNNAMED", *options]
        options += [f"-Dexecution.checkpointing.dir=file://{checkpoints}", "-Dexecution.checkpointing.num-retained=100"]
        with start(tmp_path / "flink.log", *JAVA, *options, "FlinkCopy", kafka.addresses, "INCREMENTING", stdout=subprocess.DEVNULL) as job:
            try:
                yield
            finally:
                job.kill()

    def wait_for_output(expected):
        wait_for("the output", lambda: values(kafka, "output") == expected, 3 * DEADLINE_SECONDS)

    for name in "input", "output":
        kafka.client.create(name)
    kafka.client.trim("input", kafka.client.produce("input", batch(numbered("expired", 1000))) + 1000)
    kafka.client.produce("input", batch(numbered("first", 50)))
    with flink():
        wait_for_output(numbered("first", 50))
    last = max(checkpoints.glob("*/chk-*/_metadata"), key=lambda path: path.stat().st_mtime).parent
    kafka.client.produce("input", batch(numbered("unread", 50)))
    Mirror(node, kafka.addresses, "input").once()
    delete(kafka, "input")
    run(
        tmp_path, BINARIES / "duramen-restore", "kafka", node.directory / "input.toml", "input", "--keep-offsets", "--archive", node.archive
    )
    with flink(f"-Dexecution.state-recovery.path=file://{last}"):
        wait_for_output(numbered("first", 50) + numbered("unread", 50))
