"""librdkafka's producer and group consumer, through confluent-kafka."""

import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any, Self

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from processes import DEADLINE_SECONDS, POLL_SECONDS


def new_producer(addresses: str, settings: dict[str, Any] | None = None) -> Producer:
    return Producer({"bootstrap.servers": addresses} | (settings or {}))


def deliver(producer: Producer, topic: str, values: list[str], partition: int = 0, **fields: Any) -> list[int]:
    """Sends records, and returns their offsets."""
    reports: list[tuple[KafkaError | None, Message]] = []
    for value in values:
        producer.produce(topic, value, partition=partition, on_delivery=lambda *report: reports.append(report), **fields)
    assert producer.flush(DEADLINE_SECONDS) == 0, "timed out waiting for acknowledgements"
    errors = [error for error, _ in reports if error]
    assert not errors, errors
    return [message.offset() for _, message in reports]


class GroupConsumer:
    """Polls on its own thread for the duration of a `with` block. It commits after each record whose value is "commit"."""

    def __init__(
        self,
        addresses: str,
        group: str,
        topic: str,
        settings: dict[str, Any] | None = None,
        forward: Callable[[Message], None] | None = None,
        partitions: range | None = None,
    ) -> None:
        """With `partitions`, it reads those without joining the group."""
        defaults = {
            "bootstrap.servers": addresses,
            "group.id": group,
            "auto.offset.reset": "earliest",
            "auto.commit.interval.ms": 500,
            "heartbeat.interval.ms": 200,
            "reconnect.backoff.max.ms": 500,
            "check.crcs": True,
        }
        if (settings or {}).get("group.protocol") == "consumer":
            del defaults["heartbeat.interval.ms"]
        self.assignment: set[int] = set()
        self.assignment_changes = 0
        self._records: defaultdict[int, list[tuple[int, str]]] = defaultdict(list)
        self._forward, self._stop, self._thread = forward, threading.Event(), threading.Thread(target=self._poll, daemon=True)
        self._consumer = Consumer(defaults | (settings or {}))
        if partitions:
            self._consumer.assign([TopicPartition(topic, index) for index in partitions])
        else:
            self._consumer.subscribe([topic], on_assign=self._assigned, on_revoke=self._revoked)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(DEADLINE_SECONDS)
        assert not self._thread.is_alive(), "timed out closing the consumer"

    def records(self, partition: int = 0) -> list[tuple[int, str]]:
        """The offsets and values received so far."""
        return list(self._records[partition])

    def _assigned(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self.assignment_changes += 1
        self.assignment = self.assignment | {found.partition for found in partitions}

    def _revoked(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self.assignment_changes += 1
        self.assignment = self.assignment - {found.partition for found in partitions}

    def _poll(self) -> None:
        while not self._stop.is_set():
            if (message := self._consumer.poll(POLL_SECONDS)) is None:
                continue
            if message.error():
                # Errors are expected while a node is down. pytest shows them if the test fails.
                print(message.error())
                continue
            if self._forward:
                self._forward(message)
            if message.value() == b"commit":
                self._consumer.commit(message, asynchronous=False)
            self._records[message.partition()].append((message.offset(), message.value().decode()))
        self._consumer.close()


def share(members: list[GroupConsumer], partitions: int) -> bool:
    """Whether every member has a partition, and every partition has exactly one owner."""
    assignments = [member.assignment for member in members]
    return all(assignments) and sorted(index for owned in assignments for index in owned) == list(range(partitions))
