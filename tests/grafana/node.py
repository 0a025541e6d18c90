"""A node's process, and a client that records every request to it."""

import json
import os
import socket
import subprocess
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from store_proxy import StoreProxy
from waiting import TIMEOUT_SECONDS

# Each node has its own loopback address. These ports are below the ephemeral range, so they stay free while a node is down.
PORTS = {"clients": 17700, "peers": 17701, "admin": 17702}
RECORDS = "/v1/tenants/{tenant}/streams/{stream}/records"


class Unavailable(ConnectionError):
    """The node responded with 503 or 504, as it does during an election."""


@dataclass(frozen=True)
class Request:
    port: str
    endpoint: str | None  # None if the request was not valid HTTP
    status: int
    start: float
    end: float


class Node:
    def __init__(self, program: Path, directory: Path, host: str, archive: str | None, settings: dict[str, str]) -> None:
        self.program, self.host, self.data, self.log = program, host, directory / host, directory / f"{host}.log"
        self.instance, self.address = f"{host}:{PORTS['admin']}", f"{host}:{PORTS['peers']}"
        self.settings = {"node.data": str(self.data), "listen.clients": f"{host}:{PORTS['clients']}", "listen.admin": self.instance}
        self.settings |= settings
        self.store: StoreProxy | None = None
        if archive:
            [endpoint] = parse_qs(urlsplit(archive).query)["endpoint"]
            self.store = StoreProxy(endpoint)
            self.settings["archive.url"] = archive.replace(endpoint, f"http://127.0.0.1:{self.store.server_port}")
        self.process: subprocess.Popen[bytes] | None = None
        self.requests: list[Request] = []
        self.tailing_readers: list[HTTPResponse] = []
        self.number = 0
        # The node started, and opened its archive, between these two times.
        self.spawned = self.ready = 0.0

    def start(self, settings: dict[str, str]) -> None:
        environment = dict(os.environ)
        environment |= {"DURAMEN_" + key.upper().replace(".", "__"): value for key, value in (settings | self.settings).items()}
        self.spawned = time.time()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([self.program, "serve"], env=environment, stdout=log, stderr=log)

    def is_ready(self) -> bool:
        assert self.process and self.process.poll() is None, f"{self.host} has exited:\n{self.log.read_text()}"
        self.number = self.admin("/status")["node"]
        if self.ready < self.spawned and (not self.store or self.admin("/admin/archive/status")["reachable"]):
            self.ready = time.time()
        return self.ready > self.spawned

    def kill(self) -> None:
        """Sends SIGKILL."""
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def admin(self, path: str, method: str = "GET") -> Any:
        return self._send("admin", method, path, path, None, 200)

    def call(self, method: str, route: str, query: str = "", body: object = None, expect: int = 200, **names: str) -> Any:
        """Sends a request to the client port. `names` fills the route's placeholders."""
        return self._send("clients", method, route, f"{route.format(**names)}?{query}", body, expect)

    def send_garbage(self) -> None:
        start = time.time()
        with socket.create_connection((self.host, PORTS["clients"]), TIMEOUT_SECONDS) as connection, suppress(ConnectionResetError):
            connection.sendall(b"\0 this is not HTTP\r\n\r\n")
            connection.makefile("rb").read()
        self.requests.append(Request("clients", None, 0, start, time.time()))

    def reopen_tailing_readers(self, count: int, tenant: str, stream: str) -> None:
        while self.tailing_readers:
            self.tailing_readers.pop().close()
        for _ in range(count):
            connection = HTTPConnection(self.host, PORTS["clients"], timeout=TIMEOUT_SECONDS)
            path = RECORDS.format(tenant=tenant, stream=stream) + "?follow=true&from=tail"
            # With this header, the response owns the socket.
            connection.request("GET", path, headers={"connection": "close"})
            self.tailing_readers.append(connection.getresponse())

    def _send(self, port: str, method: str, route: str, path: str, body: object, expect: int) -> Any:
        """Sends one request on a new connection."""
        start = time.time()
        with closing(HTTPConnection(self.host, PORTS[port], timeout=TIMEOUT_SECONDS)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), {"content-type": "application/json"})
            response = connection.getresponse()
            text = response.read().decode()
        self.requests.append(Request(port, f"{method} {route}", response.status, start, time.time()))
        if response.status != expect:
            raise (Unavailable if response.status in (503, 504) else AssertionError)(f"{self.host} {path}: {response.status} {text}")
        return json.loads(text) if "json" in response.getheader("content-type", "") else text
