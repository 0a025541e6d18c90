"""What searches, past reads and restores tell an operator, who bases the next step on it."""

import json
import shlex
import subprocess

import pytest
from compacted import EAGER, wait_for_pass, write
from node import BINARIES, CLIENT_PORT
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError
from test_compaction import now
from test_search import get
from transactional import RawProducer, values_of, wait_for_markers


def stderr_of(node, *arguments):
    command = [BINARIES / "duramenctl", f"--endpoint={node.host}:{CLIENT_PORT}", *arguments]
    return subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=DEADLINE_SECONDS, check=True).stderr


def test_search_names_no_time_that_follows_held_records(node, client, topic):
    client.create(topic, 2)
    node.append(f"{topic}~1", ["early"])
    before = now()
    producer = RawProducer(client, topic).write(topic, "open")
    node.append(topic, ["bad"])
    node.append(f"{topic}~1", ["bad", "bad"])

    first = get(node, f"topics/{topic}/search", contains="bad", limit=1)
    second = get(node, f"topics/{topic}/search", contains="bad", page=first["next_page"])
    assert [page["held_records"] for page in (first, second, get(node, f"topics/{topic}/newest"))] == [2, 2, 2]
    assert first["held_since"] < first["records"][0]["time"]
    assert get(node, f"topics/{topic}/search", before=before)["held_records"] == 0
    bad, early = (json.loads(stderr_of(node, "--json", "search", topic, "--contains", text)) for text in ("bad", "early"))
    assert (bad["held_records"], bad["just_before"]) == (2, None)
    assert early["just_before"] is not None
    producer.abort()


def test_past_read_says_where_to_continue_in_the_present(node, client, topic):
    client.create(topic)
    node.append(topic, ["first"])
    producer = RawProducer(client, topic).write(topic, "late")
    node.append(topic, ["last"])
    time = now()
    producer.commit()
    wait_for_markers(node)
    past = get(node, f"streams/{topic}/records", as_of=time)
    assert (past["next_offset"], past["first_undecided"]) == (3, 1)
    assert "first_undecided" not in get(node, f"streams/{topic}/records", as_of=now())
    assert "offset 1" in stderr_of(node, "read", topic, "--as-of", time)


def test_advice_for_bad_records_is_a_revert(node, topic):
    node.append(topic, ["bad"])
    assert "--revert --dry-run" in stderr_of(node, "search", topic, "--contains", "bad")
    with pytest.raises(CommandError, match="--revert"):
        node.ctl("stream", "restore", topic, "--as-of", now())


@pytest.mark.parametrize("mode", ["revert", "replace"])
def test_restore_of_a_topic_is_described_truly(node, client, topic, mode):
    client.create(topic, 3)
    for name in topic, f"{topic}~2":
        node.append(name, ["good"])
    good = now()
    for name in f"{topic}~1", f"{topic}~2":
        node.append(name, ["bad"])
    last_append = get(node, f"streams/{topic}~2")["last_append"]
    output = node.ctl("stream", "restore", topic, f"--{mode}", "--as-of", good, "--yes")

    assert values_of(node.ctl("--json", *shlex.split(output.splitlines()[-2])[1:])) == ["bad", "bad"]
    assert f"{mode} of {topic}" in node.ctl("stream", "history", topic)
    assert node.ctl_json("stream", "restore", topic, "--status")[0]["revert"] == (mode == "revert")
    assert (get(node, f"streams/{topic}~2")["last_append"] == last_append) == (mode == "revert")


def test_deletion_of_a_topic_has_a_total_and_an_offset(node, client, topic):
    client.create(topic, 2)
    node.append(topic, ["a", "b"])
    node.append(f"{topic}~1", ["c"])
    node.ctl("stream", "delete", topic)
    for event in node.ctl_json("stream", "history", topic)[-1], get(node, f"streams/{topic}/history")["events"][0]:
        assert (event["tail"], event["partition_tail"]) == (3, 2)


@pytest.mark.parametrize("undoes_trim", [False, True])
def test_untrim_restores_the_policy_only_with_a_trim(node, client, topic, undoes_trim):
    client.create(topic, 2, EAGER)
    created = now()
    write(node.kafka, topic, [("key", "1"), ("key", "2"), ("key", "3")], range(2))
    wait_for_pass(node, topic, end=2)
    node.ctl("stream", "set", topic, "--no-compact", "--setting", "cleanup.policy=delete")
    if undoes_trim:
        client.trim(topic, 1)
    [plan] = node.ctl_json("stream", "restore", topic, "--untrim", "--as-of", created)
    assert client.settings(topic)["cleanup.policy"] == ("compact" if undoes_trim else "delete")
    assert ("cleanup.policy" in str(plan["warnings"])) == undoes_trim
