"""No read of the past and no restore shows half of a transaction."""

import json
import random
import shutil
import socket
from contextlib import closing
from time import sleep
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import codes
import pytest
from batches import batch, numbered
from cluster import Cluster
from codes import rejected
from compacted import EAGER, fetch_all, status, wait_for_pass, write
from confluent_kafka import Consumer, TopicPartition
from member import StaticMember
from node import CLIENT_PORT, Node
from processes import DEADLINE_SECONDS, CommandError, wait_for, wait_until_equal
from raw import EARLIEST, LATEST, RawClient
from store import Store
from test_compaction import now, restore_tool
from test_restore import start_on, take_snapshot
from transactional import RawProducer, fetch_committed, read_committed, values_of, wait_for_markers
from wire import Connection

PARTITIONS = range(3)


class Application:
    """Each transaction consumes one input record, and writes its value to all partitions of the output and to a changelog."""

    def __init__(self, node, client, name, source=None):
        self.node, self.client, self.name = node, client, name
        self.input, self.output, self.changelog = source or f"{name}-input", f"{name}-output", f"{name}-changelog"
        if not source:
            client.create(self.input)
            client.produce(self.input, batch(numbered("input", 10)))
        client.create(self.output, len(PARTITIONS))
        client.create(self.changelog)
        self.producer = RawProducer(client, name)

    def process(self, value, offset):
        return self.producer.write(self.output, value, PARTITIONS).write(self.changelog, value).move(self.name, self.input, offset)

    def assert_has(self, values, client=None, changelog=None):
        client = client or self.client
        wait_for_markers(self.node)
        assert [fetch_committed(client, self.output, index) for index in PARTITIONS] == [values] * len(PARTITIONS)
        assert fetch_committed(client, self.changelog) == (changelog or values)
        assert client.committed(self.name) == ({0: (len(values), "")} if values else {})

    def roll_back(self, time, *options, topic=None):
        return self.node.ctl_json("stream", "restore", topic or self.output, "--replace", "--as-of", time, "--yes", *options)[0]


@pytest.fixture
def application(node, client, topic):
    return Application(node, client, topic)


@pytest.fixture
def alone(tmp_path):
    """An application on a node of its own."""
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        yield Application(node, client, "app")


def test_past_has_commits_behind_an_open_transaction(node, client, application):
    other = RawProducer(client, f"{application.name}-other").write(application.output, "later")
    application.process("first", 1).commit()
    undecided = application.process("second", 2)
    time = now()
    undecided.commit()
    other.commit()
    with RawClient(node.kafka, f"as-of-{time.replace('-', '').replace(':', '').replace('+0000', 'Z')}") as past:
        application.assert_has(["first"], past)
        with rejected(codes.TRANSACTIONAL_ID_AUTHORIZATION_FAILED):
            RawProducer(past, "writer")
    node.ctl("archive", "flush")
    node.ctl("stream", "restore", application.output, "--as-of", time, "--as", f"{application.name}-copy")
    assert read_committed(node, f"{application.name}-copy") == ["first"] * 3
    assert read_committed(node, application.output, "--as-of", time) == ["first"] * 3
    assert values_of(restore_tool(node, "export", "--target-time", time, application.output)) == ["first"] * 3


def test_reader_cannot_continue_past_a_transaction_that_was_undecided(node, client, topic):
    def read(query, origin):
        url = f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{topic}/records?{query}"
        with urlopen(Request(url, headers=origin)) as response:
            return json.load(response), {name: response.headers[name] for name in ("duramen-stream-id", "duramen-stream-epoch")}

    client.create(topic)
    producer = RawProducer(client, topic).write(topic, "undecided")
    client.produce(topic, batch(["plain"]))
    time = now()
    producer.commit()
    wait_for_markers(node)
    page, origin = read(f"as_of={time}", {})
    assert (len(page["records"]), page["next_offset"]) == (1, 2)
    assert read(f"as_of={time}&from=2", origin)[0]["records"] == []
    for query in "from=2", f"from=2&as_of={now()}":
        with pytest.raises(HTTPError, match="404"):
            read(query, origin)
    assert len(read("from=0", origin)[0]["records"]) == 2
    _, decided = read(f"as_of={now()}", {})
    assert read("from=2", decided)[0]["records"] == []


def test_consecutive_exports_have_each_committed_record_once(node, client, topic):
    def count(name, *options):
        return json.loads(restore_tool(node, "export", topic, "--output", f"{topic}-{name}.parquet", "--json", *options))["records"]

    client.create(topic, len(PARTITIONS))
    committed = RawProducer(client, topic).write(topic, "early", PARTITIONS).commit().write(topic, "spanning", PARTITIONS)
    aborted = RawProducer(client, f"{topic}-other").write(topic, "aborted", PARTITIONS)
    client.produce(topic, batch(["plain"]))
    time = now()
    committed.write(topic, "late").commit()
    aborted.abort()
    node.ctl("archive", "flush")
    assert [count("first", "--target-time", time), count("second", "--since", time), count("whole")] == [4, 4, 8]


@pytest.mark.parametrize("command", ["hydrate", "branch"])
def test_restored_cluster_aborts_and_fences_what_was_open(alone, command):
    node = alone.node
    alone.process("first", 1).commit()
    survivor = alone.process("second", 2)
    node.ctl("restore-point", "create", "open")
    repeated = survivor.end_request(True)
    survivor.commit()
    wait_for_markers(node)
    table = ["table", "follow", "table.db", "--topic", alone.changelog, "--once"]
    node.ctl(*table)
    node.ctl("archive", "flush")
    restore_tool(node, "drill", "--scratch=drill", "--target-name", "open")
    node.restore("open", command)
    node.start()
    assert not node.ctl_json("transaction", "list")
    alone.assert_has(["first"])
    with rejected(codes.PRODUCER_FENCED):
        alone.client.call(**repeated)
    with pytest.raises(CommandError, match="discarded records"):
        node.ctl(*table)
    alone.producer = RawProducer(alone.client, alone.name)
    assert alone.producer.id != survivor.id
    alone.process("again", 2).commit()
    alone.assert_has(["first", "again"])


def archived_ends(node):
    wait_for_markers(node)
    node.ctl("archive", "flush")
    return {shard["shard"]: shard["archived"] for shard in json.loads(restore_tool(node, "plan", "--latest", "--json"))["shards"]}


def position(ends):
    return ["--target-position", ",".join(f"{shard}:{end}" for shard, end in ends.items())]


def test_uneven_restore_fails_if_an_incomplete_commit_was_copied(alone):
    node = alone.node
    early = archived_ends(node)
    alone.process("first", 1).commit()
    alone.client.delete(alone.changelog)
    node.ctl("stream", "restore", alone.changelog)
    lagging = node.ctl_json("stream", "describe", alone.changelog)[0]["shard"] % 3 + 1
    with pytest.raises(CommandError, match="a stream restore may have copied"):
        restore_tool(node, "export", alone.changelog, *position(archived_ends(node) | {lagging: early[lagging]}))


def compact_after_a_commit(node, client, passes):
    """Only the shard of the topic `state` is archived, and only if that topic is restored afterwards."""
    client.create("state", 1, EAGER | {"cleanup.policy": "compact,delete"})
    client.create("out", 3)
    client.produce("state", batch(["only value"], key=b"once"))
    producer = RawProducer(client, "app")
    archived_ends(node)
    producer.write("out", "value", range(3)).write("state", "committed", key="key").commit()
    for _ in range(passes):
        for _ in range(2):
            last = client.produce("state", batch(["x"], key=b"often"))
        wait_for_pass(node, "state", end=last)


def test_salvage_keeps_the_image_that_a_stream_restore_refers_to(tmp_path):
    with Node(tmp_path, {"archive.segment_age": "10m"}) as node, RawClient(node.kafka) as client:
        node.ctl("archive", "flush")
        node.kill()
        outdated = shutil.copytree(node.data, tmp_path / "outdated")
        node.start()
        compact_after_a_commit(node, client, passes=2)
        client.delete("state")
        node.ctl("stream", "restore", "state")
        node.kill()
        shutil.rmtree(node.data)
        report = restore_tool(node, "salvage", "--from", outdated, "--to", node.data, "--new-branch", "salvaged", "--json")
        assert "may keep its part" in report
        node.start({"archive.branch": "salvaged"})
        assert read_committed(node, "state")[0] == "only value"


def test_uneven_restore_fails_if_an_untrim_has_taken_a_compacted_commit(tmp_path):
    with Node(tmp_path, {"archive.segment_age": "10m"}) as node, RawClient(node.kafka) as client:
        compact_after_a_commit(node, client, passes=1)
        client.trim("state", 1)
        node.ctl("stream", "restore", "state", "--untrim")
        node.kill()
        with pytest.raises(CommandError, match="a stream restore may have copied"):
            restore_tool(node, "export", "state", "--latest-per-shard")


def test_size_limit_waits_for_the_passes_that_a_restore_has_undone(tmp_path):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        client.create("state", 1, EAGER | {"cleanup.policy": "compact,delete", "retention.bytes": "10000"})
        client.create("out", 3)
        client.create("witness", 3)
        client.produce("state", batch(["only value"], key=b"once"))
        for partition in [*range(3)] * 2:
            client.produce("witness", batch(["x" * 200]), partition)
        producer = RawProducer(client, "app")
        early = archived_ends(node)
        producer.write("out", "value", range(3)).commit()
        for end in 12, 24, 36:
            for _ in range(12):
                client.produce("state", batch(["x" * 500], key=b"often"))
            wait_until_equal(lambda: status(node, "state")[0]["end"], end)
        client.configure("state", {"min.compaction.lag.ms": "3600000", "max.compaction.lag.ms": "3600000"})
        lagging = node.ctl_json("stream", "describe", "state")[0]["shard"] % 3 + 1
        target = position(archived_ends(node) | {lagging: early[lagging]})
        node.kill()
        shutil.rmtree(node.data)
        restore_tool(node, "hydrate", "--to", node.data, "--new-branch", "whole", *target)
        node.start({"archive.branch": "whole"})
        client.configure("witness", {"retention.bytes": "100"})
        wait_for("retention in every shard", lambda: all(client.offset("witness", EARLIEST, partition) for partition in range(3)))
        assert client.offset("state", EARLIEST) == 0


@pytest.mark.parametrize("lagging", [1, 2, 3])
def test_uneven_restore_aborts_incomplete_commits(alone, lagging):
    node = alone.node
    alone.process("first", 1).commit()
    early = archived_ends(node)
    alone.process("second", 2).commit()
    alone.client.trim(alone.input, 2)
    for partition in PARTITIONS:
        alone.client.produce(alone.output, batch(["plain"]), partition)
    target = position(archived_ends(node) | {lagging: early[lagging]})
    node.kill()
    shutil.rmtree(node.data)
    expected = ["first"] * 3 + ["plain"] * 2
    assert sorted(values_of(restore_tool(node, "export", alone.output, *target))) == expected
    with pytest.raises(CommandError, match="part of a transaction"):
        restore_tool(node, "branch", "torn", *target)
    report = json.loads(restore_tool(node, "hydrate", "--to", node.data, "--new-branch", "whole", "--json", *target))
    assert "aborts 1 committed transaction" in report["note"]
    node.start({"archive.branch": "whole"})
    assert sorted(read_committed(node, alone.output)) == expected
    assert (alone.client.committed(alone.name), len(read_committed(node, alone.input))) == ({0: (1, "")}, 10)
    node.ctl("archive", "flush")
    restore_tool(node, "verify", "--full", "--branch", "whole")


def test_archived_commit_is_acknowledged_after_the_recovery_point(tmp_path, topic):
    with Node(tmp_path, {"archive.segment_age": "10m"}) as node, RawClient(node.kafka) as client:
        node.ctl("stream", "create", topic, "--ack", "archived")
        RawProducer(client, topic).write(topic, "value").commit()
        node.kill()
        assert values_of(restore_tool(node, "export", "--latest", topic)) == ["value"]


def test_linked_rollback_takes_back_a_chain_and_can_be_undone(node, client, application):
    application.process("good", 1).commit()
    good = now()
    application.process("bad", 2).commit()
    downstream = Application(node, client, f"{application.name}-next", source=application.output)
    downstream.process("bad", 1).commit()
    zombie = application.process("open", 3)
    with pytest.raises(CommandError, match="--linked"):
        application.roll_back(good)
    plan = application.roll_back(good, "--linked", "--dry-run")
    assert set(plan["linked_topics"]) == {application.changelog, downstream.output, downstream.changelog}
    assert f"{application.output} is also an input" in str(plan["warnings"])
    assert plan["linked_groups"] == [application.name, downstream.name]
    assert downstream.roll_back(now(), "--linked", "--dry-run")["linked_topics"] == []

    output = node.ctl("stream", "restore", application.output, "--replace", "--as-of", good, "--yes", "--linked")
    application.assert_has(["good"])
    downstream.assert_has([])
    assert len(read_committed(node, application.input)) == 10
    with rejected(codes.PRODUCER_FENCED):
        zombie.commit()

    read, undo = (line.split()[1:] for line in output.splitlines()[-2:])
    assert values_of(node.ctl("--json", *read)) == ["bad"] * len(PARTITIONS)
    node.ctl(*undo, "--yes")
    application.assert_has(["good", "bad"])
    downstream.assert_has(["bad"])


@pytest.mark.parametrize("mode", ["--replace", "--revert"])
def test_linked_rollback_fences_idle_producers_of_its_application(node, client, application, mode):
    other = Application(node, client, f"{application.name}-other")
    restarted = f"{application.name}-restarted"
    standby = RawProducer(client, f"{application.name}-standby")
    standby.move(application.name, application.input, 0).commit()
    application.process("good", 1).commit()
    good = now()
    application.process("bad", 2).commit()
    new = RawProducer(client, f"{application.name}-new")
    RawProducer(client, restarted).write(application.output, "bad").move(application.name, application.input, 3).commit()
    idle = RawProducer(client, restarted)
    shared = RawProducer(client, f"{application.name}-shared")
    shared.write(application.output, "bad").commit()
    client.create(f"{application.name}-unrelated")
    shared.write(f"{application.name}-unrelated", "unrelated").commit()
    other.process("first", 1).commit()
    other.producer = RawProducer(client, other.name)
    node.ctl("stream", "restore", application.output, mode, "--linked", "--as-of", good, "--yes")

    for producer in application.producer, idle, shared, standby, new:
        with rejected(codes.PRODUCER_FENCED):
            producer.commit()
    other.process("second", 2).commit()
    other.assert_has(["first", "second"])


def test_linked_rollback_needs_stopped_groups_and_whole_inputs(node, client, application):
    application.process("good", 1).commit()
    good = now()
    application.process("bad", 2).commit()
    member = StaticMember(client, application.name, application.input)
    with pytest.raises(CommandError, match="has members"):
        application.roll_back(good, "--linked")
    member.leave()
    client.trim(application.input, 2)
    with pytest.raises(CommandError, match="untrim it first"):
        application.roll_back(good, "--linked")
    node.ctl("stream", "restore", application.input, "--untrim")
    application.roll_back(good, "--split-transactions")
    assert (fetch_committed(client, application.output), fetch_committed(client, application.changelog)) == (["good"], ["good", "bad"])
    application.roll_back(good, "--linked", topic=application.changelog)
    application.assert_has(["good"])


def test_librdkafka_keeps_asking_for_offsets_after_its_assignment_changes(node, application):
    def requests():
        return sum(node.metric("duramen_kafka_requests_total", api="OffsetFetch"))

    for offset in range(1, 4):
        before_last = now()
        application.process(random.Random(offset).randbytes(4000).hex(), offset).commit()
    application.roll_back(before_last, "--linked", "--rate", "1KiB", "--no-wait")
    wait_for("the member", lambda: application.changelog in node.ctl("stream", "restore", "--status"))
    with closing(Consumer({"bootstrap.servers": node.kafka, "group.id": application.name, "enable.auto.commit": False})) as consumer:
        asked = requests()
        consumer.incremental_assign([TopicPartition(application.input, 0), TopicPartition(application.changelog, 0)])
        wait_for("a request", lambda: requests() > asked)
        consumer.incremental_unassign([TopicPartition(application.changelog, 0)])
        retried = requests()
        wait_for("a retry", lambda: requests() > retried)
        node.ctl("stream", "restore", application.output, "--cancel")
        message = consumer.poll(DEADLINE_SECONDS)
        assert message is not None and (message.error(), message.offset()) == (None, 3)


def test_cancelled_rollback_releases_its_topics_and_groups(node, client, application):
    values = [random.Random(seed).randbytes(4000).hex() for seed in range(3)]
    for offset, value in enumerate(values, 1):
        before_last = now()
        application.process(value, offset).commit()
    application.roll_back(before_last, "--linked", "--rate", "1KiB", "--no-wait")
    wait_for("the member", lambda: application.changelog in node.ctl("stream", "restore", "--status"))
    with Connection(node.kafka) as connection, rejected(codes.COORDINATOR_LOAD_IN_PROGRESS):
        connection.call("OffsetFetch", 7, group_id=application.name, topics=None)
    with pytest.raises(CommandError, match="cancel that restore instead"):
        node.ctl("stream", "restore", application.changelog, "--cancel")
    node.ctl("stream", "restore", application.output, "--cancel")
    application.process("next", 4).commit()
    application.assert_has([*values, "next"])


def test_untrim_and_undelete_keep_aborts_hidden(node, client, topic):
    client.create(topic)
    producer = RawProducer(client, topic).write(topic, "aborted").abort().write(topic, "first").commit().write(topic, "open")
    client.trim(topic, 3)
    node.ctl("stream", "restore", topic, "--untrim")
    assert read_committed(node, topic) == ["first"]
    producer.commit().write(topic, "undecided")
    wait_until_equal(lambda: read_committed(node, topic), ["first", "open"])
    client.delete(topic)
    client.create(topic)
    producer.abort().write(topic, "aborted").abort().write(topic, "new").commit().write(topic, "undecided")
    node.ctl("stream", "restore", topic, "--keep-new")
    assert read_committed(node, topic) == ["first", "open", "new"]


@pytest.mark.parametrize("target", ["--to-end", "--to-time={}", "--to-timestamp={}"])
def test_reset_to_the_end_skips_nothing_of_an_open_transaction(node, client, topic, target):
    client.create(topic)
    client.produce(topic, batch(["plain"]))
    client.commit(topic, topic, 0)
    producer = RawProducer(client, topic).write(topic, "open")
    node.ctl("group", "reset", topic, target.format(now()), "--yes")
    producer.commit()
    assert client.committed(topic) == {0: (1, "")}


def test_repair_does_not_split_a_transaction_unasked(tmp_path):
    with Node(tmp_path, {"archive.segment_age": "10m"}) as node, RawClient(node.kafka) as client:
        application = Application(node, client, "app")
        application.process("first", 1).commit()
        node.ctl("archive", "flush")
        application.process("to be damaged", 2).commit()
        application.process("third", 3).commit()
        node.kill()
        for segment in (node.data / "wal").iterdir():
            segment.write_bytes(segment.read_bytes().replace(b"to be damaged", b"it is damaged", 1))
        with pytest.raises(CommandError, match=r"exit code 1: .*--split-transactions"):
            restore_tool(node, "repair", "--data", node.data)
        with pytest.raises(CommandError, match="exit code 3"):
            restore_tool(node, "salvage", "--from", node.data, "--to=salvaged", "--new-branch=whole")
        with pytest.raises(CommandError, match=r"(?s)exit code 3: .*part of a Kafka transaction"):
            restore_tool(node, "repair", "--data", node.data, "--split-transactions")
        node.start({"node.data": tmp_path / "salvaged", "archive.branch": "whole"})
        application.assert_has(["first"])


def undo(node, output):
    node.ctl(*output.splitlines()[-1].split()[1:], "--yes")


def test_untrim_of_an_empty_copy_keeps_aborts_hidden(node, client, topic):
    client.create(topic)
    RawProducer(client, topic).write(topic, "aborted").abort().write(topic, "good").commit()
    before = now()
    client.trim(topic, 2)
    client.delete(topic)
    node.ctl("stream", "restore", topic)
    node.ctl("stream", "restore", topic, "--untrim", "--as-of", before)
    assert read_committed(node, topic) == ["good"]


def test_linked_rollback_aborts_pending_offsets(application):
    good = now()
    zombie = application.process("bad", 1).commit().move(application.name, application.input, 2)
    application.roll_back(good, "--linked")
    with rejected(codes.PRODUCER_FENCED):
        zombie.commit()
    application.assert_has([])


def test_linked_rollback_needs_the_tombstones_of_its_inputs(node, client, topic):
    client.create(topic, 1, EAGER)
    application = Application(node, client, topic, source=topic)
    good = now()
    write(node.kafka, topic, [("key", "value"), ("key", None), ("other", "value")])
    application.process("bad", 3).commit()
    wait_for("a pass", lambda: 0 not in fetch_all(client, topic))
    with pytest.raises(CommandError, match="undo its compaction first"):
        application.roll_back(good, "--linked")
    node.ctl("stream", "set", topic, "--no-compact")
    node.ctl("stream", "restore", topic, "--untrim", "--as-of", good)
    application.roll_back(good, "--linked")
    assert fetch_all(client, topic) == [0, 1, 2]


def test_linked_rollback_covers_deleted_groups_and_topics(node, client, application):
    both = [application, Application(node, client, f"{application.name}-next", source=application.output)]
    for offset, value in enumerate(["good", "bad"], 1):
        before_last = now()
        for each in both:
            each.process(value, offset).commit()
    wait_for_markers(node)
    for each in both:
        client.delete_group(each.name)
    client.delete(application.changelog)
    output = node.ctl("stream", "restore", application.output, "--replace", "--as-of", before_last, "--yes", "--linked")
    for each in both:
        each.assert_has(["good"])
    undo(node, output)
    assert [read_committed(node, each.changelog) for each in both] == [["good", "bad"]] * 2


def test_undo_takes_groups_back_before_records_that_the_rollback_had_hidden(node, client, topic):
    client.create(topic, 2)
    producer = RawProducer(client, topic).write(topic, "debit")
    undecided = now()
    producer.write(topic, "credit", [1]).commit()
    client.commit(topic, topic, 0)
    output = node.ctl("stream", "restore", topic, "--replace", "--as-of", undecided, "--yes")
    client.commit(topic, topic, 1)
    undo(node, output)
    assert (fetch_committed(client, topic), client.committed(topic)[0]) == (["debit"], (0, ""))


def test_linked_rollback_needs_the_tombstones_of_a_reverted_input(node, client, topic):
    client.create(topic, 1, EAGER)
    application = Application(node, client, topic, source=topic)
    good = now()
    write(node.kafka, topic, [("key", "value"), ("key", None), ("other", "value")])
    application.process("bad", 3).commit()
    wait_for("a pass", lambda: 0 not in fetch_all(client, topic))
    # Otherwise the next pass would give the reverted stream an image of its own.
    node.ctl("stream", "set", topic, "--no-compact")
    client.configure(topic, {"delete.retention.ms": "0"})
    node.ctl("stream", "restore", topic, "--revert", "--as-of", now(), "--yes")
    with pytest.raises(CommandError, match="undo its compaction first"):
        application.roll_back(good, "--linked")
    node.ctl("stream", "restore", topic, "--untrim", "--as-of", good)
    application.roll_back(good, "--linked")
    assert fetch_all(client, topic)[:3] == [0, 1, 2]


def test_tenant_restore_warns_of_a_transaction_between_two_deletions(alone):
    producer = alone.process("value", 1)
    alone.client.delete(alone.changelog)
    producer.commit()
    wait_for_markers(alone.node)
    alone.client.delete(alone.output)
    first, _ = alone.node.ctl_json("tenant", "restore", "default", "--deleted-since", "-1h")
    history, undecided = first["warnings"]
    assert "history starts" in history
    assert undecided.startswith(f"{alone.changelog}: ") and "undecided" in undecided


def test_undelete_warns_of_dropped_pending_offsets(node, client, application):
    producer = application.process("value", 1)
    client.delete(application.input)
    producer.commit()
    assert "undecided" in str(node.ctl_json("stream", "restore", application.input, "--dry-run")[0]["warnings"])


@pytest.mark.parametrize("reader", ["native", "kafka"])
def test_restored_cluster_shows_no_part_of_a_commit_before_it_is_ready(tmp_path, topic, reader):
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client:
        node = cluster.nodes[0]
        client.create(topic, 2)
        RawProducer(client, "dead").write(topic, "open")
        RawProducer(client, "pay").write(topic, "debit").write(topic, "credit", [1]).commit()
        node.ctl("restore-point", "create", "open")
        cluster.restore("open")
        for each in cluster.nodes:
            each.spawn()
        wait_for("the client port", lambda: socket.create_connection((node.host, CLIENT_PORT))).close()
        read = {
            "native": lambda: read_committed(node, topic),
            "kafka": lambda: fetch_committed(client, topic) + fetch_committed(client, topic, 1),
        }
        assert wait_for("a read", read[reader]) == ["debit", "credit"]


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("lost", ["debit", "credit"])
def test_node_on_an_old_snapshot_commits_no_part_of_a_transaction(tmp_path, topic, version, lost):
    with Node(tmp_path, {"archive.url": None}) as node, RawClient(node.kafka) as client:
        client.create(topic, 2)
        producer = RawProducer(client, "pay", version, timeout_ms=2000)
        if lost == "credit":
            producer.write(topic, "debit")
        # The node can't tell whether the producer has written the other record after this moment.
        node.kill()
        take_snapshot(node.data, tmp_path / "copy")
        sleep(1)
        start_on(node, tmp_path / "copy")
        if lost == "credit":
            with rejected(codes.PRODUCER_FENCED):
                producer.commit()
        else:
            with rejected(codes.INVALID_PRODUCER_ID_MAPPING if version == 1 else codes.INVALID_PRODUCER_EPOCH):
                producer.write(topic, "credit", [1])
            producer.abort().write(topic, "next").commit()
        wait_for_markers(node)
        assert read_committed(node, topic) == ([] if lost == "credit" else ["next"])


def test_linked_rollback_needs_an_input_that_was_unread_at_that_time(node, client, application):
    good = now()
    application.process("bad", 1).commit()
    client.delete(application.input)
    client.create(application.input)
    with pytest.raises(CommandError, match="created again"):
        application.roll_back(good, "--linked")
    node.ctl("stream", "restore", application.input, "--keep-new")
    application.roll_back(good, "--linked")
    application.assert_has([])


def test_rollback_of_an_unchanged_input_can_be_undone(node, application):
    before = now()
    application.process("value", 1).commit()
    output = node.ctl("stream", "restore", application.input, "--replace", "--as-of", before, "--yes", "--linked")
    application.assert_has([])
    undo(node, output)
    application.assert_has(["value"])


def test_dropped_member_resets_to_its_former_stable_offset(alone, tmp_path, group):
    node, client, topic = alone.node, alone.client, alone.changelog
    client.produce(topic, batch(["before the member"]))
    alone.producer.write(topic, "unread")
    StaticMember(client, group, topic)
    alone.producer.commit()
    wait_for_markers(node)
    node.kill()
    start_on(node, shutil.copytree(node.data, tmp_path / "copy"))
    client.topics()
    client.call("OffsetFetch", 7, group_id=group, topics=[{"name": topic, "partition_indexes": [0]}])
    assert [client.offset(topic, LATEST, isolation_level=1) for _ in range(2)] == [1, 2]


def test_node_restored_during_a_rollback_is_ready_after_all_swaps(tmp_path):
    with Store() as store, Node(tmp_path, {"archive.url": store.url}) as node, RawClient(node.kafka) as client:
        application = Application(node, client, "app")
        good = now()
        application.process("bad", 1).commit()
        application.roll_back(good, "--linked")
        [swapped] = (event["time"] for event in node.ctl_json("stream", "history", application.changelog) if event["kind"] == "restored")
        node.ctl("archive", "flush")
        node.kill()
        shutil.rmtree(node.data)
        restore_tool(node, "hydrate", "--to", node.data, "--new-branch", "swapping", "--target-time", swapped)
        # The last swap waits for the archive.
        store.write_seconds = 0.3
        node.start({"archive.branch": "swapping"})
        assert fetch_committed(client, application.output) == []
        application.assert_has([])


def test_revert_names_the_earlier_records_of_an_undecided_transaction(node, client, topic):
    client.create(topic, 2)
    producer = RawProducer(client, topic)
    producer.write(topic, "kept").commit()
    producer.write(topic, "good").write(topic, "good")
    good = now()
    producer.write(topic, "bad", [1]).commit()
    [plan] = node.ctl_json("stream", "restore", topic, "--revert", "--as-of", good, "--dry-run")
    [warning] = (warning for warning in plan["warnings"] if "up to 2 records" in warning)
    assert f"offset 1 of {topic}" in warning
