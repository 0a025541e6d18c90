"""Kafka clients that keep running through all steps, and record what was acknowledged."""

import itertools
import logging
import random
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from deployment import PATIENCE_SECONDS
from model import Write

EVENTS, PRICES, AUDIT, LEDGER, TOTALS, MIRRORED = "events", "prices", "audit", "ledger", "totals", "source"
PARTITIONS = {EVENTS: 100, PRICES: 4, AUDIT: 2, LEDGER: 6, TOTALS: 3, MIRRORED: 4}
COMPACTED = {PRICES, TOTALS}
# The topics in which each group has offsets that the model tracks.
GROUPS = {"bookmarks": [EVENTS, PRICES], "processor": [AUDIT], "source-readers": [MIRRORED]}
SERIAL_NUMBERS = itertools.count()


def client_settings(addresses):
    return {
        "bootstrap.servers": addresses,
        "logger": logging.getLogger("clients"),
        "reconnect.backoff.max.ms": 500,
        "retry.backoff.max.ms": 300,
        "topic.metadata.refresh.interval.ms": 3000,
        "topic.metadata.refresh.fast.interval.ms": 100,
    }


def new_record(generator, topic):
    """Every value is unique, and a few are large enough to fill files."""
    key = f"key-{generator.randrange(12)}"
    if topic in COMPACTED and generator.random() < 0.2:
        return key, None
    return key, f"{next(SERIAL_NUMBERS)}:{generator.randbytes(generator.choice([4] * 30 + [8000])).hex()}"


def infer_offsets(writes):
    """If a later batch succeeds, librdkafka acknowledges one that had timed out, without its offsets.

    This assumes that no other producer has written between them. Otherwise the comparison fails, so it logs each guess.
    """
    following = {}
    for write in reversed(writes):
        [(topic, index, offset, record)] = write.records
        if offset is None:
            offset = following[topic, index] - 1
            logging.info("inferred offset %s of %s~%s", offset, topic, index)
            write.records = [(topic, index, offset, record)]
        following[topic, index] = offset


class Writer:
    """An idempotent producer that never gives up, and a group that commits some of its offsets."""

    def __init__(self, addresses, clock, generator, records_per_turn, topics, group=None):
        self.addresses, self.clock, self.random, self.topics, self.group = addresses, clock, generator, topics, group
        self.records_per_turn = records_per_turn
        self.committer = group and Consumer(client_settings(addresses) | {"group.id": group, "enable.auto.commit": False})
        self.producer = None

    def disconnect(self):
        self.producer = None

    def write(self, topics, writes, stop):
        if self.producer is None:
            codec = self.random.choice(["none", "gzip", "snappy", "lz4", "zstd"])
            options = {"enable.idempotence": True, "message.timeout.ms": 0, "compression.type": codec}
            if AUDIT in self.topics:
                # Its acknowledgements wait for uploads, and librdkafka spins while a partition has five batches in flight.
                options["linger.ms"] = 700
            self.producer = Producer(client_settings(self.addresses) | options)
        errors, delivered = [], []

        def send(topic):
            write, record = Write(self.clock.now()), new_record(self.random, topic)

            def note(error, message):
                if error:
                    errors.append(error)
                    return
                write.records, write.acknowledged = [(topic, message.partition(), message.offset(), record)], self.clock.now()
                delivered.append(write)

            self.producer.produce(topic, record[1], record[0], self.random.randrange(PARTITIONS[topic]), on_delivery=note)

        for delay in pace(stop):
            for topic in self.random.choices(topics, k=self.records_per_turn * len(topics) if len(self.producer) < 300 else 0):
                send(topic)
            self.producer.poll(delay)
            if self.group and delivered and self.random.random() < 0.1:
                self.commit(*delivered[-1].records[0][:3], writes)
        assert self.producer.flush(PATIENCE_SECONDS) == 0 and not errors, f"deliveries to {topics} have failed: {errors[:3]}"
        infer_offsets(delivered)
        writes += delivered

    def commit(self, topic, index, offset, writes):
        if offset is None or topic not in GROUPS[self.group]:
            return
        write = Write(self.clock.now(), commits=[(topic, index, self.group, offset + 1)])
        try:
            [result] = self.committer.commit(offsets=[TopicPartition(topic, index, offset + 1)], asynchronous=False)
            if not result.error:
                write.acknowledged = self.clock.now()
        except KafkaException as error:
            logging.info("a commit has failed: %s", error)
        writes.append(write)


class Processor:
    """Each of its transactions writes to two topics, and moves a group's offset in a third."""

    topics = [LEDGER, TOTALS]

    def __init__(self, addresses, clock, generator, index):
        self.addresses, self.clock, self.random, self.index = addresses, clock, generator, index
        consumer = Consumer(client_settings(addresses) | {"group.id": "processor"})
        self.group, self.producer = consumer.consumer_group_metadata(), None
        consumer.close()
        # The end of its input partition, and the values that no reader may ever get.
        self.input_end, self.aborted = 0, set()

    def disconnect(self):
        self.producer = None

    def connect(self):
        """This also decides the previous producer's transaction."""
        if self.producer is not None:
            self.producer.purge()
        self.producer = Producer(client_settings(self.addresses) | {"transactional.id": f"processor-{self.index}"})
        self.producer.init_transactions(PATIENCE_SECONDS)

    def write(self, topics, writes, stop):
        if topics != self.topics:
            return
        if self.producer is None:
            self.connect()
        for _ in pace(stop):
            try:
                self.transact(writes)
            # The binding turns a fatal error into a SystemError if it logs a message before it returns.
            except (KafkaException, SystemError, TimeoutError) as error:
                logging.info("a transaction has failed: %r", error)
                self.connect()

    def transact(self, writes):
        planned = [(topic, new_record(self.random, topic)) for topic in [LEDGER, LEDGER, TOTALS, TOTALS]]
        values, reports = {value for _, (_, value) in planned if value}, []
        self.aborted |= values
        self.producer.begin_transaction()
        for topic, record in planned:

            def note(error, message, record=record):
                if not error:
                    reports.append((message.topic(), message.partition(), message.offset(), record))

            self.producer.produce(topic, record[1], record[0], self.random.randrange(PARTITIONS[topic]), on_delivery=note)
        offset = self.random.randint(0, self.input_end)
        self.send_offset(offset)
        self.producer.flush(PATIENCE_SECONDS)
        time.sleep(self.random.choice([0, 0.1, 0.5]))
        ending = self.random.random()
        if ending < 0.03 or len(reports) < len(planned):
            self.connect()
        elif ending < 0.25:
            self.producer.abort_transaction(PATIENCE_SECONDS)
        else:
            self.aborted -= values
            reports.sort(key=lambda report: report[0] != LEDGER)
            write = Write(self.clock.now(), reports, [(AUDIT, self.index, "processor", offset)], is_transaction=True)
            writes.append(write)
            self.producer.commit_transaction(PATIENCE_SECONDS)
            write.acknowledged = self.clock.now()

    def send_offset(self, offset):
        """librdkafka can block forever here if the group's coordinator has gone (its issues 5456 and 5511), so a thread waits for it."""
        outcome, producer = Future(), self.producer

        def send():
            try:
                outcome.set_result(producer.send_offsets_to_transaction([TopicPartition(AUDIT, self.index, offset)], self.group))
            except (KafkaException, SystemError) as error:
                outcome.set_exception(error)

        threading.Thread(target=send, daemon=True).start()
        outcome.result(30)


def pace(stop):
    """Yields a few times even if the step ends at once. It slows down in a long step, so that the model stays small."""
    for number in itertools.count():
        if number >= 4 and stop.is_set():
            return
        yield 0.05
        time.sleep(0.05 if number < 40 else 0.4)


class Workload:
    def __init__(self, addresses, source_addresses, clock, seed, records_per_turn=3):
        generators = (random.Random(f"{seed}/{number}") for number in itertools.count())
        self.processors = [Processor(addresses, clock, next(generators), index) for index in range(PARTITIONS[AUDIT])]
        self.writers = [
            Writer(addresses, clock, next(generators), records_per_turn, [EVENTS, PRICES, LEDGER], "bookmarks"),
            Writer(addresses, clock, next(generators), records_per_turn, [AUDIT]),
            Writer(source_addresses, clock, next(generators), records_per_turn, [MIRRORED], "source-readers"),
            *self.processors,
        ]

    def restart(self, topics=PARTITIONS):
        for writer in self.writers:
            if set(writer.topics) & set(topics):
                writer.disconnect()

    @contextmanager
    def running(self, topics, writes):
        """Writes to the topics during the block. Afterwards, every write is decided and in the list."""
        stop, pool = threading.Event(), ThreadPoolExecutor(len(self.writers))
        shares = [(writer, [topic for topic in writer.topics if topic in topics]) for writer in self.writers]
        tasks = [pool.submit(writer.write, share, writes, stop) for writer, share in shares if share]
        try:
            yield
        finally:
            stop.set()
            pool.shutdown(wait=False)
        for task in tasks:
            task.result(3 * PATIENCE_SECONDS)


class Group:
    """Two members that must together receive every committed record at least once."""

    def __init__(self, addresses, protocol, topics):
        self.name, self.topics, self.values, self.errors = f"live-{protocol}", topics, set(), []
        self.settings = client_settings(addresses) | {"group.id": self.name, "group.protocol": protocol, "auto.offset.reset": "earliest"}
        self.settings |= {"auto.commit.interval.ms": 1000, "check.crcs": True}
        if protocol == "classic":
            self.settings |= {"heartbeat.interval.ms": 500, "session.timeout.ms": 10_000}
        self.members = []

    def resize(self, count):
        leaving, self.members = self.members[count:], self.members[:count]
        for _, stop in leaving:
            stop.set()
        for thread, _ in leaving:
            thread.join(PATIENCE_SECONDS)
            assert not thread.is_alive(), f"a member of {self.name} can't leave"
        while len(self.members) < count:
            stop = threading.Event()
            self.members.append((threading.Thread(target=self.consume, args=[stop], daemon=True), stop))
            self.members[-1][0].start()

    def consume(self, stop):
        consumer = Consumer(self.settings)
        consumer.subscribe(self.topics)
        while not stop.is_set():
            if (message := consumer.poll(0.2)) is None:
                continue
            if not message.error():
                self.values.add(message.value().decode())
            elif message.error().fatal() or message.error().code() in (KafkaError._FATAL, KafkaError._BAD_MSG):
                self.errors.append(message.error())
            else:
                logging.info("%s: %s", self.name, message.error())
        consumer.close()
