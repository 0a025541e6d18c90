"""A Schema Registry with fixed schemas, and records that use them."""

import json
import struct
import threading
from base64 import b64encode
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self
from uuid import UUID

AVRO, PROTOBUF, JSON, STRING, UNKNOWN = range(1, 6)
GUID = UUID(int=0xABC)


def avro_record(name: str, /, **fields: str) -> str:
    members = [{"name": field, "type": kind} for field, kind in fields.items()]
    return json.dumps({"type": "record", "name": name, "namespace": "shop", "fields": members})


def references(*names: str) -> list[dict[str, object]]:
    return [{"name": name, "subject": name, "version": 1} for name in names]


DOCUMENTS = {
    f"/schemas/ids/{AVRO}": {"schema": avro_record("Order", item="Item"), "references": references("shop.Item")},
    "/subjects/shop.Item/versions/1": {"schema": avro_record("Item", name="string", price="Price"), "references": references("shop.Price")},
    "/subjects/shop.Price/versions/1": {"schema": avro_record("Price", cents="int")},
    f"/schemas/ids/{PROTOBUF}": {
        "schemaType": "PROTOBUF",
        "schema": 'syntax = "proto3"; import "shop/price.proto"; message Order { Price price = 1; }',
        "references": references("shop/price.proto"),
    },
    "/subjects/shop%2Fprice.proto/versions/1": {"schema": 'syntax = "proto3"; message Price { int64 cents = 1; }'},
    f"/schemas/guids/{GUID}": {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message A {} message B { int64 cents = 1; }'},
    f"/schemas/ids/{JSON}": {"schemaType": "JSON", "schema": "{}"},
    f"/schemas/ids/{STRING}": {"schema": '"string"'},
}


def framed(schema: int, body: bytes) -> dict[str, str]:
    """A key or value for `duramenctl append --import`."""
    return {"base64": b64encode(struct.pack(">bi", 0, schema) + body).decode()}


def avro_order(name: str, cents: int) -> dict[str, str]:
    """The name's length and the price must be below 64."""
    return framed(AVRO, bytes([2 * len(name.encode()), *name.encode(), 2 * cents]))


class Registry(ThreadingHTTPServer):
    """It serves for the duration of a `with` block."""

    def __init__(self, credentials: str | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.authorization = credentials and f"Basic {b64encode(credentials.encode()).decode()}"
        self.requests: list[str] = []
        self.running = threading.Event()
        self.running.set()

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.socket.close()


class Handler(BaseHTTPRequestHandler):
    server: Registry

    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        self.server.running.wait()
        if self.headers["Authorization"] != self.server.authorization:
            self.reply(401, {})
        elif document := DOCUMENTS.get(self.path.partition("?")[0]):
            self.reply(200, document)
        else:
            self.reply(404, {"error_code": 40403})

    def reply(self, status: int, document: object) -> None:
        body = json.dumps(document).encode()
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
