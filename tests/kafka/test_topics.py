"""Topic settings, as tools rely on them."""

import codes
from batches import batch
from codes import rejected
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from node import Node
from processes import DEADLINE_SECONDS, ENVIRONMENT, wait_until_equal
from raw import EARLIEST, TOPIC_RESOURCE, RawClient


def test_settings_read_back_as_set(node, client, topic):
    """Source: Tansu, compat/librdkafka/FINDINGS.md."""
    settings = {"retention.ms": "86400000", "segment.bytes": "10485760", "compression.type": "lz4", "min.insync.replicas": "2"}
    admin, resource = AdminClient({"bootstrap.servers": node.kafka}), ConfigResource("topic", topic)
    admin.create_topics([NewTopic(topic, 2, 3, config=settings)])[topic].result(DEADLINE_SECONDS)
    described = admin.describe_configs([resource])[resource].result(DEADLINE_SECONDS)
    assert {name: entry.value for name, entry in described.items() if not entry.is_default} == settings

    client.configure(topic, {"retention.ms": None, "compression.type": "zstd"})
    assert client.settings(topic).items() >= (settings | {"retention.ms": "-1", "compression.type": "zstd"}).items()
    with rejected(codes.INVALID_CONFIG):
        client.configure(topic, {"no.such.setting": "1"})


def test_settings_without_an_effect_are_reported(node, client, topic):
    client.create(topic)
    client.configure(topic, {"retention.ms": "60000", "min.insync.replicas": "2"})
    [warning] = [line for line in node.log.read_text().splitlines() if "WARN" in line and topic in line]
    assert "min.insync.replicas" in warning and "retention.ms" not in warning
    resource = {"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configuration_keys": ["retention.ms", "min.insync.replicas"]}
    [described] = client.call("DescribeConfigs", 4, resources=[resource], include_documentation=True).results
    assert {config.name: bool(config.documentation) for config in described.configs} == {"min.insync.replicas": True, "retention.ms": False}


def test_schema_registry_check_passes_on_its_second_start(tmp_path):
    """Source: Redpanda #591. The registry creates its topic on its first start, and checks the topic on later ones."""
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        client.create("_schemas", settings={"cleanup.policy": "compact"})
        node.kill()
        node.start()
        assert "_schemas" in client.topics()
        assert len(client.describe("_schemas").partitions) == 1
        assert client.settings("_schemas")["cleanup.policy"] == "compact"


def test_mirrored_topic_is_compacted_from_its_creation(node, client, topic):
    """Source: apache/kafka #10217. MirrorMaker passes the settings when it creates a topic, and repeats them periodically."""
    client.create(topic, 3, {"cleanup.policy": "compact"})
    for partition in range(3):
        with rejected(codes.INVALID_RECORD):
            client.produce(topic, batch(["no-key"]), partition)
    history = node.ctl_json("stream", "history", topic)
    client.configure(topic, {"cleanup.policy": "compact", "retention.ms": None, "vendor.setting": None})
    assert client.settings(topic)["cleanup.policy"] == "compact"
    assert node.ctl_json("stream", "history", topic) == history


def test_retention_does_not_trim_a_compact_only_topic(client, topic):
    # Each topic has a partition in every shard. The kept records are the oldest, so a pass that trims the others has seen them.
    policies = {topic: "compact", f"{topic}-both": "compact,delete", f"{topic}-delete": "delete"}
    for name, policy in policies.items():
        client.create(name, 3, {"cleanup.policy": policy, "retention.ms": "1000"})
        for partition in range(3):
            client.produce(name, batch(["old", "new"], key=b"key"), partition)
    wait_until_equal(lambda: [{client.offset(name, EARLIEST, index) for index in range(3)} for name in policies], [{0}, {2}, {2}])
    with rejected(codes.POLICY_VIOLATION):
        client.trim(topic, 1)
    assert [client.values(topic, partition) for partition in range(3)] == [["old", "new"]] * 3


def test_size_limit_is_a_minimum_only_if_kafka_has_set_it(node, client, topic):
    kafka, native, overridden = names = [f"{topic}-{source}" for source in ("kafka", "native", "overridden")]
    for name in kafka, overridden:
        client.create(name, 2, {"retention.bytes": "1000000"})
    node.ctl("stream", "create", native, "--partitions", "2", "--retention-bytes", "1000000")
    node.ctl("stream", "set", overridden, "--retention-bytes", "1000000")
    for name in names:
        client.configure(name, {"segment.ms": "60000"})
        assert client.settings(name)["retention.bytes"] == "1000000"
        for _ in range(6):
            client.produce(name, batch(["x" * 600_000]), 1)
    wait_until_equal(lambda: [client.offset(name, EARLIEST, 1) for name in names], [4, 5, 5])


def test_log_directory_has_the_sizes_of_the_readable_batches(node, client, topic):
    client.create(topic, 3)
    small, large = batch(["a", "b"]), batch(["x" * 10_000])
    for records in large, small, small:
        client.produce(topic, records, 1)
    client.produce(topic, small, 2)
    assert client.sizes(topic, [0, 1, 9]) == {(topic, 0): 0, (topic, 1): len(large) + 2 * len(small)}
    client.trim(topic, 2, 1)
    client.trim(topic, 2, 2)
    assert [client.sizes()[topic, index] for index in range(3)] == [0, 2 * len(small), 0]
    [found] = client.call("DescribeLogDirs", 4, topics=[]).results
    assert found.log_dir == str(node.data) and 0 < found.usable_bytes <= found.total_bytes


def test_native_clients_wait_for_the_partitions_of_an_interrupted_creation(tmp_path, monkeypatch):
    monkeypatch.setitem(ENVIRONMENT, "FAILPOINTS", "topics.propagate=return")
    with Node(tmp_path) as node:
        # The background job runs every second, so it may come first in any one round.
        for number in range(6):
            topic = f"t{number}"
            target = [topic, "--import"] if number % 2 else [f"{topic}~99"]
            node.ctl("topic", "create", topic, "--partitions=100")
            node.ctl("append", *target, stdin='{"partition": 99, "value": "a"}')
            assert len(node.ctl_json("read", topic, "--all-partitions")) == 1
