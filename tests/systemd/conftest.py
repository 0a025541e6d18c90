"""Provides the shared network, and adds the machines' journals to the report of a failed test."""

from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from host import CommandError, run
from network import Network


@pytest.fixture(scope="session")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    with closing(Network(tmp_path_factory.mktemp("network"))) as network:
        yield network


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and item.config.option.basetemp:
        for root in sorted({path.resolve() for path in Path(item.config.option.basetemp).glob("*/machine-*/root")}):
            with suppress(CommandError):
                lines = run("journalctl", f"--directory={root}/var/log/journal", "--lines=30", "--no-hostname").splitlines()
                report.sections.append((f"journal of {root.parent.name}", "\n".join(line[:300] for line in lines)))
    return report
