"""Reverts under running clients, and the features that read the pieces of a restored topic."""

import json
import re
import subprocess
from contextlib import ExitStack
from time import monotonic, sleep
from urllib.request import urlopen

import pytest
from batches import batch, numbered, parse
from cluster import Cluster
from compacted import EAGER, read, wait_for_pass, write
from java_clients import JavaConsumer
from librdkafka import GroupConsumer, new_producer
from node import BINARIES, CLIENT_PORT, Node
from placed import PlacedCluster
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError, wait_for, wait_until_equal
from python_client import PythonConsumer
from raw import EARLIEST, LATEST, RawClient, fetch_request
from store import Store
from test_compaction import now, restore_tool
from test_erasure import PLANTED, archiver, causes, holders, now_archived
from test_search import search
from test_transaction_restores import Application
from transactional import RawProducer, fetch_committed, read_committed, values_of, wait_for_markers

PARTITIONS = range(100)
MAX_TIMESTAMP = -3


def revert(node, topic, time, *options):
    return node.ctl_json("stream", "restore", topic, "--revert", "--as-of", time, "--yes", *options)[0]


class Kcat(ExitStack):
    def __init__(self, output, addresses, *arguments):
        super().__init__()
        self.output = output
        command = ["kcat", "-b", addresses, "-q", "-u", "-f", "%p %o %s\n", "-X", "auto.offset.reset=earliest", *arguments]
        process = self.enter_context(subprocess.Popen(command, stdout=self.enter_context(output.open("w"))))
        self.callback(process.kill)

    def records(self, partition):
        lines = (line.split() for line in self.output.read_text().split("\n")[:-1])
        return [(int(offset), value) for index, offset, value in lines if int(index) == partition]


def test_clients_keep_running_through_reverts(tmp_path, topic):
    with Store() as store, Cluster(tmp_path, {"archive.url": store.url}) as cluster, ExitStack() as stack:
        node, addresses = cluster.nodes[0], cluster.kafka
        client = stack.enter_context(RawClient(addresses))
        client.create(topic, len(PARTITIONS))
        producer = stack.enter_context(new_producer(addresses, {"enable.idempotence": True}))
        consumers = [
            stack.enter_context(consumer)
            for consumer in (
                GroupConsumer(addresses, "librdkafka", topic),
                GroupConsumer(addresses, "unjoined", topic, partitions=PARTITIONS),
                JavaConsumer(tmp_path, addresses, topic, {"group.id": "java"}),
                JavaConsumer(tmp_path, addresses, topic),
                PythonConsumer(addresses, "python", topic),
                PythonConsumer(addresses, None, topic),
                Kcat(tmp_path / "member", addresses, "-G", "kcat", topic),
                Kcat(tmp_path / "assigned", addresses, "-C", "-t", topic),
            )
        ]
        sent = {index: [] for index in PARTITIONS}

        def send(value, partitions=PARTITIONS):
            def note(error, message):
                sent[message.partition()].append((error or message.offset(), value))

            for index in partitions:
                producer.produce(topic, value, partition=index, on_delivery=note)
            assert producer.flush(DEADLINE_SECONDS) == 0
            for consumer in consumers:
                wait_until_equal(lambda consumer=consumer: {index: consumer.records(index) for index in PARTITIONS}, sent)

        send("good")
        assignment_changes = consumers[0].assignment_changes
        for value in "new", "newer":
            good = now()
            send("bad", PARTITIONS[::2])
            assert (
                revert(node, topic, good).items() >= {"mode": "replace", "revert": True, "instant": True, "discarded_records": 50}.items()
            )
            assert fetch_committed(client, topic, isolation_level=0)[-1] != "bad"
            send(value)
        assert consumers[0].assignment_changes == assignment_changes
        assert sent[0] == [(0, "good"), (1, "bad"), (3, "new"), (4, "bad"), (6, "newer")]
        assert read_committed(cluster.nodes[1], topic) == sorted(["good", "new", "newer"] * len(PARTITIONS))


def test_revert_keeps_the_present_except_for_its_records(node, client, topic, group):
    client.create(topic)
    client.produce(topic, batch(numbered("good", 3), timestamp=7))
    good = now()
    repeated = batch(["bad"] * 5, producer=client.new_producer(), sequence=0)
    client.produce(topic, repeated)
    client.grow(topic, 2)
    client.produce(topic, batch(["bad"]), 1)
    client.configure(topic, {"retention.ms": "86400000"})
    client.trim(topic, 1)
    client.commit(group, topic, 2)
    client.commit(group, topic, 0, 1)
    epoch = client.epoch(topic)
    bad = now()
    revert(node, topic, good)

    assert client.produce(topic, repeated) == 3
    assert [client.offset(topic, query) for query in (EARLIEST, LATEST, MAX_TIMESTAMP, 99)] == [1, 9, 2, -1]
    assert (client.epoch(topic), client.settings(topic)["retention.ms"]) == (epoch, "86400000")
    assert client.committed(group) == {0: (2, ""), 1: (2, "")}
    assert node.ctl_json("group", "describe", group)[0]["group"]["lag_records"] == 1
    assert node.ctl_json("cursor", "list", topic)[0]["lag_records"] == 1
    assert node.ctl_json("stream", "describe", topic)[0]["records"] == 2
    assert read(node, topic, "--from", "-2") == [1, 2]
    assert values_of(node.ctl("--json", "search", topic, "--before", bad)) == numbered("good", 3)[1:]
    assert read_committed(node, topic, "--as-of", bad).count("bad") == 6
    with pytest.raises(CommandError, match="reverted to an earlier time"):
        revert(node, topic, bad)

    node.ctl("stream", "restore", topic, "--untrim", "--as-of", good)
    node.ctl("stream", "restore", topic, "--as-of", now(), "--as", f"{topic}-copy")
    for name in topic, f"{topic}-copy":
        assert [fetch_committed(client, name, index) for index in (0, 1)] == [numbered("good", 3), []]
    node.ctl("stream", "restore", topic, "--replace", "--as-of", bad, "--yes")
    assert read_committed(node, topic).count("bad") == 6


def test_revert_brings_back_what_bad_records_had_overwritten(node, client, topic):
    client.create(topic, 1, EAGER)
    write(node.kafka, topic, [("a", "old"), ("a", "good"), ("b", "good")])
    wait_for_pass(node, topic, end=2)
    good = now()
    write(node.kafka, topic, [("a", None), ("b", "bad"), ("c", "bad")])
    wait_for_pass(node, topic, end=5)
    assert "read the stream again" in str(revert(node, topic, good, "--dry-run")["warnings"])
    revert(node, topic, good)
    assert fetch_committed(client, topic) == ["good", "good"]
    write(node.kafka, topic, [("b", "new"), ("d", "last")])
    wait_for_pass(node, topic, end=8)
    assert fetch_committed(client, topic) == ["good", "new", "last"]


def test_search_marks_the_compacted_records_of_a_revert_as_restored(node, client, topic):
    client.create(topic, 1, EAGER)
    for key in "abc":
        client.produce(topic, batch([key], key=key.encode()))
    wait_for_pass(node, topic, end=2)
    revert(node, topic, now())
    client.produce(topic, batch(["d"], key=b"d"))
    restored = {record["value"]: record["restored"] for record in search([node], topic)}
    assert restored.items() >= {"a": True, "b": True, "d": False}.items()


def test_linked_revert_brings_back_a_trimmed_intermediate_topic(node, client, topic):
    application = Application(node, client, topic)
    application.process("first", 1).commit()
    good = now()
    application.process("bad", 2).commit().write(application.changelog, "open")
    client.trim(application.changelog, 2)
    (written,) = node.ctl_json("search", application.changelog, "--as-of", good)
    with pytest.raises(CommandError, match="--linked"):
        revert(node, application.output, good)
    revert(node, application.output, good, "--linked")
    application.assert_has(["first"])
    assert client.offset(application.changelog, LATEST) == 4
    # Retention by age must not repeat the trim.
    assert node.ctl_json("search", application.changelog)[0]["log_time"] > written["log_time"]


def test_linked_revert_without_links_keeps_trims(node, client, topic):
    node.append(topic, ["trimmed", "good"])
    good = now()
    client.trim(topic, 1)
    revert(node, topic, good, "--linked")
    assert read_committed(node, topic) == ["good"]


def test_revert_keeps_the_age_from_a_later_untrim(node, client, topic):
    node.append(topic, ["good"])
    good = now()
    client.trim(topic, 1)
    assert "stay trimmed" in str(revert(node, topic, good, "--dry-run")["warnings"])
    node.ctl("stream", "restore", topic, "--untrim")
    untrimmed = node.ctl_json("search", topic)
    revert(node, topic, good)
    assert node.ctl_json("search", topic) == untrimmed


@pytest.mark.slow
def test_revert_keeps_the_ages_of_compacted_records(node, client, topic):
    client.create(topic, 1, EAGER | {"cleanup.policy": "compact,delete", "retention.ms": "3600000"})
    write(node.kafka, topic, [("old", "1"), ("old", "2"), ("new", "1")])
    wait_for_pass(node, topic, end=2)
    first_pass = monotonic()
    # Retention is checked every 10 s, and a check must come while only the first pass is too old.
    sleep(15)
    write(node.kafka, topic, [("new", "2"), ("new", "3"), ("last", "1")])
    limit_ms = int(1000 * (monotonic() - first_pass))
    wait_for_pass(node, topic, end=5)
    revert(node, topic, now())
    client.configure(topic, {"retention.ms": str(limit_ms)})
    assert wait_for("the first trim", lambda: client.offset(topic, EARLIEST)) == 2


def test_rejected_untrim_names_a_time_before_the_revert(node, client, topic):
    node.append(topic, ["first", "second"])
    good = now()
    revert(node, topic, now())
    client.trim(topic, 1)
    revert(node, topic, good)
    with pytest.raises(CommandError, match="--as-of") as rejection:
        node.ctl("stream", "restore", topic, "--untrim")
    [time] = re.findall(r"--as-of (\S+Z)", str(rejection.value))
    node.ctl("stream", "restore", topic, "--untrim", "--as-of", time)
    assert read(node, topic) == [0, 1]


def test_revert_keeps_the_age_from_an_untrim_that_has_copied(node, client, topic):
    node.append(topic, ["good"])
    good = now()
    client.trim(topic, 1)
    node.ctl("stream", "restore", topic, "--untrim", "--rate=1GiB")
    [untrimmed] = search([node], topic)
    revert(node, topic, good)
    assert search([node], topic)[0]["time"] >= untrimmed["time"]


def test_retention_keeps_the_offset_of_a_consumer_before_a_gap_valid(node, client, topic):
    node.append(topic, ["x" * 1000])
    revert(node, topic, now())
    node.append(topic, ["y" * 1000])
    node.ctl("stream", "set", topic, "--retention-bytes", "500")
    assert wait_for("the trim", lambda: client.offset(topic, EARLIEST)) == 1


def test_size_limit_keeps_the_batch_of_a_restored_image(node, client, topic):
    node.ctl("stream", "create", topic, "--compact", "--compression", "none", "--setting", "max.compaction.lag.ms=100")
    write(node.kafka, topic, [(key, "x" * 100) for key in numbered("key", 101)])
    wait_for_pass(node, topic, end=100)
    node.ctl("stream", "set", topic, "--retention-bytes", "10000", "--setting", "max.compaction.lag.ms=604800000")
    revert(node, topic, now())
    # The second trim shows that retention has checked every stream since the revert.
    witness = f"{topic}-witness"
    node.ctl("stream", "create", witness, "--retention-age", "1s")
    for tail in 1, 2:
        node.append(witness, ["old"])
        wait_until_equal(lambda: client.offset(witness, EARLIEST), tail)
    assert len(read(node, topic)) == 101


def test_old_consumer_gets_no_marker_for_a_gap(node, client, topic):
    def fetch():
        found = client.call(**fetch_request(topic, {0: 1}) | {"version": 4}).responses[0].partitions[0]
        return [record.offset for fetched in parse(found.records) for record in fetched]

    node.append(topic, ["good"])
    for _ in range(2):
        revert(node, topic, now())
        assert fetch() == []
    node.append(topic, ["new"])
    assert fetch() == [3]


def test_copied_gap_is_no_record_for_counts_or_retention(node, client, topic):
    node.append(topic, ["old"])
    client.delete(topic)
    node.append(topic, ["x" * 1000])
    revert(node, topic, now())
    assert node.ctl_json("stream", "restore", topic, "--keep-new", "--dry-run")[0]["kept_records"] == 1
    node.append(topic, ["y" * 1000])
    revert(node, topic, now())
    copy = f"{topic}-copy"
    node.ctl("stream", "restore", topic, "--as-of", now(), "--as", copy)
    node.ctl("stream", "set", copy, "--retention-bytes", "500")
    wait_for("the trim", lambda: client.offset(copy, EARLIEST) > 0)
    assert read_committed(node, copy) == ["y" * 1000]


@pytest.fixture
def alone(tmp_path):
    """A node whose metrics have room for the test's cursor."""
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        yield node, client


@pytest.mark.parametrize(("partitions", "is_copied"), [(1, False), (1, True), (3, False)])
def test_counts_omit_gaps(alone, topic, group, partitions, is_copied):
    node, client = alone

    def append(*values):
        for index in range(partitions):
            client.produce(topic, batch(values), index)
        return now()

    def counts(*options):
        [found] = node.ctl_json("stream", "restore", topic, *options)
        return found["records"] / partitions, found["discarded_records"] / partitions

    client.create(topic, partitions)
    first, good, _ = append("a"), append("b"), append(*["bad"] * 50)
    revert(node, topic, good)
    last = append("c", "d")
    if is_copied:
        assert counts("--replace", "--as-of", last, "--rate=1GiB", "--yes") == (4, 0)
        last = now()
    assert counts("--replace", "--as-of", first, "--dry-run") == (1, 3)
    append("bad")
    assert counts("--revert", "--as-of", last, "--yes") == counts("--status") == (4, 1)
    records = 4 * partitions
    assert node.ctl_json("stream", "history", topic)[-1]["restore"]["records"] == records
    search = f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/topics/{topic}/search?contains=a"
    with urlopen(search, timeout=DEADLINE_SECONDS) as response:
        assert json.load(response)["total_records"] == records
    assert node.ctl_json("stream", "trim", topic, "--all-partitions", "--before=now", "--dry-run")[0]["records"] == records
    client.commit(group, topic, 0)
    assert node.ctl_json("group", "list", "--topic", topic)[0]["lag_records"] == 4
    wait_until_equal(lambda: node.metric("duramen_cursor_lag_records", cursor=group), [4])
    client.delete(topic)
    assert [found["records"] for found in node.ctl_json("tenant", "restore", "default", "--prefix", topic, "--dry-run")] == [records]


def test_keep_new_reports_the_tail_after_a_gap_in_the_new_stream(node, client, topic):
    node.append(topic, ["a", "b", "c"])
    client.delete(topic)
    node.append(topic, ["d", "e"])
    good = now()
    node.append(topic, ["bad"])
    revert(node, topic, good)
    node.append(topic, ["f"])
    assert node.ctl_json("stream", "restore", topic, "--keep-new")[0]["tail"] == client.offset(topic, LATEST) == 6


def test_pieces_are_read_remotely_and_after_a_cluster_restore(tmp_path, topic, monkeypatch):
    if b"FAILPOINTS" not in (BINARIES / "duramen").read_bytes():
        pytest.skip("it needs failpoints, which only the build for tests has")
    monkeypatch.setitem(ENVIRONMENT, "FAILPOINTS", "shards.remote=return;transactions.small=return")
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client:
        node = cluster.nodes[0]
        client.create(topic)
        producer = RawProducer(client, topic)
        # The page of the first aborted ranges is written after a revert, so it is in a later piece.
        for value in "first", "second":
            for _ in range(3):
                producer.write(topic, "aborted").abort()
            producer.write(topic, value).commit()
            wait_for_markers(node)
            wait_for("the page", lambda: client.offset(topic, LATEST) in (4, 11))
            good = now()
            client.produce(topic, batch(["bad"]))
            revert(node, topic, good)
        assert read_committed(node, topic) == ["first", "second"]
        node.ctl("restore-point", "create", "reverted")
        node.restore("reverted", "branch", cluster.nodes[1:])
        cluster.start()
        assert read_committed(node, topic) == fetch_committed(client, topic) == ["first", "second"]
        monkeypatch.delitem(ENVIRONMENT, "FAILPOINTS")
        assert values_of(restore_tool(node, "export", "--target-name", "reverted", topic)) == ["first", "second"]
        restore_tool(node, "drill", "--scratch=drill", "--target-name", "reverted")


@pytest.mark.slow
def test_reverted_topic_moves_to_new_nodes_and_is_reverted_again(tmp_path, topic):
    with Store() as store, PlacedCluster(tmp_path, {"archive.url": store.url}) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes[:3])
        client.create(topic, len(PARTITIONS))

        def append(value):
            for index in PARTITIONS:
                client.produce(topic, batch([value]), index)
            return now()

        good, _ = append("first"), append("bad")
        revert(cluster.nodes[0], topic, good)
        cluster.start(cluster.nodes[3:])
        wait_for("the moves", lambda: cluster.shard_counts() == [4] * 6, 5 * DEADLINE_SECONDS)
        cluster.settle()
        good, _ = append("second"), append("bad")
        assert revert(cluster.nodes[5], topic, good).items() >= {"instant": True, "records": 200, "discarded_records": 100}.items()
        append("third")
        assert [fetch_committed(client, topic, index) for index in PARTITIONS] == [["first", "second", "third"]] * len(PARTITIONS)
        for node in cluster.nodes:
            values = node.ctl("read", topic, "--all-partitions", "--format", "value").split()
            assert sorted(values) == sorted(["first", "second", "third"] * len(PARTITIONS))


def test_reverted_records_are_erased_and_the_piece_stays(tmp_path, topic):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", topic, "--compression", "none")
        kept = "kept" * 2000
        client.produce(topic, batch([kept]))
        good = now()
        client.produce(topic, batch([PLANTED]))
        revert(node, topic, good)
        before = now_archived(node)
        assert causes(node, before) == {"retention_window"}
        archiver(node, 0, "expire", "--window", "30d", "--merge", "--delete", "--yes")
        archiver(node, 0, "erase", "--before", before, "--yes")
        archiver(node, 1, "expire", "--delete")
        assert causes(node, before) == set()
        assert "archive" not in holders(tmp_path)
        # The rewritten piece has the stream's setting, so it is not compressed.
        assert any(kept.encode() in path.read_bytes() for path in tmp_path.glob("archive/**/merged/*"))
        assert values_of(restore_tool(node, "export", "--latest", topic)) == [kept]
        restore_tool(node, "verify", "--full")


def test_erasure_check_finds_the_retry_of_a_reverted_batch_after_another_revert(tmp_path, topic):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        node.append(topic, ["kept"])
        good = now()
        repeated = batch([PLANTED], producer=client.new_producer(), sequence=0)
        client.produce(topic, repeated)
        revert(node, topic, good)
        before = now_archived(node)
        revert(node, topic, now())
        client.produce(topic, repeated)
        now_archived(node)
        archiver(node, 0, "expire", "--window", "30d", "--merge", "--delete", "--yes")
        archiver(node, 0, "erase", "--before", before, "--yes")
        archiver(node, 1, "expire", "--delete")
        assert causes(node, before) == {"retention_window"}
