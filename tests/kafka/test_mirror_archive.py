"""A mirror's backup counts only once Duramen's archive has it. Another node stands in for Kafka."""

import json
import os
import subprocess
from datetime import datetime
from pathlib import Path

import pytest
from cluster import Cluster
from mirrored import Mirror
from node import BINARIES, Node
from processes import DEADLINE_SECONDS, CommandError, run, wait_for
from store import Store

ON_REQUEST = {"archive.segment_age": "1h"}


def archived_values(node, topic):
    output = run(node.directory, BINARIES / "duramen-restore", "export", topic, "--archive", node.archive, "--latest")
    return [line["value"] for line in map(json.loads, output.splitlines()) if "value" in line]


def recovery_age(node):
    [age] = wait_for("the metric", lambda: node.metric("duramen_mirror_recovery_point_age_seconds"))
    return age


def test_once_returns_when_the_bucket_has_the_copy(node, topic, tmp_path):
    node.append(topic, ["kept"])
    with Node(tmp_path, ON_REQUEST) as backup:
        mirror = Mirror(backup, node.kafka, topic)
        mirror.once()
        status = mirror.status()
        assert status["recovery_point"] == status["sync_point"]
        backup.kill()
        assert archived_values(backup, topic) == ["kept"]
        backup.settings["archive.segment_age"] = "1s"
        backup.start()
        wait_for("the same recovery point", lambda: mirror.status()["recovery_point"] == status["sync_point"])


def test_every_node_reports_the_recovery_point_of_an_idle_mirror(node, topic, tmp_path):
    node.append(topic, ["kept"])
    with Cluster(tmp_path, ON_REQUEST) as cluster:
        mirror = Mirror(cluster.nodes[0], node.kafka, topic)
        point = mirror.once()["sync_point"]
        for member in cluster.nodes:
            mirror.node = member
            wait_for("the recovery point", lambda: mirror.status()["recovery_point"] == point)


def test_commands_fail_while_the_bucket_rejects_uploads(node, topic, tmp_path):
    node.append(topic, ["first"])
    with Store() as store, Node(tmp_path, {"archive.url": store.url, "archive.segment_age": "1s"}) as backup:
        mirror = Mirror(backup, node.kafka, topic)
        archived = mirror.once()["sync_point"]
        store.rejects_writes = True
        node.append(topic, ["second"])
        once = mirror.spawn("run", "--once", stdout=subprocess.DEVNULL)
        wait_for("a later sync point", lambda: mirror.status()["sync_point"] != archived)
        [difference] = mirror.differences()
        assert "the archive lacks" in difference and once.wait(DEADLINE_SECONDS) == 1
        status = mirror.status()
        assert status["recovery_point"] == archived and status["archive_error"]
        assert recovery_age(backup) > 15

        store.rejects_writes = False
        with mirror:
            mirror.sync()
            assert mirror.differences() == []
            assert datetime.fromisoformat(mirror.status()["recovery_point"]) > datetime.fromisoformat(archived)
            wait_for("the metric", lambda: recovery_age(backup) < 15)


@pytest.mark.parametrize("reason", ["no archive", "too old"])
def test_commands_warn_if_they_cannot_wait_for_an_archive(node, topic, tmp_path, reason):
    node.append(topic, ["kept"])
    backup = Node(tmp_path, {"archive.url": None} if reason == "no archive" else {})
    if reason == "too old":
        backup.binary = Path(os.environ["LAST_RELEASE"]) / "duramen"
    with backup:
        mirror = Mirror(backup, node.kafka, topic)
        last_event = mirror.once()
        assert last_event["event"] == "warning" and reason in last_event["message"]
        assert mirror.ctl("check")["warnings"] == [last_event["message"]]
        assert mirror.status()["recovery_point"] is None


def test_dry_run_checks_the_token_if_a_node_runs(node, topic, tmp_path):
    node.append(topic, ["kept"])
    with Node(tmp_path, {"access.tokens": "require"}) as backup:
        mirror, token = Mirror(backup, node.kafka, topic), tmp_path / "reader.token"
        as_admin = ["--token-file", backup.data / "admin.token"]
        backup.ctl("token", "create", "reader", "--allow", "read,append", "--tenant", "default", "--out", token, *as_admin)
        with pytest.raises(CommandError, match="permission_denied"):
            mirror.ctl("run", "--dry-run", "--token-file", token)
        assert mirror.ctl("run", "--dry-run", *as_admin)["topics"] == {topic: 1}
        assert backup.ctl_json("mirror", "status", *as_admin) == []
    assert mirror.ctl("run", "--dry-run")["topics"] == {topic: 1}
