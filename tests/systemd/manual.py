"""Extracts commands from the documentation."""

import re

from host import REPOSITORY


def code_blocks(page: str) -> dict[str, list[str]]:
    """Returns the fenced blocks of a Markdown page, by the heading that precedes them."""
    blocks: dict[str, list[str]] = {}
    heading = ""
    for match in re.finditer(r"^#+ ([^\n]+)$|^```\w*\n(.*?)^```$", (REPOSITORY / page).read_text(), re.MULTILINE | re.DOTALL):
        if match[1]:
            heading = match[1]
        else:
            blocks.setdefault(heading, []).append(match[2])
    return blocks
