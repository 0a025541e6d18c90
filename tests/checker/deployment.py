"""Six nodes in three zones with an encrypted archive, and the operator's tools."""

import json
import re
import shutil
import subprocess
import time
from contextlib import ExitStack
from urllib.request import urlopen

from machines import Clock, Machine
from model import require
from node import BINARIES
from processes import ENVIRONMENT, start, wait_for
from slow_store import SlowStore

PATIENCE_SECONDS = 240
# Maintenance and verification make a request for each of many thousand objects, so they take minutes on a small machine.
COMMAND_SECONDS = 900
SHARDS = 6
WINDOW_DAYS = 5
SETTINGS = {
    "access.tokens": "off",
    # A cache that takes hours to fill would look like a leak in the soak.
    "archive.cache": "8MiB",
    "archive.recovery_window": f"{WINDOW_DAYS}d",
    "archive.segment_age": "2s",
    "archive.snapshot_schedule": "0 * * * * *",
    "cluster.lease": "1s",
    "cluster.replace_after": "20s",
    "cluster.replicas": 3,
    "cluster.shards": SHARDS,
    "kafka.consumer_heartbeat_interval": "500ms",
    "kafka.consumer_session_timeout": "10s",
    "kafka.offsets_retention": "3000d",
    "listen.allow_insecure": "true",
    # Small files send most reads to the archive.
    "local_retention.bytes": "1MiB",
    "log.auto_create_streams": "false",
    "log.batch_limit": "512KiB",
    "log.record_limit": "256KiB",
    "wal.cache": "1MiB",
    "wal.segment_size": "1MiB",
    "wal.spin": "0s",
}


class ToolError(Exception):
    def __init__(self, command, result):
        super().__init__(f"`{command}` has exited with {result.returncode}: {result.stderr[-2000:]}{result.stdout[-2000:]}")
        errors = [json.loads(line)["error"] for line in result.stderr.splitlines() if line.startswith('{"error":{')]
        details = errors[-1] if errors else {}
        self.output = result.stdout
        self.exit_code, self.code = result.returncode, details.get("code")
        self.is_transient = bool(details.get("retryable") or details.get("may_have_had_effect")) or self.exit_code == 3


class Member:
    def __init__(self, machine, zone):
        self.machine, self.zone, self.process = machine, zone, None
        self.host, self.data, self.log = machine.host, machine.disk / "data", machine.disk.with_suffix(".log")

    def __repr__(self):
        return self.machine.name

    def admin(self, path):
        assert self.process.poll() is None, f"{self} has exited:\n{self.log.read_text()[-2000:]}"
        with urlopen(f"http://{self.host}:7702{path}", timeout=10) as response:
            return json.load(response)

    def number(self):
        return self.admin("/status")["node"]


class Deployment(ExitStack):
    def __init__(self, directory):
        super().__init__()
        self.directory, self.clock, self.branch = directory, Clock(directory), "main"
        self.key = directory / "archive.key"
        self.journal = self.enter_context((directory / "journal.log").open("w", buffering=1))
        self.store = self.enter_context(SlowStore(self.clock))
        self.nodes = [Member(self.enter_context(Machine(directory, number)), zone) for number, zone in enumerate("abcabc")]
        self.kafka = ",".join(f"{node.host}:9092" for node in self.nodes)
        self.callback(self.kill, self.nodes)

    def create(self):
        self.tool("duramen-archiver", "key", "generate", self.key)
        self.start(self.nodes)
        self.settle()
        self.tool("duramen-archiver", "key", "export", "recovery.json")

    def note(self, text):
        self.journal.write(f"{time.strftime('%FT%T', time.gmtime(self.clock.now()))} {text}\n")

    def running(self):
        return [node for node in self.nodes if node.process]

    def command(self, program, *arguments):
        variables = [f"DURAMEN_ARCHIVE={self.store.url}", f"DURAMEN_ARCHIVE__KEY=file:{self.key}", f"DURAMEN_BRANCH={self.branch}"]
        if program == "duramenctl":
            nodes = self.running() or self.nodes
            endpoints = ",".join(f"http://{node.host}:7700" for node in nodes)
            variables = [f"DURAMEN_ENDPOINT={endpoints}", f"DURAMEN_ADMIN=http://{nodes[0].host}:7702"]
        return ["env", f"HOME={self.directory}", *self.clock.variables, *variables, BINARIES / program, *map(str, arguments)]

    def tool(self, program, *arguments):
        """Returns the JSON documents of the output."""
        text, command = " ".join([program, *map(str, arguments)]), self.command(program, *arguments, "--json")
        self.note(f"$ {text}")
        result = subprocess.run(
            command, cwd=self.directory, env=ENVIRONMENT, input="", capture_output=True, text=True, timeout=COMMAND_SECONDS
        )
        self.note(f"  exit code {result.returncode}: {result.stderr[-1500:].strip()} {' '.join(result.stdout[:2000].split())}")
        if result.returncode:
            raise ToolError(text, result)
        # Some reports span several lines.
        return [json.loads(document) for document in re.split(r"\n(?=[{\[])", result.stdout) if document]

    def ctl(self, *arguments, done=None):
        """Repeats the command after a transient error. The error code `done` then shows that an earlier attempt has worked."""
        deadline, is_repeated = time.monotonic() + PATIENCE_SECONDS, False
        while True:
            try:
                return self.tool("duramenctl", *arguments)
            except ToolError as error:
                if is_repeated and done and error.code == done:
                    return []
                if not error.is_transient or time.monotonic() > deadline:
                    raise
            is_repeated = True
            time.sleep(0.5)

    def maintain(self, option):
        """Returns the report of a maintenance run. Of two that overlap, one stops, so this is repeated if a node has started its own."""
        deadline = time.monotonic() + COMMAND_SECONDS
        while True:
            try:
                return self.tool("duramen-archiver", "expire", f"--window={WINDOW_DAYS}d", option, "--delete", "--yes")[-1]
            except ToolError as error:
                if "another expiry run" not in str(error) or time.monotonic() > deadline:
                    raise

    def start(self, nodes):
        self.note(f"start {nodes}")
        seeds = ",".join(f"{node.host}:7701" for node in self.nodes[:3])
        for node in nodes:
            ports = {"clients": 7700, "peers": 7701, "admin": 7702, "kafka": 9092}
            settings = {f"listen.{name}": f"{node.host}:{port}" for name, port in ports.items()}
            settings |= SETTINGS | {"cluster.join": seeds, "node.data": node.data, "node.zone": node.zone, "archive.branch": self.branch}
            options = [f"--set={name}={value}" for name, value in settings.items()]
            # The manual requires this variable wherever a node runs without the systemd unit.
            command = ["env", "MALLOC_ARENA_MAX=2", *self.command("duramen", "serve", *options)]
            node.process = start(node.log, *node.machine.prefix, *command)

    def kill(self, nodes):
        self.note(f"kill {nodes}")
        running = [node for node in nodes if node.process]
        crashed = [node for node in running if node.process.poll() is not None]
        for node in running:
            node.process.kill()
        for node in running:
            node.process.wait()
            node.process = None
        assert not crashed, f"{crashed} had exited:\n{crashed[0].log.read_text()[-2000:]}"

    def destroy(self, nodes):
        self.kill(nodes)
        self.note(f"erase {nodes}")
        for node in nodes:
            shutil.rmtree(node.data)

    def settle(self):
        def is_healthy(node):
            # No step corrupts a file, so the node must have lost something that it had stored.
            reports = [line for line in node.log.read_text().splitlines() if " is corrupt" in line]
            require(not reports, f"{node} reports corruption: {reports[:1]!s:.400}")
            status = node.admin("/cluster")
            if not status["healthy"] or len(status["nodes"]) != len(self.nodes):
                time.sleep(0.3)
                raise OSError(f"{node} sees {len(status['nodes'])} nodes, and reports {status['problems']}")
            return True

        wait_for("a healthy cluster", lambda: all(map(is_healthy, self.nodes)), PATIENCE_SECONDS)
        self.note("healthy")
