"""Appends each line of orders.txt to the stream `orders` exactly once.

It is safe to kill this producer and run it again. It keeps its id and its next sequence number in the
file `producer`, and the node discards any batch that it already has.
"""

import http.client
import json
import os
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

NODE = os.environ.get("DURAMEN_ENDPOINT", "http://127.0.0.1:7700")
RECORDS = f"{NODE}/v1/tenants/default/streams/orders/records"
INPUT_FILE = Path("orders.txt")
STATE_FILE = Path("producer")
BATCH_SIZE = 100


class DuramenError(Exception):
    """An error response that a retry would not change."""

    def __init__(self, details: dict[str, Any]) -> None:
        super().__init__(f"{details['code']}: {details['message']}")
        self.details = details


def post(url: str, body: object = None) -> Any:
    """Sends the request until it succeeds or fails with an error that is not retryable.

    A request that timed out may have been applied. The producer id makes it safe to send it again.
    """
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    while True:
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            # The body may be a proxy's error page, so check it before parsing it as JSON.
            text = error.read()
            if b'"retryable":false' in text:
                raise DuramenError(json.loads(text)["error"]) from None
            print("retrying:", error, file=sys.stderr)
        except (OSError, http.client.HTTPException) as error:
            print("retrying:", error, file=sys.stderr)
        time.sleep(1)


def save_state(producer_id: int, sequence: int) -> None:
    """Replaces the state file atomically."""
    temporary = STATE_FILE.with_suffix(".new")
    with temporary.open("w") as file:
        file.write(f"{producer_id} {sequence}")
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(STATE_FILE)


def load_state() -> tuple[int, int]:
    """Returns the producer id and the next sequence number. The first run allocates the id."""
    if not STATE_FILE.exists():
        save_state(post(f"{NODE}/v1/producers")["producer_id"], 0)
    producer_id, sequence = STATE_FILE.read_text().split()
    return int(producer_id), int(sequence)


def main() -> None:
    lines = INPUT_FILE.read_text(encoding="utf-8").splitlines()
    producer_id, sequence = load_state()
    # Sequence numbers count records from 0, so the next one is also the index of the next line.
    while sequence < len(lines):
        batch = [{"value": line} for line in lines[sequence : sequence + BATCH_SIZE]]
        try:
            # The format is id:epoch:sequence.
            post(f"{RECORDS}?producer={producer_id}:0:{sequence}", {"records": batch})
            sequence += len(batch)
        except DuramenError as error:
            if error.details["code"] != "out_of_order_sequence":
                raise
            # The saved sequence number is stale, because the last run stopped before saving it.
            sequence = error.details["expected_sequence"]
        save_state(producer_id, sequence)
    print("the stream has", sequence, "lines")


if __name__ == "__main__":
    main()
