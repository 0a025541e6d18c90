"""Transactions that span the loss of a shard's majority, and `cluster recover`."""

import signal
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from time import sleep

import codes
import pytest
from batches import batch
from placed import PlacedCluster, number_of, retry
from raw import RawClient
from transactional import RawProducer, read_committed, values_of, wait_for_markers

pytestmark = pytest.mark.slow

PARTITIONS = range(100)
SETTINGS = {"archive.segment_age": "10m", "cluster.replace_after": "30m", "cluster.lease": "5s"}


def send_signal(nodes, number):
    for node in nodes:
        node.process.send_signal(number)


def recover(lost, survivor, shard):
    """Returns the time through which the shard is complete."""
    numbers = ",".join(map(number_of, lost))
    for node in lost:
        node.kill()
    survivor.spawn()
    report = retry(survivor, "cluster", "recover", "--lost", numbers, "--yes")
    wait_for_markers(survivor)
    [time] = (found["complete_through"] for found in report["shards"] if found["shard"] == shard)
    return datetime.fromtimestamp(time / 1e6, UTC)


@pytest.mark.parametrize("outage", [0, 65])
def test_recovery_keeps_the_commits_from_before_its_reported_time(tmp_path, topic, outage):
    settings = SETTINGS | {"archive.recovery_window": "60s" if outage else None}
    with PlacedCluster(tmp_path, settings) as cluster, RawClient(cluster.kafka) as client, ThreadPoolExecutor(32) as pool:
        cluster.start(cluster.nodes)
        client.create(topic, len(PARTITIONS))
        address = client.leader(topic)
        shard = retry(cluster.nodes[0], "stream", "describe", topic)["shard"]
        holders = cluster.holders(shard)
        *lost, survivor = sorted(holders, key=lambda node: node.kafka != address)
        coordinator, *followers = (node for node in cluster.nodes if node not in holders)
        producers = [RawProducer(RawClient(cluster.kafka), f"producer-{number}") for number in range(32)]
        producers = [producer for producer in producers if producer.client.addresses[0] == coordinator.kafka]
        assert producers
        for producer in producers:
            producer.write(topic, producer.name).client.disconnect()
            # The commit must not go to a paused node first.
            producer.client = RawClient(f"{coordinator.kafka},{cluster.kafka}")
        # The coordinator loses its majority while it waits for the partition's leader. So the decisions get their time, but their
        # markers follow later records, and miss the survivor.
        with RawClient(address) as direct:
            send_signal(lost[:1], signal.SIGSTOP)
            commits = [pool.submit(producer.commit) for producer in producers]
            sleep(0.5)
            send_signal(followers, signal.SIGSTOP)
            send_signal(lost[:1], signal.SIGCONT)
            sleep(1)
            decided = datetime.now(UTC)
            for _ in range(3):
                direct.produce(topic, batch(["plain"]))
                sleep(0.2)
            # It stores how far it has applied the log, which determines the reported time.
            survivor.process.terminate()
            survivor.process.wait()
            send_signal(followers, signal.SIGCONT)
        for commit in commits:
            commit.result().write(topic, "next").commit().client.disconnect()
        sleep(outage)
        complete = recover(lost, survivor, shard)
        if outage:
            # The decisions have left the recovery window, so the report must not vouch for them.
            assert complete < decided
        else:
            past = {*values_of(survivor.ctl("--json", "read", topic, "--as-of", complete.isoformat()))}
            assert {"plain"} < past <= {*read_committed(survivor, topic)}


@pytest.mark.parametrize("version", [1, 2])
def test_transaction_that_has_lost_writes_cannot_commit(tmp_path, topic, version):
    with PlacedCluster(tmp_path, SETTINGS | {"cluster.lease": "2s"}) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        client.create(topic, len(PARTITIONS))
        *lost, survivor = cluster.holders(1)
        producers = [RawProducer(client, f"producer-{number}", version, timeout_ms=600_000) for number in range(8)]
        retry(survivor, "archive", "flush")
        survivor.kill()
        for producer in producers:
            producer.write(topic, "torn", range(8))
        recover(lost, survivor, shard=1)
        for producer in producers:
            with codes.rejected(codes.PRODUCER_FENCED):
                producer.commit()
            RawProducer(client, producer.name).write(topic, "whole", range(8)).commit()
        wait_for_markers(survivor)
        assert read_committed(survivor, topic) == ["whole"] * len(producers) * 8
