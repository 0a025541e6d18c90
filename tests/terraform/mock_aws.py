"""Serves a mock AWS account with moto on a loopback port: `mock_aws.py PORT`. Prints `ready` once it listens.

The account starts with the subnets in `SUBNETS`. `POST /reset` returns it to that state.
"""

import gc
import json
import logging
import multiprocessing
import os
import sys
import threading
from collections.abc import Iterator
from unittest import mock
from wsgiref.types import StartResponse, WSGIEnvironment

import moto_patches
from moto.core import DEFAULT_ACCOUNT_ID
from moto.ec2.models import ec2_backends
from moto.iam.models import iam_backends
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from moto.ssm.models import ssm_backends
from werkzeug.serving import make_server
from werkzeug.wrappers import Response

REGION = "eu-central-1"

# For each VPC's address prefix, the zone of each subnet. Subnet N has the ID subnet-0123456789abcdefN, with N in hexadecimal, and the
# addresses PREFIX.N.0/24. The examples' READMEs use the first subnets.
SUBNETS = {
    "10.0": {0: "a", 1: "a", 2: "b", 3: "c", 4: "a", 5: "b", 6: "c", 7: "a", 8: "b", 9: "c"},
    "10.2": {0xA: "a", 0xB: "b", 0xC: "c"},
}


def create_account() -> None:
    ec2 = ec2_backends[DEFAULT_ACCOUNT_ID][REGION]
    for prefix, zones in SUBNETS.items():
        vpc = ec2.create_vpc(f"{prefix}.0.0/16")
        for number, zone in zones.items():
            with mock.patch("moto.ec2.models.subnets.random_subnet_id", return_value=f"subnet-0123456789abcdef{number:x}"):
                ec2.create_subnet(vpc.id, f"{prefix}.{number}.0/24", availability_zone=REGION + zone)
    # moto loads AWS's public images and policies on first use. Load them now, so that a reset doesn't repeat that.
    for parameter in ("ami-amazon-linux-latest/al2023-ami-kernel-default-arm64", "ecs/optimized-ami/amazon-linux-2023/recommended"):
        ssm_backends[DEFAULT_ACCOUNT_ID][REGION].get_parameter(f"/aws/service/{parameter}")
    iam_backends[DEFAULT_ACCOUNT_ID]["aws"].get_roles()


class Server:
    """Serves the account from a forked process. A reset replaces that process, which is seconds faster than moto's own reset."""

    def __init__(self, port: int) -> None:
        self._moto = DomainDispatcherApplication(create_backend_app)
        # moto's backends are not thread-safe.
        self._lock = threading.Lock()
        # Successful responses by invocation ID. The AWS SDK repeats a call whose response it has lost, and some calls aren't idempotent.
        self._responses: dict[str, Response] = {}
        self._listener = make_server("127.0.0.1", port, self._handle, threaded=True)

    def run(self) -> None:
        while True:
            process = multiprocessing.get_context("fork").Process(target=self._serve)
            process.start()
            process.join()
            if process.exitcode != 0:
                sys.exit(f"moto exited with {process.exitcode}")

    def _serve(self) -> None:
        threading.Thread(target=self._listener.serve_forever, args=[0.05], daemon=True).start()
        if parent := multiprocessing.parent_process():
            parent.join()

    def _handle(self, request: WSGIEnvironment, respond: StartResponse) -> Iterator[bytes]:
        with self._lock:
            if (request["REQUEST_METHOD"], request["PATH_INFO"]) != ("POST", "/reset"):
                yield from self._call_moto(request, respond)
                return
            # Stop accepting connections before responding, so that the client's next request goes to the next process.
            self._listener.shutdown()
            respond("204 No Content", [])
            yield b""
            os._exit(0)

    def _call_moto(self, request: WSGIEnvironment, respond: StartResponse) -> list[bytes]:
        try:
            invocation = request.get("HTTP_AMZ_SDK_INVOCATION_ID")
            if not invocation or request["REQUEST_METHOD"] != "POST":
                return list(self._moto(request, respond))
            response = self._responses.get(invocation) or Response.from_app(self._moto, request, buffered=True)
            if response.status_code == 200:
                self._responses[invocation] = response
            return list(response(request, respond))
        except Exception as error:
            # Usually an action that moto lacks. The provider would retry a status of 500 until its timeout.
            logging.exception("moto failed")
            respond("400 Bad Request", [("Content-Type", "application/json")])
            return [json.dumps({"__type": "MotoFailure", "message": repr(error)}).encode()]


def main() -> None:
    # The modules attach AWS's managed policies, and wait for each ECS service to have its one task.
    os.environ.update(MOTO_IAM_LOAD_MANAGED_POLICIES="true", MOTO_ECS_SERVICE_RUNNING="1")
    logging.getLogger("werkzeug").setLevel(logging.WARNING)
    moto_patches.install()
    create_account()
    server = Server(int(sys.argv[1]))
    # Otherwise each garbage collection in a forked process would scan and copy all of the memory.
    gc.freeze()
    print("ready", flush=True)
    server.run()


if __name__ == "__main__":
    main()
