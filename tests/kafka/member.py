"""The only member of a group, driven by single requests."""

import struct

import codes
from processes import wait_for
from raw import RawClient

# The member sends heartbeats only on request, so its session must outlast any test.
SESSION_MS = 600_000


class StaticMember:
    """Joins the group, and replaces an earlier `StaticMember` of that group."""

    def __init__(self, client: RawClient, group: str, topic: str) -> None:
        self.client, self.topic = client, topic.encode()
        self.instance = {"group_id": group, "group_instance_id": "instance"}
        wait_for("the member to join", self._join)

    def _join(self) -> bool:
        subscription = struct.pack(f">hih{len(self.topic)}si", 0, 1, len(self.topic), self.topic, -1)
        protocol = {"protocol_type": "consumer", "protocols": [{"name": "range", "metadata": subscription}]}
        try:
            joined = self.client.call(
                "JoinGroup", 5, session_timeout_ms=SESSION_MS, rebalance_timeout_ms=SESSION_MS, **protocol, **self.instance
            )
            self.id, self.generation = joined.member_id, joined.generation_id
            self.assignment = self.sync(struct.pack(f">hih{len(self.topic)}siii", 0, 1, len(self.topic), self.topic, 1, 0, -1))
        except codes.Rejected as error:
            # The coordinator may have moved before it stored the group.
            if error.code in (codes.UNKNOWN_MEMBER_ID, codes.REBALANCE_IN_PROGRESS):
                return False
            raise
        return True

    def sync(self, proposal: bytes = b"") -> bytes:
        """Returns the member's assignment. The proposal counts only during a rebalance."""
        assignments = [{"member_id": self.id, "assignment": proposal}]
        response = self.client.call(
            "SyncGroup", 3, member_id=self.id, generation_id=self.generation, assignments=assignments, **self.instance
        )
        return bytes(response.assignment)

    def heartbeat(self) -> None:
        self.client.call("Heartbeat", 4, member_id=self.id, generation_id=self.generation, **self.instance)

    def commit(self, offset: int) -> None:
        """Commits an offset in partition 0, without a leader epoch and without retries."""
        position = {"partition_index": 0, "committed_offset": offset, "committed_leader_epoch": -1}
        topics = [{"name": self.topic.decode(), "partitions": [position]}]
        assert self.client.connection
        self.client.connection.call(
            "OffsetCommit", 8, member_id=self.id, generation_id_or_member_epoch=self.generation, topics=topics, **self.instance
        )

    def leave(self) -> None:
        member = {"member_id": self.id, "group_instance_id": self.instance["group_instance_id"]}
        self.client.call("LeaveGroup", 4, group_id=self.instance["group_id"], members=[member])
