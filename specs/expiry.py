#!/usr/bin/env python3
"""Every interleaving of three runs of expiry, a branch, a reader with a hold, and a shard that was stuck.

The branch and the reader want the instant 5. The shard's latest is 5, and later 9. The runs want floors at 6, 7 and 8.
Noting counts as losing: the week until the delete is a second defence. The rules must hold, and fail without each of their parts.

A second model, further down, covers a deleted branch that is undeleted while expiry runs.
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


def is_safe(start, next_worlds, is_wrong, without):
    seen, todo = {start}, [start]
    for world in todo:
        if is_wrong(world):
            return False
        new = set(next_worlds(world, without)) - seen
        seen |= new
        todo.extend(new)
    if without == "nothing":
        print(f"nothing is lost in {len(seen)} states")
    return True


def holds(without):
    start = World((Floor(0, 0, None),), WANTED, "put", "put", (Run("read the floor"),) * 3, False)
    return is_safe(start, successors, lambda world: world.lost and "ok" in (world.maker, world.reader), without)


assert holds("nothing")
for part in ("numbers", "the look", "holds", "holds in floors"):
    assert not holds(part), f"the model does not need {part}"

# One segment that only a deleted branch needs. `undelete` works during the week between noting and deleting, so here the week is
# modelled: each run advances the age by one week. A note is the age at which the segment is due. Any run may stall for ever.
NEVER = 99
Horizon = namedtuple("Horizon", "number age lapsed")
Sweep = namedtuple("Sweep", "step horizon was_due keeps notes", defaults=(None,) * 4)
Archive = namedtuple("Archive", "horizon notes marked written held gone undelete sweeps")


def sweep_step(archive, sweep, without):
    """The run after its next request, and what that changes in the archive."""
    step, horizon, was_due, keeps, notes = sweep
    is_deleted = archive.marked and (not archive.written or without == "suspension")
    if step == "read the floor":
        return Sweep("take stock", archive.horizon), {}
    if step == "take stock":
        return Sweep("survey", Horizon(horizon.number + 1, horizon.age + 1, is_deleted)), {}
    if step == "survey":
        return Sweep("write the floor", horizon, archive.notes[-1] <= horizon.age or without == "the first survey"), {}
    if step == "write the floor" and horizon.number == archive.horizon.number + 1:
        return sweep._replace(step="list holds"), {"horizon": horizon}
    if step == "list holds":
        return sweep._replace(step="read the marker", keeps=archive.held or not horizon.lapsed), {}
    if step == "read the marker":
        return sweep._replace(step="survey again", keeps=keeps or (not archive.marked and without != "the second read")), {}
    if step == "survey again":
        return sweep._replace(step="act", notes=archive.notes), {}
    # The second survey is optional, so it can't be relied on to see a newer note.
    if step == "act" and not keeps and was_due and (without != "the first survey" or notes[-1] <= horizon.age):
        return Sweep("done"), {"gone": True}
    if step == "act" and notes == archive.notes and keeps != (notes[-1] == NEVER):
        return Sweep("done"), {"notes": notes + (NEVER if keeps else horizon.age + 1,)}
    return Sweep("done"), {}


def undelete_step(archive, without):
    """What the next request of `undelete` changes. After a rejection, the command is typed again."""
    step, seen = archive.undelete
    if step == "hold":
        return {"undelete": ("read the floor", None), "held": without != "the hold"}
    if step == "read the floor":
        return {"undelete": ("check", archive.horizon)}
    if step == "check":
        notes = {"due dates": (), "older notes": archive.notes[-1:]}.get(without, archive.notes)
        if archive.gone or (seen.lapsed and any(due <= seen.age for due in notes)):
            return {"undelete": ("hold", None), "held": False}
        return {"undelete": ("remove the marker", None)}
    if step == "remove the marker":
        return {"undelete": ("write a floor", None), "marked": False}
    if step == "write a floor" and (archive.horizon.lapsed or without != "overtaking"):
        return {"undelete": ("release", None), "horizon": Horizon(archive.horizon.number + 1, archive.horizon.age, False)}
    return {} if step == "killed" else {"undelete": ("ok", None), "held": False}


def next_archives(archive, without):
    yield archive._replace(**undelete_step(archive, without))
    if archive.undelete[0] == "write a floor":
        yield archive._replace(undelete=("killed", None), held=False)
    for at, sweep in enumerate(archive.sweeps):
        sweep, changes = sweep_step(archive, sweep, without)
        # The runs are interchangeable.
        yield archive._replace(sweeps=tuple(sorted(archive.sweeps[:at] + (sweep,) + archive.sweeps[at + 1 :])), **changes)


def undeletes(without):
    def is_wrong(archive):
        is_wanted = archive.written or not archive.marked
        return (archive.gone and is_wanted) or (archive.undelete[0] == "ok" and archive.horizon.lapsed)

    start = Archive(Horizon(0, 0, False), (NEVER,), True, False, False, False, ("hold", None), (Sweep("read the floor"),) * 3)
    return all(is_safe(start._replace(written=written), next_archives, is_wrong, without) for written in (True, False))


assert undeletes("nothing")
for part in ("suspension", "the hold", "due dates", "older notes", "the first survey", "the second read", "overtaking"):
    assert not undeletes(part), f"the model does not need {part}"
