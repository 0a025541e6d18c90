"""Prints how long a member of the consumer protocol waits when it joins 100 others. It is not part of the test suite."""

import time
from contextlib import ExitStack

from librdkafka import GroupConsumer
from processes import wait_for
from test_consumer_protocol import NEW


def test_join(node, client, topic, group):
    client.create(topic, 505)
    with ExitStack() as stack:
        members = [stack.enter_context(GroupConsumer(node.kafka, group, topic, NEW)) for _ in range(100)]
        wait_for("a stable group", lambda: sorted(len(member.assignment) for member in members) == [5] * 95 + [6] * 5)
        before, start = [member.assignment_changes for member in members], time.monotonic()
        new = stack.enter_context(GroupConsumer(node.kafka, group, topic, NEW))
        wait_for("the new member's share", lambda: len(new.assignment) == 5)
        disturbed = sum(member.assignment_changes != changes for member, changes in zip(members, before, strict=True))
        print(f"the new member has its partitions after {time.monotonic() - start:.1f} s, and {disturbed} others were affected")
