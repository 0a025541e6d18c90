"""An object store that delays every request, follows the checker's clock, and rejects chosen uploads."""

import time

from machines import HUB
from store import LATENCY_SECONDS, Handler, Store


class SlowStore(Store):
    def __init__(self, clock):
        super().__init__(HUB)
        self.RequestHandlerClass, self.clock, self.write_seconds = SlowHandler, clock, LATENCY_SECONDS
        self.upload_times = {}
        # An upload fails if its key contains one of these.
        self.blocked = []

    def modified(self, key):
        return self.upload_times.get(key) or self.clock.now()

    def save(self, directory):
        for key, body in self.objects.copy().items():
            (directory / key).parent.mkdir(parents=True, exist_ok=True)
            (directory / key).write_bytes(body)


class SlowHandler(Handler):
    def do_PUT(self):
        if any(part in self.key for part in self.server.blocked):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.reply(503)
            return
        if self.key not in self.server.objects:
            self.server.upload_times[self.key] = self.server.clock.now()
        super().do_PUT()

    def do_GET(self):
        # The base class delays the others.
        if not (self.headers["Range"] and "/segments/" in self.key):
            time.sleep(LATENCY_SECONDS)
        super().do_GET()

    def date_time_string(self, timestamp=None):
        return super().date_time_string(self.server.clock.now())
