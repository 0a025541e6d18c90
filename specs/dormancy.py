#!/usr/bin/env python3
"""A replica that has left a shard becomes dormant, and may return. The shard never gets two leaders, and loses no committed entry.

The shard moves from A to D. The placement map is not modelled: any replica may become dormant at any time, as if it had an outdated map,
and may return at any time. So safety doesn't depend on the map being current. Suspect replicas and `local` records are left out.

Becoming dormant is one step here. So the code must store the new membership no later than the archived state, or a crash breaks a rule.

Usage: dormancy.py [LAST_TERM DORMANCIES]
"""

import sys
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

import raft
from raft import NAMES, Group, Log, Replica, Rules

WAIT = "wait until the archive's last entry id reaches the replica's"
KEEP_POSITION = "keep the purged position"
KEEP_VOTE = "keep the vote"
RAISE_TERM = "raise the term to the archived one"
LEAVE_MEMBERSHIP = "store a membership in which the replica is no voter"
RULES = frozenset({WAIT, KEEP_POSITION, KEEP_VOTE, RAISE_TERM, LEAVE_MEMBERSHIP})
MOVES = {"ABC": "BCD"}


class World(NamedTuple):
    group: Group
    # A dormant replica can install any prefix of this as the archive.
    committed: Log
    # The terms that have had a leader.
    terms: frozenset[int]
    dormancies_left: int


def is_linked(_sender: str, _receiver: str) -> bool:
    return True


def dormant(old: Replica, archive: Log, rules: Rules) -> Replica:
    log = archive if KEEP_POSITION in rules else ()
    term = max(old.term if KEEP_VOTE in rules else 0, raft.last_id(log)[0] if RAISE_TERM in rules else 0)
    raft.require(term >= raft.last_id(log)[0], "a replica's log is newer than its vote, which looks like corruption")
    return Replica(term, log, (len(log), () if LEAVE_MEMBERSHIP in rules else old.membership()))


def leader_steps(world: World, name: str) -> Iterator[World]:
    for _, group in raft.replications(world.group, name, is_linked):
        leader = raft.replica(group, name)
        yield world._replace(group=group, committed=raft.longer(world.committed, leader.log if leader.has_committed() else ()))
    leader = raft.replica(world.group, name)
    if leader.has_committed() and (membership := raft.next_membership(leader.membership(), MOVES)):
        yield world._replace(group=raft.append(world.group, name, membership))


def successors(rules: Rules, last_term: int, world: World) -> Iterator[World]:
    for term in range(2, min(max(world.terms) + 1, last_term) + 1):
        for _, group in raft.elections(world.group, term, is_linked):
            raft.require(term not in world.terms, "a term has two leaders")
            yield world._replace(group=group, terms=world.terms | {term})
    for name, old in zip(NAMES, world.group, strict=True):
        if old.acknowledged:
            yield from leader_steps(world, name)
        for end in range(1, len(world.committed) + 1) if world.dormancies_left else ():
            archive = world.committed[:end]
            if raft.last_id(archive) >= raft.last_id(old.log) or WAIT not in rules:
                group = raft.with_replica(world.group, name, dormant(old, archive, rules))
                yield world._replace(group=group, dormancies_left=world.dormancies_left - 1)


def search(last_term: int, dormancies: int, rules: Rules) -> int:
    start = World(raft.FIRST_GROUP, raft.FIRST_LOG, frozenset({1}), dormancies)
    return len(raft.explore([start], partial(successors, rules, last_term)))


if __name__ == "__main__":
    last_term, dormancies = map(int, sys.argv[1:] or ("2", "2"))
    raft.check(RULES, partial(search, last_term, dormancies))
