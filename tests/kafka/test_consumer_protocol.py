"""Groups with `group.protocol=consumer` (KIP-848)."""

from collections import Counter
from contextlib import ExitStack, closing

import codes
import pytest
from batches import batch
from cluster import Cluster
from confluent_kafka import Consumer, ConsumerGroupType, TopicPartition
from confluent_kafka.admin import AdminClient
from java_clients import JavaConsumer
from librdkafka import GroupConsumer, deliver, new_producer, share
from node import Node
from processes import DEADLINE_SECONDS, CommandError, wait_for, wait_until_equal
from raw import RawClient
from test_compaction import now

NEW = {"group.protocol": "consumer"}


def test_failover_moves_nothing_and_a_join_only_its_share(tmp_path, topic, group):
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client, ExitStack() as stack:
        client.create(topic, 100)
        members = [stack.enter_context(GroupConsumer(cluster.kafka, group, topic, NEW)) for _ in range(4)]
        wait_until_equal(lambda: [len(member.assignment) for member in members], [25] * 4)
        before = [(member.assignment, member.assignment_changes) for member in members]
        with cluster.without(client.coordinator(group)):
            deliver(new_producer(cluster.kafka, {"enable.idempotence": True}), topic, ["value"])
            wait_until_equal(lambda: client.committed(group), {0: (1, "")})
        assert [(member.assignment, member.assignment_changes) for member in members] == before
        members.append(stack.enter_context(GroupConsumer(cluster.kafka, group, topic, NEW)))
        wait_until_equal(lambda: [len(member.assignment) for member in members], [20] * 5)
        assert share(members, 100)
        assert all(member.assignment < owned for member, (owned, _) in zip(members, before, strict=False))


def test_rolling_deployment_switches_the_protocol_and_back(node, client, topic, group):
    client.create(topic, 2)
    admin, old = AdminClient({"bootstrap.servers": node.kafka}), ExitStack()
    for offset, protocol in enumerate(["classic", "consumer", "classic"]):
        with old:
            new = ExitStack()
            members = [new.enter_context(GroupConsumer(node.kafka, group, topic, {"group.protocol": protocol})) for _ in range(2)]
            api = "JoinGroup" if protocol == "classic" else "ConsumerGroupHeartbeat"
            if offset:
                wait_for(
                    "a waiting member",
                    lambda api=api: node.metric("duramen_kafka_errors_total", api=api, error="CoordinatorLoadInProgress"),
                )
            assert not (offset and any(member.assignment for member in members))
        old = new
        wait_for("the new members", lambda members=members: share(members, 2))
        client.produce(topic, batch(["commit"]))
        wait_until_equal(lambda members=members: members[0].records() + members[1].records(), [(offset, "commit")])
        assert admin.describe_consumer_groups([group])[group].result().type == ConsumerGroupType[protocol.upper()]
        assert sorted(member["assignment"][topic] for member in node.ctl_json("group", "describe", group)[0]["members"]) == [[0], [1]]
    old.close()


def test_offset_fetch_checks_the_members_id_and_epoch(node, client, topic, group):
    def fetch(member, epoch):
        try:
            client.call("OffsetFetch", 9, groups=[{"group_id": group, "topics": None, "member_id": member, "member_epoch": epoch}])
        except codes.Rejected as error:
            return error.code

    client.create(topic)
    with GroupConsumer(node.kafka, group, topic, NEW) as consumer:
        wait_for("an assignment", lambda: consumer.assignment)
        admin = AdminClient({"bootstrap.servers": node.kafka})
        [member] = admin.describe_consumer_groups([group])[group].result().members
        assert Counter(fetch(member.member_id, epoch) for epoch in range(1, 11)) == {None: 1, codes.STALE_MEMBER_EPOCH: 9}
        assert (fetch("stranger", 1), fetch(None, -1)) == (codes.UNKNOWN_MEMBER_ID, None)


def test_pattern_follows_new_topics_and_partitions(node, client, topic, group):
    client.create(f"{topic}-1x", 5)
    with GroupConsumer(node.kafka, group, f"^{topic}-[0-9]", NEW) as member:
        wait_for("the member", lambda: group in client.groups())
        client.create(f"{topic}-1")
        wait_until_equal(lambda: member.assignment, {0})
        client.grow(f"{topic}-1", 2)
        wait_until_equal(lambda: member.assignment, {0, 1})
        with pytest.raises(CommandError, match="has members"):
            node.ctl("stream", "restore", f"{topic}-1", "--replace", "--as-of", now(), "--yes")
        client.delete(f"{topic}-1")
        wait_until_equal(lambda: member.assignment, set())


def test_pattern_can_select_the_internal_topic(node, group):
    with GroupConsumer(node.kafka, group, "^__consumer.*", NEW) as member:
        wait_until_equal(lambda: member.assignment, {0})


def test_narrow_token_gets_only_its_topics(secure_node, tenant):
    for name in "orders", "salaries":
        tenant.owner.create(name)

    def consumer(rights, subscription):
        login = tenant.login(rights, "--streams", "orders")
        sasl = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.username": tenant.name, "sasl.password": login.token}
        member = Consumer(NEW | sasl | {"bootstrap.servers": secure_node.kafka, "ssl.ca.location": str(login.ca), "group.id": "group"})
        member.subscribe([subscription])
        return closing(member)

    with consumer("read", "^.*") as member:
        wait_until_equal(lambda: member.poll(0) or [partition.topic for partition in member.assignment()], ["orders"])
    for rights, name, code in ("read", "salaries", codes.TOPIC_AUTHORIZATION_FAILED), ("admin", "orders", codes.GROUP_AUTHORIZATION_FAILED):
        with consumer(rights, name) as member:
            error = member.poll(DEADLINE_SECONDS).error()
            assert error.code() == code or "authorization failed" in error.str()


@pytest.mark.parametrize("event", ["restore", "recreation"])
def test_running_members_skip_nothing_when_offsets_are_reused(tmp_path, topic, event):
    # Java would race with the test to create the topic again.
    java_settings = {"group.id": "java", "enable.auto.commit": "true", "allow.auto.create.topics": "false"}
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        client.create(topic)
        node.ctl("restore-point", "create", "empty")
        with (
            GroupConsumer(node.kafka, "librdkafka", topic, NEW) as librdkafka,
            JavaConsumer(tmp_path, node.kafka, topic, NEW | java_settings) as java,
        ):
            client.produce(topic, batch(["old"] * 3))
            wait_for("the old records", lambda: len(librdkafka.records()) == len(java.records()) == 3)
            if event == "restore":
                node.restore("empty")
                node.start()
            else:
                client.delete(topic)
                client.create(topic)
            client.produce(topic, batch(["new"] * 5))
            for member in librdkafka, java:
                wait_until_equal(lambda member=member: {offset for offset, value in member.records() if value == "new"}, set(range(5)))


def test_librdkafka_commits_with_the_large_epochs_of_a_restored_cluster(tmp_path, topic, group):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.append(topic, ["commit"])
        node.ctl("restore-point", "create", "point")
        node.restore("point")
        node.start()
        with GroupConsumer(node.kafka, group, topic, NEW):
            wait_until_equal(lambda: client.committed(group), {0: (1, "")})


def test_consumer_that_never_joins_commits_in_a_transaction(node, client, topic, group):
    node.append(topic, ["value"])
    with Consumer(NEW | {"bootstrap.servers": node.kafka, "group.id": group}) as consumer:
        producer = new_producer(node.kafka, {"transactional.id": topic})
        producer.init_transactions(DEADLINE_SECONDS)
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, 1)], consumer.consumer_group_metadata(), DEADLINE_SECONDS)
        producer.commit_transaction(DEADLINE_SECONDS)
    wait_until_equal(lambda: client.committed(group), {0: (1, "")})
