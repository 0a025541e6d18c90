"""Stream restores that the last release has begun, and that this one finishes after a kill."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from batches import batch
from librdkafka import new_producer
from node import BINARIES, CLIENT_PORT, Node
from processes import DEADLINE_SECONDS, wait_for
from raw import RawClient
from store import Store
from test_compaction import now
from test_undoing_rollbacks import await_restores
from transactional import read_committed, wait_for_markers

pytestmark = pytest.mark.slow

PARTITIONS = range(4)
GOOD = [f"good-{index}" for index in PARTITIONS]
KINDS = ["undelete", "keep-new", "copy", "untrim", "replace", "revert", "linked"]


def commit_bad_records(node, topics):
    producer = new_producer(node.kafka, {"transactional.id": "app"})
    producer.init_transactions(DEADLINE_SECONDS)
    producer.begin_transaction()
    for topic in topics:
        for index in PARTITIONS:
            producer.produce(topic, "bad", partition=index)
    producer.commit_transaction(DEADLINE_SECONDS)
    wait_for_markers(node)


def damage(node, client, kind):
    """Damages `orders`. Returns the options of its restore, and the values that each restored topic must have."""
    as_of = ["--as-of", now()]
    if kind in ("undelete", "keep-new"):
        client.delete("orders")
        if kind == "undelete":
            return [], {"orders": GOOD}
        client.create("orders", len(PARTITIONS))
        client.produce("orders", batch(["new"]))
        return ["--keep-new"], {"orders": [*GOOD, "new"]}
    if kind == "untrim":
        for index in PARTITIONS:
            client.trim("orders", 1, index)
        return ["--untrim"], {"orders": GOOD}
    if kind == "linked":
        commit_bad_records(node, ["orders", "payments"])
        return ["--replace", "--linked", *as_of], {"orders": GOOD, "payments": GOOD}
    commit_bad_records(node, ["orders"])
    return (["--as", "copy", *as_of], {"copy": GOOD}) if kind == "copy" else ([f"--{kind}", *as_of], {"orders": GOOD})


def is_swapped(node, topic):
    """Whether partition 1 has its restored records. `duramenctl read` would wait for the end of an undelete."""
    url = f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{topic}~1/records"
    with suppress(HTTPError), urlopen(url, timeout=DEADLINE_SECONDS) as response:
        return re.findall(r'"(good-1|bad)"', response.read().decode()) == ["good-1"]
    return False


@pytest.mark.parametrize("phase", ["undecided", "swapping"])
@pytest.mark.parametrize("kind, rate", [(kind, "") for kind in KINDS] + [(kind, "1KiB") for kind in KINDS if kind != "revert"])
def test_restore_of_the_last_release_is_finished(tmp_path, kind, rate, phase):
    """With a rate, the restore copies the records. A revert never does."""
    with Store() as store, ThreadPoolExecutor() as pool:
        node = Node(tmp_path, {"archive.url": store.url})
        node.binary = Path(os.environ["LAST_RELEASE"]) / "duramen"
        with node, RawClient(node.kafka) as client:
            for topic in "orders", "payments":
                client.create(topic, len(PARTITIONS))
                for index in PARTITIONS:
                    client.produce(topic, batch([GOOD[index]]), index)
            options, expected = damage(node, client, kind)
            if rate:
                options += ["--rate", rate]
            node.ctl("archive", "flush")

            # The restore waits for the archive before and after its swaps, so it advances only as fast as the writes are released.
            store.writable.clear()
            request = pool.submit(node.ctl, "stream", "restore", "orders", *options, "--yes", "--no-wait")

            def has_reached_phase():
                has_begun = request.done() and request.result() and node.ctl_json("stream", "restore", "--status")
                if has_begun and (phase == "undecided" or is_swapped(node, next(iter(expected)))):
                    return True
                store.release_waiting_writes()
                return False

            wait_for(f"the restore to be {phase}", has_reached_phase)
            assert is_swapped(node, next(iter(expected))) == (phase == "swapping")
            node.kill()
            store.writable.set()
            node.binary = BINARIES / "duramen"
            node.start()
            await_restores(node)
            assert {topic: sorted(read_committed(node, topic)) for topic in expected} == expected
