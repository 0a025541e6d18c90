"""The fixtures. All tests share one control plane and one object store."""

import os
import secrets
from collections.abc import Iterator

import pytest
import trustme
from control_plane import ControlPlane
from kubelet import Kubelet
from release import Release
from sandbox import HOST_ADDRESS, create_network
from store import Store


@pytest.fixture(scope="session")
def network() -> None:
    create_network()


@pytest.fixture(scope="session")
def kubelet(network: None, tmp_path_factory: pytest.TempPathFactory) -> Kubelet:
    # The pods' user must be able to read the files that the kubelet creates.
    os.umask(0o022)
    api = ControlPlane(tmp_path_factory.mktemp("control-plane"), trustme.CA(), HOST_ADDRESS)
    return Kubelet(api, tmp_path_factory.mktemp("pods"))


@pytest.fixture(scope="session")
def store(network: None, tmp_path_factory: pytest.TempPathFactory) -> Store:
    return Store(tmp_path_factory.mktemp("store"))


@pytest.fixture
def release(kubelet: Kubelet, store: Store) -> Iterator[Release]:
    """A release that is not installed yet."""
    release = Release(f"test-{secrets.token_hex(3)}", kubelet, store)
    yield release
    release.uninstall()


@pytest.fixture(scope="module")
def cluster(kubelet: Kubelet, store: Store) -> Iterator[Release]:
    """Three ready nodes with TLS, tokens and an encrypted archive. Tests leave them that way."""
    release = Release(f"cluster-{secrets.token_hex(3)}", kubelet, store)
    release.apply()
    release.wait_until_ready(3)
    yield release
    release.uninstall()
