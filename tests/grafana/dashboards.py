"""Reads the dashboards' queries, and expands them as Grafana does."""

import json
import re
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Query:
    panel: str  # such as "overview/Nodes"
    index: int
    expression: str
    legend_format: str

    def expand(self, seconds: float, cluster: str = ".*", node: str = ".*", tenant: str = ".*") -> str:
        variables = {"__rate_interval": f"{round(seconds * 1000)}ms", "cluster": cluster, "node": node, "tenant": tenant}
        return re.sub(r"\$(\w+)", lambda match: variables[match[1]], self.expression)

    def legend(self, labels: dict[str, str]) -> str:
        return re.sub(r"\{\{(\w+)\}\}", lambda match: labels.get(match[1], ""), self.legend_format).strip()


def read_queries(grafana: Path) -> list[Query]:
    """Returns every query of every panel, including the panels in collapsed rows."""
    return [
        Query(f"{file.stem}/{panel['title']}", index, target["expr"], target["legendFormat"])
        for file in sorted(grafana.glob("dashboards/*.json"))
        for item in json.loads(file.read_text())["panels"]
        for panel in (item["panels"] if item["type"] == "row" else [item])
        for index, target in enumerate(panel["targets"])
    ]
