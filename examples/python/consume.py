"""Tails the stream `orders` and commits its progress to the cursor `billing`.

Delivery is at least once: after a crash, the records since the last commit are processed again.
"""

import http.client
import json
import os
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

NODE = os.environ.get("DURAMEN_ENDPOINT", "http://127.0.0.1:7700")
ORDERS = f"{NODE}/v1/tenants/default/streams/orders"
CURSOR = f"{ORDERS}/cursors/billing"
# The node sends a heartbeat every 10 s, so a longer silence means that the connection is dead.
TIMEOUT_SECONDS = 30
# With these headers from the last read, the node rejects an offset that a restore has made invalid.
STREAM_HEADERS = ["duramen-stream-id", "duramen-stream-epoch"]
headers = {"Content-Type": "application/json"}


def process(record: dict[str, Any]) -> None:
    print("billed", record["offset"], record["value"], flush=True)


def commit(offset: int) -> None:
    """Stores the offset of the next record to read."""
    body = json.dumps({"offset": offset}).encode()
    request = urllib.request.Request(CURSOR, body, headers, method="PUT")
    urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS).close()


def events(start: str) -> Iterator[tuple[str, Any]]:
    """Yields the type and data of each server-sent event, until the connection closes."""
    request = urllib.request.Request(f"{ORDERS}/records?follow=true&from={start}", headers=headers)
    with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
        headers.update({name: response.headers.get(name, "") for name in STREAM_HEADERS})
        if skipped := response.headers.get("duramen-skipped-records"):
            print("records that were trimmed before they were read:", skipped, file=sys.stderr)
        kind = ""
        for line in response:
            if not line.endswith(b"\n"):
                return  # The connection broke in the middle of a line.
            field, _, value = line.decode().strip().partition(": ")
            if field == "event":
                kind = value
            elif field == "data":
                yield kind, json.loads(value)
            elif line.startswith(b":"):
                yield "heartbeat", None


def main() -> None:
    start = "cursor:billing"
    uncommitted: int | None = None
    last_commit = time.monotonic()
    while True:
        try:
            for kind, data in events(start):
                if kind == "record":
                    process(data)
                    uncommitted = data["offset"] + 1
                    start = str(uncommitted)
                elif kind == "error":
                    print(data["error"]["message"], file=sys.stderr)
                # Each commit is a disk write, so commit at most once a second.
                if uncommitted is not None and time.monotonic() - last_commit >= 1:
                    commit(uncommitted)
                    uncommitted, last_commit = None, time.monotonic()
        except urllib.error.HTTPError as error:
            body = error.read().decode()
            if '"code":"unknown_cursor"' in body:
                # The cursor does not exist until the first commit.
                start = "earliest"
                continue
            if '"retryable":false' in body:
                sys.exit(body)
            print("reconnecting:", error, file=sys.stderr)
        except (OSError, http.client.HTTPException) as error:
            print("reconnecting:", error, file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    main()
