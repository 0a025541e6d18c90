"""Steps that recover the whole cluster or some of its shards, while the groups and the mirror keep running."""

import json
import shutil
from contextlib import suppress
from itertools import permutations
from time import sleep

from deployment import PATIENCE_SECONDS, SHARDS, ToolError
from faults import one_zone
from model import Write, copy_of
from processes import wait_for
from readers import timestamp
from workload import AUDIT, COMPACTED, MIRRORED, TOTALS, new_record


def rebuild(sequence, command, *options):
    """Call this when all data directories are gone."""
    deployment, branch = sequence.deployment, f"step-{sequence.step}"
    deployment.store.blocked = []
    target = [branch] if command == "branch" else ["--to", deployment.nodes[0].data, "--new-branch", branch]
    try:
        deployment.tool("duramen-restore", command, *target, *options)
    except ToolError as error:
        # A salvage reports a known loss in this way.
        if (command, error.exit_code) != ("salvage", 3):
            raise
    deployment.branch = branch
    deployment.start(deployment.nodes)
    deployment.settle()
    sequence.workload.restart()
    sequence.stale_tables |= COMPACTED


def resume_mirror(sequence):
    sequence.ctl("mirror", "resume", sequence.source.file)
    sequence.topics[MIRRORED] = sequence.source.topic.copy()
    sequence.check_present()


def point_in_time(sequence):
    """The point may be on an abandoned branch, which undoes an earlier restore."""
    points = [point for point in sequence.all_points if sequence.is_retained(point) and point.topics.keys() == sequence.topics.keys()]
    point = sequence.random.choice(points[-12:])
    sequence.ctl("archive", "flush")
    sequence.deployment.destroy(sequence.deployment.nodes)
    rebuild(sequence, sequence.random.choice(["hydrate", "branch"]), "--branch", point.branch, "--target-time", timestamp(point.time))
    sequence.topics, sequence.last_point = copy_of(point.topics), point
    sequence.check_present(is_mirror_paused=True)
    resume_mirror(sequence)


def outrun_archive(sequence):
    """Writes while the shards stop archiving, one after another. Returns a time through which the archive is complete."""
    with sequence.load():
        flushed = sequence.clock.now()
        sequence.ctl("archive", "flush")
        sequence.pause(0, 1)
    with sequence.load(without=[AUDIT]):
        for shard in sequence.random.sample(range(SHARDS + 1), SHARDS + 1):
            sequence.pause(0, 1)
            sequence.deployment.store.blocked.append(f"/shard-{shard:04}/")
    append_without_archive(sequence)
    return flushed


def append_without_archive(sequence):
    """The record can't be archived, so it should get no acknowledgement. It may still survive in a WAL."""
    offsets = [offset for write in sequence.writes for topic, index, offset, _ in write.records if (topic, index) == (AUDIT, 0)]
    offset = max(offsets) + 1 if offsets else sequence.topics[AUDIT].partitions[0].end
    key, value = new_record(sequence.random, AUDIT)
    file = sequence.deployment.directory / "record.jsonl"
    file.write_text(json.dumps({"partition": 0, "key": key, "value": value}))
    write = Write(sequence.clock.now(), [(AUDIT, 0, offset, (key, value))])
    sequence.writes.append(write)
    with suppress(ToolError):
        sequence.deployment.tool("duramenctl", "append", AUDIT, "--import", file, "--timeout=2s")
        write.acknowledged = sequence.clock.now()


def check_survivors(sequence, flushed, keeps_archived):
    def is_required(write):
        topic = (write.records or write.commits)[0][0]
        return (topic == AUDIT and keeps_archived) or (topic != MIRRORED and write.acknowledged < flushed)

    records = [record for write in sequence.writes for record in write.records]
    sequence.check_present(is_required, is_mirror_paused=True)
    # This shows whether the disasters are severe enough to test anything.
    lost = [offset not in sequence.topics[name].partitions[index].records for name, index, offset, _ in records]
    sequence.counts["records lost in disasters"] += sum(lost)
    resume_mirror(sequence)


def lose_all_disks(sequence):
    flushed = outrun_archive(sequence)
    sequence.deployment.destroy(sequence.deployment.nodes)
    command, target = sequence.random.choice([("hydrate", "--latest-per-shard")] * 2 + [("hydrate", "--latest"), ("branch", "--latest")])
    rebuild(sequence, command, target)
    check_survivors(sequence, flushed, keeps_archived=target == "--latest-per-shard")


def salvage(sequence):
    deployment, flushed = sequence.deployment, outrun_archive(sequence)
    deployment.kill(deployment.nodes)
    survivors = one_zone(sequence)[: sequence.random.randint(1, 2)]
    copies = [shutil.copytree(node.data, deployment.directory / f"survivor-{sequence.step}-{node}") for node in survivors]
    deployment.destroy(deployment.nodes)
    rebuild(sequence, "salvage", *["--no-download"] * (sequence.random.random() < 0.5), "--from", *copies)
    check_survivors(sequence, flushed, keeps_archived=True)
    for directory in copies:
        shutil.rmtree(directory)


def recover_shards(sequence):
    """Two nodes are lost while a shard's third replica and its archive lag. Shard 0 keeps its majority."""
    deployment = sequence.deployment
    nodes = {node.number(): node for node in deployment.nodes}
    metadata, *shards = ([replica["node"] for replica in shard["replicas"]] for shard in deployment.nodes[0].admin("/cluster")["shards"])
    choices = [order for replicas in shards for order in permutations(replicas, 3) if 2 * len({*metadata} - {*order[:2]}) > len(metadata)]
    *lost, lagging = sequence.random.choice(choices)
    with sequence.load():
        flushed = sequence.clock.now()
        sequence.ctl("archive", "flush")
    # This recovery may keep a part of a transaction, so none runs.
    with sequence.load(without=[AUDIT, TOTALS]):
        deployment.store.blocked = ["/shard-"]
        deployment.kill([nodes[lagging]])
        sequence.pause(2, 4)
    deployment.destroy([nodes[number] for number in lost])
    deployment.store.blocked = []
    deployment.start([nodes[lagging]])
    wait_for("the recovery", lambda: try_to_recover(sequence, lost), PATIENCE_SECONDS)
    deployment.start([nodes[number] for number in lost])
    deployment.settle()
    sequence.workload.restart()
    sequence.stale_tables |= COMPACTED
    check_survivors(sequence, flushed, keeps_archived=True)


def try_to_recover(sequence, lost):
    """The command fails until the lagging node has started, and the others have noticed the loss."""
    try:
        return sequence.ctl("cluster", "recover", "--lost", ",".join(map(str, lost)), "--yes")
    except ToolError as error:
        if error.code != "unreachable" and "still running" not in str(error):
            raise
        return sleep(1)


def delete_old_branches(sequence):
    """Otherwise they would keep most segments from expiring."""
    for branch in sorted({point.branch for point in sequence.all_points} - {sequence.deployment.branch}):
        sequence.deployment.tool("duramen-restore", "branch", "delete", branch, "--confirm", branch)
        sequence.all_points = [point for point in sequence.all_points if point.branch != branch]


def drill(sequence):
    sequence.ctl("archive", "flush")
    sequence.deployment.tool("duramen-restore", "verify", "--full")
    sequence.deployment.tool("duramen-restore", "drill", "--latest", "--scratch", f"drill-{sequence.step}")


STEPS = {point_in_time: 2, lose_all_disks: 2, salvage: 2, recover_shards: 2, delete_old_branches: 2, drill: 1}
