"""Steps that damage or restore topics on the running cluster."""

from concurrent.futures import ThreadPoolExecutor
from time import sleep

from deployment import PATIENCE_SECONDS, ToolError
from faults import some_nodes
from model import compare_records, require
from processes import wait_for
from readers import read_kafka, timestamp
from workload import AUDIT, EVENTS, LEDGER, MIRRORED, PRICES, TOTALS

LOCAL = [EVENTS, PRICES, LEDGER, TOTALS]


def last_restore(sequence, name):
    """Waits until the topic has no running restore, and returns the start time and state of its last one."""

    def ended():
        try:
            [status] = sequence.ctl("stream", "restore", name, "--status")
        except ToolError as error:
            if error.code != "unknown_stream":
                raise
            return None, None
        return (status["started"], status["state"]) if status["ended"] else sleep(0.5)

    return wait_for(f"the end of the restore of {name}", ended, PATIENCE_SECONDS)


def restore(sequence, name, *options, target=None):
    """Restores exactly once, although nodes may be killed meanwhile."""
    deployment, before = sequence.deployment, last_restore(sequence, target or name)

    def run():
        try:
            return deployment.tool("duramenctl", "stream", "restore", name, "--yes", *options)
        except ToolError as error:
            if not error.is_transient:
                raise
        last = last_restore(sequence, target or name)
        return last != before and last[1] == "finished"

    with ThreadPoolExecutor() as pool:
        task = pool.submit(wait_for, f"the restore of {name}", run, PATIENCE_SECONDS)
        if sequence.random.random() < 0.4:
            sequence.pause(0, 1)
            nodes = some_nodes(sequence)
            deployment.kill(nodes)
            deployment.start(nodes)
        task.result()
    deployment.settle()
    sequence.stale_tables.add(name)


def maybe_copying(sequence):
    return ["--rate=50MiB"] * (sequence.random.random() < 0.25)


def past_of(sequence, names, *unchanged):
    """A point at which the topics existed, with today's value in these attributes."""

    def is_suitable(point):
        if not point.topics.keys() >= set(names):
            return False
        return all(getattr(point.topics[name], field) == getattr(sequence.topics[name], field) for name in names for field in unchanged)

    point = sequence.past(is_suitable)
    return point, f"--as-of={timestamp(point.time)}"


def wait_for_empty_groups(sequence):
    sequence.resize_groups(0)
    wait_for("empty groups", lambda: not any(group["member_count"] for group in sequence.ctl("group", "list")), PATIENCE_SECONDS)


def trim(sequence, name=None):
    name = name or sequence.random.choice(LOCAL)
    with sequence.load():
        for index, partition in sequence.random.sample([*enumerate(sequence.topics[name].partitions)], 3):
            partition.start = sequence.random.randint(partition.start, partition.end)
            sequence.ctl("stream", "trim", f"{name}~{index}" if index else name, partition.start)
    sequence.check_present()


def untrim(sequence):
    name = sequence.random.choice(LOCAL)
    point, as_of = past_of(sequence, [name], "replaced_in")
    trim(sequence, name)
    topic = sequence.topics[name]
    pairs = [*zip(topic.partitions, point.topics[name].partitions, strict=True)]
    if all(old.start >= partition.start for partition, old in pairs):
        return
    with sequence.load():
        restore(sequence, name, "--untrim", as_of, *maybe_copying(sequence))
    for partition, old in pairs:
        partition.start = min(partition.start, old.start)
    sequence.check_present()


def revert(sequence):
    name = sequence.random.choice([EVENTS, PRICES])
    point, as_of = past_of(sequence, [name], "restored_in")
    # In a compacted topic, no read could tell whether a racing record was discarded or overwritten.
    with sequence.load(without={name} - {EVENTS}):
        began = sequence.clock.now()
        restore(sequence, name, "--revert", as_of)
        ended = sequence.clock.now()
        sequence.pause(0.5, 1)
    for write in [write for write in sequence.writes if write.records and write.records[0][0] == name]:
        write.may_be_discarded = write.sent < ended
        if write.acknowledged < began:
            sequence.writes.remove(write)
    topic = sequence.topics[name]
    topic.restored_in = sequence.step
    for partition, old in zip(topic.partitions, point.topics[name].partitions, strict=True):
        partition.records, partition.start = dict(old.records), max(partition.start, old.start)
    sequence.check_present()


def replace(sequence):
    name, restores_cursors = sequence.random.choice([EVENTS, PRICES]), sequence.random.random() < 0.5
    point, as_of = past_of(sequence, [name])
    wait_for_empty_groups(sequence)
    with sequence.load(without=[name]):
        restore(sequence, name, "--replace", as_of, *["--restore-cursors"] * restores_cursors, *maybe_copying(sequence))
    current, restored = sequence.topics[name], point.topics[name].copy(replaced_in=sequence.step, restored_in=sequence.step)
    for key in current.offsets.keys() | restored.offsets.keys():
        now, then = current.offsets.get(key, {None}), restored.offsets.get(key, {None})
        if restores_cursors:
            restored.offsets[key] = then | {0} if None in then else then
        elif current.restored_in == point.topics[name].restored_in:
            restored.offsets[key] = now
        # The current offset is safe only if the group has read the restored records before it.
        elif restored.partitions[key[1]].readable().items() <= current.partitions[key[1]].records.items():
            restored.offsets[key] = then | now
    sequence.topics[name] = restored
    sequence.workload.restart([name])
    sequence.resize_groups(2)
    sequence.check_present()


def roll_back_application(sequence):
    names, is_revert = [LEDGER, TOTALS], sequence.random.random() < 0.5
    point, as_of = past_of(sequence, names, *["restored_in"] * is_revert)
    # Only a commit since that time links the topics.
    while not any(write.is_transaction and write.acknowledged < sequence.clock.now() for write in sequence.writes):
        sequence.write_briefly()
    sequence.check_present()
    if not is_revert:
        wait_for_empty_groups(sequence)
    with sequence.load(without=names):
        restore(sequence, sequence.random.choice(names), "--revert" if is_revert else "--replace", "--linked", as_of)
    for name in names:
        replaced_in = sequence.topics[name].replaced_in if is_revert else sequence.step
        sequence.topics[name] = point.topics[name].copy(replaced_in=replaced_in, restored_in=sequence.step)
    offsets = dict.fromkeys(sequence.topics[AUDIT].offsets, {None}) | point.topics[AUDIT].offsets
    sequence.topics[AUDIT].offsets = {key: allowed | {0} if None in allowed else allowed for key, allowed in offsets.items()}
    sequence.stale_tables.update(names)
    sequence.workload.restart(names)
    sequence.resize_groups(2)
    sequence.check_present()


def delete(sequence, name):
    """Returns the topic as an undelete must bring it back."""
    sequence.workload.restart([name])
    deleted = sequence.topics.pop(name).copy(replaced_in=sequence.step, restored_in=sequence.step)
    with sequence.load():
        sequence.ctl("topic", "delete", name, done="unknown_stream")
    sequence.check_present()
    return deleted


def undelete(sequence):
    name = sequence.random.choice(LOCAL)
    since = timestamp(sequence.clock.now())
    deleted = delete(sequence, name)
    with sequence.load():
        if sequence.random.random() < 0.25:
            sequence.ctl("tenant", "restore", "default", "--deleted-since", since, "--yes")
        else:
            restore(sequence, name, *maybe_copying(sequence))
    sequence.topics[name] = deleted
    sequence.stale_tables.add(name)
    sequence.check_present()


def keep_new(sequence):
    deleted = delete(sequence, EVENTS)
    sequence.create_topic(EVENTS)
    sequence.write_briefly()
    sequence.check_present()
    with sequence.load(without=[EVENTS]):
        restore(sequence, EVENTS, "--keep-new", "--partitioner=unchanged")
    for index, (partition, new) in enumerate(zip(deleted.partitions, sequence.topics[EVENTS].partitions, strict=True)):
        partition.records |= enumerate(new.readable().values(), partition.end)
        if None in deleted.offsets.get(("bookmarks", index), {None}):
            deleted.offsets["bookmarks", index] = {None, 0}
    sequence.topics[EVENTS] = deleted
    sequence.check_present()


def copy(sequence):
    name, target = sequence.random.choice([*LOCAL, MIRRORED]), f"copy-{sequence.step}"
    point, as_of = past_of(sequence, [name])
    with sequence.load():
        restore(sequence, name, as_of, "--as", target, target=target)
    sequence.topics[target] = point.topics[name].copy()
    sequence.check_present()
    delete(sequence, target)


def restore_into_kafka(sequence):
    target = f"restored-{sequence.step}"
    point, as_of = past_of(sequence, [MIRRORED])
    force = [] if sequence.source.sync_point(as_of) else ["--force"]
    sequence.ctl("mirror", "restore", sequence.source.file, MIRRORED, as_of, "--as", target, *force)
    found, expected = read_kafka(sequence.source.kafka.addresses, names=[target])[target], point.topics[MIRRORED]
    # The source has no gaps, so its offsets stay the same.
    compare_records(f"on Kafka: {target}", expected, [partition.records for partition in found.partitions])
    offsets = {key: offset for key, offset in expected.offsets.items() if None not in offset}
    require(found.offsets.items() >= offsets.items(), f"on Kafka: {target} has the offsets {found.offsets} instead of {offsets}")


STEPS = {trim: 2, untrim: 3, revert: 3, replace: 3, roll_back_application: 3, undelete: 2, keep_new: 1, copy: 1, restore_into_kafka: 1}
