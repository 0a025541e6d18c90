"""A new tenant on a node with TLS, and clients with its tokens."""

import itertools
from contextlib import ExitStack

from certificates import issue
from node import Node
from raw import RawClient
from wire import Login

ALL_RIGHTS = "read,append,admin"
KINDS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "certificate"]
NUMBERS = itertools.count()


class Tenant(ExitStack):
    def __init__(self, node: Node) -> None:
        super().__init__()
        self.node, self.name = node, f"tenant-{next(NUMBERS)}"
        node.ctl("tenant", "create", self.name)
        self.owner = self.client(self.login())

    def login(self, rights: str = ALL_RIGHTS, *options: str, name: str | None = None, kind: str = "PLAIN") -> Login:
        """Creates a token that is limited to this tenant."""
        name = name or f"token-{next(NUMBERS)}"
        create = ["token", "create", name, "--tenant", self.name, "--allow", rights, *options]
        if kind == "certificate":
            certificate = issue(self.node.authority, self.node.directory, name)
            self.node.ctl(*create, "--subject-of", certificate)
            return Login(self.node.ca, self.name, None, name, certificate=certificate)
        file = self.node.directory / f"{name}.token"
        self.node.ctl(*create, "--out", file)
        return Login(self.node.ca, self.name, file.read_text().strip(), name, kind)

    def client(self, login: Login, client_id: str = "raw") -> RawClient:
        return self.enter_context(RawClient(self.node.kafka, client_id, login))

    def limit(self, *options: str) -> None:
        self.node.ctl("tenant", "limit", self.name, *options)
