"""Appends two records to the stream `orders`, then prints the records of the last 15 minutes."""

import json
import os
import urllib.request
from typing import Any

NODE = os.environ.get("DURAMEN_ENDPOINT", "http://127.0.0.1:7700")
ORDERS = f"{NODE}/v1/tenants/default/streams/orders"


def call(method: str, url: str, body: object = None) -> Any:
    """Sends a request and returns the decoded JSON response."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.load(response)


def main() -> None:
    records = [{"key": "ada", "value": "2 books"}, {"key": "bob", "value": "1 pen"}]
    appended = call("POST", f"{ORDERS}/records", {"records": records})
    print("appended from offset", appended["first_offset"])

    # Read page by page until the next offset reaches the tail.
    start = "-15m"
    while True:
        page = call("GET", f"{ORDERS}/records?from={start}")
        for record in page["records"]:
            print(record["offset"], record["key"], record["value"])
        if page["next_offset"] == page["tail"]:
            break
        start = str(page["next_offset"])


if __name__ == "__main__":
    main()
