"""A node's process, and its native interfaces."""

import json
import os
import random
import re
import shutil
import ssl
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self
from urllib.request import Request, urlopen

import trustme
from processes import DEADLINE_SECONDS, peak_memory, run, start, wait_for

BINARIES = Path(os.environ["BINARIES"])
# Each node has its own loopback address. These ports are below the ephemeral range, so they stay free while a node is down.
CLIENT_PORT, PEER_PORT, ADMIN_PORT, KAFKA_PORT, EXTERNAL_PORT = range(18700, 18705)


class Node:
    """The node runs for the duration of a `with` block. A setting whose value is `None` is not passed to it."""

    def __init__(self, directory: Path, settings: dict[str, object] | None = None) -> None:
        self.host = ".".join(["127", *(str(random.randrange(1, 255)) for _ in range(3))])
        self.directory, self.data, self.log = directory, directory / self.host, directory / f"{self.host}.log"
        self.kafka = f"{self.host}:{KAFKA_PORT}"
        self.archive = (settings or {}).get("archive.url") or directory / "archive"
        self.settings = {
            "node.data": self.data,
            "archive.url": self.archive,
            "listen.clients": f"{self.host}:{CLIENT_PORT}",
            "listen.admin": f"{self.host}:{ADMIN_PORT}",
            "listen.kafka": self.kafka,
            "cluster.shards": 3,
            "wal.segment_size": "32MiB",
        } | (settings or {})
        self.binary = BINARIES / "duramen"
        # A command that runs the binary.
        self.prefix: list[str] = []
        # The arguments of `serve` that are not settings.
        self.arguments: list[str | Path] = []
        self.ca: Path | None = None
        # The token for `ctl` and `admin`, if they need one.
        self.token_file: Path | None = None
        self.authority: trustme.CA | None = None
        self.process: subprocess.Popen[str] | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def spawn(self, overrides: dict[str, object] | None = None) -> None:
        options = [f"--set={key}={value}" for key, value in (self.settings | (overrides or {})).items() if value is not None]
        self.process = start(self.log, *self.prefix, self.binary, "serve", *options, *self.arguments)

    def start(self, overrides: dict[str, object] | None = None) -> None:
        self.spawn(overrides)
        wait_for(f"{self.host} to be ready", self.is_ready)

    def is_ready(self) -> bool:
        assert self.process and self.process.poll() is None, f"{self.host} has exited:\n{self.log.read_text()[-2000:]}"
        self.admin("/ready")
        return True

    def kill(self) -> None:
        """Sends SIGKILL."""
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def restore(self, restore_point: str, command: str = "hydrate", peers: Sequence[Self] = ()) -> None:
        """Stops the node and takes it back to a restore point, with `hydrate` or `branch`. Its peers are stopped and emptied."""
        self.ctl("archive", "flush")
        for node in self, *peers:
            node.kill()
        for node in self, *peers:
            shutil.rmtree(node.data)
        source = ["--archive", self.archive, "--branch", self.settings.get("archive.branch", "main"), "--target-name", restore_point]
        branch = f"from-{restore_point}"
        for node in self, *peers:
            node.settings["archive.branch"] = branch
        target = ["--to", self.data, "--new-branch", branch] if command == "hydrate" else [branch]
        run(self.directory, BINARIES / "duramen-restore", command, *target, *source)

    def ctl(self, *arguments: str | Path, stdin: str = "") -> str:
        url = f"{'https' if self.ca else 'http'}://{self.host}"
        addresses = [f"DURAMEN_ENDPOINT={url}:{CLIENT_PORT}", f"DURAMEN_ADMIN={url}:{ADMIN_PORT}"]
        credentials = ["--ca", self.ca] if self.ca else []
        if self.token_file:
            credentials += ["--token-file", self.token_file]
        return run(self.directory, "env", *addresses, BINARIES / "duramenctl", *credentials, *arguments, stdin=stdin)

    def ctl_json(self, *arguments: str) -> list[Any]:
        return [json.loads(line) for line in self.ctl("--json", *arguments).splitlines()]

    def append(self, stream: str, values: list[str]) -> None:
        self.ctl("append", stream, stdin="".join(f"{value}\n" for value in values))

    def admin(self, path: str) -> str:
        request = Request(f"{'https' if self.ca else 'http'}://{self.host}:{ADMIN_PORT}{path}")
        if self.token_file:
            request.add_header("Authorization", f"Bearer {self.token_file.read_text().strip()}")
        with urlopen(request, timeout=DEADLINE_SECONDS, context=self.ca and ssl.create_default_context(cafile=self.ca)) as response:
            return response.read().decode()

    def metric(self, name: str, **labels: str) -> list[float]:
        """The values of the series that have these labels."""
        series = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", self.admin("/metrics"), re.MULTILINE)
        return [float(value) for found, value in series if all(f'{key}="{text}"' in found for key, text in labels.items())]

    def bytes_read(self) -> int:
        """The total of the process's reads from files, whether they were cached or not."""
        assert self.process
        return int(Path(f"/proc/{self.process.pid}/io").read_text().split()[1])

    def peak_memory(self) -> int:
        assert self.process
        return peak_memory(self.process)
