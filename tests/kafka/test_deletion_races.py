"""A partition accepts changes between its topic's deletion and its own. A restore has them, or says that it omits them."""

import json
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from batches import batch, numbered
from cluster import Cluster
from node import CLIENT_PORT, Node
from processes import ENVIRONMENT, wait_for
from raw import EARLIEST, RawClient
from store import Store
from transactional import RawProducer, read_committed

PARTITIONS = 1000
# These are deleted last.
RACING = range(PARTITIONS - 4, PARTITIONS)


def call(node, method, path, body=None):
    """Returns whether the change was acknowledged."""
    url = f"http://{node.host}:{CLIENT_PORT}/v1/tenants/default/streams/{path}"
    try:
        urlopen(Request(url, body and json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)).close()
    except HTTPError as error:
        # An append to a missing partition would have to create it, which is a bad request.
        message = error.read().decode()
        assert error.code == 404 or "only to the existing partitions" in message, message
        return False
    return True


def delete_during(node, topic, change):
    """Calls `change` with each racing partition from the topic's deletion on, until it fails. Returns the numbers of successful calls."""

    def repeat(index):
        return next(number for number in count() if not change(f"{topic}~{index}", number))

    with ThreadPoolExecutor(len(RACING) + 1) as pool, RawClient(node.kafka) as client:
        deletion = pool.submit(client.delete, topic)
        while call(node, "GET", topic):
            pass
        counts = dict(zip(RACING, pool.map(repeat, RACING), strict=True))
        deletion.result()
    return counts


def race(node, client, change):
    """Returns a topic whose deletion has overlapped with changes to all racing partitions, and the result of `delete_during`."""
    names = (f"topic-{number}" for number in count())

    def attempt():
        topic = next(names)
        client.create(topic, PARTITIONS)
        for index in RACING:
            client.produce(topic, batch(numbered("record", 100)), index)
            assert call(node, "PUT", f"{topic}~{index}/cursors/removed", {"offset": 1})
        counts = delete_during(node, topic, change)
        return min(counts.values()) > 3 and (topic, counts)

    return wait_for("changes during a deletion", attempt)


def assert_undelete_has_racing_changes(node, client):
    def change(partition, number):
        match number:
            case 0:
                return call(node, "DELETE", f"{partition}/cursors/removed")
            case 1:
                return call(node, "POST", f"{partition}/trim", {"to": 1})
            case _:
                return call(node, "PUT", f"{partition}/cursors/moved", {"offset": number % 100})

    topic, counts = race(node, client, change)
    node.ctl("stream", "restore", topic)
    for index, changes in counts.items():
        cursors = {cursor["cursor"]: cursor["offset"] for cursor in node.ctl_json("cursor", "list", f"{topic}~{index}")}
        # The trim is undone, like the deletion that came before it.
        assert (cursors, client.offset(topic, EARLIEST, index)) == ({"moved": (changes - 1) % 100}, 0)


@pytest.mark.parametrize("level, segment_age", [(2, "10m"), (3, "10m"), (3, "1s")])
def test_undelete_has_the_changes_during_the_deletion(tmp_path, level, segment_age):
    with Store() as store:
        settings = {"archive.url": store.url, "archive.segment_age": segment_age, "cluster.level": level}
        with Node(tmp_path, settings) as node, RawClient(node.kafka) as client:
            assert_undelete_has_racing_changes(node, client)


def test_undelete_reads_the_changes_during_the_deletion_from_other_nodes(tmp_path, monkeypatch):
    monkeypatch.setitem(ENVIRONMENT, "FAILPOINTS", "shards.remote=return")
    with Cluster(tmp_path, {}) as cluster, RawClient(cluster.kafka) as client:
        assert_undelete_has_racing_changes(cluster.nodes[0], client)


def test_copy_counts_the_racing_records_that_it_omits_because_of_a_transaction(tmp_path):
    def append(partition, _):
        return call(node, "POST", f"{partition}/records", {"records": [{"value": "racing"}]})

    with Node(tmp_path) as node, RawClient(node.kafka) as client:
        topic, counts = race(node, client, append)
        racing = sum(counts.values())
        assert "omit" not in node.ctl("stream", "restore", topic, "--as", "whole")
        assert read_committed(node, "whole").count("racing") == racing
        client.create(topic)
        RawProducer(client, "app").write(topic, "new").commit()
        assert f"omits {racing:,} records" in node.ctl("stream", "restore", topic, "--as", "exact")
        assert read_committed(node, "exact").count("racing") == 0
