"""Runs seeded sequences of faults and restores, and compares the cluster with a model after each step."""

import argparse
import itertools
import logging
import os
import random
import shutil
import sys
import tempfile
import time
import traceback
from pathlib import Path

import archive_losses
import cluster_restores
import faults
import stream_restores
from deployment import Deployment
from machines import create_network
from model import Violation
from planted import PLANTED_BUGS
from processes import ENVIRONMENT
from sequence import Sequence
from soak import SOURCE_SETTINGS, Soak
from source import Source

WEIGHTS = faults.STEPS | stream_restores.STEPS | cluster_restores.STEPS | archive_losses.STEPS
STEPS = {step.__name__: step for step in WEIGHTS}


def parse_arguments():
    parser = argparse.ArgumentParser(prog="tests/checker/run BINARIES", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="the first sequence's seed (default: random)")
    parser.add_argument("--length", type=int, default=40, help="the number of steps in a sequence (default: 40)")
    parser.add_argument("--minutes", type=float, help="run sequences for this long (default: run one)")
    parser.add_argument("--steps", nargs="+", choices=STEPS, metavar="STEP", help=f"run these steps in order: {', '.join(STEPS)}")
    parser.add_argument("--soak", type=float, metavar="MINUTES", help="instead, check that the use of resources levels off under load")
    parser.add_argument("--plant", choices=PLANTED_BUGS, help="expect to find this bug, which tests/planted-bugs/check has planted")
    parser.add_argument("--hold", type=float, default=0, metavar="MINUTES", help="keep a failed cluster running for this long")
    options = parser.parse_args()
    if options.plant:
        if options.plant.startswith("rule."):
            ENVIRONMENT["FAILPOINTS"] = f"{options.plant}=return"
        options.steps = options.steps or list(itertools.islice(itertools.cycle(PLANTED_BUGS[options.plant]), options.length))
    return options


def run_steps(sequence, seed, options, deadline):
    steps = [STEPS[name] for name in options.steps or []] or random.Random(seed).choices([*WEIGHTS], WEIGHTS.values(), k=options.length)
    sequence.begin()
    for step in itertools.takewhile(lambda _: time.monotonic() < deadline, steps):
        sequence.step += 1
        # Timing affects how many random numbers a step takes, but must not affect the next step's choices.
        sequence.random.seed(f"{seed}/step {sequence.step}")
        sequence.deployment.note(f"== step {sequence.step}: {step.__name__}")
        began = time.monotonic()
        print(f"{sequence.step:4} {step.__name__:24}", end="")
        step(sequence)
        sequence.check_tables()
        sequence.check_past()
        print(f"{time.monotonic() - began:4.0f} s")
    sequence.deployment.tool("duramen-restore", "verify", "--full")
    sequence.resize_groups(0)
    return ", ".join(f"{count} {name}" for name, count in [("steps", sequence.step), *sequence.counts.items()])


def run_sequence(seed, options, deadline):
    directory, began = Path(tempfile.mkdtemp(prefix=f"duramen-checker-{seed}.")), time.monotonic()
    logging.basicConfig(filename=directory / "clients.log", level=logging.INFO, format="%(asctime)s %(message)s", force=True)
    print(f"seed {seed} runs in {directory}")
    with Deployment(directory) as deployment, Source(deployment, SOURCE_SETTINGS if options.soak else {}) as source:
        try:
            deployment.create()
            if options.soak:
                summary = Soak(deployment, source, seed).run(options.soak)
            else:
                summary = run_steps(Sequence(deployment, source, seed), seed, options, deadline)
        except Exception as error:
            if options.plant and isinstance(error, Violation):
                print(f"\nseed {seed} has found the planted bug {options.plant}: {error}")
                shutil.rmtree(directory, ignore_errors=True)
                os._exit(0)
            print(f"\n{traceback.format_exc()}seed {seed} FAILED; the logs, disks and archive are in {directory}", file=sys.stderr)
            deployment.store.save(directory)
            time.sleep(60 * options.hold)
            # Clients may be blocked. The namespaces take everything with them.
            os._exit(1)
    shutil.rmtree(directory)
    print(f"seed {seed} passed in {time.monotonic() - began:.0f} s: {summary}")


def main():
    options = parse_arguments()
    create_network()
    # The store's threads share the interpreter with the clients, and wait for it several times in each request.
    sys.setswitchinterval(0.0005)
    deadline = time.monotonic() + 60 * (options.minutes or float("inf"))
    for seed in itertools.count(options.seed):
        run_sequence(seed, options, deadline)
        if not options.minutes or time.monotonic() > deadline:
            break
    if options.plant:
        sys.exit(f"the checker has missed the planted bug {options.plant}")


if __name__ == "__main__":
    main()
