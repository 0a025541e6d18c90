"""Apache Kafka, and the mirror that copies it."""

from contextlib import ExitStack
from datetime import datetime
from time import sleep

from brokers import ApacheKafka
from deployment import PATIENCE_SECONDS
from model import Partition, Topic
from processes import start, wait_for
from workload import MIRRORED, PARTITIONS


class Source(ExitStack):
    def __init__(self, deployment, settings):
        super().__init__()
        self.deployment, self.process = deployment, None
        self.file, self.log = deployment.directory / "mirror.toml", deployment.directory / "mirror.log"
        self.kafka = self.enter_context(ApacheKafka(deployment.directory, settings={"log.retention.ms": -1} | settings))
        self.kafka.client.create(MIRRORED, PARTITIONS[MIRRORED])
        self.file.write_text(f'name = "kafka"\ntopics = ["{MIRRORED}"]\nsync_interval = "1s"\nkafka.bootstrap = ["{self.kafka.addresses}"]')
        # What Kafka has, whatever happens to the copy.
        self.topic = Topic([Partition() for _ in range(PARTITIONS[MIRRORED])])
        self.callback(self.kill_mirror)

    def start_mirror(self):
        with self.log.open("a") as log:
            self.process = start(self.log, *self.deployment.command("duramenctl", "mirror", "run", self.file), stdout=log)

    def kill_mirror(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def sync_point(self, *options):
        """It is 0 if there is none."""
        points = [status["sync_point"] for status in self.deployment.ctl("mirror", "status", *options)]
        return datetime.fromisoformat(points[0]).timestamp() if any(points) else 0

    def wait_for_sync_point(self, after):
        def has_passed():
            assert self.process.poll() is None, f"the mirror has exited:\n{self.log.read_text()[-2000:]}"
            return self.sync_point() > after or sleep(0.5)

        wait_for("a sync point", has_passed, PATIENCE_SECONDS)
