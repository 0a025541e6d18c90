"""An S3 server in memory, which delays, counts and pauses the reads of segments."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self
from urllib.parse import parse_qsl, unquote, urlsplit

BUCKET = "/bucket/"
LATENCY_SECONDS = 0.025


class Store(ThreadingHTTPServer):
    """It serves for the duration of a `with` block."""

    request_queue_size = 512

    def __init__(self, host: str = "127.0.0.1") -> None:
        super().__init__((host, 0), Handler)
        self.url = f"s3:/{BUCKET}archive?endpoint=http://{host}:{self.server_port}&path_style=true&allow_http=true"
        self.objects: dict[str, bytes] = {}
        # The size of each response with a part of a segment.
        self.reads: list[int] = []
        # The key of each read of a whole object.
        self.fetched: list[str] = []
        # Every read fails.
        self.is_down = False
        self.rejects_writes = False
        self.write_seconds = 0.0
        self.running = threading.Event()
        self.running.set()
        # Writes wait while it is clear.
        self.writable = threading.Event()
        self.writable.set()

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.socket.close()

    def modified(self, key: str) -> float:
        return time.time()

    def segments(self) -> dict[str, bytes]:
        return {key: value for key, value in self.objects.copy().items() if "/segments/" in key}

    def release_waiting_writes(self) -> None:
        """Later writes wait again."""
        self.writable.set()
        self.writable.clear()

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.running.clear()
        try:
            yield
        finally:
            self.running.set()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Store

    def handle(self) -> None:
        # Nodes cancel requests, and are killed.
        with suppress(ConnectionError):
            super().handle()

    def log_message(self, *_: object) -> None:
        pass

    @property
    def key(self) -> str:
        return unquote(urlsplit(self.path).path)[len(BUCKET) :]

    def do_PUT(self) -> None:
        time.sleep(self.server.write_seconds)
        self.server.writable.wait()
        length = int(self.headers["Content-Length"])
        body = self.rfile.read(length)
        if self.server.rejects_writes:
            self.reply(403)
        elif len(body) == length:
            is_new = self.key not in self.server.objects and self.server.objects.setdefault(self.key, body) is body
            self.reply(200 if is_new else 412)

    def do_DELETE(self) -> None:
        self.server.objects.pop(self.key, None)
        self.reply(204)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        if self.server.is_down:
            self.reply(503)
        elif not self.key:
            self.reply(200, self.listing(dict(parse_qsl(urlsplit(self.path).query))))
        elif (body := self.server.objects.get(self.key)) is None:
            self.reply(404)
        elif wanted := self.headers["Range"]:
            self.reply_with_range(body, *wanted.removeprefix("bytes=").split("-"))
        else:
            self.server.fetched.append(self.key)
            self.reply(200, body)

    def reply_with_range(self, body: bytes, first: str, last: str) -> None:
        selected = slice(int(first), int(last) + 1 if last else None) if first else slice(-int(last), None)
        start, end, _ = selected.indices(len(body))
        if "/segments/" in self.key:
            self.server.reads.append(end - start)
            time.sleep(LATENCY_SECONDS)
            self.server.running.wait()
        self.reply(206, body[selected], {"Content-Range": f"bytes {start}-{end - 1}/{len(body)}"})

    def listing(self, query: dict[str, str]) -> bytes:
        prefix, files, folders = query.get("prefix", ""), [], {}
        objects, after = self.server.objects.copy(), query.get("start-after", "")
        for key in sorted(key for key in objects if key.startswith(prefix) and key > after):
            if "delimiter" in query and (end := key.find("/", len(prefix))) >= 0:
                folders[f"<CommonPrefixes><Prefix>{key[: end + 1]}</Prefix></CommonPrefixes>"] = None
            else:
                modified = time.strftime("<LastModified>%Y-%m-%dT%H:%M:%SZ</LastModified>", time.gmtime(self.server.modified(key)))
                files.append(f"<Contents><Key>{key}</Key><Size>{len(objects[key])}</Size>{modified}</Contents>")
        return "".join(["<ListBucketResult>", *files, *folders, "</ListBucketResult>"]).encode()

    def reply(self, status: int, body: bytes = b"", headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        common = {
            "Content-Length": str(len(body)),
            "ETag": '"constant"',
            "Last-Modified": formatdate(self.server.modified(self.key), usegmt=True),
        }
        for name, value in (common | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
