"""A copy of the ecs-cluster example with TLS and tokens, and everything that its tasks need to run."""

import http.client
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

import boto3
from botocore.config import Config
from containers import GATEWAY, IMAGES, STORE_VARIABLES, Json, Network
from scheduler import Scheduler

REPOSITORY = Path(__file__).resolve().parents[2]
DEADLINE_SECONDS = 900
# The long lease suits a busy machine.
SETTINGS = {"cluster.shards": "2", "cluster.lease": "1s", "cloudwatch.interval": "1s"}

CREATE_SECRETS = """
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
leaf="$new -addext basicConstraints=CA:FALSE"
$new -subj /CN=clients -out ../ca.pem -keyout ../ca.key
$new -subj /CN=peers -out peers-ca.pem -keyout ../peers-ca.key
$leaf -subj /CN=duramen -out node.pem -keyout node.key -CA ../ca.pem -CAkey ../ca.key -addext 'subjectAltName=DNS:*.duramen.internal'
$leaf -subj /CN=duramen-peer -out peer.pem -keyout peer.key -CA peers-ca.pem -CAkey ../peers-ca.key \
  -addext subjectAltName=DNS:duramen-peer -addext extendedKeyUsage=serverAuth,clientAuth
echo "duramen_$(openssl rand -hex 32)" >admin.token
"""


def wait_for(description: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.5)


def http_status(host: str, port: int, path: str) -> int | None:
    with closing(http.client.HTTPConnection(host, port, timeout=10)) as connection:
        try:
            connection.request("GET", path)
            return connection.getresponse().status
        except OSError:
            return None


class Deployment:
    def __init__(self, cleanup: ExitStack) -> None:
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="duramen-ecs-")))
        urllib.request.urlopen(f"{os.environ['AWS_ENDPOINT_URL']}/reset", data=b"").close()
        for part in ("terraform", "deploy"):
            shutil.copytree(
                REPOSITORY / part, self.directory / part, ignore=shutil.ignore_patterns(".terraform*", "*.tfstate*", "*.tfvars*")
            )
        self._example = self.directory / "terraform/examples/ecs-cluster"
        secrets = self.directory / "secrets"
        secrets.mkdir()
        subprocess.run(["sh", "-ec", CREATE_SECRETS], cwd=secrets, check=True, capture_output=True, umask=0o077)
        network = cleanup.enter_context(closing(Network(self.directory)))
        self._start_store(cleanup)
        self.ecs = cleanup.enter_context(closing(Scheduler(self.directory, secrets, network)))
        self._environment = os.environ | {
            "PATH": f"{IMAGES['0.5.0']}:{os.environ['PATH']}",
            "NO_PROXY": "*",
            # Only the AWS CLI sees this, because the provider is already running.
            "AWS_ENDPOINT_URL_ECS": self.ecs.url,
            "TF_CLI_ARGS_apply": "-auto-approve",
            "TF_CLI_ARGS_destroy": "-auto-approve",
            "DURAMEN_POLL_SECONDS": "0.5",
            "DURAMEN_CA": str(self.directory / "ca.pem"),
            "DURAMEN_TOKEN_FILE": str(secrets / "admin.token"),
            "DURAMEN_ENDPOINT": ",".join(f"https://node-{number}.duramen.internal:7700" for number in (1, 2, 3)),
            "DURAMEN_ADMIN": "https://node-1.duramen.internal:7702",
        }
        self._variables: Json = {}
        self.set(access_secret_arn="arn:aws:secretsmanager:eu-central-1:123456789012:secret:duramen-access-AbCdEf", settings=SETTINGS)

    def _start_store(self, cleanup: ExitStack) -> None:
        command = [os.environ["MINIO"], "server", "--quiet", "--address", f"{GATEWAY}:9000", self.directory / "store"]
        environment = {"HOME": str(self.directory), "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        minio = cleanup.enter_context(subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        cleanup.callback(minio.kill)
        wait_for("MinIO", lambda: http_status(GATEWAY, 9000, "/minio/health/cluster") == 200)
        session = boto3.Session(STORE_VARIABLES["AWS_ACCESS_KEY_ID"], STORE_VARIABLES["AWS_SECRET_ACCESS_KEY"])
        config = Config(proxies={}, retries={"max_attempts": 10})
        session.client("s3", endpoint_url=STORE_VARIABLES["AWS_ENDPOINT_URL"], config=config).create_bucket(Bucket="acme-duramen")

    def set(self, **variables: object) -> None:
        """Sets Terraform variables, which override those in the README."""
        self._variables |= variables
        (self._example / "test.auto.tfvars.json").write_text(json.dumps(self._variables))

    def attempt(self, commands: str) -> subprocess.CompletedProcess[str]:
        words = ["bash", "-euo", "pipefail", "-c", commands]
        return subprocess.run(words, cwd=self._example, env=self._environment, capture_output=True, text=True, timeout=DEADLINE_SECONDS)

    def run(self, commands: str) -> str:
        result = self.attempt(commands)
        assert result.returncode == 0, f"{commands}\n{result.stdout[-3000:]}\n{result.stderr}"
        assert not self.ecs.errors, self.ecs.errors
        return result.stdout

    def follow_readme(self, heading: str) -> str:
        readme = (self._example / "README.md").read_text()
        return self.run(re.search(rf"^## {heading}\n.*?^```\n(.*?)^```$", readme, re.S | re.M)[1])

    def apply(self, **variables: object) -> str:
        self.set(**variables)
        self.ecs.updates.clear()
        return self.run("terraform apply")

    def members(self) -> list[Json]:
        """Waits until the cluster is healthy, and returns its members in the order of their names."""
        status = json.loads(self.run("duramenctl cluster wait-healthy --wait 10m --json"))
        return sorted(status["nodes"], key=lambda node: node["address"])

    def load_balancer_probe(self, service: str) -> int | None:
        (group,) = boto3.client("elbv2").describe_target_groups()["TargetGroups"]
        assert group["HealthCheckProtocol"] == "HTTP", group
        return http_status(self.ecs.nodes[service].container.address, int(group["HealthCheckPort"]), group["HealthCheckPath"])

    def log_tails(self) -> str:
        tails = []
        for log in sorted(self.directory.glob("tasks/*/log"))[-8:]:
            tails += [f"--- {log.parent.name}", *[line for line in log.read_text().splitlines() if '"_aws"' not in line][-8:]]
        return "\n".join(tails)
