"""Steps that must lose nothing, and change no result."""

import functools
import signal

from deployment import PATIENCE_SECONDS, WINDOW_DAYS
from workload import COMPACTED


def under_load(action):
    @functools.wraps(action)
    def step(sequence):
        with sequence.load():
            action(sequence, sequence.deployment)
            sequence.deployment.settle()
        sequence.check_moment_under_load()
        sequence.check_present()

    return step


def some_nodes(sequence):
    return sequence.random.sample(sequence.deployment.nodes, sequence.random.choice([1, 1, 2, 3, 6]))


def one_zone(sequence):
    zone = sequence.random.choice("abc")
    return [node for node in sequence.deployment.nodes if node.zone == zone]


@under_load
def kill(sequence, deployment):
    nodes = some_nodes(sequence)
    deployment.kill(nodes)
    sequence.pause(0, 4)
    deployment.start(nodes)


@under_load
def power_cut(sequence, deployment):
    nodes = sequence.random.choice([deployment.nodes, some_nodes(sequence)])
    deployment.kill(nodes)
    for node in nodes:
        node.machine.drop_unsynced_writes()
    deployment.start(nodes)


@under_load
def freeze(sequence, deployment):
    nodes = some_nodes(sequence)
    deployment.note(f"freeze {nodes}")
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    sequence.pause(1, 8)
    for node in nodes:
        node.process.send_signal(signal.SIGCONT)


@under_load
def partition(sequence, deployment):
    """Clients still reach all nodes. A long partition outlasts `cluster.replace_after`."""
    side = sequence.random.sample(deployment.nodes, sequence.random.randint(1, 3))
    links = [(one, other) for one in side for other in deployment.nodes if other not in side]
    links = sequence.random.choice([links + [link[::-1] for link in links], links, links[::2]])
    deployment.note(f"cut {links}")
    for one, other in links:
        one.machine.drop_packets_to(other.machine)
    sequence.pause(*sequence.random.choice([(1, 6), (1, 6), (22, 28)]))
    for node in deployment.nodes:
        node.machine.reconnect()


@under_load
def lose_zone(sequence, deployment):
    nodes = one_zone(sequence)
    deployment.destroy(nodes)
    sequence.pause(0, 3)
    deployment.start(nodes)


@under_load
def move_shards(sequence, deployment):
    number = sequence.random.choice(deployment.nodes).number()
    deployment.ctl("cluster", "drain", number)
    deployment.ctl("cluster", "drain", number, "--cancel")


@under_load
def store_outage(sequence, deployment):
    deployment.store.is_down, deployment.store.blocked = True, [""]
    sequence.pause(1, 12)
    nodes = some_nodes(sequence)
    deployment.kill(nodes)
    deployment.start(nodes)
    sequence.pause(1, 4)
    deployment.store.is_down, deployment.store.blocked = False, []


@under_load
def rotate_key(sequence, deployment):
    old, new = deployment.key, deployment.directory / f"{sequence.step}.key"
    deployment.tool("duramen-archiver", "key", "generate", new)
    deployment.tool("duramen-archiver", "key", "add", f"file:{new}")
    deployment.key = new
    for node in deployment.nodes:
        node.process.terminate()
        assert node.process.wait(PATIENCE_SECONDS) == 0, f"{node} has not shut down cleanly"
        node.process = None
        deployment.start([node])
        deployment.settle()
    deployment.tool("duramen-archiver", "key", "retire", f"file:{old}")
    old.unlink()


@under_load
def restart_clients(sequence, _):
    sequence.source.kill_mirror()
    sequence.source.start_mirror()
    for count in sequence.random.choice([0, 1, 3]), 2:
        sequence.resize_groups(count)
        sequence.pause(0.5, 2)


def pass_days(sequence):
    """A run counts at most two days. Erasure makes it rewrite every segment that has an expired record."""
    # Nothing is deleted until the window and a further week have passed.
    runs = sequence.random.choice([1, 2, 5, 8])
    with sequence.load():
        for _ in range(runs):
            sequence.clock.advance(2, at_once=sequence.random.random() < 0.15)
            report = sequence.deployment.maintain("--erase")
            sequence.counts["days"] += 2
            sequence.counts["deleted objects"] += report["deleted"]["segments"] + report["merging"]["swept"]["objects"]
            sequence.counts["thinned batches"] += report["merging"]["dropped_batches"]
        sequence.deployment.settle()
    if 2 * runs > WINDOW_DAYS:
        sequence.stale_tables |= COMPACTED
    sequence.check_present()


STEPS = {
    kill: 3,
    power_cut: 3,
    freeze: 1,
    partition: 3,
    lose_zone: 1,
    move_shards: 2,
    store_outage: 1,
    rotate_key: 1,
    restart_clients: 1,
    pass_days: 7,
}
