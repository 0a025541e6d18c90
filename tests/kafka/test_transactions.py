"""The transaction protocol, and what each kind of reader gets."""

import json
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from functools import partial
from urllib.request import urlopen

import codes
import pytest
from batches import batch
from cluster import Cluster
from codes import rejected
from compacted import EAGER, wait_for_pass
from confluent_kafka import Consumer, TopicPartition
from java_clients import JavaConsumer
from librdkafka import GroupConsumer, deliver, new_producer
from manual import commands_of, run_shell
from member import StaticMember
from node import BINARIES, CLIENT_PORT, Node
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError, start, wait_for, wait_until_equal
from python_client import PythonConsumer
from raw import LATEST, TIMEOUT_MS, RawClient, fetch_request, produce_request
from store import Store
from test_compaction import now, restore_tool, rows
from test_erasure import nodes_are_erased
from transactional import RawProducer, fetch_committed, read_committed, values_of, wait_for_markers
from wire import Connection

both_versions = pytest.mark.parametrize("version", [1, 2])


def assert_readers_get(node, client, topic, expected):
    wait_for_markers(node)
    assert fetch_committed(client, topic) == expected
    assert read_committed(node, topic) == expected
    assert values_of(node.ctl("--json", "read", topic, "--from", "-2")) == expected[-2:]
    assert values_of(node.ctl("--json", "search", topic, "-n", "10000")) == expected
    with urlopen(f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{topic}/records", timeout=DEADLINE_SECONDS) as response:
        page = json.load(response)
    assert ([record["value"] for record in page["records"]], page["next_offset"]) == (expected, page["tail"])


@both_versions
def test_readers_get_only_committed_records(node, client, topic, version, tmp_path):
    client.create(topic)
    one, other = (RawProducer(client, f"{topic}-{number}", version) for number in range(2))
    one.write(topic, "first", key="a").commit().write(topic, "aborted", key="a")
    other.write(topic, "second", key="b").commit()
    one.write(topic, "aborted", key="b")
    assert_readers_get(node, client, topic, ["first"])
    assert fetch_committed(client, topic, isolation_level=0) == ["first", "aborted", "second", "aborted"]
    wanted = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": LATEST}]}]
    assert client.call("ListOffsets", 7, replica_id=-1, isolation_level=1, topics=wanted).topics[0].partitions[0].offset == 1
    table = ["table", "follow", tmp_path / "table.db", "--stream", topic, "--once"]
    node.ctl(*table)
    assert rows(tmp_path / "table.db") == {"a": "first"}

    one.abort()
    assert_readers_get(node, client, topic, ["first", "second"])
    for _ in range(2):
        node.ctl(*table)
        assert rows(tmp_path / "table.db") == {"a": "first", "b": "second"}


def test_real_consumers_continue_after_a_trailing_abort(node, client, topic, tmp_path):
    client.create(topic)
    producer = RawProducer(client, topic).write(topic, "first").commit().write(topic, "aborted").abort()
    with (
        JavaConsumer(tmp_path, node.kafka, topic, {"isolation.level": "read_committed"}) as java,
        GroupConsumer(node.kafka, topic, topic) as librdkafka,
        PythonConsumer(node.kafka, None, topic, isolation_level="read_committed") as python,
    ):
        for consumer in java, librdkafka, python:
            wait_until_equal(consumer.records, [(0, "first")])
        producer.write(topic, "aborted").abort().write(topic, "second").commit()
        for consumer in java, librdkafka, python:
            wait_until_equal(consumer.records, [(0, "first"), (3, "second")])


def test_commit_wakes_waiting_readers(node, client, topic):
    client.create(topic)
    producer = RawProducer(client, topic).write(topic, "aborted").abort().write(topic, "value")
    wait_for_markers(node)
    with Connection(node.kafka) as waiting, ThreadPoolExecutor() as pool:
        waiting.send(**fetch_request(topic, {0: 1}), isolation_level=1, max_wait_ms=3 * TIMEOUT_MS, min_bytes=1)
        native = pool.submit(node.ctl, "--json", "read", topic, "--follow", "-n", "1")
        wait_for("the tailing reader", lambda: any(node.metric("duramen_followers")))
        producer.commit()
        assert waiting.receive().responses[0].partitions[0].records
        assert values_of(native.result()) == ["value"]


@both_versions
@pytest.mark.parametrize("cause", ["takeover", "timeout", "operator", "markers"])
def test_aborted_producer_is_fenced(node, client, topic, version, cause):
    client.create(topic, 3)
    zombie = RawProducer(client, topic, version, 3000 if cause == "timeout" else TIMEOUT_MS).write(topic, "aborted", range(3))
    client.produce(topic, batch(["plain"]))
    if cause == "takeover":
        assert RawProducer(client, topic).epoch == 1
    elif cause == "operator":
        with pytest.raises(CommandError, match=r"(?s)--yes.*Ongoing"):
            node.ctl("transaction", "abort", topic)
        assert len(node.ctl_json("transaction", "abort", topic, "--yes")[0]["partitions"]) == 3
    elif cause == "markers":
        marker = {"producer_id": zombie.id, "producer_epoch": 0, "topics": [{"name": topic, "partition_indexes": [1]}]}
        client.call("WriteTxnMarkers", 1, markers=[marker])
    wait_until_equal(lambda: read_committed(node, topic), ["plain"])
    with rejected(codes.INVALID_PRODUCER_EPOCH):
        zombie.send(topic, {0: zombie.batch(topic, "late")})
    for request in zombie.commit, lambda: client.call("InitProducerId", 4, transaction_timeout_ms=1000, **zombie.identity):
        with rejected(codes.PRODUCER_FENCED):
            request()
    with nullcontext() if (cause, version) == ("timeout", 2) else rejected(codes.PRODUCER_FENCED):
        zombie.abort()


@both_versions
def test_late_end_does_not_end_the_next_transaction(node, client, topic, version):
    client.create(topic)
    producer = RawProducer(client, topic, version).write(topic, "committed")
    late = producer.end_request(True)
    producer.commit()
    with Connection(node.kafka) as abandoned:
        abandoned.call(**late)
        producer.write(topic, "aborted")
        with rejected(codes.COORDINATOR_LOAD_IN_PROGRESS) if version == 1 else nullcontext():
            abandoned.call(**late)
    producer.abort()
    assert_readers_get(node, client, topic, ["committed"])


@pytest.mark.parametrize("commits", [False, True])
def test_producer_continues_after_a_lost_end_response(node, client, topic, commits):
    """franz-go then initialises itself again, with the epoch that it still has."""
    client.create(topic)
    producer = RawProducer(client, topic).write(topic, "first")
    client.call(**producer.end_request(commits))
    producer.adopt(client.call("InitProducerId", 4, transaction_timeout_ms=60_000, **producer.identity))
    producer.write(topic, "second").commit()
    assert_readers_get(node, client, topic, ["first"] * commits + ["second"])


@pytest.mark.parametrize("commits", [False, True])
def test_version_1_rejects_the_opposite_outcome(client, topic, commits):
    client.create(topic)
    producer = RawProducer(client, topic, version=1).write(topic, "value").end(commits)
    with rejected(codes.INVALID_TXN_STATE):
        producer.end(not commits)
    producer.end(commits)


def test_invalid_transactional_requests_are_rejected(node, client, topic):
    client.create(topic, 2)
    producer = RawProducer(client, topic, version=1).write(topic, "value")
    not_added = producer.batch(topic, "not added", 1)
    for code, request in [
        (codes.INVALID_TRANSACTION_TIMEOUT, lambda: RawProducer(client, topic, timeout_ms=3_600_001)),
        (codes.TRANSACTION_ABORTABLE, lambda: producer.send(topic, {1: not_added})),
        (codes.INVALID_TXN_STATE, lambda: client.call(**produce_request(topic, {1: not_added}) | {"transactional_id": topic})),
        (codes.INVALID_TXN_STATE, lambda: client.produce(topic, batch(["plain"], producer=producer.id, sequence=1))),
        (codes.INVALID_RECORD, lambda: client.produce(topic, producer.batch(topic, "without an id"))),
        (codes.CORRUPT_MESSAGE, lambda: producer.send(topic, {0: producer.batch(topic, "value").replace(b"value", b"wrong")})),
    ]:
        with rejected(code):
            request()
    producer.commit()
    wait_until_equal(lambda: read_committed(node, topic), ["value"])
    with pytest.raises(CommandError, match="no such transaction"):
        node.ctl("transaction", "abort", topic, "--yes")


@both_versions
def test_offsets_take_effect_with_the_commit(node, client, topic, group, version):
    client.create(topic)
    client.produce(topic, batch(["a", "b", "c"]))
    producer = RawProducer(client, topic, version).move(group, topic, 1).commit().move(group, topic, 2)
    wait_until_equal(lambda: client.committed(group), {0: (1, "")})
    with rejected(codes.UNSTABLE_OFFSET_COMMIT):
        client.call("OffsetFetch", 7, group_id=group, topics=None, require_stable=True)
    producer.abort()
    wait_for_markers(node)
    assert client.call("OffsetFetch", 7, group_id=group, topics=None, require_stable=True).topics[0].partitions[0].committed_offset == 1

    # A later plain commit wins, even if it repeats the stored offset.
    producer.move(group, topic, 3)
    client.commit(group, topic, 1)
    producer.commit()
    wait_for_markers(node)
    assert client.committed(group) == {0: (1, "")}
    member = StaticMember(client, group, topic)
    with rejected(codes.ILLEGAL_GENERATION):
        producer.move(group, topic, 3, member_id=member.id, generation_id=member.generation + 1)


def test_open_transaction_is_listed_and_reported(node, client, topic):
    client.create(topic, 2)
    client.produce(topic, batch(["plain"]), 1)
    producer = RawProducer(client, topic).write(topic, "value", [1]).move(topic, topic, 0)
    [listed] = (found for found in node.ctl_json("transaction", "list") if found["transactional_id"] == topic)
    assert (listed["partitions"], listed["groups"]) == ([{"topic": topic, "partition": 1, "first_offset": 1, "held_records": 1}], [topic])
    [found] = client.call("ListTransactions", 1, state_filters=["Ongoing"], producer_id_filters=[producer.id]).transaction_states
    assert found.transactional_id == topic
    [found] = (
        client.call("DescribeProducers", 0, topics=[{"name": topic, "partition_indexes": [1]}]).topics[0].partitions[0].active_producers
    )
    assert (found.producer_id, found.last_sequence, found.current_txn_start_offset) == (producer.id, 0, 1)
    wait_for("the metric", lambda: node.metric("duramen_kafka_open_transaction_age_seconds", transactional_id=topic, state="open"))
    producer.commit()
    wait_for_markers(node)
    assert client.call("DescribeTransactions", 0, transactional_ids=[topic]).transaction_states[0].transaction_state == "CompleteCommit"


def test_ticket_does_not_cover_the_batch_of_another_producer(client, topic):
    client.create(topic, 2)
    own, other = RawProducer(client, topic), RawProducer(client, f"{topic}-other")
    with rejected(codes.INVALID_RECORD):
        own.send(topic, {0: own.batch(topic, "own"), 1: other.batch(topic, "other", 1)})
    assert [client.offset(topic, LATEST, partition) for partition in (0, 1)] == [1, 0]


def test_listing_selects_whole_ids_by_a_pattern(client, topic):
    for suffix in "1", "é", "12":
        RawProducer(client, f"{topic}-{suffix}")
    listed = client.call("ListTransactions", 2, transactional_id_pattern=f"{topic}-.").transaction_states
    assert [found.transactional_id for found in listed] == [f"{topic}-1", f"{topic}-é"]
    with rejected(codes.INVALID_REGULAR_EXPRESSION):
        client.call("ListTransactions", 2, transactional_id_pattern="(")


def test_broker_reports_the_maximum_timeout(client):
    broker = {"resource_type": 4, "resource_name": "1", "configuration_keys": ["transaction.max.timeout.ms"]}
    assert [found.value for found in client.call("DescribeConfigs", 4, resources=[broker]).results[0].configs] == ["3600000"]


def test_narrow_token_cannot_touch_other_transactions(tenant):
    for name in "orders", "salaries":
        tenant.owner.create(name)
    narrow = tenant.client(tenant.login("read,append", "--streams", "orders"))
    producer = RawProducer(tenant.owner, "payroll").write("salaries", "value")
    assert not narrow.call("ListTransactions", 0).transaction_states
    with rejected(codes.TRANSACTIONAL_ID_AUTHORIZATION_FAILED):
        RawProducer(narrow, "payroll")
    producer.commit()
    with rejected(codes.TOPIC_AUTHORIZATION_FAILED):
        RawProducer(narrow, "own").write("orders", "value").commit().write("salaries", "value")


def test_compaction_and_retention_stop_at_an_open_transaction(node, client, topic):
    expiring = f"{topic}-expiring"
    client.create(topic, settings=EAGER)
    client.create(expiring, settings={"retention.ms": "1000"})
    producer = RawProducer(client, topic)
    for value in "old", "kept":
        producer.write(topic, value, key="a").write(expiring, value).commit()
    producer.write(topic, "aborted", key="a").abort().write(topic, "other", key="b").commit()
    producer.write(topic, "open", key="a").write(topic, "open", key="a").write(expiring, "open")
    wait_for_pass(node, topic, end=3)
    wait_until_equal(lambda: node.ctl_json("stream", "describe", expiring)[0]["first_readable"], 2)
    producer.abort()
    wait_for_pass(node, topic, end=5)
    assert fetch_committed(client, topic) == ["kept", "other"]
    assert read_committed(node, topic) == ["old", "kept", "other"]


def test_trim_by_time_leaves_no_record_behind_an_open_transaction(node, client, topic):
    def trim(time):
        return node.ctl_json("stream", "trim", topic, "--all-partitions", "--before", time)[0]["records"]

    client.create(topic, 2)
    client.produce(topic, batch(["old"]), 1)
    early = now()
    client.produce(topic, batch(["recent"]), 1)
    producer = RawProducer(client, topic).write(topic, "open", [1])
    client.produce(topic, batch(["held"]), 1)
    late = now()
    assert trim(early) == 1
    with pytest.raises(CommandError, match="unavailable"):
        trim(late)
    assert read_committed(node, topic) == ["recent"]
    producer.abort()
    wait_for_markers(node)
    assert trim(late) == 3
    assert read_committed(node, topic) == []


def test_pass_over_archived_records_leaves_held_bytes_dirty(tmp_path, topic):
    with Node(tmp_path, {"local_retention.age": "1s"}) as node, RawClient(node.kafka) as client:
        client.create(topic)
        producer, held = RawProducer(client, topic), "held" * 2500
        producer.write(topic, "old", key="a").write(topic, "new", key="a").write(topic, "last", key="b").commit()
        producer.write(topic, held, key="c")
        node.ctl("archive", "flush")
        wait_for("the WAL to drop the records", partial(nodes_are_erased, node, now()))
        client.configure(topic, EAGER)
        wait_for_pass(node, topic, end=2)
        assert client.sizes()[topic, 0] > len(held)


def test_aborted_records_make_a_pass_worth_writing(node, client, topic):
    client.create(topic, settings={"segment.ms": "1"})
    producer = RawProducer(client, topic)
    # The image is too large to be exempt.
    for key in "ab":
        producer.write(topic, "x" * 600_000, key=key).commit()
    for _ in range(8):
        producer.write(topic, "x" * 800_000, key="a")
    producer.abort().write(topic, "last", key="c").commit()
    wait_for_markers(node)
    node.ctl("stream", "set", topic, "--compact")
    wait_for_pass(node, topic, end=10, kept_records=2)


def test_paged_aborts_stay_hidden_in_every_tier_and_copy(tmp_path, topic):
    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        client.create(topic)
        producer, expected = RawProducer(client, topic), [str(number) for number in range(0, 1050, 100)]
        for number in map(str, range(1050)):
            producer.write(topic, number).end(number in expected)
        wait_for("a page", lambda: client.offset(topic, LATEST) == 1051)
        assert_readers_get(node, client, topic, expected)
        assert len(fetch_committed(client, topic, isolation_level=0)) == 1050
        node.ctl("restore-point", "create", "end")
        node.restore("end", "branch")
        assert values_of(restore_tool(node, "export", "--branch", "main", "--latest", topic)) == expected
        node.start()
        assert_readers_get(node, client, topic, expected)
        node.ctl("stream", "restore", topic, "--as-of", now(), "--as", "copy")
        assert_readers_get(node, client, "copy", expected)
        restore_tool(node, "verify", "--full")


def test_transactions_over_100_partitions_survive_failovers(tmp_path, topic):
    with Store() as store, Cluster(tmp_path, {"archive.url": store.url}) as cluster, RawClient(cluster.kafka) as client:
        client.create(topic, 100)
        producer = new_producer(
            cluster.kafka, {"transactional.id": topic, "transaction.timeout.ms": 600_000, "reconnect.backoff.max.ms": 500}
        )
        producer.init_transactions(DEADLINE_SECONDS)

        def begin(value):
            producer.begin_transaction()
            for partition in range(1, 100):
                producer.produce(topic, value, partition=partition)
            deliver(producer, topic, [value])

        with GroupConsumer(cluster.kafka, topic, topic) as consumer:
            for node in cluster.nodes:
                begin(node.host)
                with cluster.without(node.kafka):
                    producer.commit_transaction(DEADLINE_SECONDS)
                    begin("aborted")
                producer.abort_transaction(DEADLINE_SECONDS)
            expected = [node.host for node in cluster.nodes]
            wait_until_equal(lambda: [[value for _, value in consumer.records(index)] for index in range(100)], [expected] * 100)
        assert sorted(read_committed(cluster.nodes[0], topic)) == sorted(expected * 100)


def test_continued_search_ends_where_its_first_page_would(node, client, topic):
    def search(query):
        return json.loads(node.admin(f"/v1/tenants/default/topics/{topic}/search?{query}"))

    client.create(topic, 2)
    producer = RawProducer(client, topic).write(topic, "debit")
    client.produce(topic, batch(["a", "b"]), 1)
    producer.write(topic, "credit", [1])
    token = search("limit=1")["next_page"]
    producer.commit()
    wait_for_markers(node)
    # The second request finds no paused scan.
    for _ in range(2):
        assert [record["value"] for record in search(f"page={token}")["records"]] == ["b"]


def test_table_follower_waits_behind_a_large_open_transaction(node, client, topic, tmp_path):
    client.create(topic)
    producer = RawProducer(client, topic).write(topic, "first", key="key")
    opened = time.monotonic()
    for _ in range(20):
        producer.write(topic, random.randbytes(450_000).hex(), key="key")
    log = tmp_path / "follower.log"
    follower = start(log, BINARIES / "duramenctl", f"--endpoint={node.host}:{CLIENT_PORT}", "table", "follow", "table.db", "--topic", topic)
    try:
        wait_for("the follower to wait", lambda: "following" in log.read_text())
        waited = time.monotonic() - opened
        producer.write(topic, "recent", key="key")
        assert node.ctl_json("table", "status", tmp_path / "table.db")[0]["lag_seconds"] >= waited
    finally:
        follower.kill()
        follower.wait()
        producer.abort()


@pytest.mark.parametrize(
    "command, expected",
    [("search", "holds back 1 record"), ("search --json", '"held_records":1'), ("read --json", "holds back 1 record")],
)
def test_script_is_told_that_an_open_transaction_holds_records(node, client, topic, command, expected):
    client.create(topic)
    producer = RawProducer(client, topic).write(topic, "open")
    arguments = [BINARIES / "duramenctl", f"--endpoint={node.host}:{CLIENT_PORT}", *command.split(), topic]
    result = subprocess.run(arguments, capture_output=True, text=True, env=ENVIRONMENT, timeout=DEADLINE_SECONDS, check=True)
    producer.abort()
    assert expected in result.stderr


@pytest.mark.parametrize(
    "page, heading",
    [("disaster-recovery.md", "Continue without a copy of the bucket"), ("export-import.md", "Export from a running node")],
)
def test_procedure_that_reads_a_node_stops_at_an_open_transaction(node, client, topic, page, heading):
    client.create(topic)
    producer = RawProducer(client, topic).write(topic, "open")
    until_import = commands_of(page, heading).replace("orders", topic).split("duramenctl --endpoint")[0]
    with pytest.raises(CommandError, match="exit code 1"):
        run_shell(node, until_import)
    producer.commit()
    wait_until_equal(lambda: node.ctl_json("transaction", "list"), [])
    run_shell(node, until_import)


def test_librdkafka_waits_for_a_pending_offset_although_its_assignment_changes(node, client, topic, group):
    def requests():
        return sum(node.metric("duramen_kafka_requests_total", api="OffsetFetch"))

    client.create(topic, 2)
    client.produce(topic, batch(["processed", "next"]))
    producer = RawProducer(client, topic).move(group, topic, 1)
    with closing(Consumer({"bootstrap.servers": node.kafka, "group.id": group, "enable.auto.commit": False})) as consumer:
        for change, partitions in (consumer.incremental_assign, [0, 1]), (consumer.incremental_unassign, [1]):
            change([TopicPartition(topic, index) for index in partitions])
            asked = requests()
            wait_for("a retry", lambda asked=asked: requests() > asked)
        producer.commit()
        message = consumer.poll(DEADLINE_SECONDS)
        assert message is not None and message.value() == b"next"
