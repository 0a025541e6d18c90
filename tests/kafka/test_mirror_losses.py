"""Records that the copy lacks, and that must therefore be counted or reported."""

import os
import pty
import subprocess

import pytest
from batches import batch, numbered
from brokers import ApacheKafka, read_all
from librdkafka import deliver
from mirrored import Mirror
from node import BINARIES, CLIENT_PORT, Node
from processes import DEADLINE_SECONDS, run, wait_for, wait_until_equal
from raw import LATEST, RawClient
from test_compaction import now
from test_mirror import COMPACTED, begin
from test_mirror_coverage import fails, has_warning
from transactional import RawProducer

pytestmark = pytest.mark.slow


def write_and_purge(kafka, topic, partition=0):
    """Writes five records, and removes all but the last two."""
    first = kafka.client.produce(topic, batch(numbered("new", 5)), partition)
    kafka.client.trim(topic, first + 3, partition)


def delete(kafka, topic):
    kafka.client.delete(topic)
    wait_for("the deletion", lambda: topic not in kafka.client.topics())


def accept(mirror, topic, kind):
    with mirror:
        wait_until_equal(mirror.pending, [kind])
    mirror.ctl("accept", topic, "--yes")


def reported_loss(mirror):
    fails("before they were copied", mirror.once)
    assert mirror.pending() == ["loss"]
    return mirror.status()["lost_offsets"]


def test_replacement_counts_what_the_new_topic_has_lost(kafka, mirror, topic, copied):
    delete(kafka, topic)
    kafka.client.create(topic, 100)
    for partition in range(100):
        write_and_purge(kafka, topic, partition)
    accept(mirror, topic, "recreated")
    assert reported_loss(mirror) == 300


def test_replacement_does_not_count_what_the_old_copy_had(kafka, mirror, topic, copied):
    mirror.configure(exclude_topics=[topic])
    accept(mirror, topic, "excluded")
    write_and_purge(kafka, topic)
    mirror.configure(exclude_topics=[])
    assert reported_loss(mirror) == 3


def test_acceptance_hides_no_loss_of_another_topic(kafka, mirror, topic, copied):
    delete(kafka, topic)
    accept(mirror, topic, "deleted")
    kafka.client.create(f"{topic}-new")
    write_and_purge(kafka, f"{topic}-new")
    assert reported_loss(mirror) == 3


def test_wider_filter_excuses_only_the_added_topics(kafka, mirror, topic, copied):
    for name in f"{topic}-new", f"added-{topic}":
        kafka.client.create(name)
        write_and_purge(kafka, name)
    mirror.configure(topics=[f"*{topic}*"])
    assert reported_loss(mirror) == 3


def test_sync_point_does_not_survive_a_repair(kafka, tmp_path, topic):
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(["corrupted"]))
    with Node(tmp_path, {"archive.segment_age": "10m"}) as node:
        node.ctl("archive", "flush")
        mirror = Mirror(node, kafka.addresses, topic)
        # Unlike `--once`, a running mirror doesn't make the node archive the record.
        with mirror:
            mirror.sync()
            synced = now()
            mirror.sync()
        node.kill()
        for file in (node.data / "wal").glob("*.wal"):
            file.write_bytes(file.read_bytes().replace(b"corrupted", b"CORRUPTED"))
        fails("exit code 3", run, tmp_path, BINARIES / "duramen-restore", "repair", "--archive", node.archive, "--data", node.data)
        node.start()
        assert mirror.status()["state"] == "paused"
        fails("restored or repaired", mirror.ctl, "restore", topic, "--as", f"new-{topic}")
        assert has_warning(mirror.ctl("restore", topic, "--as", f"new-{topic}", "--as-of", synced), "restored or repaired")


def diverge(kafka, mirror, topic, count):
    """Kafka loses the five copied records after offset 0 in a power cut, and gets `count` other ones."""
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(["shared"]))
    [broker] = kafka.brokers
    segment = broker.data / f"{topic}-0" / f"{0:020}.log"
    size = segment.stat().st_size
    kafka.client.produce(topic, batch(numbered("lost", 5)))
    mirror.once()
    broker.kill()
    os.truncate(segment, size)
    kafka.start(broker)
    assert kafka.client.produce(topic, batch(numbered("other", count))) == 1


def test_truncation_notices_a_divergence(tmp_path, node, topic):
    with ApacheKafka(tmp_path, settings={"broker.session.timeout.ms": 6000}) as kafka:
        mirror = Mirror(node, kafka.addresses, topic)
        diverge(kafka, mirror, topic, 4)
        # Kafka is shorter than the copy at first, and then equally long.
        for _ in range(2):
            fails("has not copied", mirror.ctl, "restore", topic, "--truncate", "--dry-run")
            kafka.client.produce(topic, batch(["later"]))


@pytest.mark.parametrize("is_recreated", [False, True])
def test_write_to_a_promoted_topic_is_found_behind_a_trim(kafka, client, mirror, topic, copied, is_recreated):
    mirror.ctl("promote", topic, "--force", "--yes")
    client.produce(topic, batch(numbered("local", 5)))
    client.trim(topic, 1)
    mirror.once()
    if is_recreated:
        delete(kafka, topic)
        kafka.client.create(topic)
    kafka.client.produce(topic, batch(["stray"]))
    fails("after its promotion", mirror.once)


def test_loss_before_the_first_sync_point_is_counted(kafka, mirror, topic):
    kafka.client.create(topic)
    blocker = begin(kafka, topic)
    deliver(blocker, topic, ["open"])
    with mirror:
        wait_for("the delay", lambda: "open transaction" in (mirror.status()["waiting_for"] or ""))
    blocker.commit_transaction(DEADLINE_SECONDS)
    kafka.client.create(f"{topic}-new")
    write_and_purge(kafka, f"{topic}-new")
    assert reported_loss(mirror) == 3


def test_skipped_topic_is_not_complete_after_its_deletion(kafka, mirror, topic, copied):
    kafka.client.grow(topic, 1025)
    kafka.client.offset(topic, LATEST, 1024)
    fails("is skipped", mirror.once)
    delete(kafka, topic)
    fails("pending", mirror.once)
    fails("may be incomplete", mirror.ctl, "restore", topic)


def delete_while_frozen(kafka, mirror, topic):
    with mirror:
        wait_for("the notice", lambda: "records that are not being copied" in mirror.log.read_text())
        delete(kafka, topic)
        wait_for("the deletion", lambda: "deleted on Kafka" in str(mirror.status()["pending"]) and mirror.status()["lost_offsets"])
        mirror.sync()
    return mirror.pending(), mirror.status()["lost_offsets"]


def test_deletion_of_a_recreated_topic_is_a_loss(kafka, mirror, topic, copied):
    delete(kafka, topic)
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(numbered("new", 5)))
    assert delete_while_frozen(kafka, mirror, topic) == (["deleted", "loss"], 5)


def test_deletion_of_a_diverged_topic_is_a_loss(tmp_path, node, topic):
    with ApacheKafka(tmp_path, settings={"broker.session.timeout.ms": 6000}) as kafka:
        mirror = Mirror(node, kafka.addresses, topic)
        diverge(kafka, mirror, topic, 7)
        assert delete_while_frozen(kafka, mirror, topic) == (["diverged", "loss"], 7)


def test_accidental_compaction_during_an_outage_is_a_loss(kafka, mirror, topic):
    def is_compacted():
        kafka.client.produce(topic, batch(["rolls the segment"], key=now().encode()))
        return 0 not in read_all(kafka.addresses, topic)[0]

    kafka.client.create(topic, settings=COMPACTED | {"cleanup.policy": "delete"})
    mirror.once()
    kafka.client.produce(topic, batch(numbered("event", 10), key=b"a"))
    kafka.client.configure(topic, {"cleanup.policy": "compact"})
    wait_for("compaction", is_compacted)
    kafka.client.configure(topic, {"cleanup.policy": "delete"})
    wait_until_equal(lambda: kafka.client.settings(topic)["cleanup.policy"], "delete")
    assert reported_loss(mirror) == 9


def test_aborted_records_of_a_duramen_source_are_no_loss(tmp_path, node, topic):
    with Node(tmp_path) as source, RawClient(source.kafka) as writer:
        mirror = Mirror(node, source.kafka, topic)
        writer.create(topic)
        mirror.once()
        producer = RawProducer(writer, topic)
        for commits in False, True, False, False:
            producer.write(topic, "one").write(topic, "two").end(commits)
        mirror.once()
        assert (mirror.status()["lost_offsets"], mirror.differences()) == (0, [])


def test_loss_during_the_prompt_stays_pending(kafka, node, mirror, topic, copied):
    write_and_purge(kafka, topic)
    fails("pending", mirror.once)
    terminal, child = pty.openpty()
    command = [BINARIES / "duramenctl", "-e", f"http://{node.host}:{CLIENT_PORT}", "mirror", "accept", mirror.name, topic, "--only=loss"]
    with subprocess.Popen(command, stdin=child, stdout=child, stderr=child) as process, open(terminal, "r+b", buffering=0) as screen:
        os.close(child)
        wait_for("the prompt", lambda: b"?" in screen.read(4096))
        write_and_purge(kafka, topic)
        fails("pending", mirror.once)
        screen.write(b"y\n")
        assert process.wait(DEADLINE_SECONDS) == 0
    assert "loss" in mirror.pending()


def test_empty_replacement_is_not_taken_for_the_backup(kafka, mirror, topic, copied):
    delete(kafka, topic)
    kafka.client.create(topic)
    accept(mirror, topic, "recreated")
    mirror.once()
    fails("is empty", mirror.ctl, "restore", topic)
