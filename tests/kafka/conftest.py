"""The nodes that tests share. A test that restarts or reconfigures a single node starts its own."""

import re
from collections.abc import Iterator

import pytest
from batches import batch, numbered
from brokers import ApacheKafka
from certificates import secure
from mirrored import Mirror
from node import Node
from raw import RawClient
from tenant import Tenant


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow-share", metavar="NUMBER/COUNT", help="Of every COUNT slow tests, run only the one at NUMBER modulo COUNT.")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if share := config.getoption("--slow-share"):
        number, count = map(int, share.split("/"))
        slow = [item for item in items if item.get_closest_marker("slow")]
        omitted = [item for position, item in enumerate(slow) if position % count != number % count]
        items[:] = [item for item in items if item not in omitted]
        config.hook.pytest_deselected(items=omitted)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if config.getoption("--slow-share"):
        for item in terminalreporter.stats.get("deselected", []):
            terminalreporter.write_line(f"OMITTED {item.nodeid}")


@pytest.fixture
def topic(request: pytest.FixtureRequest) -> str:
    """A name that no other test uses. The topic doesn't exist yet."""
    return re.sub("[^a-z0-9]+", "-", request.node.name.lower().removeprefix("test_")).strip("-")


@pytest.fixture
def group(topic: str) -> str:
    return f"{topic}-group"


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def client(node: Node) -> Iterator[RawClient]:
    with RawClient(node.kafka) as client:
        yield client


@pytest.fixture(scope="module")
def secure_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """A node that requires TLS and tokens. Its small batch limit allows a low append quota."""
    with secure(Node(tmp_path_factory.mktemp("secure"), {"log.record_limit": "128KiB", "log.batch_limit": "256KiB"})) as node:
        yield node


@pytest.fixture
def tenant(secure_node: Node) -> Iterator[Tenant]:
    with Tenant(secure_node) as tenant:
        yield tenant


@pytest.fixture(scope="module")
def kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApacheKafka]:
    with ApacheKafka(tmp_path_factory.mktemp("kafka")) as kafka:
        yield kafka


@pytest.fixture
def mirror(node: Node, kafka: ApacheKafka, topic: str) -> Mirror:
    return Mirror(node, kafka.addresses, topic)


@pytest.fixture
def copied(kafka, mirror, topic, group):
    """A topic with ten records and a group, and its stopped mirror."""
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(numbered("old", 10)))
    kafka.client.commit(group, topic, 4)
    mirror.once()
    return numbered("old", 10)
