"""TLS, SASL PLAIN, tenants, rights and the audit log."""

from contextlib import nullcontext
from dataclasses import replace

import codes
import pytest
from batches import batch
from codes import rejected
from java_clients import JavaConsumer
from librdkafka import deliver, new_producer
from member import StaticMember
from processes import wait_for, wait_until_equal
from raw import LATEST, TOPIC_RESOURCE, fetch_request
from tenant import KINDS, Tenant
from transactional import RawProducer
from wire import MESSAGES, Connection

SASL_HANDSHAKE = 17
SASL_AUTHENTICATE = 36
CONSUMER_GROUP_HEARTBEAT = 68
CONSUMER_GROUP_DESCRIBE = 69
TRANSACTION = codes.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
TOPIC, GROUP, CLUSTER = codes.TOPIC_AUTHORIZATION_FAILED, codes.GROUP_AUTHORIZATION_FAILED, codes.CLUSTER_AUTHORIZATION_FAILED


def test_real_clients_use_sasl_plain_over_tls(secure_node, tenant, tmp_path):
    sasl = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN"}
    writer = {"ssl.ca.location": str(secure_node.ca), "sasl.username": tenant.name, "sasl.password": tenant.login("append").token}
    with new_producer(secure_node.kafka, sasl | writer | {"enable.idempotence": True}) as producer:
        deliver(producer, "orders", ["a", "commit"])
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    reader = {
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": secure_node.ca,
        "sasl.jaas.config": f'{module} required username="{tenant.name}" password="{tenant.login("read").token}";',
    }
    with JavaConsumer(tmp_path, secure_node.kafka, "orders", sasl | reader | {"group.id": "billing"}) as consumer:
        wait_until_equal(consumer.records, [(0, "a"), (1, "commit")])
    assert secure_node.ctl("read", "orders", "--tenant", tenant.name, "--format", "value").split() == ["a", "commit"]


def test_wrong_or_missing_credentials_are_rejected(secure_node, tenant):
    login = tenant.login()
    for wrong in replace(login, token="password"), replace(login, tenant="default"), replace(login, tenant="missing"):
        with rejected(codes.SASL_AUTHENTICATION_FAILED):
            Connection(secure_node.kafka, login=wrong)
    for missing in None, replace(login, token=None):
        with Connection(secure_node.kafka, login=missing) as connection:
            connection.send("Metadata", 12, topics=None)
            connection.wait_until_closed()


def test_tenants_have_separate_topics_and_groups(secure_node, tenant):
    with Tenant(secure_node) as other:
        for each in tenant, other:
            each.owner.create("orders")
            each.owner.create(each.name)
            each.owner.produce("orders", batch([each.name]))
            each.owner.commit("billing", "orders", 1, metadata=each.name)
            each.owner.commit(each.name, "orders", 0)
        for each in tenant, other:
            assert (each.owner.topics(), each.owner.groups()) == ({"__consumer_offsets", "orders", each.name}, {"billing", each.name})
            assert (each.owner.values("orders"), each.owner.committed("billing")) == ([each.name], {0: (1, each.name)})


@pytest.mark.parametrize("right", ["read", "append", "admin"])
@pytest.mark.parametrize("kind", KINDS)
def test_right_allows_only_its_own_requests(tenant, right, kind):
    tenant.owner.create("orders")
    tenant.owner.produce("orders", batch(["a"]))
    tenant.owner.commit("billing", "orders", 0)
    client = tenant.client(tenant.login(right, kind=kind))
    member = StaticMember(tenant.owner, "running", "other")
    member.client = client
    resource = {"resource_type": TOPIC_RESOURCE, "resource_name": "orders", "configs": []}
    assert client.topics() == {"__consumer_offsets", "orders"}
    assert client.settings("orders")["cleanup.policy"] == "delete"
    partitions = [{"name": "orders", "partition_indexes": [0]}]
    producer, stuck = RawProducer(tenant.owner, "idle", version=1), RawProducer(tenant.owner, "stuck").write("orders", "open")
    producer.client = stuck.client = client
    for rights, code, request in [
        ({"append"}, TOPIC, lambda: client.produce("orders", batch(["b"]))),
        ({"append"}, CLUSTER, client.new_producer),
        ({"append", "admin"}, codes.UNKNOWN_TOPIC_OR_PARTITION, lambda: client.describe("automatic", create=True)),
        ({"read"}, TOPIC, lambda: client.fetch("orders", 0)),
        ({"read"}, GROUP, lambda: client.commit("billing", "orders", 1)),
        ({"read"}, GROUP, lambda: StaticMember(client, "shipping", "orders")),
        ({"read", "admin"}, TOPIC, lambda: client.offset("orders", LATEST)),
        ({"read", "admin"}, GROUP, lambda: client.committed("billing")),
        ({"read", "admin"}, GROUP, client.groups),
        ({"read"}, GROUP, member.heartbeat),
        ({"read"}, GROUP, member.sync),
        ({"read", "admin"}, GROUP, member.leave),
        ({"read", "admin"}, GROUP, lambda: client.coordinator("billing")),
        ({"read", "admin"}, GROUP, lambda: client.call("FindCoordinator", 3, key="billing", key_type=0)),
        ({"read", "admin"}, TOPIC, lambda: client.end_of_epoch("orders", client.epoch("orders"))),
        ({"read", "append", "admin"}, CLUSTER, client.sizes),
        ({"read", "append", "admin"}, CLUSTER, lambda: client.call("DescribeCluster", 0)),
        ({"append"}, TRANSACTION, lambda: RawProducer(client, "new")),
        ({"append"}, TOPIC, lambda: producer.add("orders")),
        ({"append"}, TRANSACTION, producer.abort),
        (set(), TRANSACTION if right == "read" else GROUP, lambda: producer.move("billing", "orders", 1)),
        (set(), GROUP if right == "append" else TRANSACTION, lambda: stuck.move("billing", "orders", 1)),
        ({"read", "admin"}, TRANSACTION, lambda: client.call("ListTransactions", 0)),
        ({"read", "admin"}, TRANSACTION, lambda: client.call("DescribeTransactions", 0, transactional_ids=["stuck"])),
        ({"read", "admin"}, TOPIC, lambda: client.call("DescribeProducers", 0, topics=partitions)),
        ({"admin"}, CLUSTER, lambda: client.call("WriteTxnMarkers", 1, markers=[{"producer_id": stuck.id, "topics": partitions}])),
        ({"admin"}, TOPIC, lambda: client.call("AlterConfigs", 2, resources=[resource])),
        ({"admin"}, TOPIC, lambda: client.create("new")),
        ({"admin"}, TOPIC, lambda: client.configure("orders", {"segment.ms": "60000"})),
        ({"admin"}, TOPIC, lambda: client.grow("orders", 2)),
        ({"admin"}, TOPIC, lambda: client.trim("orders", 1)),
        ({"admin"}, GROUP, lambda: client.delete_offset("billing", "orders")),
        ({"admin"}, GROUP, lambda: client.delete_group("billing")),
        ({"admin"}, TOPIC, lambda: client.delete("orders")),
    ]:
        with nullcontext() if right in rights else rejected(code):
            request()
    listed = {api.api_key for api in client.call("ApiVersions", 2).api_keys}
    # kafka-python lacks the messages of KIP-848, whose rights test_consumer_protocol.py checks.
    without_rights = {SASL_HANDSHAKE, SASL_AUTHENTICATE, CONSUMER_GROUP_HEARTBEAT, CONSUMER_GROUP_DESCRIBE}
    assert listed - without_rights <= {MESSAGES[f"{api}Request"].API_KEY for api in client.called}


def test_token_limited_to_streams_covers_partitions_and_groups(tenant):
    for name in "orders", "salaries":
        tenant.owner.create(name, 2)
        tenant.owner.commit("mixed", name, 0)
    member = StaticMember(tenant.owner, "payroll", "salaries")
    client = tenant.client(tenant.login("read,append,admin", "--streams", "orders"))

    client.produce("orders", batch(["a"]), 1)
    client.commit("billing", "orders", 1, 1)
    assert client.values("orders", 1) == ["a"]
    for code, request in [
        (TOPIC, lambda: client.describe("salaries")),
        (TOPIC, lambda: client.describe("missing")),
        (TOPIC, lambda: client.settings("salaries")),
        (TOPIC, lambda: client.fetch("salaries", 0, 1)),
        (TOPIC, lambda: client.produce("salaries", batch(["a"]), 1)),
        (TOPIC, lambda: client.commit("billing", "salaries", 0)),
        (GROUP, lambda: client.committed("mixed")),
        (GROUP, lambda: client.commit("mixed", "orders", 0)),
        (GROUP, lambda: client.delete_group("mixed")),
        (GROUP, lambda: client.call("DescribeGroups", 5, groups=["payroll"])),
        (GROUP, lambda: StaticMember(client, "payroll", "orders")),
        (GROUP, lambda: StaticMember(client, "billing", "salaries")),
    ]:
        with rejected(code):
            request()
    StaticMember(client, "billing", "orders").heartbeat()
    member.heartbeat()
    assert (client.topics(), client.groups()) == ({"orders"}, {"billing"})


def test_revocation_closes_idle_and_waiting_connections(secure_node, tenant):
    tenant.owner.create("orders")
    login, retries = tenant.login(name="leaked"), tenant.owner.retries
    with Connection(secure_node.kafka, login=login) as idle, Connection(secure_node.kafka, login=login) as waiting:
        waiting.send(**fetch_request("orders", {0: 0}), min_bytes=1, max_wait_ms=300_000)
        secure_node.ctl("token", "revoke", "leaked")
        tenant.owner.produce("orders", batch(["secret"]))
        idle.wait_until_closed()
        waiting.wait_until_closed()
    assert tenant.owner.retries == retries
    with rejected(codes.SASL_AUTHENTICATION_FAILED):
        Connection(secure_node.kafka, login=login)


def test_each_change_is_audited_once_with_the_client_id(secure_node, tenant):
    client = tenant.client(tenant.login(name="deployer"), client_id="deploy-tool")
    client.create("orders", 3)
    client.produce("orders", batch(["a"]))
    client.commit("billing", "orders", 1)
    # The repetition has no effect, so it is not audited.
    for _ in range(2):
        client.configure("orders", {"segment.ms": "60000"})
    client.trim("orders", 1)
    client.delete_group("billing")
    client.delete("orders")

    def complete_audit():
        entries = secure_node.ctl_json("audit", "--actor", "deployer")
        return any(entry["act"] == "delete_stream" for entry in entries) and entries

    entries = wait_for("the last audit entry", complete_audit)
    assert [entry["act"] for entry in entries] == ["create_stream", "configure_stream", "trim_stream", "delete_group", "delete_stream"]
    assert all(entry["tenant"] == tenant.name and 'client_id="deploy-tool"' in entry["detail"] for entry in entries)


def test_log_directory_shows_only_the_topics_of_the_token(tenant):
    for topic in "orders", "secrets":
        tenant.owner.create(topic)
    limited = tenant.client(tenant.login("read", "--streams", "orders"))
    assert set(limited.sizes()) - {("__consumer_offsets", 0)} == {("orders", 0)}
    assert not limited.sizes("secrets", [0])
    [found] = limited.call("DescribeLogDirs", 4, topics=[]).results
    assert (found.log_dir, found.total_bytes) == ("/data", -1)
