"""A new tenant on a node with TLS, and clients with its tokens."""

import itertools
from contextlib import ExitStack

from node import Node
from raw import RawClient
from wire import Login

ALL_RIGHTS = "read,append,admin"
NUMBERS = itertools.count()


class Tenant(ExitStack):
    def __init__(self, node: Node) -> None:
        super().__init__()
        self.node, self.name = node, f"tenant-{next(NUMBERS)}"
        node.ctl("tenant", "create", self.name)
        self.owner = self.client(self.login())

    def login(self, rights: str = ALL_RIGHTS, *options: str, name: str | None = None) -> Login:
        """Creates a token that is limited to this tenant."""
        name = name or f"token-{next(NUMBERS)}"
        file = self.node.directory / f"{name}.token"
        self.node.ctl("token", "create", name, "--tenant", self.name, "--allow", rights, "--out", file, *options)
        return Login(self.node.ca, self.name, file.read_text().strip())

    def client(self, login: Login, client_id: str = "raw") -> RawClient:
        return self.enter_context(RawClient(self.node.kafka, client_id, login))

    def limit(self, *options: str) -> None:
        self.node.ctl("tenant", "limit", self.name, *options)
