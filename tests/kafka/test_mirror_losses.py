"""Records that Kafka removes before a new copy has begun."""

import pytest
from batches import batch, numbered
from processes import wait_for, wait_until_equal
from test_mirror_coverage import fails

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
