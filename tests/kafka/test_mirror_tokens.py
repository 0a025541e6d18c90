"""The rights on Duramen that a restore into Kafka needs. Another node stands in for Kafka."""

import pytest
from mirrored import Mirror
from node import Node
from processes import CommandError


def test_restore_without_read_leaves_kafka_unchanged(node, topic, tmp_path):
    node.append(topic, ["kept"])
    with Node(tmp_path, {"access.tokens": "require"}) as backup:
        mirror, token = Mirror(backup, node.kafka, topic), tmp_path / "operator.token"
        as_admin = ["--token-file", backup.data / "admin.token"]
        mirror.ctl("run", "--once", *as_admin)
        backup.ctl("token", "create", "operator", "--allow", "admin", "--tenant", "default", "--out", token, *as_admin)
        with pytest.raises(CommandError, match="permission_denied"):
            mirror.ctl("restore", topic, "--as", f"{topic}-old", "--no-groups", "--token-file", token)
    with pytest.raises(CommandError, match="unknown_stream"):
        node.ctl("stream", "describe", f"{topic}-old")
