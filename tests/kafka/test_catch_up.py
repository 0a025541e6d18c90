"""Fetches of records that are only in the archive, as after a restore. The store has 25 ms of latency."""

import base64
import json
import random
import shutil
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import codes
import pytest
from batches import batch, parse
from cluster import Cluster
from java_clients import JavaConsumer
from librdkafka import GroupConsumer, new_producer
from member import StaticMember
from node import BINARIES, Node
from processes import DEADLINE_SECONDS, CommandError, run, wait_for, wait_until_equal
from raw import LATEST, RawClient, fetch_request, produce_request
from store import Store
from wire import Connection

KIB, MIB = 1 << 10, 1 << 20
NOISE = base64.b64encode(random.Random(1).randbytes(6 * MIB)).decode()


@pytest.fixture
def store():
    with Store() as store:
        yield store


@contextmanager
def node_on(store, tmp_path, settings=None):
    with Node(tmp_path, {"archive.url": store.url, "archive.segment_age": "10m"} | (settings or {})) as node:
        yield node


def value(partition, offset, size):
    """It names its position, and is hardly compressible."""
    start = random.Random(partition << 32 | offset).randrange(len(NOISE) - size)
    return f"{partition}:{offset}:{NOISE[start : start + size]}"


def write(system, node, topics, rounds):
    """`topics` has each topic's partition count, records per partition and round, and record size. A round ends the segments."""
    with RawClient(system.kafka) as client:
        for topic, (partitions, _, _) in topics.items():
            client.create(topic, partitions)
    with new_producer(system.kafka, {"enable.idempotence": True, "batch.size": 16384, "message.max.bytes": 8 * MIB}) as producer:
        for number in range(rounds):
            for topic, (partitions, records, size) in topics.items():
                for offset in range(number * records, (number + 1) * records):
                    for partition in range(partitions):
                        producer.produce(topic, value(partition, offset, size), partition=partition)
            assert producer.flush(DEADLINE_SECONDS) == 0
            node.ctl("archive", "flush")


def make_cold(node, store):
    node.ctl("archive", "snapshot")
    node.ctl("restore-point", "create", "all")
    node.restore("all", "branch")
    node.start()
    store.reads.clear()


def advance(offsets, response):
    """Moves the offsets past the response's batches, which must follow on. Returns the partitions that had any."""
    served = []
    for partition in response.responses[0].partitions:
        records, index, position = bytes(partition.records or b""), partition.partition_index, 0
        while position < len(records):
            base, length, last = struct.unpack_from(">qi11xi", records, position)
            assert base <= offsets[index] <= base + last
            assert f"{index}:{base}:".encode() in records[position : position + 100]
            offsets[index], position = base + last + 1, position + 12 + length
        served += [index] * bool(records)
    return served


def read_all(client, topic, offsets, end, **limits):
    while unread := {index: offset for index, offset in offsets.items() if offset < end}:
        assert advance(offsets, client.call(**fetch_request(topic, unread, **limits))), "a fetch has returned nothing"


@pytest.mark.parametrize(("partitions", "records", "rounds"), [(100, 16, 3), (300, 1, 12)], ids=["wide", "thin"])
def test_many_partitions_download_each_block_about_once(store, tmp_path, topic, partitions, records, rounds):
    with node_on(store, tmp_path, {"archive.cache": "8MiB"}) as node:
        write(node, node, {topic: (partitions, records, 10_000)}, rounds)
        make_cold(node, store)
        with RawClient(node.kafka) as client:
            read_all(client, topic, dict.fromkeys(range(partitions), 0), records * rounds)
        assert sum(store.reads) < 1.3 * sum(map(len, store.segments().values()))


def test_compressed_blocks_share_requests(store, tmp_path, topic):
    partitions, blocks = 8, 7
    with node_on(store, tmp_path, {"cluster.shards": 1}) as node:
        with RawClient(node.kafka) as client:
            client.create(topic, partitions)
            for offset in range(blocks):
                for index in range(partitions):
                    client.produce(topic, batch([value(index, offset, 100_000).ljust(1_000_000)]), index)
        make_cold(node, store)
        with RawClient(node.kafka) as client:
            read_all(client, topic, dict.fromkeys(range(partitions), 0), blocks)
        assert len(store.reads) < 0.6 * partitions * blocks


def test_small_fetches_reach_every_partition_before_one_ends(store, tmp_path, topic):
    with node_on(store, tmp_path) as node:
        write(node, node, {topic: (20, 90, 10_000)}, 1)
        make_cold(node, store)
        offsets = dict.fromkeys(range(20), 0)
        with RawClient(node.kafka) as client:
            while not all(offsets.values()):
                advance(offsets, client.call(**fetch_request(topic, offsets, partition_max_bytes=15_000)))
                assert max(offsets.values()) < 90
                time.sleep(0.2)


def test_one_small_fetch_downloads_little(store, tmp_path, topic):
    with node_on(store, tmp_path) as node:
        write(node, node, {topic: (100, 4, 100_000)}, 1)
        make_cold(node, store)
        with RawClient(node.kafka) as client:
            offsets = dict.fromkeys(range(100), 0)
            assert advance(offsets, client.call(**fetch_request(topic, offsets, max_bytes=1)))
        assert sum(store.reads) < 5 * MIB


def test_slow_partition_downloads_little_of_its_neighbours(store, tmp_path):
    rounds = 6
    with node_on(store, tmp_path, {"cluster.shards": 1}) as node:
        write(node, node, {"before": (1, 40, 10_000), "slow": (1, 1, 1000), "after": (1, 40, 10_000)}, rounds)
        make_cold(node, store)
        with RawClient(node.kafka) as client:
            read_all(client, "slow", {0: 0}, rounds)
        assert len(store.reads) <= 2 * rounds
        assert sum(store.reads) <= 192 * KIB * rounds


def test_hanging_store_delays_no_local_records(store, tmp_path, topic):
    with node_on(store, tmp_path) as node, ExitStack() as stack:
        write(node, node, {topic: (2, 20, 10_000)}, 1)
        make_cold(node, store)
        client = stack.enter_context(RawClient(node.kafka))
        client.produce(topic, batch([value(1, 20, 10)]), 1)
        with store.paused():
            waiting = [stack.enter_context(Connection(node.kafka)) for _ in range(40)]
            for connection in waiting:
                connection.send(**fetch_request(topic, {0: 0}), max_wait_ms=50_000, min_bytes=1)
            wait_for("a request to the store", lambda: store.reads)
            # Neither the other connections nor a cold partition in the same request hold it up.
            offsets = {0: 0, 1: 20}
            assert advance(offsets, client.call(**fetch_request(topic, offsets))) == [1]
            client.connection.send(**fetch_request(topic, offsets), max_wait_ms=50_000, min_bytes=1)
            node.append(f"{topic}~1", [value(1, 21, 10)])
            assert advance(offsets, client.connection.receive()) == [1]
            assert len(store.reads) == 1, "the connections should share their request"
        for connection in waiting:
            assert advance({0: 0}, connection.receive()) == [0]


def test_connections_take_turns_with_little_memory(store, tmp_path, topic):
    """The budget suffices for one connection, and a batch exceeds both the budget and the fetch limits."""
    settings = {"archive.read_ahead": "2MiB", "archive.cache": "1MiB", "log.record_limit": "4MiB"}
    with node_on(store, tmp_path, settings) as node, RawClient(node.kafka) as stopped:
        write(node, node, {topic: (4, 100, 10_000), "large": (2, 1, 3 * MIB)}, 2)
        make_cold(node, store)
        assert stopped.fetch(topic, 0, partition_max_bytes=1).records

        def read(number):
            with RawClient(node.kafka) as client:
                name, offsets, end = ("large", {0: 0, 1: 0}, 2) if number == 0 else (topic, {number % 4: 13 * number}, 200)
                while unread := {index: offset for index, offset in offsets.items() if offset < end}:
                    advance(offsets, client.call(**fetch_request(name, unread)))

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(read, range(8), timeout=DEADLINE_SECONDS))


@pytest.mark.parametrize("reconnects", [False, True])
def test_slow_consumer_gets_archived_records_beside_local_ones(store, tmp_path, topic, reconnects):
    with node_on(store, tmp_path) as node:
        write(node, node, {topic: (2, 20, 10_000)}, 1)
        make_cold(node, store)
        node.append(f"{topic}~1", [value(1, 20, 10)])

        def fetch_after_a_pause():
            # A new connection has no blocks, like one that has lost them in its pause.
            with RawClient(node.kafka) as client:
                client.topics()
                if not reconnects:
                    client.fetch(topic, 20)
                    time.sleep(1.5)
                return advance({0: 0, 1: 20}, client.call(**fetch_request(topic, {0: 0, 1: 20})))

        wait_until_equal(fetch_after_a_pause, [0, 1])


def test_slow_reader_gives_up_its_turn_for_memory(store, tmp_path, topic):
    with node_on(store, tmp_path, {"archive.read_ahead": "2MiB"}) as node, RawClient(node.kafka) as slow, RawClient(node.kafka) as other:
        write(node, node, {topic: (2, 200, 9000)}, 1)
        make_cold(node, store)
        other.produce(topic, batch([value(0, 200, 10)]))
        offsets = {0: 0}

        def read_slowly():
            advance(offsets, slow.call(**fetch_request(topic, offsets, max_bytes=1)))
            time.sleep(0.3)

        def is_served():
            return 1 in advance({0: 200, 1: 0}, other.call(**fetch_request(topic, {0: 200, 1: 0})))

        read_slowly()
        # On one thread, each client would be idle while the other waits for memory, and would lose its turn for that reason.
        with ThreadPoolExecutor() as pool:
            turn = pool.submit(wait_for, "the other client's turn", is_served)
            while not turn.done():
                read_slowly()
            turn.result()
        assert offsets[0] < 100, "the slow client should not have finished its first block"


def test_consumer_samples_one_partition_after_another(store, tmp_path, topic):
    """The partitions that it has left must make room at once."""
    with node_on(store, tmp_path) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (5, 30, 100_000)}, 1)
        make_cold(node, store)
        for index in range(5):
            assert client.fetch(topic, 0, index, partition_max_bytes=1).records


def test_long_poll_gives_up_its_turn_for_memory(store, tmp_path, topic):
    with node_on(store, tmp_path, {"archive.read_ahead": "2MiB"}) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (3, 30, 100_000), "live": (1, 1, 10)}, 1)
        make_cold(node, store)
        client.produce(topic, batch([value(2, 30, 10)]), 2)
        with Connection(node.kafka) as poller:
            with Connection(node.kafka) as holder:
                assert holder.call(**fetch_request(topic, {0: 0}, partition_max_bytes=1)).responses[0].partitions[0].records
                # These return the local record at once, and put the connection into the queue.
                for _ in range(10):
                    poller.call(**fetch_request(topic, {1: 0, 2: 30}))
                    time.sleep(0.02)
                poller.send(**fetch_request("live", {0: 1}), max_wait_ms=300_000, min_bytes=1)
            wait_for("the archived records", lambda: client.fetch(topic, 0, 2).records)


def test_consumer_seeks_and_pauses(store, tmp_path, topic):
    choices = random.Random(2)
    with node_on(store, tmp_path, {"archive.read_ahead": "2MiB"}) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (6, 30, 10_000)}, 4)
        make_cold(node, store)
        offsets = dict.fromkeys(range(6), 0)
        for _ in range(40):
            offsets[choices.randrange(6)] = choices.randrange(120)
            wanted = {index: offsets[index] for index in choices.sample(range(6), 3) if offsets[index] < 120}
            request = fetch_request(topic, wanted, partition_max_bytes=choices.choice([1, 50_000, MIB]))
            assert not wanted or advance(offsets, client.call(**request))


def test_corrupt_block_fails_only_its_partition_when_it_is_reached(store, tmp_path, topic):
    with node_on(store, tmp_path, {"cluster.shards": 1}) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (3, 30, 10_000)}, 2)
        make_cold(node, store)
        # The middle of a segment belongs to the second of three partitions.
        key, intact = [item for item in store.segments().items() if len(item[1]) > 500_000][-1]
        store.objects[key] = intact[: len(intact) // 2] + bytes(100) + intact[len(intact) // 2 + 100 :]
        offsets, failed = dict.fromkeys(range(3), 0), set()
        client.topics()
        while unread := {index: offset for index, offset in offsets.items() if offset < 60 and index not in failed}:
            try:
                response = client.connection.call(**fetch_request(topic, unread))
            except codes.Rejected as error:
                response = error.response
                failed |= {found.partition_index for found in response.responses[0].partitions if found.error_code}
            advance(offsets, response)
        assert sorted(offsets.values()) == [30, 60, 60]
        wait_for("the log to name the object", lambda: key.rsplit("/", 1)[-1] in node.log.read_text())
        store.objects[key] = intact
        read_all(client, topic, offsets, 60)


def verify(store, tmp_path, *options):
    run(tmp_path, BINARIES / "duramen-restore", "verify", "--archive", store.url, "--branch", "from-all", "--full", *options)


def health(node):
    """Calls within 200 ms would share one lookup of the reports."""
    time.sleep(0.25)
    return node.admin("/health")


def assert_reported_across_a_restart(node, name):
    assert name in health(node)
    node.kill()
    node.start()
    assert name in health(node)


@pytest.mark.parametrize(("damage", "reader"), [("missing", "kafka"), ("corrupt", "kafka"), ("missing", "native"), ("corrupt", "native")])
def test_damage_that_a_read_finds_shows_until_it_is_repaired(store, tmp_path, topic, damage, reader):
    with node_on(store, tmp_path, {"cluster.shards": 1}) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (1, 90, 10_000)}, 2)
        make_cold(node, store)
        node.append("other", ["claims the branch"])
        node.ctl("archive", "flush")
        verify(store, tmp_path)
        key, intact = next(item for item in store.segments().items() if len(item[1]) > 500_000)
        if damage == "missing":
            del store.objects[key]
        else:
            store.objects[key] = intact[:1000] + bytes(100) + intact[1100:]
        client.topics()
        with pytest.raises((codes.Rejected, CommandError)):
            client.connection.call(**fetch_request(topic, {0: 0})) if reader == "kafka" else node.ctl("read", topic)
        name = key.rsplit("/", 1)[-1]
        assert_reported_across_a_restart(node, name)
        assert json.loads(health(node))["condition"] == "degraded"
        wait_until_equal(lambda: node.metric("duramen_archive_verification_findings"), [1])
        if damage == "corrupt":
            # An incremental verification passes, because it doesn't read the object again.
            wait_for("the check at the start", lambda: "still damaged" in node.log.read_text())
            verify(store, tmp_path, "--since")
            wait_for("the node to check the object", lambda: health(node) and node.log.read_text().count("still damaged") > 1)
            assert name in health(node)
        store.objects[key] = intact
        verify(store, tmp_path)
        wait_until_equal(lambda: json.loads(health(node))["condition"], "ok")
        wait_for("the file's removal", lambda: not (node.data / "read-damage.json").exists())


def test_damage_of_unknown_extent_shows_until_everything_is_verified(store, tmp_path, topic):
    with node_on(store, tmp_path, {"cluster.shards": 1}) as node:
        write(node, node, {topic: (1, 2, 10)}, 1)
        make_cold(node, store)
        node.append(topic, ["claims the branch"])
        node.ctl("archive", "flush")
        verify(store, tmp_path)
        node.kill()
        (node.data / "read-damage.json").write_text("unreadable")
        node.start()
        verify(store, tmp_path, "--since")
        assert_reported_across_a_restart(node, "read-damage.json")
        verify(store, tmp_path)
        wait_until_equal(lambda: json.loads(health(node))["condition"], "ok")


@pytest.mark.parametrize("reader", ["kafka", "native"])
def test_read_from_the_archive_continues_locally_past_a_lost_segment(store, tmp_path, topic, reader):
    with node_on(store, tmp_path, {"cluster.shards": 1}) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (1, 2, 10)}, 1)
        make_cold(node, store)
        for offset in 2, 3:
            client.produce(topic, batch([value(0, offset, 10)]))
            node.ctl("archive", "flush")
        del store.objects[max(key for key in store.segments() if "from-all/shard-0001" in key)]
        offsets = {0: len(node.ctl_json("read", topic)) if reader == "native" else 0}
        while reader == "kafka" and offsets[0] < 4:
            assert advance(offsets, client.connection.call(**fetch_request(topic, offsets)))
        assert offsets == {0: 4}


def test_truncated_copy_of_a_segment_degrades_the_node(store, tmp_path, topic):
    with node_on(store, tmp_path) as node:
        write(node, node, {topic: (1, 30, 10_000)}, 2)
        node.ctl("archive", "snapshot")
        node.ctl("restore-point", "create", "all")
        node.restore("all")
        node.start()
        copy = min(path for path in node.data.glob("hydrated/**/segments/*") if path.stat().st_size > 100_000)
        copy.write_bytes(copy.read_bytes()[:5000])
        with pytest.raises(CommandError):
            node.ctl("read", topic)
        assert_reported_across_a_restart(node, copy.name)
        node.kill()
        copy.unlink()
        node.start()
        assert copy.name not in health(node)


def fetch_offsets_again(client, group, topic):
    client.topics()
    client.call("OffsetFetch", 7, group_id=group, topics=[{"name": topic, "partition_indexes": [0]}])


def test_reset_to_the_former_latest_outlasts_a_hanging_store(store, tmp_path, topic, group):
    with node_on(store, tmp_path) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (1, 1, 10)}, 1)
        StaticMember(client, group, topic)
        for _ in range(3):
            client.produce(topic, batch(["unread"]))
            node.ctl("archive", "flush")
        make_cold(node, store)
        fetch_offsets_again(client, group, topic)
        with ThreadPoolExecutor() as pool, store.paused():
            offset = pool.submit(client.offset, topic, LATEST)
            # A node expects a reset for 30 s.
            time.sleep(36)
        # A client may have given up on the request that succeeds.
        assert [offset.result(), client.offset(topic, LATEST)] == [1, 1]


def test_reset_to_the_former_latest_waits_for_the_archive_to_open(store, tmp_path, topic, group):
    with node_on(store, tmp_path) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (1, 1, 10)}, 1)
        make_cold(node, store)
        StaticMember(client, group, topic)
        client.produce(topic, batch(["unread"]))
        node.kill()
        store.is_down = True
        node.start({"node.data": shutil.copytree(node.data, tmp_path / "copy")})
        fetch_offsets_again(client, group, topic)
        with ThreadPoolExecutor() as pool:
            retries = client.retries
            offset = pool.submit(client.offset, topic, LATEST)
            wait_for("a response", lambda: offset.done() or client.retries > retries)
            store.is_down = False
        assert offset.result() == 1


def test_adjacent_blocks_share_a_request_although_fetches_take_one_each(store, tmp_path, topic):
    with node_on(store, tmp_path) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (1, 300, 100_000)}, 4)
        make_cold(node, store)
        read_all(client, topic, {0: 0}, 1200)
        assert len(store.reads) < 70, "there are about 120 blocks"


def test_local_records_that_a_waiting_fetch_discards_keep_their_turn(store, tmp_path, topic):
    with node_on(store, tmp_path) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (13, 1, 1000)}, 1)
        make_cold(node, store)
        for index in range(1, 13):
            client.call(**produce_request(topic, {index: batch([value(index, 1, 900_000)])}))
        client.call(**fetch_request(topic, {1: 2}))
        # After a pause, a fetch waits for archived records.
        time.sleep(2)
        [before] = node.metric("duramen_read_records_total", source="local")
        offsets = {0: 0} | dict.fromkeys(range(1, 13), 1)
        served = advance(offsets, client.call(**fetch_request(topic, offsets, max_bytes=50 * MIB)))
        assert served == list(range(len(served))) and 1 < len(served) < 13
        assert node.metric("duramen_read_records_total", source="local") == [before + len(served) - 1]


def test_real_consumers_catch_up_on_three_nodes_during_a_failover(store, tmp_path, topic, group):
    partitions, settings = range(100), {"archive.url": store.url, "cluster.lease": "1s"}
    with Cluster(tmp_path, settings) as cluster:
        write(cluster, cluster.nodes[0], {topic: (len(partitions), 4, 10_000)}, 3)
        cluster.nodes[0].ctl("restore-point", "create", "all")
        cluster.nodes[0].restore("all", "branch", cluster.nodes[1:])
        cluster.start()
        store.reads.clear()
        with RawClient(cluster.kafka) as client, ExitStack() as stack:
            producer = client.new_producer()
            for index in partitions:
                client.produce(topic, batch([value(index, 12, 10_000)], producer=producer, sequence=0), index)
            with store.paused():
                librdkafka = stack.enter_context(GroupConsumer(cluster.kafka, group, topic))
                java = stack.enter_context(JavaConsumer(tmp_path, cluster.kafka, topic))
                wait_for("a request to the store", lambda: store.reads)
                stack.enter_context(cluster.without(client.leader(topic)))
            for index in partitions:
                expected = [(offset, value(index, offset, 10_000)) for offset in range(13)]
                wait_until_equal(lambda index=index: java.records(index), expected)
                wait_until_equal(lambda index=index: list(dict(librdkafka.records(index)).items()), expected)


def test_oversized_batches_of_both_tiers_get_their_turn(store, tmp_path, topic):
    with node_on(store, tmp_path) as node, RawClient(node.kafka) as client:
        write(node, node, {topic: (2, 4, 20_000)}, 1)
        make_cold(node, store)
        client.call(**produce_request(topic, {1: batch([value(1, 4, 20_000)])}))
        offsets = {0: 0}

        def has_caught_up():
            # The local partition always has a batch, and only one batch fits.
            response = client.call(**fetch_request(topic, offsets | {1: 4}, max_bytes=1))
            [found] = [found for partition in response.responses[0].partitions for found in parse(partition.records or b"")]
            offsets[0] += found.base_offset < 4
            return offsets[0] == 4

        wait_for("the cold partition", has_caught_up)
