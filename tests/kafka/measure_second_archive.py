"""Prints the figures of "Second archive" in docs/reference/benchmarks.md, which has the command. It is not part of the test suite."""

import json
import os
import shutil
import socket
import threading
import time
import urllib.request
from contextlib import ExitStack, contextmanager, suppress

from batches import batch
from cluster import Cluster
from node import Node
from processes import ENVIRONMENT, peak_memory, start, wait_for
from raw import RawClient
from second_archive import CopyService, start_at
from test_cluster_restore import restore

MIB_PER_SECOND = float(os.environ["COPY_MIB"])
SECONDS = int(os.environ["COPY_SECONDS"])
FULL_PASS_SECONDS = 60
IDLE_SECONDS = 2 * FULL_PASS_SECONDS
LATENCY_SECONDS = 0.025
PARTITIONS = 96
BATCH_BYTES = 128 << 10
SETTINGS = {"cluster.shards": 48, "wal.segment_size": None, "local_retention.bytes": "512MiB", "cluster.lease": "5s"}


class Distance:
    """A TCP proxy that delays and counts each HTTP request."""

    def __init__(self, target):
        self.target, self.requests = target, 0
        self.listener = socket.create_server((target[0], 0))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            server = socket.create_connection(self.target)
            for ends in (client, server), (server, client):
                ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.forward, args=[*ends, ends[0] is client], daemon=True).start()

    def forward(self, source, sink, is_client):
        with suppress(OSError):
            while data := source.recv(1 << 20):
                if is_client and data.startswith((b"GET /", b"PUT /", b"HEAD /")):
                    self.requests += 1
                    time.sleep(LATENCY_SECONDS)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


@contextmanager
def minio(directory, account):
    """Yields the archive's URL for the nodes, its URL for the service, and the proxy behind the latter."""
    host = Node(directory).host
    (directory / account / "bucket").mkdir(parents=True)
    with (directory / "aws.conf").open("a") as profiles:
        profiles.write(f"[profile {account}]\naws_access_key_id = {account}\naws_secret_access_key = {account}-secret\n")
    variables = [f"MINIO_ROOT_USER={account}", f"MINIO_ROOT_PASSWORD={account}-secret", "MINIO_UPDATE=off", "MINIO_BROWSER=off"]
    command = ["minio", "server", "--quiet", "--address", f"{host}:9000", directory / account]
    server = start(directory / f"{account}.log", "env", *variables, *command)
    try:
        wait_for("MinIO", lambda: urllib.request.urlopen(f"http://{host}:9000/minio/health/cluster").status)
        proxy = Distance((host, 9000))
        url = f"s3://bucket/archive?profile={account}&allow_http=true&endpoint=http://{host}"
        yield f"{url}:9000", f"{url}:{proxy.listener.getsockname()[1]}", proxy
    finally:
        server.kill()
        server.wait()
        shutil.rmtree(directory / account)


def produce(cluster, sent):
    """Writes incompressible batches to the partitions in turn, at the target rate if it can."""
    records = batch([bytes(byte & 0x7F for byte in os.urandom(BATCH_BYTES)).decode()])
    began = time.monotonic()
    with RawClient(cluster.kafka) as client:
        while (elapsed := time.monotonic() - began) < SECONDS:
            if len(sent) * BATCH_BYTES > elapsed * MIB_PER_SECOND * 2**20:
                time.sleep(0.005)
            else:
                sent.append(None)
                client.produce("orders", records, len(sent) % PARTITIONS)


def watch(cluster, service, is_running):
    """Returns how long each recovery point of the source took to reach the copy, and samples of the age of the copy's."""
    pending, delays, ages = {}, [], []
    newest = 0
    while is_running() or pending:
        # The nodes' metric is only sampled, and would hide a part of the delay.
        point = max(json.loads(node.admin("/admin/archive/status"))["closed_through"] or 0 for node in cluster.nodes) / 1e6
        if point > newest and is_running():
            newest, pending[point] = point, time.time()
        copied = service.recovery_point()
        delays += [time.time() - pending.pop(point) for point in list(pending) if point <= copied + 0.001]
        if delays and is_running():
            ages.append(time.time() - copied)
        time.sleep(0.25)
    return delays, ages


def percentiles(values):
    return ", ".join(f"p{share} {sorted(values)[(len(values) - 1) * share // 100]:.1f} s" for share in (50, 99, 100))


def test_lag_cost_and_failover(tmp_path, monkeypatch):
    monkeypatch.setitem(ENVIRONMENT, "AWS_CONFIG_FILE", str(tmp_path / "aws.conf"))
    cluster = Cluster(tmp_path, SETTINGS)
    with ExitStack() as stack:
        (east, far_east, first), (west, far_west, second) = (stack.enter_context(minio(tmp_path, name)) for name in ("east", "west"))
        stack.callback(cluster.kill)
        start_at(cluster, east, "east")
        wait_for("the cluster to form", cluster.is_complete)
        with RawClient(cluster.kafka) as client:
            client.create("orders", PARTITIONS, {"compression.type": "producer"})
        with CopyService(tmp_path, far_east, far_west) as service:
            sent = []
            producers = [threading.Thread(target=produce, args=[cluster, sent]) for _ in range(4)]
            for producer in producers:
                producer.start()
            delays, ages = watch(cluster, service, lambda: any(producer.is_alive() for producer in producers))
            print(f"\nat {len(sent) * BATCH_BYTES / 2**20 / SECONDS:.1f} MiB/s, with {len(delays)} recovery points:")
            print(f"  delay of the copy: {percentiles(delays)}\n  age of its recovery point: {percentiles(ages)}")
            print(f"  peak memory: {peak_memory(service.process) >> 20} MiB")
            service.wait_for_flush(cluster.nodes[0])
            cluster.kill()
            # The next full pass still reads what the nodes wrote last.
            time.sleep(FULL_PASS_SECONDS)
            before = first.requests + second.requests
            time.sleep(IDLE_SECONDS)
            print(f"idle: {(first.requests + second.requests - before) * 60 // IDLE_SECONDS} requests a minute")
        began = time.monotonic()
        with CopyService(tmp_path, far_east, far_west):
            print(f"healthy {time.monotonic() - began:.1f} s after a kill")
        began = time.monotonic()
        start_at(cluster, west, "west")
        restore(cluster.nodes[0], "--latest")
        print(f"writable {time.monotonic() - began:.1f} s after the start of the second site's nodes")
