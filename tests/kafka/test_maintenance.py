"""Archive maintenance beside a cluster of three nodes, a topic of 100 partitions, and clients that keep running."""

import json
import random
import time

from cluster import Cluster
from librdkafka import GroupConsumer, deliver, new_producer
from node import BINARIES
from processes import DEADLINE_SECONDS, run, wait_until_equal
from store import Store

PARTITIONS = range(100)
# The `faketime` command fails if a killed process with the same pid has left its shared memory behind.
FAKED_CLOCK = ["env", "LD_PRELOAD=/usr/$LIB/faketime/libfaketime.so.1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_DISABLE_SHM=1"]


def maintain(store, directory, days, *options):
    """Runs the job on each of these future days, and returns the totals of its reports."""
    command = [BINARIES / "duramen-archiver", "expire", "--archive", store.url, "--delete", "--yes", "--json", *options]
    reports = [json.loads(run(directory, *FAKED_CLOCK, f"FAKETIME=+{day}d", *command))["merging"] for day in days]
    return sum(report["swept"]["objects"] for report in reports), sum(report["dropped_batches"] for report in reports)


def test_clients_get_every_record_across_merging_and_thinning(tmp_path, topic):
    with Store() as store, Cluster(tmp_path, {"archive.url": store.url, "archive.segment_age": "10m"}) as cluster:
        node = cluster.nodes[0]
        node.ctl("topic", "create", topic, "--partitions", str(len(PARTITIONS)))
        node.ctl("topic", "create", "bulk", "--partitions", "3")
        expected = {partition: [] for partition in PARTITIONS}

        def write(producer):
            for partition, records in expected.items():
                records.append((len(records), f"{partition}:{len(records)}"))
                producer.produce(topic, records[-1][1], partition=partition)
            assert producer.flush(DEADLINE_SECONDS) == 0
            node.ctl("archive", "flush")

        def check(consumer):
            wait_until_equal(lambda: {partition: consumer.records(partition) for partition in PARTITIONS}, expected)

        with new_producer(cluster.kafka, {"enable.idempotence": True}) as producer:
            for number in range(6):
                deliver(producer, "bulk", [random.Random(number).randbytes(200_000).hex()], number % 3)
                write(producer)
        node.ctl("topic", "delete", "bulk")
        node.ctl("restore-point", "create", "all")
        # Afterwards, the nodes that have joined have these records only in the archive.
        cluster.restore("all")
        cluster.start()

        with new_producer(cluster.kafka, {"enable.idempotence": True}) as producer, GroupConsumer(cluster.kafka, "live", topic) as live:
            write(producer)
            check(live)
            window = ["--window", "1d", "--floor", time.strftime("%FT%TZ", time.gmtime())]
            dropped = 0
            for days in range(2, 12, 2), range(12, 20, 2):
                swept, newly_dropped = maintain(store, tmp_path, days, *window)
                dropped += newly_dropped
                assert swept > 0
                with GroupConsumer(cluster.kafka, f"cold-{days.start}", topic) as cold:
                    check(cold)
                write(producer)
            assert dropped >= 6
            check(live)

        node.ctl("topic", "delete", topic)
        node.ctl("topic", "restore", topic)
        with GroupConsumer(cluster.kafka, "restored", topic) as restored:
            check(restored)
        node.ctl("archive", "flush")
        for command in ["verify", "--full"], ["drill", "--latest", "--keep-free", "0", "--scratch", tmp_path]:
            run(tmp_path, BINARIES / "duramen-restore", *command, "--archive", store.url, "--branch", "from-all")
