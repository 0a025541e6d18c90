"""The native API on nodes that send every operation on a data shard to a peer. `just remote-shards` runs all suites that way."""

import json
import signal
import subprocess
from datetime import UTC, datetime

import pytest
from cluster import Cluster
from node import BINARIES, CLIENT_PORT
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError, wait_for, wait_until_equal
from raw import RawClient
from store import Store


@pytest.fixture(autouse=True)
def remote_shards(monkeypatch):
    monkeypatch.setitem(ENVIRONMENT, "FAILPOINTS", "shards.remote=return")


def values(node, *arguments):
    return node.ctl("read", *arguments, "--format", "value").splitlines()


def test_100_partitions_are_restored_and_read_from_the_archive(tmp_path):
    lines = [json.dumps({"id": f"{number:04}", "text": "x" * 2000}) for number in range(1000)]
    with Store() as store, Cluster(tmp_path, {"archive.url": store.url}) as cluster:
        first, second, third = cluster.nodes
        first.ctl("stream", "create", "orders", "--partitions", "100")
        second.ctl("append", "orders", "--key-field", "id", stdin="\n".join(lines))
        second.ctl("append", "plain", stdin="\n".join(lines * 2))
        third.ctl("stream", "delete", "orders")
        first.ctl("stream", "restore", "orders")
        assert sorted(values(second, "orders", "--all-partitions")) == lines

        first.ctl("restore-point", "create", "all")
        first.restore("all", "branch", [second, third])
        cluster.start()
        assert sorted(values(third, "orders", "--all-partitions")) == lines
        assert values(third, "plain") == lines * 2


@pytest.mark.parametrize("failure", [signal.SIGKILL, signal.SIGSTOP])
def test_producer_and_tailing_reader_survive_their_leader(tmp_path, failure):
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client:
        client.create("orders")
        address = client.leader("orders")
        leader, *others = sorted(cluster.nodes, key=lambda node: node.kafka != address)
        ctl = [BINARIES / "duramenctl", "-e", f"{others[0].host}:{CLIENT_PORT}"]
        output = tmp_path / "output"
        lines = [f"{number}\n" for number in range(20_000)]
        with (
            output.open("w") as file,
            subprocess.Popen([*ctl, "read", "orders", "--follow", "--format", "value"], env=ENVIRONMENT, stdout=file) as reader,
            subprocess.Popen([*ctl, "append", "orders"], env=ENVIRONMENT, stdin=subprocess.PIPE, text=True) as producer,
        ):
            try:
                producer.stdin.writelines(lines[:10_000])
                producer.stdin.flush()
                wait_for("the first records", output.read_text)
                leader.process.send_signal(failure)
                producer.communicate("".join(lines[10_000:]), timeout=DEADLINE_SECONDS)
                assert producer.returncode == 0
                wait_until_equal(output.read_text, "".join(lines))
            finally:
                reader.kill()
                producer.kill()

        others[1].kill()
        wait_for("the loss of the majority", lambda: not can_list(others[0]))


def can_list(node):
    try:
        assert "orders" in node.ctl("stream", "list", "--timeout", "5s")
    except CommandError:
        return False
    return True


def test_idle_leaders_advance_the_recovery_point(tmp_path):
    with Cluster(tmp_path, {"archive.segment_age": "1s"}) as cluster:
        node = cluster.nodes[0]
        wait_for("three leaders", lambda: len({shard["leader"] for shard in json.loads(node.admin("/cluster"))["shards"]}) == 3)
        # The first rounds may still profit from the cycles that the elections have caused.
        for _ in range(4):
            before = datetime.now(UTC).timestamp() * 1e6
            node.append("orders", ["record"])
            wait_for(
                "the recovery point", lambda time=before: (json.loads(node.admin("/admin/archive/status"))["closed_through"] or 0) > time
            )
