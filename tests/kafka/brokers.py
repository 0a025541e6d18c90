"""Apache Kafka, as the source of a mirror and the target of a restore."""

import os
import random
import secrets
from contextlib import ExitStack, suppress

import codes
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from java_clients import JAVA
from processes import DEADLINE_SECONDS, run, start, wait_for
from raw import LATEST, RawClient

PORT, CONTROLLER_PORT = 18710, 18711
COMMAND = [*JAVA, "-Xmx768m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", os.environ.get("APACHE_KAFKA", "")]


class Broker:
    def __init__(self, directory, number, roles):
        self.host = ".".join(["127", *(str(random.randrange(1, 255)) for _ in range(3))])
        self.address, self.number = f"{self.host}:{PORT}", number
        self.data, self.file, self.log = (directory / f"kafka-{self.host}{suffix}" for suffix in ("", ".properties", ".log"))
        listeners = {"broker": f"PLAINTEXT://{self.address}", "controller": f"CONTROLLER://{self.host}:{CONTROLLER_PORT}"}
        self.settings = {
            "node.id": number,
            "process.roles": ",".join(roles),
            "listeners": ",".join(listeners[role] for role in roles),
            "log.dirs": self.data,
        }
        self.command, self.process = COMMAND, None

    def spawn(self):
        self.process = start(self.log, *self.command, "kafka.Kafka", self.file)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None


class ApacheKafka:
    """One process, or several brokers with a separate controller, so that all of them may be killed."""

    def __init__(self, directory, count=1, settings=None):
        self.directory, self.id, self.format_options = directory, f"k{secrets.token_hex(10)}A", []
        self.brokers = [Broker(directory, number, ["broker", "controller"][: 1 + (count == 1)]) for number in range(count)]
        self.processes = self.brokers + [Broker(directory, count, ["controller"])] * (count > 1)
        self.addresses = ",".join(broker.address for broker in self.brokers)
        controller = self.processes[-1]
        self.settings = {
            "controller.quorum.voters": f"{controller.number}@{controller.host}:{CONTROLLER_PORT}",
            "controller.listener.names": "CONTROLLER",
            "auto.create.topics.enable": "false",
            "broker.heartbeat.interval.ms": 500,
            "broker.session.timeout.ms": 6000 if count > 1 else 60_000,
            "default.replication.factor": count,
            "group.initial.rebalance.delay.ms": 0,
            "initial.broker.registration.timeout.ms": 300_000,
            "log.cleaner.backoff.ms": 200,
            "log.cleaner.dedupe.buffer.size": 16 << 20,
            "log.index.size.max.bytes": 1 << 18,
            "offsets.topic.num.partitions": 3,
            "offsets.topic.replication.factor": count,
            "transaction.state.log.min.isr": 1,
            "transaction.state.log.num.partitions": 3,
            "transaction.state.log.replication.factor": count,
        } | (settings or {})

    def __enter__(self):
        for broker in self.processes:
            broker.file.write_text("".join(f"{name}={value}\n" for name, value in (self.settings | broker.settings).items()))
            run(self.directory, *COMMAND, "kafka.tools.StorageTool", "format", "-t", self.id, "-c", broker.file, *self.format_options)
        self.client = Client(self.addresses)
        with ExitStack() as stack:
            stack.push(self)
            self.start(*self.processes)
            stack.pop_all()
        return self

    def __exit__(self, *_):
        self.client.disconnect()
        for broker in self.processes:
            broker.kill()

    def start(self, *processes):
        for broker in processes:
            broker.spawn()
        for broker in set(processes) & set(self.brokers):
            with Client(broker.address) as client:
                wait_for("Kafka", lambda broker=broker, client=client: client.lists(broker), 5 * DEADLINE_SECONDS)


class Client(RawClient):
    def lists(self, broker):
        assert broker.process.poll() is None, broker.log.read_text()[-3000:]
        # On a busy machine, Kafka's start outlasts the deadline of one call.
        with suppress(AssertionError):
            return broker.number in [found.node_id for found in self.call("Metadata", 12, topics=[]).brokers]

    def call(self, api, version, **fields):
        """Brokers learn of a new topic only after its creation has returned."""

        def attempt():
            try:
                return [RawClient.call(self, api, version, **fields)]
            except codes.Rejected as error:
                if error.code != codes.UNKNOWN_TOPIC_OR_PARTITION:
                    raise
                self.disconnect()
                self.addresses.rotate()

        return wait_for(api, attempt)[0]

    def create(self, topic, partitions=1, settings=None, replicas=-1):
        super().create(topic, partitions, settings, replicas)
        self.offset(topic, LATEST, partitions - 1)

    def commit(self, group, *arguments, **options):
        # This creates the topic for offsets.
        self.call("FindCoordinator", 2, key=group)
        return super().commit(group, *arguments, **options)


def read_all(addresses, topic, partitions=1):
    """The committed records of each partition by offset, according to librdkafka."""
    settings = {
        "group.id": "unused",
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "check.crcs": True,
        "fetch.wait.max.ms": 50,
    }
    consumer = Consumer(settings | {"bootstrap.servers": addresses})
    consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)])
    records, ended = [{} for _ in range(partitions)], set()
    while len(ended) < partitions:
        message = consumer.poll(DEADLINE_SECONDS)
        assert message is not None, "timed out before the end"
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            ended.add(message.partition())
        else:
            records[message.partition()][message.offset()] = (message.key(), message.value(), message.headers(), message.timestamp()[1])
    consumer.close()
    return records
