"""A client that sends single requests, for tests that need exact error codes or requests that no real client sends on demand."""

import time
from collections import deque
from typing import Any, Self

import codes
from batches import parse
from processes import DEADLINE_SECONDS, POLL_SECONDS
from wire import Connection, Login

TIMEOUT_MS = DEADLINE_SECONDS * 1000
TOPIC_RESOURCE = 2
SET, DELETE = 0, 1
LATEST, EARLIEST = -1, -2


def produce_request(topic: str, batches: dict[int, bytes]) -> dict[str, Any]:
    data = [{"name": topic, "partition_data": [{"index": index, "records": records} for index, records in batches.items()]}]
    return {"api": "Produce", "version": 9, "transactional_id": None, "acks": -1, "timeout_ms": TIMEOUT_MS, "topic_data": data}


def fetch_request(
    topic: str, offsets: dict[int, int], epoch: int = -1, max_bytes: int = 1 << 30, partition_max_bytes: int = 1 << 20, last_epoch: int = -1
) -> dict[str, Any]:
    common = {"current_leader_epoch": epoch, "last_fetched_epoch": last_epoch, "partition_max_bytes": partition_max_bytes}
    partitions = [{"partition": index, "fetch_offset": offset} | common for index, offset in offsets.items()]
    return {"api": "Fetch", "version": 12, "max_bytes": max_bytes, "topics": [{"topic": topic, "partitions": partitions}]}


class RawClient:
    """Follows leaders and coordinators by trying the next node after a transient error. Other errors raise `Rejected`."""

    def __init__(self, addresses: str, client_id: str = "raw", login: Login | None = None) -> None:
        self.addresses, self.client_id, self.login = deque(addresses.split(",")), client_id, login
        self.connection: Connection | None = None
        self.retries = 0
        self.called: set[str] = set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.disconnect()

    def disconnect(self) -> None:
        if self.connection:
            self.connection.socket.close()
        self.connection = None

    def call(self, api: str, version: int, **fields: Any) -> Any:
        self.called.add(api)
        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            try:
                self.connection = self.connection or Connection(self.addresses[0], self.client_id, self.login)
                return self.connection.call(api, version, **fields)
            except (ConnectionError, codes.Rejected) as error:
                if time.monotonic() > deadline or (isinstance(error, codes.Rejected) and error.code not in codes.TRANSIENT):
                    raise
            self.disconnect()
            self.addresses.rotate()
            self.retries += 1
            time.sleep(POLL_SECONDS)

    def topics(self) -> set[str]:
        return {topic.name for topic in self.call("Metadata", 12, topics=None).topics}

    def describe(self, topic: str, create: bool = False) -> Any:
        return self.call("Metadata", 12, topics=[{"name": topic}], allow_auto_topic_creation=create).topics[0]

    def epoch(self, topic: str, partition: int = 0) -> int:
        return self.describe(topic).partitions[partition].leader_epoch

    def leader(self, topic: str, partition: int = 0) -> str:
        """The address of the node that serves the partition now."""
        self.offset(topic, LATEST, partition)
        return self.addresses[0]

    def create(self, topic: str, partitions: int = 1, settings: dict[str, str] | None = None, replicas: int = -1) -> None:
        """Returns when every partition has a leader."""
        configs = [{"name": name, "value": value} for name, value in (settings or {}).items()]
        new, retries = {"name": topic, "num_partitions": partitions, "replication_factor": replicas, "configs": configs}, self.retries
        try:
            self.call("CreateTopics", 7, topics=[new], timeout_ms=TIMEOUT_MS)
        except codes.Rejected as error:
            # An attempt with an unknown outcome may have created the topic.
            if error.code != codes.TOPIC_ALREADY_EXISTS or self.retries == retries:
                raise
        self.describe(topic)

    def delete(self, topic: str) -> None:
        self.call("DeleteTopics", 5, topic_names=[topic], timeout_ms=TIMEOUT_MS)

    def grow(self, topic: str, partitions: int) -> None:
        self.call("CreatePartitions", 3, topics=[{"name": topic, "count": partitions, "assignments": None}], timeout_ms=TIMEOUT_MS)

    def trim(self, topic: str, offset: int, partition: int = 0) -> None:
        topics = [{"name": topic, "partitions": [{"partition_index": partition, "offset": offset}]}]
        self.call("DeleteRecords", 2, topics=topics, timeout_ms=TIMEOUT_MS)

    def settings(self, topic: str) -> dict[str, str]:
        resource = {"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configuration_keys": None}
        return {config.name: config.value for config in self.call("DescribeConfigs", 4, resources=[resource]).results[0].configs}

    def configure(self, topic: str, changes: dict[str, str | None]) -> None:
        """`None` deletes a setting."""
        configs = [{"name": name, "config_operation": DELETE if value is None else SET, "value": value} for name, value in changes.items()]
        self.call("IncrementalAlterConfigs", 1, resources=[{"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configs": configs}])

    def sizes(self, topic: str | None = None, partitions: list[int] | None = None) -> dict[tuple[str, int], int]:
        """The sizes of these partitions, or else of all, as far as one node lists them."""
        [found] = self.call("DescribeLogDirs", 4, topics=topic and [{"topic": topic, "partitions": partitions}]).results
        return {(topic.name, item.partition_index): item.partition_size for topic in found.topics for item in topic.partitions}

    def new_producer(self, transactional_id: str | None = None) -> int:
        return self.call("InitProducerId", 4, transactional_id=transactional_id, transaction_timeout_ms=TIMEOUT_MS).producer_id

    def produce(self, topic: str, records: bytes, partition: int = 0) -> int:
        """Returns the first offset. In a cluster, the batch needs a producer id, or a retry may append it twice."""
        return self.call(**produce_request(topic, {partition: records})).responses[0].partition_responses[0].base_offset

    def fetch(self, topic: str, offset: int, partition: int = 0, **options: int) -> Any:
        return self.call(**fetch_request(topic, {partition: offset}, **options)).responses[0].partitions[0]

    def values(self, topic: str, partition: int = 0) -> list[str]:
        """Reads a whole partition, whose offsets must be consecutive from 0."""
        values: list[str] = []
        tail, deadline = self.offset(topic, LATEST, partition), time.monotonic() + DEADLINE_SECONDS
        while len(values) < tail:
            assert time.monotonic() < deadline, f"timed out at offset {len(values)} of {tail}"
            for found in parse(self.fetch(topic, len(values), partition).records):
                assert found.base_offset == len(values), f"expected offset {len(values)}, but got {found.base_offset}"
                values += [record.value.decode() for record in found]
        return values

    def offset(self, topic: str, timestamp: int, partition: int = 0, **options: int) -> int:
        topics = [{"name": topic, "partitions": [{"partition_index": partition, "timestamp": timestamp}]}]
        return self.call("ListOffsets", 7, replica_id=-1, topics=topics, **options).topics[0].partitions[0].offset

    def end_of_epoch(self, topic: str, epoch: int) -> int:
        topics = [{"topic": topic, "partitions": [{"partition": 0, "leader_epoch": epoch}]}]
        return self.call("OffsetForLeaderEpoch", 4, replica_id=-1, topics=topics).topics[0].partitions[0].end_offset

    def groups(self) -> set[str]:
        """The groups that one node coordinates."""
        return {group.group_id for group in self.call("ListGroups", 4).groups}

    def coordinator(self, group: str) -> str:
        """The address of the node that serves the group now."""
        self.call("DescribeGroups", 5, groups=[group])
        return self.addresses[0]

    def commit(self, group: str, topic: str, offset: int, partition: int = 0, metadata: str = "", epoch: int = -1) -> Any:
        """Commits without being a member."""
        position = {"committed_offset": offset, "committed_metadata": metadata, "committed_leader_epoch": epoch}
        topics = [{"name": topic, "partitions": [{"partition_index": partition} | position]}]
        return self.call("OffsetCommit", 8, group_id=group, topics=topics)

    def committed(self, group: str) -> dict[int, tuple[int, str]]:
        """The offset and metadata of each partition, for a group with one topic."""
        topics = self.call("OffsetFetch", 7, group_id=group, topics=None).topics
        return {found.partition_index: (found.committed_offset, found.metadata) for topic in topics for found in topic.partitions}

    def delete_group(self, group: str) -> None:
        self.call("DeleteGroups", 2, groups_names=[group])

    def delete_offset(self, group: str, topic: str) -> None:
        self.call("OffsetDelete", 0, group_id=group, topics=[{"name": topic, "partitions": [{"partition_index": 0}]}])
