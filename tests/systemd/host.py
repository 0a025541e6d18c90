"""Runs commands on the host, and waits for conditions."""

import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
DEADLINE_SECONDS = 600
COMMAND_TIMEOUT_SECONDS = 1000
# Runs the next argument as a script that stops at the first failure.
SHELL = ("bash", "-e", "-o", "pipefail", "-c")


class CommandError(Exception):
    """A command exited with a code other than 0."""


def run(*command: str | Path, env: Mapping[str, str] | None = None, cwd: Path | None = None, stdin: str = "") -> str:
    """Returns the command's standard output, without surrounding whitespace."""
    result = subprocess.run(command, env=env, cwd=cwd, input=stdin, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_SECONDS)
    if result.returncode != 0:
        raise CommandError(f"exit code {result.returncode}: {' '.join(map(str, command))}\n{result.stdout[-3000:]}{result.stderr[-3000:]}")
    return result.stdout.strip()


def wait_until(description: str, condition: Callable[[], object]) -> None:
    """Waits until the condition is true. A failed command counts as false."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    failure = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except CommandError as error:
            failure = error
        time.sleep(0.5)
    raise TimeoutError(f"gave up waiting until {description}") from failure


def package(pattern: str) -> Path:
    """Returns the one matching file that deploy/package has made."""
    (path,) = (REPOSITORY / "target/package").glob(pattern)
    return path.resolve()
