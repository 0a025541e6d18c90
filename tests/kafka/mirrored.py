"""A mirror's configuration file and its process."""

import json
from datetime import UTC, datetime

from node import BINARIES, CLIENT_PORT
from processes import DEADLINE_SECONDS, CommandError, start, wait_for


class Mirror:
    """It selects the topics whose names start with `prefix`. Its process runs for the duration of a `with` block."""

    def __init__(self, node, addresses, prefix, kafka=None, **options):
        self.node, self.nodes, self.name, self.process = node, [node], prefix[-63:], None
        self.file, self.log = (node.directory / f"{prefix}.{suffix}" for suffix in ("toml", "log"))
        self.options = {"name": self.name, "topics": [f"{prefix}*"], "sync_interval": "500ms"}
        self.kafka = {"bootstrap": addresses.split(",")} | (kafka or {})
        self.configure(**options)

    def configure(self, **options):
        self.options |= options
        values = self.options | {f"kafka.{name}": value for name, value in self.kafka.items()}
        self.file.write_text("".join(f"{name} = {json.dumps(value, default=str)}\n" for name, value in values.items()))

    def __enter__(self):
        self.process = self.spawn("run")
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait(DEADLINE_SECONDS)

    def spawn(self, command, *arguments):
        endpoints = ",".join(f"http://{node.host}:{CLIENT_PORT}" for node in self.nodes)
        with self.log.open("a") as log:
            return start(self.log, BINARIES / "duramenctl", "mirror", "--endpoint", endpoints, command, self.file, *arguments, stdout=log)

    def ctl(self, command, *arguments):
        return self.node.ctl_json("mirror", command, self.file, *arguments)[-1]

    def once(self):
        return self.ctl("run", "--once")

    def status(self):
        assert not self.process or not self.process.poll(), self.log.read_text()[-3000:]
        try:
            return self.ctl("status")
        except CommandError as error:
            raise OSError(error) from None

    def sync(self, seconds=DEADLINE_SECONDS):
        """Waits for a sync point after the call."""
        start = datetime.now(UTC)
        wait_for("a sync point", lambda: (point := self.status()["sync_point"]) and datetime.fromisoformat(point) > start, seconds)

    def pending(self):
        return [change["kind"] for change in self.status()["pending"]]

    def differences(self):
        try:
            return self.ctl("check", "--full")["differences"]
        except CommandError as error:
            return json.loads(str(error).removeprefix("exit code 1: "))["differences"]
