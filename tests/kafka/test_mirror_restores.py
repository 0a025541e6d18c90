"""The options of restores into Kafka."""

import csv
import json
import os
from pathlib import Path

import pytest
from batches import batch, numbered
from brokers import read_all
from node import BINARIES, CLIENT_PORT
from processes import run, wait_for, wait_until_equal
from raw import EARLIEST, LATEST
from test_compaction import now
from test_mirror import fill
from test_mirror_coverage import fails, has_warning
from test_mirror_losses import delete

pytestmark = pytest.mark.slow
LARGE = "x" * 5000
SMALL_LIMIT, LARGE_LIMIT = "--set=max.message.bytes=1000", "--set=max.message.bytes=100000"


def values(kafka, topic, partitions=1):
    return [value.decode() for records in read_all(kafka.addresses, topic, partitions) for _, value, *_ in records.values()]


def restore_from_archive(mirror, *arguments):
    command = [BINARIES / "duramen-restore", "kafka", mirror.file, *arguments, "--archive", mirror.node.archive, "--json"]
    return [json.loads(line) for line in run(mirror.node.directory, *command).splitlines()]


@pytest.fixture
def interruptible(kafka, mirror, topic, copied):
    """Adds a record at which a restore with `SMALL_LIMIT` stops."""
    kafka.client.produce(topic, batch([LARGE]))
    mirror.once()
    return [*copied, LARGE]


def test_pattern_restores_several_topics_or_none(kafka, node, mirror, topic, group, tmp_path):
    names = numbered(topic, 3)
    for number, name in enumerate(names):
        kafka.client.create(name, 2)
        kafka.client.produce(name, batch(numbered(name, 5)), 1)
        kafka.client.commit(f"{name}-group", name, number, 1)
    mirror.once()
    for name in names[:2]:
        delete(kafka, name)
    fails(f"topic {names[2]} has records", mirror.ctl, "restore", f"{topic}-*")
    fails("no mirrored topic matches", mirror.ctl, "restore", f"{topic}-*", "nothing-*")
    fails("take one named topic", mirror.ctl, "restore", f"{topic}-*", "--truncate")
    assert not set(names[:2]) & kafka.client.topics()

    results = node.ctl_json("mirror", "restore", mirror.file, f"{topic}-*", "--exclude=*-2", "--map", tmp_path / "map")
    assert [(result["topic"], result["records"]) for result in results] == [(name, 5) for name in names[:2]]
    assert [values(kafka, name, 2) for name in names] == [numbered(name, 5) for name in names]
    assert kafka.client.committed(f"{names[1]}-group")[1] == (1, "")
    assert [names[1], "1", "0", "0", "5"] in csv.reader((tmp_path / "map").read_text().splitlines())


def test_archive_restores_the_same_as_a_node(kafka, mirror, topic, group):
    fill(kafka, topic, 5)
    kafka.client.commit(group, topic, 16, 3)
    mirror.once()
    original, good = read_all(kafka.addresses, topic, 5), now()
    kafka.client.produce(topic, batch(["bad"]))
    mirror.once()
    fails("--force", restore_from_archive, mirror, topic, "--truncate", "--yes", "--as-of", good)
    delete(kafka, topic)
    [result] = restore_from_archive(mirror, topic, "--as-of", good)
    assert read_all(kafka.addresses, topic, 5) == [dict(enumerate(records.values())) for records in original]
    assert (result["records"], kafka.client.committed(group)[3]) == (5 * 14, (12, ""))
    assert restore_from_archive(mirror, topic, "--as", f"new-{topic}", "--no-groups")[0]["records"] == 5 * 14 + 1


def test_kept_offsets_never_move_a_record_down(kafka, mirror, topic, group):
    dense, sparse = f"{topic}-dense", f"{topic}-sparse"
    kafka.client.create(dense, 2, {"cleanup.policy": "compact,delete"})
    for _ in range(30):
        kafka.client.produce(dense, batch([""] * 10_000, key=b"a"))
    kafka.client.produce(dense, batch(["a", "b"], key=b"a"))
    kafka.client.trim(dense, 300_000)
    kafka.client.commit(group, dense, 300_001)
    fill(kafka, sparse, 1)
    mirror.once()
    originals = read_all(kafka.addresses, dense, 2), read_all(kafka.addresses, sparse)
    fails("has been written", mirror.ctl, "restore", dense, "--keep-offsets")
    for name in dense, sparse:
        delete(kafka, name)
    result = mirror.ctl("restore", f"{topic}-*", "--keep-offsets")
    assert (read_all(kafka.addresses, dense, 2), kafka.client.committed(group)[0]) == (originals[0], (300_001, ""))
    assert kafka.client.settings(dense)["cleanup.policy"] == "compact,delete"
    [restored], [original] = read_all(kafka.addresses, sparse), originals[1]
    assert list(restored.values()) == list(original.values()) and all(new >= old for new, old in zip(restored, original, strict=True))
    assert [kafka.client.offset(sparse, bound) for bound in (EARLIEST, LATEST)] == [8, 22]
    assert (result["start_offsets"], result["exact_from_offsets"]) == ({"0": 8}, {"0": 22})


def test_append_repairs_a_recreated_topic_only_once(kafka, client, mirror, topic, group, copied):
    delete(kafka, topic)
    kafka.client.create(topic, 2)
    kafka.client.produce(topic, batch(["new"]))
    kafka.client.commit(group, topic, 1)
    with mirror:
        wait_until_equal(mirror.pending, ["recreated"])
        assert [mirror.ctl("restore", topic, "--append")["records"] for _ in range(2)] == [10, 0]
        assert (kafka.client.values(topic), kafka.client.committed(group)) == (["new", *copied], {0: (1, "")})
        mirror.ctl("accept", topic, "--yes")
        mirror.sync()
    assert client.values(topic) == ["new", *copied]
    fails("has lost no records", mirror.ctl, "restore", topic, "--append")


def test_append_writes_what_each_purge_has_removed(kafka, mirror, topic, copied):
    for start, count in (3, 3), (5, 2):
        kafka.client.trim(topic, start)
        fails("pending", mirror.once)
        assert mirror.ctl("restore", topic, "--append")["records"] == count
    assert values(kafka, topic) == copied[5:] + copied[:5]


def test_append_to_a_compacted_topic_needs_force(kafka, mirror, topic, copied):
    delete(kafka, topic)
    kafka.client.create(topic, settings={"cleanup.policy": "compact"})
    fails("would replace newer ones", mirror.ctl, "restore", topic, "--append")


def test_groups_only_undoes_a_reset(kafka, mirror, topic, group, copied):
    kafka.client.commit(f"other-{group}", topic, 1)
    mirror.once()
    good = now()
    for name in group, f"other-{group}":
        kafka.client.commit(name, topic, 10)
    mirror.once()
    command = ["restore", topic, "--groups-only", f"{topic}*", "--as-of", good, "--yes"]
    assert mirror.ctl(*command)["groups"] == [group]
    assert [kafka.client.committed(name)[0][0] for name in (group, f"other-{group}")] == [4, 10]
    assert kafka.client.values(topic) == copied
    kafka.client.trim(topic, 5)
    fails("no longer has", mirror.ctl, *command)
    delete(kafka, topic)
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(numbered("other", 10)))
    fails("doesn't follow", mirror.ctl, *command)


@pytest.mark.parametrize("has_foreign_record", [False, True])
def test_cancel_deletes_only_what_the_restore_has_written(kafka, mirror, topic, interruptible, has_foreign_record):
    command = ["restore", topic, "--as", f"new-{topic}", SMALL_LIMIT]
    fails("exit code 3", mirror.ctl, *command)
    fails("unfinished restore", mirror.ctl, *command, "--as-of", now())
    if has_foreign_record:
        kafka.client.produce(f"new-{topic}", batch(["foreign"]))
    result = mirror.ctl(*command, "--cancel", "--yes")
    if has_foreign_record:
        assert kafka.client.values(f"new-{topic}") == [*interruptible[:-1], "foreign"]
        assert (result["written_offsets"]["0"]["end"], kafka.client.settings(f"new-{topic}")["retention.ms"]) == (10, "604800000")
    else:
        wait_for("the deletion", lambda: f"new-{topic}" not in kafka.client.topics())
    fails("none of these topics", mirror.ctl, *command, "--cancel", "--yes")


def test_repeated_truncation_does_not_write_each_record_twice(kafka, client, mirror, topic, copied):
    mirror.configure(sync_interval="10s")
    with mirror:
        mirror.sync()
        mirror.ctl("restore", topic, "--truncate", "--yes")
        wait_until_equal(lambda: client.offset(topic, LATEST), 20)
        fails("records twice", mirror.ctl, "restore", topic, "--truncate", "--yes")
    assert values(kafka, topic) == copied


def test_restore_of_the_last_release_continues(kafka, node, mirror, topic, group, interruptible):
    delete(kafka, topic)
    old = [Path(os.environ["LAST_RELEASE"]) / "duramenctl", "-e", f"http://{node.host}:{CLIENT_PORT}"]
    fails("exit code 3", run, node.directory, *old, "mirror", "restore", mirror.file, topic, SMALL_LIMIT)
    assert mirror.ctl("restore", topic, LARGE_LIMIT)["is_resumed"]
    assert (kafka.client.values(topic), kafka.client.committed(group)) == (interruptible, {0: (4, "")})
    assert kafka.client.settings(topic)["retention.ms"] == "604800000"


def test_restore_keeps_a_policy_that_was_corrected_on_kafka(kafka, mirror, topic):
    def set_policy(policy):
        kafka.client.configure(topic, {"cleanup.policy": policy})
        wait_until_equal(lambda: kafka.client.settings(topic)["cleanup.policy"], policy)

    kafka.client.create(topic, settings={"cleanup.policy": "compact"})
    kafka.client.produce(topic, batch(["schema"], key=b"1"))
    mirror.once()
    set_policy("delete")
    kafka.client.trim(topic, 1)
    fails("pending", mirror.once)
    set_policy("compact")
    fails("pending", mirror.once)
    mirror.ctl("restore", topic)
    assert (values(kafka, topic), kafka.client.settings(topic)["cleanup.policy"]) == (["schema"], "compact")


def test_plan_names_a_group_that_has_skipped_purged_records(kafka, mirror, topic, group, copied):
    mirror.once()
    kafka.client.trim(topic, 10)
    kafka.client.commit(group, topic, 10)
    fails("pending", mirror.once)
    [warning] = [text for text in mirror.ctl("restore", topic, "--dry-run")["warnings"] if group in text]
    mirror.ctl("restore", topic, *warning.split("`")[1].split())
    assert kafka.client.committed(group) == {0: (14, "")}


def test_plan_warns_of_the_local_state_of_streams(kafka, mirror, topic):
    kafka.client.create(f"{topic}-changelog")
    kafka.client.produce(f"{topic}-changelog", batch(["state"]))
    mirror.once()
    assert has_warning(mirror.ctl("restore", f"{topic}-changelog", "--as", f"new-{topic}", "--dry-run"), "state.dir")
