"""kafka-python's consumer."""

import threading
from collections import defaultdict
from typing import Any, Self

from kafka.errors import KafkaError
from processes import DEADLINE_SECONDS

from kafka import KafkaConsumer


class PythonConsumer:
    """Polls on its own thread for the duration of a `with` block."""

    def __init__(self, addresses: str, group: str | None, topic: str, **settings: Any) -> None:
        self._records: defaultdict[int, list[tuple[int, str]]] = defaultdict(list)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._poll, daemon=True)
        defaults = {"group_id": group, "auto_offset_reset": "earliest", "reconnect_backoff_max_ms": 500}
        self._consumer = KafkaConsumer(topic, bootstrap_servers=addresses.split(","), **(defaults | settings))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(DEADLINE_SECONDS)

    def records(self, partition: int = 0) -> list[tuple[int, str]]:
        """The offsets and values received so far."""
        return list(self._records[partition])

    def has_fetched(self) -> bool:
        """Whether a fetch of every assigned partition has returned."""
        assigned = self._consumer.assignment()
        return bool(assigned) and all(self._consumer.highwater(partition) is not None for partition in assigned)

    def _poll(self) -> None:
        while not self._stop.is_set():
            try:
                # The client never applies its new assignment if a rebalance outlasts this timeout.
                for found, records in self._consumer.poll(10_000).items():
                    self._records[found.partition] += [(record.offset, record.value.decode()) for record in records]
            except KafkaError as error:
                # Errors are expected while a node is down. pytest shows them if the test fails.
                print(repr(error))
        self._consumer.close(autocommit=False, timeout_ms=2000)
