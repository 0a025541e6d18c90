"""Tenant quotas. A rate delays requests, and never rejects one."""

import codes
import pytest
from batches import batch
from codes import rejected
from processes import wait_for
from raw import fetch_request, produce_request

# This exceeds the burst of the byte rates below, however slowly the test runs.
LARGE = batch(["x" * 100_000])
RATES = {
    "append": ("64KiB", lambda client: client.call(**produce_request("orders", {0: LARGE}))),
    "read": ("64KiB", lambda client: client.call(**fetch_request("orders", {0: 0}))),
    "operation": ("1", lambda client: client.commit("billing", "orders", 1)),
}


@pytest.mark.parametrize("kind", RATES)
def test_rate_throttles_without_an_error(tenant, kind):
    client, (rate, request) = tenant.owner, RATES[kind]
    client.create("orders")
    client.produce("orders", LARGE)
    assert request(client).throttle_time_ms == 0
    retries = client.retries

    tenant.limit(f"--{kind}-rate", rate)
    wait_for("a throttled response", lambda: request(client).throttle_time_ms > 0)
    # A client that ignores the throttle time is still served.
    request(client)
    assert client.retries == retries


def test_partitions_take_turns_under_a_read_rate(tenant):
    client = tenant.owner
    client.create("orders", 2)
    client.call(**produce_request("orders", {0: LARGE, 1: LARGE}))
    tenant.limit("--read-rate", "150KiB")

    def served():
        [response] = client.call(**fetch_request("orders", {0: 0, 1: 0})).responses
        return [partition.partition_index for partition in response.partitions if partition.records]

    wait_for("the limit", lambda: served() == [0])
    assert served() == [1]


def test_each_partition_counts_as_a_stream(tenant):
    client = tenant.owner
    tenant.limit("--streams", "4")
    with rejected(codes.POLICY_VIOLATION):
        client.create("orders", 5)
    client.create("orders", 3)
    with rejected(codes.POLICY_VIOLATION):
        client.create("returns", 2)
    with rejected(codes.POLICY_VIOLATION):
        client.grow("orders", 5)
    client.grow("orders", 4)
    assert client.topics() == {"__consumer_offsets", "orders"}
    client.delete("orders")
    client.create("returns", 4)
