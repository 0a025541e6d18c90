"""A real Prometheus that scrapes every second."""

import json
import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from waiting import TIMEOUT_SECONDS, wait_until

# This is also the scrape timeout, so a sample is at most this much newer than its timestamp.
SCRAPE_SECONDS = 1

Sample = tuple[dict[str, str], float]


class Prometheus:
    def __init__(self, program: Path, directory: Path, address: str, clusters: dict[str, list[str]]) -> None:
        self.address = address
        targets = [{"targets": instances, "labels": {"cluster": name}} for name, instances in clusters.items()]
        job = {"job_name": "duramen", "scrape_interval": f"{SCRAPE_SECONDS}s", "static_configs": targets}
        (directory / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
        arguments = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={address}", "--log.level=error"]
        self.process = subprocess.Popen([program, *arguments], cwd=directory)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def query(self, expression: str, at: float) -> list[Sample]:
        """Runs an instant query. NaN is left out, because Grafana draws nothing for it."""
        return [(one["metric"], float(one["value"][1])) for one in self._result(expression, at) if one["value"][1] != "NaN"]

    def scrapes(self, instance: str, start: float, end: float) -> list[tuple[float, bool]]:
        """Returns the time of each scrape of an instance, and whether it succeeded."""
        found = self._result(f'up{{instance="{instance}"}}[{max(1, round((end - start) * 1000))}ms]', end)
        return [(at, value == "1") for series in found for at, value in series["values"]]

    def wait_for_scrapes(self, instances: list[str], after: float) -> None:
        def scraped() -> bool:
            return all(any(up and at > after for at, up in self.scrapes(one, after, time.time())) for one in instances)

        wait_until("every node is scraped", scraped)

    def _result(self, expression: str, at: float) -> Any:
        with closing(HTTPConnection(self.address, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/api/v1/query?" + urlencode({"query": expression, "time": f"{at:.3f}"}))
            response = connection.getresponse()
            body = response.read().decode()
        if response.status == 503:
            raise ConnectionError(f"Prometheus is not ready: {body}")
        assert response.status == 200, f"{expression}: {body}"
        return json.loads(body)["data"]["result"]
