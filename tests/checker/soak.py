"""A steady mixed load with maintenance, under which the use of every resource must level off."""

import math
import os
import re
import statistics
import time
from pathlib import Path

from deployment import PATIENCE_SECONDS, WINDOW_DAYS
from model import require
from processes import start, wait_for
from readers import timestamp
from workload import AUDIT, COMPACTED, EVENTS, LEDGER, MIRRORED, PARTITIONS, PRICES, Group, Workload

MIB = 1 << 20
# A maintenance run counts at most this many.
DAYS_PER_ROUND = 2
# Maintenance keeps some snapshots for 46 days before the retention horizon. Growth is normal until then.
WARM_UP_ROUNDS = (46 + WINDOW_DAYS + 9) // DAYS_PER_ROUND
MIN_ROUNDS = WARM_UP_ROUNDS + 20
# The archive holds what the last rounds have written, so its figures are comparable only if all rounds take equally long.
ROUND_SECONDS = 120
LOAD_SECONDS = 12
RECORDS_PER_TURN = 20
# Retention by age ignores the jumps of the clock, so each topic has a size limit.
TOPIC_BYTES = 12 * MIB
COMPACTION = ["cleanup.policy=compact", "max.compaction.lag.ms=60000"]
# Kafka has the real clock, so it limits its topic by size.
SOURCE_SETTINGS = {"log.retention.bytes": MIB, "log.segment.bytes": MIB, "log.retention.check.interval.ms": 5000}
# A figure may grow by 10%, and by the amount for its unit.
TOLERANCE = {"MiB": 2, "files": 10, "objects": 20}


def resident_mib(process):
    assert process.poll() is None, f"{process.args} has exited"
    return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) / 1024


def open_files(process):
    return len(os.listdir(f"/proc/{process.pid}/fd"))


def used_mib(mount_point):
    disk = os.statvfs(mount_point)
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize / MIB


def find_growth(samples):
    """Compares the median of each figure in the second half of the samples with that in the first."""
    half, growth = len(samples) // 2, []
    for name, unit in samples[0]:
        first, second = (statistics.median(sample[name, unit] for sample in part) for part in (samples[:half], samples[half:]))
        print(f"{name:24} {first:9.1f} -> {second:9.1f} {unit}")
        if second > 1.1 * first + TOLERANCE[unit]:
            growth.append(name)
    return growth


class Soak:
    def __init__(self, deployment, source, seed):
        self.deployment, self.source, self.clock, self.ctl = deployment, source, deployment.clock, deployment.ctl
        self.workload = Workload(deployment.kafka, source.kafka.addresses, self.clock, seed, RECORDS_PER_TURN)
        self.groups = [Group(deployment.kafka, protocol, [EVENTS, LEDGER, MIRRORED]) for protocol in ("classic", "consumer")]
        self.table_follower, self.records = None, 0

    def run(self, minutes):
        deadline, samples = time.monotonic() + 60 * minutes, []
        self.begin()
        while time.monotonic() < deadline:
            self.play_round(len(samples))
            samples.append(self.sample())
            figures = ", ".join(f"{name} {value:.0f} {unit}" for (name, unit), value in samples[-1].items())
            print(f"day {DAYS_PER_ROUND * len(samples)}: {figures}")
        self.deployment.tool("duramen-restore", "verify", "--full")
        for group in self.groups:
            group.resize(0)
        self.table_follower.kill()
        assert len(samples) >= MIN_ROUNDS, f"{len(samples)} rounds are too few for a result; allow time for {MIN_ROUNDS}"
        growth = find_growth(samples[WARM_UP_ROUNDS:])
        require(not growth, f"these figures keep growing: {', '.join(growth)}")
        return f"{DAYS_PER_ROUND * len(samples)} days, {self.records} records"

    def begin(self):
        for name in sorted(PARTITIONS.keys() - {MIRRORED}):
            settings = COMPACTION if name in COMPACTED else [f"retention.bytes={TOPIC_BYTES // PARTITIONS[name]}"]
            options = [f"--setting={setting}" for setting in settings]
            self.ctl("topic", "create", name, "--partitions", PARTITIONS[name], *options, *["--ack=archived"] * (name == AUDIT))
        self.source.start_mirror()
        self.source.wait_for_sync_point(0)
        command = self.deployment.command("duramenctl", "table", "follow", f"{PRICES}.db", "--stream", PRICES)
        self.table_follower = start(self.deployment.directory / "table.log", *command)

    def play_round(self, number):
        """Each round has new producers and group members, because leaks often hide in the state of departed clients."""
        round_end = time.monotonic() + ROUND_SECONDS
        self.workload.restart()
        for group in self.groups:
            group.resize(1)
            group.resize(2)
        writes, end = [], time.monotonic() + LOAD_SECONDS
        with self.workload.running(PARTITIONS, writes):
            self.use_short_lived_topic(f"scratch-{number}")
        while time.monotonic() < end:
            # The writers slow down in a longer block.
            with self.workload.running(PARTITIONS, writes):
                time.sleep(3)
        self.check_groups(writes)
        with self.workload.running(PARTITIONS, writes := []):
            self.clock.advance(DAYS_PER_ROUND)
            self.deployment.maintain("--merge")
            spare = round_end - time.monotonic()
            if spare < 0:
                print(f"this round is {-spare:.0f} s late, which raises the archive's next figures; the machine is too busy")
            time.sleep(max(spare, 0))
        self.check_groups(writes)

    def use_short_lived_topic(self, name):
        self.ctl("topic", "create", name, "--partitions", 4, done="stream_exists")
        as_of = f"--as-of={timestamp(self.clock.now())}"
        self.ctl("append", name, self.source.file)
        self.ctl("stream", "restore", name, "--revert", as_of, "--yes")
        self.ctl("read", EVENTS, "--all-partitions", as_of, "--limit", 100)
        self.ctl("topic", "delete", name, done="unknown_stream")

    def check_groups(self, writes):
        records = [record for write in writes if write.acknowledged < math.inf for record in write.records]
        self.records += len(records)
        for group in self.groups:
            values = {value for topic, _, _, (_, value) in records if topic in group.topics}
            wait_for(f"{group.name} to receive all records", lambda group=group, values=values: values <= group.values, PATIENCE_SECONDS)
            for processor in self.workload.processors:
                require(not processor.aborted & group.values, f"{group.name} has received aborted records")
            group.values.clear()

    def sample(self):
        nodes, objects = self.deployment.nodes, self.deployment.store.objects.copy()
        others = [self.source.process, self.table_follower]
        return {
            ("nodes' memory", "MiB"): sum(resident_mib(node.process) for node in nodes),
            ("nodes' descriptors", "files"): sum(open_files(node.process) for node in nodes),
            ("nodes' disks", "MiB"): sum(used_mib(node.machine.disk) for node in nodes),
            ("mirror's memory", "MiB"): resident_mib(self.source.process),
            ("table's memory", "MiB"): resident_mib(self.table_follower),
            ("their descriptors", "files"): sum(map(open_files, others)),
            ("archive", "objects"): len(objects),
            ("archive's size", "MiB"): sum(map(len, objects.values())) / MIB,
        }
