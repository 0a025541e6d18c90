#!/usr/bin/env python3
"""Every interleaving of three runs of expiry, a branch, a reader with a hold, and a shard that was stuck.

The branch and the reader want the instant 5. The shard's latest is 5, and later 9. The runs want floors at 6, 7 and 8.
Noting counts as losing: the week until the delete is a second defence. The rules must hold, and fail without each of their parts.
"""

from collections import namedtuple

WANTED = 5
# `hold` is the number of the floor from which the hold keeps, if the floor's run has seen it.
Floor = namedtuple("Floor", "number kept hold")
Run = namedtuple("Run", "step floor keeps", defaults=(None, None))
World = namedtuple("World", "floors latest maker reader runs lost")


def of_hold(floor):
    return max(floor.number - 1, 0) if floor.hold is None else floor.hold


def run_step(world, at, without):
    """The run after its next request, and what that changes in the world."""
    step, floor, keeps = world.runs[at]
    is_held = world.reader in ("look", "ok", "no") and without != "holds"
    if step == "read the floor":
        return Run("take stock", world.floors[-1]), {}
    if step == "take stock":
        kept = max(floor.kept, min(WANTED + 1 + at, world.latest))
        hold = of_hold(floor) if is_held and without != "holds in floors" else None
        return Run("write the floor", Floor(floor.number + 1, kept, hold)), {}
    if step == "write the floor":
        if floor.number != len(world.floors) and without != "numbers":
            return Run("done"), {}
        return Run("list holds", floor), {"floors": world.floors + (floor,)}
    if step == "list holds":
        kept = world.floors[of_hold(floor)].kept if is_held else floor.kept
        return Run("list branches", None, kept <= WANTED), {}
    if step == "list branches":
        return Run("note", None, keeps or world.maker != "put"), {}
    return Run("done"), {"lost": world.lost or not keeps}


def successors(world, without):
    looked = "ok" if world.floors[-1].kept <= WANTED or without == "the look" else "no"
    yield world._replace(latest=9)
    # A command that has failed is typed again.
    yield world._replace(maker={"put": "look", "look": looked, "no": "look", "ok": "ok"}[world.maker])
    yield world._replace(reader={"put": "look", "look": looked}.get(world.reader, "released"))
    for at in range(len(world.runs)):
        run, changes = run_step(world, at, without) if world.runs[at].step != "done" else (world.runs[at], {})
        yield world._replace(runs=world.runs[:at] + (run,) + world.runs[at + 1 :], **changes)


def holds(without):
    start = World((Floor(0, 0, None),), WANTED, "put", "put", (Run("read the floor"),) * 3, False)
    seen, todo = {start}, [start]
    for world in todo:
        if world.lost and "ok" in (world.maker, world.reader):
            return False
        new = set(successors(world, without)) - seen
        seen |= new
        todo.extend(new)
    print(f"without {without}: nothing is lost in {len(seen)} states")
    return True


assert holds("nothing")
for part in ("numbers", "the look", "holds", "holds in floors"):
    assert not holds(part), f"the model does not need {part}"
