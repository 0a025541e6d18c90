"""An HTTP proxy between one node and the object store. It records the requests, and fails some on demand."""

import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

from waiting import TIMEOUT_SECONDS

OPERATIONS = {"PUT": "create", "GET": "read", "HEAD": "stat", "DELETE": "delete"}
# Gives uploads a known minimum latency.
UPLOAD_DELAY_SECONDS = 0.1


@dataclass(frozen=True)
class StoreRequest:
    operation: str
    failed: bool
    segment_bytes: int  # 0 unless the request stored an archive segment


class StoreProxy(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, endpoint: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream = urlsplit(endpoint)
        self.requests: list[StoreRequest] = []
        self.failures = threading.Semaphore(0)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def fail_next_upload(self) -> None:
        # Failures must not pile up on a node that leads no shard.
        self.failures = threading.Semaphore(1)


class Handler(BaseHTTPRequestHandler):
    server: StoreProxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        # A killed node resets its connections.
        with suppress(ConnectionError):
            super().handle()

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        operation = "list" if "list-type=" in self.path else OPERATIONS[self.command]
        is_upload = operation == "create" and "/segments/" in self.path
        if is_upload and self.server.failures.acquire(blocking=False):
            self.server.requests.append(StoreRequest(operation, True, 0))
            self.respond(503, {}, b"")
            return
        if is_upload:
            time.sleep(UPLOAD_DELAY_SECONDS)
        connect = HTTPSConnection if self.server.upstream.scheme == "https" else HTTPConnection
        with closing(connect(self.server.upstream.netloc, timeout=TIMEOUT_SECONDS)) as upstream:
            # The signature covers the Host header, so it stays unchanged.
            upstream.request(self.command, self.path, body or None, dict(self.headers))
            response = upstream.getresponse()
            stored = len(body) if is_upload and response.status == 200 else 0
            self.server.requests.append(StoreRequest(operation, response.status >= 500, stored))
            self.respond(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())

    def respond(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in ({"content-length": str(len(body))} | headers).items():
            if name != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_GET = do_HEAD = do_DELETE = forward
