"""Serves a mock AWS account with moto on a loopback port: `mock_aws.py PORT`. Prints `ready` once it listens.

The account starts with the subnets in `SUBNETS`. `POST /reset` returns it to that state.
"""

import logging
import os
import sys
import threading
from collections.abc import Iterable
from unittest import mock
from wsgiref.types import StartResponse, WSGIEnvironment

from moto.core import DEFAULT_ACCOUNT_ID
from moto.ec2.models import ec2_backends
from moto.moto_api._internal.models import moto_api_backend
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from werkzeug.serving import make_server

import moto_patches

REGION = "eu-central-1"

# For each VPC's address prefix, the zone of each subnet. Subnet N has the ID subnet-0123456789abcdefN, with N in hexadecimal, and the
# addresses PREFIX.N.0/24. The examples' READMEs use the first subnets.
SUBNETS = {
    "10.0": {0: "a", 1: "a", 2: "b", 3: "c", 4: "a", 5: "b", 6: "c", 7: "a", 8: "b", 9: "c"},
    "10.2": {0xA: "a", 0xB: "b", 0xC: "c"},
}


def reset_account() -> None:
    moto_api_backend.reset()
    ec2 = ec2_backends[DEFAULT_ACCOUNT_ID][REGION]
    for prefix, zones in SUBNETS.items():
        vpc = ec2.create_vpc(f"{prefix}.0.0/16")
        for number, zone in zones.items():
            with mock.patch("moto.ec2.models.subnets.random_subnet_id", return_value=f"subnet-0123456789abcdef{number:x}"):
                ec2.create_subnet(vpc.id, f"{prefix}.{number}.0/24", availability_zone=REGION + zone)


class Application:
    """Passes requests to moto one at a time, because its backends are not thread-safe."""

    def __init__(self) -> None:
        self._moto = DomainDispatcherApplication(create_backend_app)
        self._lock = threading.Lock()

    def __call__(self, request: WSGIEnvironment, respond: StartResponse) -> Iterable[bytes]:
        with self._lock:
            if (request["REQUEST_METHOD"], request["PATH_INFO"]) == ("POST", "/reset"):
                reset_account()
                respond("204 No Content", [])
                return []
            return list(self._moto(request, respond))


def main() -> None:
    # The modules attach AWS's managed policies, and wait for each ECS service to have its one task.
    os.environ.update(MOTO_IAM_LOAD_MANAGED_POLICIES="true", MOTO_ECS_SERVICE_RUNNING="1")
    logging.getLogger("werkzeug").setLevel(logging.WARNING)
    moto_patches.install()
    reset_account()
    server = make_server("127.0.0.1", int(sys.argv[1]), Application(), threaded=True)
    print("ready", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
