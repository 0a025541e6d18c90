"""Runs the commands of a procedure in the manual against a node."""

import re
import subprocess
from pathlib import Path

from node import ADMIN_PORT, BINARIES, CLIENT_PORT, Node
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError, wait_for

PAGES = Path(__file__).parents[2] / "docs" / "operations"


def commands_of(page: str, heading: str) -> str:
    """The shell blocks of a section, as one script."""
    [section] = (text for text in (PAGES / page).read_text().split("\n## ") if text.startswith(f"{heading}\n"))
    blocks = re.findall(r"^```(?:sh|bash)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    assert blocks, f"{heading} has no commands"
    return "".join(blocks)


def play(node: Node, page: str, heading: str, replacements: dict[str, str] | None = None) -> str:
    """Runs a section on the node's machine until a command fails, and returns the output. `replacements` fills in its examples."""
    script = commands_of(page, heading)
    for example, actual in (replacements or {}).items():
        assert example in script, f"{heading} lacks {example}"
        script = script.replace(example, actual)
    script = script.replace("/var/lib/duramen", str(node.data)).replace("/etc/duramen/duramen.toml", "/dev/null")
    output = ""
    for position, part in enumerate(re.split(r"^systemctl (\w+) duramen\n", script, flags=re.MULTILINE)):
        if position % 2:
            systemctl(node, part)
        else:
            output += run_shell(node, part)
    return output


def systemctl(node: Node, action: str) -> None:
    assert action in ("stop", "start", "restart")
    if action != "start" and node.process:
        node.process.terminate()
        node.process.wait(DEADLINE_SECONDS)
        node.process = None
    if action != "stop":
        node.spawn()
        wait_for("the admin port", lambda: node.admin("/status"))


def run_shell(node: Node, script: str) -> str:
    environment = ENVIRONMENT | {
        "PATH": f"{BINARIES}:{ENVIRONMENT['PATH']}",
        "DURAMEN_ENDPOINT": f"http://{node.host}:{CLIENT_PORT}",
        "DURAMEN_ADMIN": f"http://{node.host}:{ADMIN_PORT}",
    }
    command = ["bash", "-euc", script]
    result = subprocess.run(command, cwd=node.directory, env=environment, capture_output=True, text=True, timeout=3 * DEADLINE_SECONDS)
    if result.returncode != 0:
        raise CommandError(f"exit code {result.returncode}: {result.stderr}{result.stdout}")
    return result.stdout
