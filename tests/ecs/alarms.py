"""Evaluates the cluster alarms in moto against the newest metrics in the nodes' output. The alarms' durations are ignored."""

import json

import boto3
from scheduler import Scheduler

# A namespace, a metric name and dimensions.
Series = tuple[str, str, frozenset[tuple[str, str]]]


class ClusterAlarms:
    def __init__(self, ecs: Scheduler) -> None:
        self._ecs = ecs
        self._alarms: dict[str, tuple[float, set[Series]]] = {}
        for alarm in boto3.client("cloudwatch").get_paginator("describe_alarms").paginate().search("MetricAlarms[?Metrics]"):
            if any(query.get("Expression") == "MAX(METRICS())" for query in alarm["Metrics"]):
                assert alarm["ComparisonOperator"] == "GreaterThanThreshold", alarm
                inputs = set()
                for metric in (query["MetricStat"]["Metric"] for query in alarm["Metrics"] if not query.get("Expression")):
                    dimensions = frozenset((dimension["Name"], dimension["Value"]) for dimension in metric["Dimensions"])
                    inputs.add((metric["Namespace"], metric["MetricName"], dimensions))
                self._alarms[alarm["AlarmName"]] = (alarm["Threshold"], inputs)

    def inputs(self) -> set[Series]:
        return {series for _, inputs in self._alarms.values() for series in inputs}

    def emitted(self) -> dict[Series, float]:
        values = {}
        for task in list(self._ecs.nodes.values()):
            complete_lines = task.container.log.read_text().split("\n")[:-1]
            for line in map(json.loads, [line for line in complete_lines if '"_aws"' in line][-1:]):
                (directive,) = line["_aws"]["CloudWatchMetrics"]
                for names in directive["Dimensions"]:
                    dimensions = frozenset((name, line[name]) for name in names)
                    values |= {(directive["Namespace"], each["Name"], dimensions): line[each["Name"]] for each in directive["Metrics"]}
        return values

    def firing(self) -> set[str]:
        values = self.emitted()
        return {name for name, (threshold, inputs) in self._alarms.items() if any(values.get(series, 0) > threshold for series in inputs)}
