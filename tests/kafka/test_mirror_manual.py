"""The manual's backup of a Kafka cluster in one process, and its restores."""

import os
import shutil
import signal
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from batches import batch, numbered
from brokers import ApacheKafka, read_all
from confluent_kafka.admin import AclBinding, AclBindingFilter, AdminClient
from manual import commands_of, run_shell
from mirrored import Mirror
from node import ADMIN_PORT, CLIENT_PORT, Node
from processes import DEADLINE_SECONDS, wait_for, wait_until_equal
from test_compaction import now
from test_mirror import fill
from test_mirror_coverage import fails
from test_mirror_losses import delete

pytestmark = pytest.mark.slow
WITH_ACLS = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS"}
EVERY_ACL = AclBindingFilter("ANY", None, "ANY", None, None, "ANY", "ANY")


def acls(kafka):
    admin = AdminClient({"bootstrap.servers": kafka.addresses})
    return set(admin.describe_acls(EVERY_ACL).result(DEADLINE_SECONDS))


def change_acls(kafka, added=(), removed=()):
    admin, expected = AdminClient({"bootstrap.servers": kafka.addresses}), acls(kafka) - set(removed) | set(added)
    fields = ["restype", "name", "resource_pattern_type", "principal", "host", "operation", "permission_type"]
    filters = [AclBindingFilter(*(getattr(binding, field) for field in fields)) for binding in removed]
    for result in ((admin.create_acls(list(added)) if added else {}) | (admin.delete_acls(filters) if filters else {})).values():
        result.result(DEADLINE_SECONDS)
    wait_until_equal(lambda: acls(kafka), expected)


def allow(resource, name, user, pattern="LITERAL", permission="ALLOW"):
    return AclBinding(resource, name, pattern, f"User:{user}", "*", "READ", permission)


@contextmanager
def backup_of_the_manual(node, kafka):
    """Starts the backup on the node's own address. It is killed at the end of the `with` block."""
    (node.directory / "client.properties").write_text(f"bootstrap.servers={kafka.addresses}\n")
    addresses = f"DURAMEN_LISTEN__CLIENTS={node.host}:{CLIENT_PORT} DURAMEN_LISTEN__ADMIN={node.host}:{ADMIN_PORT}"
    preamble = f"export {addresses}; exec > start.log; trap 'echo $! > pid' EXIT\n"
    try:
        run_shell(node, preamble + commands_of("mirror.md", "Start the backup"))
        yield
    finally:
        pid = int((node.directory / "pid").read_text())
        os.kill(pid, signal.SIGKILL)
        wait_for("the node's end", lambda: not Path(f"/proc/{pid}/fd/0").exists())


def test_backup_brings_back_a_topic_and_then_the_whole_cluster(tmp_path):
    node, bindings = Node(tmp_path), {allow("TOPIC", "orders", "shop"), allow("GROUP", "sh", "shop", "PREFIXED", "DENY")}
    with ApacheKafka(tmp_path, settings=WITH_ACLS) as kafka:
        fill(kafka, "payments", 3)
        kafka.client.create("orders", settings={"retention.ms": "-1"})
        kafka.client.produce("orders", batch(numbered("order", 10)))
        kafka.client.commit("shop", "orders", 7)
        change_acls(kafka, bindings)
        with backup_of_the_manual(node, kafka):
            [status] = node.ctl_json("mirror", "status")
            assert (status["topics"], status["groups"], status["acls"]) == ({"orders": 1, "payments": 3}, 1, 2)

            restore, accept = commands_of("mirror.md", "Restore a topic into Kafka").splitlines()
            delete(kafka, "orders")
            run_shell(node, restore)
            wait_for("the change", lambda: "recreated" in node.ctl("mirror", "status"))
            fails("exit code 1", node.ctl, "mirror", "check", "client.properties")
            run_shell(node, accept)
            assert (kafka.client.values("orders"), kafka.client.committed("shop")) == (numbered("order", 10), {0: (7, "")})
            node.ctl("mirror", "check", "client.properties")
            kafka.client.trim("orders", 2)
            wait_for("the change", lambda: "trim" in node.ctl("mirror", "status"))
            run_shell(node, accept)
            node.ctl("mirror", "check", "client.properties", "--full")
        orders, payments, settings = (
            read_all(kafka.addresses, "orders"),
            read_all(kafka.addresses, "payments", 3),
            kafka.client.settings("orders"),
        )
    shutil.rmtree(tmp_path / "data")

    with ApacheKafka(tmp_path, settings=WITH_ACLS) as kafka:
        (tmp_path / "new.properties").write_text(f"bootstrap.servers={kafka.addresses}\n")
        script = commands_of("mirror.md", "Restore the whole cluster")
        hidden = max((tmp_path / "archive").glob("main/*/segments/*"), key=lambda path: path.stat().st_size)
        hidden.rename(tmp_path / "hidden")
        fails("exit code", run_shell, node, script)
        (tmp_path / "hidden").rename(hidden)

        assert "Restored and verified 2 topics with 50 records, 1 group and 2 ACLs." in run_shell(node, script)
        assert (read_all(kafka.addresses, "orders"), kafka.client.committed("shop")) == (orders, {0: (7, "")})
        assert [list(found.values()) for found in read_all(kafka.addresses, "payments", 3)] == [list(old.values()) for old in payments]
        assert (acls(kafka), kafka.client.settings("orders")) == (bindings, settings)


def test_restore_of_a_topic_creates_only_its_acls_and_marks_the_revoked_ones(tmp_path, node, topic, group):
    own = [allow("TOPIC", topic[:9], "kept", "PREFIXED"), allow("GROUP", group, "revoked")]
    unrelated = allow("TOPIC", "unrelated", "kept")
    with ApacheKafka(tmp_path, settings=WITH_ACLS) as kafka:
        mirror = Mirror(node, kafka.addresses, topic)
        kafka.client.create(topic)
        kafka.client.commit(group, topic, 0)
        mirror.once()
        command = ["restore", topic, "--acls", "--as-of"]
        fails("has no ACLs", mirror.ctl, *command, now(), "--yes")
        change_acls(kafka, [*own, unrelated])
        mirror.once()
        good = now()
        change_acls(kafka, removed=own[1:])
        mirror.once()
        change_acls(kafka, removed=[own[0], unrelated])
        delete(kafka, topic)
        fails("--yes", mirror.ctl, *command, good)
        result = mirror.ctl(*command, good, "--yes")
        assert (acls(kafka), [binding["principal"] for binding in result["revoked"]]) == (set(own), ["User:revoked"])


def test_single_process_needs_no_token_and_outlives_kafka(tmp_path, topic):
    source, backup = Node(tmp_path, {"archive.url": None}), Node(tmp_path, {"access.tokens": "require"})
    backup.token_file = backup.data / "admin.token"
    file = Mirror(backup, source.kafka, topic).file
    backup.arguments = ["--mirror", tmp_path / "missing.properties"]
    backup.spawn()
    assert backup.process.wait(DEADLINE_SECONDS) != 0 and "missing.properties" in backup.log.read_text()

    def status():
        return backup.ctl("mirror", "status")

    backup.arguments = ["--mirror", file]
    with ExitStack() as stack:
        stack.enter_context(backup)
        wait_for("the error", lambda: source.kafka in status())
        stack.enter_context(source)
        source.append(topic, ["kept"])
        wait_until_equal(lambda: [found["topics"] for found in backup.ctl_json("mirror", "status")], [{topic: 1}])
        backup.ctl("mirror", "check", file, "--full")
        source.kill()
        wait_for("the error", lambda: source.kafka in status())
        assert len(backup.ctl_json("read", topic)) == 1
        backup.process.terminate()
        assert backup.process.wait(DEADLINE_SECONDS) == 0
