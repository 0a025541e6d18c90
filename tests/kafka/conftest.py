"""The nodes that tests share. A test that restarts or reconfigures a single node starts its own."""

import re
from collections.abc import Iterator

import pytest
from certificates import secure
from node import Node
from raw import RawClient
from tenant import Tenant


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
