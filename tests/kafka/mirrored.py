"""A mirror's configuration file and its process."""

import json
import subprocess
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

    def spawn(self, command, *arguments, stdout=None):
        endpoints = ",".join(f"http://{node.host}:{CLIENT_PORT}" for node in self.nodes)
        with self.log.open("a") as log:
            program = [BINARIES / "duramenctl", "mirror", "--endpoint", endpoints]
            return start(self.log, *program, command, self.file, *arguments, stdout=stdout or log)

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
        """The comparison after a long test outlasts the deadline of other commands."""
        process = self.spawn("check", "--full", "--json", stdout=subprocess.PIPE)
        report, _ = process.communicate(timeout=10 * DEADLINE_SECONDS)
        assert report, self.log.read_text()[-3000:]
        differences = json.loads(report)["differences"]
        assert process.returncode == bool(differences)
        return differences
