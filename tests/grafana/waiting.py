"""Waiting for conditions."""

import time
from collections.abc import Callable

TIMEOUT_SECONDS = 180


def wait_until(what: str, condition: Callable[[], object]) -> None:
    """Polls until the condition holds. A failed connection counts as not yet."""
    deadline, cause = time.monotonic() + TIMEOUT_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as error:
            cause = error
        time.sleep(0.25)
    raise AssertionError(f"timed out waiting until {what}") from cause
