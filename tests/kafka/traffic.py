"""Kafka clients that keep running while a cluster changes."""

import threading
import time
from contextlib import ExitStack

from librdkafka import GroupConsumer, new_producer
from processes import DEADLINE_SECONDS, wait_for

PARTITIONS = 100


class Traffic(ExitStack):
    """An idempotent producer and a consumer group. At the end, no append has failed, and the group has got every record."""

    def __init__(self, addresses, topic, interval=0.05):
        super().__init__()
        self.topic = topic
        self.interval = interval
        self.producer = new_producer(addresses, {"enable.idempotence": True, "reconnect.backoff.max.ms": 500})
        self.consumer = self.enter_context(GroupConsumer(addresses, topic, topic, {"client.rack": "b"}))
        self.acknowledged = []
        self.errors = []
        self.longest_wait = 0
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._produce, daemon=True)
        self.thread.start()
        self.push(self._finish)

    def _produce(self):
        count = 0
        while not self.stopping.is_set():
            self.producer.produce(self.topic, str(count), partition=count % PARTITIONS, on_delivery=self._delivered)
            self.producer.poll(0)
            count += 1
            time.sleep(self.interval)

    def _delivered(self, error, message):
        if error:
            self.errors.append(error)
        else:
            self.acknowledged.append((message.partition(), message.offset(), message.value().decode()))
            self.longest_wait = max(self.longest_wait, message.latency())

    def received(self):
        return {(partition, *record) for partition in range(PARTITIONS) for record in self.consumer.records(partition)}

    def wait_for_progress(self):
        target = len(self.acknowledged) + PARTITIONS
        wait_for("more records", lambda: len(self.received()) >= target)

    def _finish(self, failure, *_):
        self.stopping.set()
        self.thread.join()
        if not failure:
            assert self.producer.flush(DEADLINE_SECONDS) == 0 and not self.errors
            wait_for("the group to get every record", lambda: self.received() == set(self.acknowledged))
