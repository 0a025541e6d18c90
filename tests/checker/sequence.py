"""The state of one sequence of steps, and the comparisons that follow each step."""

import math
import random
import time
from collections import Counter
from contextlib import contextmanager

from deployment import PATIENCE_SECONDS, WINDOW_DAYS, ToolError
from machines import DAY_SECONDS
from model import Partition, Point, Topic, apply, brief, compare, compare_records, copy_of, latest_values, require
from processes import wait_for
from readers import by_partition, read_kafka, table_rows, timestamp
from workload import AUDIT, COMPACTED, EVENTS, LEDGER, MIRRORED, PARTITIONS, Group, Workload

EAGER_COMPACTION = ["cleanup.policy=compact,delete", "max.compaction.lag.ms=1000", "delete.retention.ms=60000"]


def is_mirrored(write):
    return (write.records or write.commits)[0][0] == MIRRORED


class Sequence:
    def __init__(self, deployment, source, seed):
        self.deployment, self.source, self.clock, self.ctl = deployment, source, deployment.clock, deployment.ctl
        self.random, self.step, self.counts = random.Random(seed), 0, Counter()
        self.workload = Workload(deployment.kafka, source.kafka.addresses, self.clock, seed)
        self.groups = [Group(deployment.kafka, protocol, [EVENTS, LEDGER, MIRRORED]) for protocol in ("classic", "consumer")]
        # The present is `topics` with `writes` applied.
        self.topics, self.writes = {MIRRORED: source.topic.copy()}, []
        self.last_point, self.all_points = None, []
        # The topics whose tables have a reason to be stale.
        self.stale_tables = set()
        # The point of each kept branch.
        self.kept = {}

    def begin(self):
        for name in sorted(PARTITIONS.keys() - {MIRRORED}):
            self.create_topic(name)
        self.source.start_mirror()
        self.source.wait_for_sync_point(0)
        self.resize_groups(2)
        self.write_briefly()
        self.check_present()

    def create_topic(self, name):
        options = [f"--setting={setting}" for setting in EAGER_COMPACTION if name in COMPACTED] + ["--ack=archived"] * (name == AUDIT)
        self.ctl("topic", "create", name, "--partitions", PARTITIONS[name], *options, done="stream_exists")
        partitions = [Partition() for _ in range(PARTITIONS[name])]
        self.topics[name] = Topic(partitions, name in COMPACTED, replaced_in=-self.step, restored_in=-self.step)

    def resize_groups(self, count):
        for group in self.groups:
            group.resize(count)

    @contextmanager
    def load(self, without=()):
        for processor in self.workload.processors:
            processor.input_end = self.topics[AUDIT].partitions[processor.index].end
        known = len(self.writes)
        with self.workload.running(self.topics.keys() - set(without), self.writes):
            self.pause(0.5, 1.5)
            yield
        writes = self.writes[known:]
        apply({MIRRORED: self.source.topic}, filter(is_mirrored, writes), None, lambda write: write.acknowledged < math.inf)
        self.counts["records"] += sum(len(write.records) for write in writes)
        self.counts["transactions"] += sum(write.is_transaction for write in writes)

    def write_briefly(self):
        with self.load():
            pass

    def pause(self, shortest, longest):
        time.sleep(self.random.uniform(shortest, longest))

    def is_retained(self, point):
        return point.time > self.clock.now() - (WINDOW_DAYS - 0.5) * DAY_SECONDS

    def past(self, is_suitable=lambda point: True):
        """A point of the current history. Recent ones are more likely."""
        points = [point for point in self.last_point.history() if self.is_retained(point) and is_suitable(point)]
        return points[int(len(points) * self.random.random() ** 2)]

    def add_point(self, moment, topics):
        self.last_point = Point(moment, self.deployment.branch, copy_of(topics), self.last_point)
        self.all_points = [*filter(self.is_retained, self.all_points), self.last_point]
        self.deployment.note(f"point {timestamp(moment)}")

    def check_moment_under_load(self):
        """Checks a time since the last point. Only the workload may have changed anything since then."""
        moment = self.random.choice(self.writes).sent + self.random.uniform(0, 0.02)
        time.sleep(0.02)
        synced = self.source.sync_point("--as-of", timestamp(moment))
        topics, seen = copy_of(self.topics), read_kafka(self.deployment.kafka, moment)
        possible = [write for write in self.writes if write.sent <= moment]
        apply(topics, possible, seen, lambda write: write.acknowledged < (synced if is_mirrored(write) else moment))
        compare(f"under load at {timestamp(moment)}", topics, seen)
        self.add_point(moment, topics)
        self.counts["past times"] += 1

    def check_present(self, is_required=lambda write: True, is_mirror_paused=False):
        """A step that may lose acknowledged writes says which ones must survive."""
        if not is_mirror_paused:
            self.source.wait_for_sync_point(self.clock.now())
        # A commit becomes visible just after its acknowledgement.
        wait_for("the end of all transactions", lambda: not self.ctl("transaction", "list"), PATIENCE_SECONDS)
        seen = read_kafka(self.deployment.kafka)
        apply(self.topics, self.writes, seen, lambda write: write.acknowledged < math.inf and is_required(write))
        self.writes.clear()
        compare("now", self.topics, seen)
        self.add_point(self.clock.now(), self.topics)
        self.check_groups()

    def check_groups(self):
        deadline = time.monotonic() + PATIENCE_SECONDS
        for group in filter(lambda group: group.members, self.groups):
            unread = [
                (name, index, offset, value)
                for name in self.topics.keys() & group.topics
                for index, partition in enumerate(self.topics[name].partitions)
                for offset, (_, value) in partition.readable().items()
            ]
            while unread := [record for record in unread if record[-1] not in group.values]:
                assert not group.errors, f"{group.name} has failed: {group.errors}"
                require(time.monotonic() < deadline, f"{group.name} has not received records: {brief(unread)}")
                time.sleep(0.1)
            for processor in self.workload.processors:
                aborted = processor.aborted & group.values
                require(not aborted, f"{group.name} has received aborted records: {brief(aborted)}")

    def check_past(self):
        point = self.past()
        compare(f"as of {timestamp(point.time)}", point.topics, read_kafka(self.deployment.kafka, point.time))
        self.check_output(self.last_point, self.ctl, "read", "--all-partitions")
        point = self.past()
        self.check_output(point, self.ctl, "read", "--all-partitions", "--as-of", timestamp(point.time))
        self.ctl("archive", "flush")
        point = self.random.choice([*filter(self.is_retained, self.all_points)])
        target = ["--branch", point.branch, "--target-time", timestamp(point.time)]
        self.check_output(point, self.deployment.tool, "duramen-restore", "export", *target)
        self.counts["past times"] += 3
        if self.kept:
            branch, point = self.random.choice(sorted(self.kept.items()))
            self.check_output(point, self.deployment.tool, "duramen-restore", "export", "--branch", branch, "--latest")

    def check_output(self, point, tool, *arguments):
        name, topic = self.random.choice(sorted(point.topics.items()))
        arguments += ("--compacted",) * (self.random.random() < 0.5)
        found = by_partition(tool(*arguments, name), len(topic.partitions))
        compare_records(f"{' '.join(arguments)} {name}", topic, found)

    def check_tables(self):
        for name in sorted(COMPACTED & self.topics.keys()):
            file = self.deployment.directory / f"{name}.db"
            try:
                self.ctl("table", "follow", file, "--stream", name, "--once")
            except ToolError as error:
                if error.code != "stale_table" or name not in self.stale_tables:
                    raise
                self.ctl("table", "rebuild", file)
            self.stale_tables.discard(name)
            partitions = enumerate(self.topics[name].partitions)
            wrong = table_rows(file) ^ {
                (index, *row) for index, partition in partitions for row in latest_values(partition.readable()).items()
            }
            require(not wrong, f"the table of {name} has wrong or missing rows: {brief(wrong)}")
