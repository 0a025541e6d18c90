"""A copy service, and the steps that move a cluster to its second archive."""

import json
import secrets
import shutil
import time
from pathlib import Path
from typing import Any, Self
from urllib.request import urlopen

from cluster import Cluster
from node import BINARIES, Node
from processes import DEADLINE_SECONDS, run, start, wait_for

COPY_PORT = 18705


def new_site(directory: Path, name: str) -> str:
    """Returns the URL of a new archive, with a key of its own."""
    key = directory / f"{name}.key"
    key.touch(0o600)
    key.write_text(secrets.token_hex(32) + "\n")
    return f"file://{directory / name}?key=file:{key}"


def destroy_site(directory: Path, name: str) -> None:
    shutil.rmtree(directory / name)
    (directory / f"{name}.key").unlink()


class CopyService:
    """It runs for the duration of a `with` block."""

    def __init__(self, directory: Path, source: str, copy: str) -> None:
        self.directory = directory
        self.address = f"{Node(directory).host}:{COPY_PORT}"
        self.command = [BINARIES / "duramen-archiver", "copy", "--follow", "--archive", source, "--to", copy]

    def __enter__(self) -> Self:
        self.process = start(self.directory / "copy.log", *self.command, "--listen", self.address)
        wait_for("the copy to catch up", self.health)
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def health(self) -> dict[str, Any]:
        """Fails unless the service is healthy."""
        with urlopen(f"http://{self.address}/health", timeout=DEADLINE_SECONDS) as response:
            return json.load(response)

    def recovery_point(self) -> float:
        return self.health()["recovery_point"] / 1e6

    def wait_for_flush(self, node: Node) -> float:
        """Flushes the source, and returns the recovery point that the service reports once it has copied that."""
        began = time.time()
        node.ctl("archive", "flush")
        wait_for("the copy to have the flush", lambda: self.recovery_point() >= began)
        return self.recovery_point()

    def catch_up(self) -> str:
        """Returns the copy's key id."""
        return json.loads(run(self.directory, *self.command, "--once", "--json"))["key_id"]


def stop_gracefully(cluster: Cluster) -> None:
    cluster.nodes[0].ctl("archive", "flush")
    for node in cluster.nodes:
        node.process.terminate()
    for node in cluster.nodes:
        node.process.wait(2 * DEADLINE_SECONDS)


def start_at(cluster: Cluster, url: str, disk: str, key_id: str | None = None) -> None:
    """Starts the nodes of a site. They keep their addresses, as if a DNS record had been changed."""
    for node in cluster.nodes:
        node.archive = node.settings["archive.url"] = url
        node.data = node.settings["node.data"] = node.directory / f"{node.host}-{disk}"
        node.spawn({"archive.key_id": key_id})
