"""Steps that lose the bucket, restore from an unfinished replica of it, or keep a point in time beyond the retention window."""

import json
import re
import subprocess

from cluster_restores import check_survivors, rebuild
from deployment import PATIENCE_SECONDS, ToolError
from model import Violation, compare_records, require
from processes import ENVIRONMENT
from readers import by_partition, timestamp

# Each kept branch stops the segments of its time from expiring.
MAX_KEPT_BRANCHES = 2
# A flush may also fail because of an election.
FLUSH_ATTEMPTS = 3


def check_export(sequence, point, *target):
    """Compares every topic in the archive with a point. The archive is known to be complete, so a failed export is a wrong result too."""
    for name, topic in sorted(point.topics.items()):
        try:
            lines = sequence.deployment.tool("duramen-restore", "export", name, *target)
        except ToolError as error:
            raise Violation(f"a complete archive can't be exported: {error}") from None
        compare_records(f"export {name} {' '.join(target)}", topic, by_partition(lines, len(topic.partitions)))


def try_to_flush(sequence):
    try:
        return sequence.deployment.tool("duramenctl", "archive", "flush")
    except ToolError:
        return None


def recover_bucket(sequence):
    """Runs the manual's checks after the objects are back, and returns whether they pass."""
    if not any(try_to_flush(sequence) for _ in range(FLUSH_ATTEMPTS)):
        return False
    try:
        sequence.deployment.tool("duramen-restore", "verify", "--full", "--dry-run")
    except ToolError as error:
        # A node may have written a closed timestamp just after the loss. The manual says to set it aside, with all later ones.
        problems = [finding["problem"] for finding in json.loads(error.output)["verdict"]["findings"]]
        successors = [re.fullmatch(r"missing, although (\S+) names it as its predecessor", problem) for problem in problems]
        require(problems and all(successors), f"the flush has left a corrupt archive: {problems}")
        first, objects = "archive/" + min(found[1] for found in successors), sequence.deployment.store.objects
        for key in [key for key in objects.copy() if key >= first and key.startswith(first.rpartition("/")[0])]:
            del objects[key]
        return recover_bucket(sequence)
    return True


def lose_bucket(sequence):
    """The bucket is replaced by a replica that lags, while the nodes keep running. An idle node has no reason to look at the bucket."""
    deployment, is_idle = sequence.deployment, sequence.random.random() < 0.5
    replicated = sequence.clock.now()
    sequence.ctl("archive", "flush")
    replica = deployment.store.objects.copy()
    sequence.write_briefly()
    sequence.source.wait_for_sync_point(sequence.clock.now())
    if is_idle:
        sequence.source.kill_mirror()
        sequence.resize_groups(0)
        # Compaction follows the last records within this time.
        sequence.pause(12, 15)
    sequence.ctl("archive", "flush")
    deployment.store.objects = replica

    is_recovered = recover_bucket(sequence)
    if is_recovered:
        sequence.check_present(is_mirror_paused=True)
        check_export(sequence, sequence.last_point, "--branch", deployment.branch, "--latest")
        sequence.counts["recovered buckets"] += 1
    else:
        # The operator has been told that the leaders no longer have the lost entries.
        deployment.destroy(deployment.nodes)
        rebuild(sequence, "hydrate", "--latest")
    if is_idle:
        sequence.source.start_mirror()
        sequence.resize_groups(2)
    if not is_recovered:
        check_survivors(sequence, replicated, keeps_archived=False)


def partial_replica(sequence):
    """A replica is complete as of one day. The next copy works in the order of the keys, and is interrupted."""
    deployment, point = sequence.deployment, sequence.last_point
    store = deployment.store
    sequence.ctl("archive", "flush")
    replica = store.objects.copy()
    with sequence.load():
        sequence.clock.advance(2)
        deployment.maintain("--erase")
        deployment.settle()
    sequence.check_present()

    later = sorted(item for item in store.objects.copy().items() if item[0] not in replica)
    after_horizons = 1 + max(index for index, (key, _) in enumerate(later) if "/_floors/" in key)
    replica.update(later[: sequence.random.choice([after_horizons, sequence.random.randrange(len(later))])])
    copies = {key.replace("archive/", "replica/", 1): body for key, body in replica.items()}
    store.objects.update(copies)
    source = ["--archive", store.url.replace("/archive?", "/replica?"), "--branch", point.branch]
    check_export(sequence, point, *source, "--target-time", timestamp(point.time))
    for key in copies:
        del store.objects[key]


def keep_point(sequence):
    """Every later step compares a kept branch with its point."""
    deployment, point, branch = sequence.deployment, sequence.past(), f"kept-{sequence.step}"
    sequence.ctl("archive", "flush")
    deployment.tool("duramen-restore", "branch", branch, "--branch", point.branch, "--target-time", timestamp(point.time), "--keep")
    sequence.kept[branch] = point
    if len(sequence.kept) > MAX_KEPT_BRANCHES:
        oldest = next(iter(sequence.kept))
        deployment.tool("duramen-restore", "branch", "delete", oldest, "--confirm", oldest)
        del sequence.kept[oldest]

    # An auditor starts a node on it, which would trim and compact it.
    options = ["--data", branch, "--branch", branch, "--listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0"]
    command = deployment.command("duramen", "serve", *options)
    node = subprocess.run(command, cwd=deployment.directory, env=ENVIRONMENT, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    require(node.returncode and branch in node.stderr, f"a node on {branch} has exited with {node.returncode}: {node.stderr[-500:]}")
    check_export(sequence, point, "--branch", branch, "--latest")


STEPS = {lose_bucket: 2, partial_replica: 1, keep_point: 2}
