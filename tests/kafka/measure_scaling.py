"""Prints the figures of "Scaling" in docs/reference/benchmarks.md, which has the command. It is not part of the test suite."""

import os
import statistics
import time
from http.client import HTTPConnection

from node import CLIENT_PORT
from placed import PlacedCluster, number_of, retry
from raw import RawClient
from traffic import PARTITIONS, Traffic

SETTINGS = {"cluster.shards": 48, "cluster.lease": None, "archive.segment_age": None, "wal.spin": "0s"}


def seconds(action, *arguments):
    start = time.monotonic()
    action(*arguments)
    return time.monotonic() - start


def most_wal_bytes(cluster, topic):
    def written():
        return [sum(node.metric("duramen_wal_written_bytes_total")) for node in cluster.running()]

    before = written()
    for partition in range(1, 97):
        cluster.nodes[0].append(f"{topic}~{partition}", [os.urandom(50_000).hex() for _ in range(20)])
    cluster.settle()
    return max(after - earlier for earlier, after in zip(before, written(), strict=True))


def print_latencies(cluster, topic):
    def append(connection):
        body = '{"records": [{"value": "x"}]}'
        connection.request("POST", f"/v1/tenants/default/streams/{topic}/records", body, {"content-type": "application/json"})
        assert b"next_offset" in connection.getresponse().read()

    holders = cluster.holders(cluster.nodes[0].ctl_json("stream", "describe", topic)[0]["shard"])
    with RawClient(cluster.kafka) as client:
        leader = client.leader(topic)
        groups = {client.coordinator(f"g{number}"): f"g{number}" for number in range(100)}
    for node in cluster.nodes:
        role = "the leader" if node.kafka == leader else "a follower" if node in holders else "a node without the shard"
        connection = HTTPConnection(node.host, CLIENT_PORT)
        appends = statistics.median(seconds(append, connection) for _ in range(300))
        with RawClient(node.kafka) as client:
            commits = statistics.median(seconds(client.commit, groups[node.kafka], topic, offset) for offset in range(300))
        print(f"through {role}: append {appends * 1000:.2f} ms, offset commit {commits * 1000:.2f} ms")


def print_pause(name, traffic, action, *arguments):
    traffic.wait_for_progress()
    traffic.longest_wait = 0
    took = seconds(action, *arguments)
    time.sleep(5)
    traffic.wait_for_progress()
    print(f"{name} takes {took:.1f} s, and the slowest append {traffic.longest_wait:.2f} s")


def test_scaling(tmp_path, topic):
    with PlacedCluster(tmp_path, SETTINGS) as cluster, RawClient(cluster.kafka) as client:
        nodes = cluster.nodes
        cluster.start(nodes[:3])
        client.create(topic, PARTITIONS)
        three = most_wal_bytes(cluster, topic)
        print(f"growing to six nodes takes {seconds(cluster.start, nodes[3:]):.1f} s, including 6 s of warm-up")
        assert cluster.shard_counts() == [24] * 6
        print(f"the busiest of six nodes writes {most_wal_bytes(cluster, topic) / three:.3f} of {three / 1e6:.0f} MB")
        print_latencies(cluster, topic)
        client.create("traffic", PARTITIONS)
        with Traffic(cluster.kafka, "traffic", 0.005) as traffic:
            print_pause("a drain", traffic, nodes[0].ctl, "cluster", "drain", number_of(nodes[5]))
            nodes[0].ctl("cluster", "drain", number_of(nodes[5]), "--cancel")
            cluster.settle()
            for node in nodes[:3]:
                print_pause("a kill", traffic, node.kill)
                cluster.start([node])
        *lost, survivor = cluster.holders(1)
        recover = ["cluster", "recover", "--lost", ",".join(map(number_of, lost))]
        for node in lost:
            node.kill()
        plan = retry(survivor, *recover, "--dry-run")
        print(f"recovering {len(plan['shards'])} shards takes {seconds(survivor.ctl, *recover, '--yes'):.1f} s")
