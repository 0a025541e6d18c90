"""A whole incident on three nodes with TLS and tokens, and the pages for consumer groups."""

import json
import re
import subprocess
from contextlib import closing
from urllib.parse import quote

import pytest
from member import StaticMember
from node import BINARIES, CLIENT_PORT
from playwright.sync_api import expect
from processes import CommandError, wait_for
from raw import RawClient

from kafka import KafkaConsumer, KafkaProducer

MARKUP = "<img src=x onerror=alert(1)>\u202e/../'a"


class Incident:
    """The group has read the first 200 of 300 good records when the garbage begins. It then reads everything, and keeps running."""

    def __init__(self, cluster, topic):
        self.node, self.topic, self.group = cluster.nodes[1], topic, f"{topic}-billing"
        self.settings = {
            "bootstrap_servers": cluster.kafka.split(","),
            "security_protocol": "SASL_SSL",
            "ssl_cafile": str(self.node.ca),
            "sasl_mechanism": "PLAIN",
            "sasl_plain_username": "default",
            "sasl_plain_password": (self.node.data / "admin.token").read_text().strip(),
        }
        self.good = [f"order {number:03}" for number in range(300)]
        self.node.ctl("topic", "create", topic, "--partitions=100")
        self.consumer = self.new_consumer()
        self.produce(self.good[:200])
        self.consume(200)
        self.produce(self.good[200:])
        self.produce(["garbage"] * 40)
        self.consume(140)

    def new_consumer(self):
        options = {"group_id": self.group, "client_id": "invoices-1", "auto_offset_reset": "earliest", "enable_auto_commit": False}
        return KafkaConsumer(self.topic, **options, **self.settings)

    def produce(self, values):
        with closing(KafkaProducer(**self.settings)) as producer:
            for sent in [producer.send(self.topic, value.encode(), partition=(93 + 37 * at) % 100) for at, value in enumerate(values)]:
                sent.get(60)

    def consume(self, count):
        values = []

        def poll():
            values.extend(record.value.decode() for records in self.consumer.poll(10_000).values() for record in records)
            return len(values) >= count

        wait_for("the records", poll)
        self.consumer.commit()
        return sorted(values)

    def assert_undone(self):
        assert sorted(self.node.ctl("read", self.topic, "--all-partitions", "--format=value").splitlines()) == self.good
        self.produce(["repaired"] * 100)
        with closing(self.new_consumer()) as self.consumer:
            assert self.consume(200) == self.good[200:] + ["repaired"] * 100


def test_incident_is_undone_in_the_console(console, secure_cluster):
    incident = Incident(secure_cluster, "orders")
    console.open(incident.node, "stream?name=orders&tab=search")
    console.enter("Search for", "garbage")
    expect(console.rows).to_have_count(40)
    console.rows.first.get_by_role("link").click()
    console.shows("Appended")
    record = console.page.url
    console.follow("Who has consumed it?")
    console.shows("40 records")
    console.review("groups-consumed")
    console.follow(incident.group)
    console.shows("Stable", "invoices-1", "127.0.0.1", "orders: 0\u201399")
    console.review("group-members")
    console.follow("Reset the offsets…")
    expect(console.button("Reset the offsets")).to_be_disabled()
    console.review("reset-active")
    plan = console.page.url
    incident.consumer.close()

    console.page.goto(record)
    console.follow("View just before this append", "Restore to this time…")
    console.enter("To confirm", "orders")
    console.shows("The restore has finished")
    console.page.goto(plan)
    console.shows("read 100 records again and skip 0")
    console.review("reset-plan")
    console.button("Reset the offsets").click()
    console.shows("The offsets were reset")
    console.review("group-offsets")
    incident.assert_undone()


def test_incident_is_undone_with_duramenctl_alone(secure_cluster):
    incident = Incident(secure_cluster, "payments")
    node = incident.node
    options = [f"--endpoint=https://{node.host}:{CLIENT_PORT}", f"--ca={node.ca}", f"--token-file={node.data}/admin.token", "--json"]
    search = subprocess.run(
        [BINARIES / "duramenctl", "search", "payments", "--contains=garbage", "-n1", *options], capture_output=True, check=True
    )
    bad, good = json.loads(search.stdout)["log_time"], json.loads(search.stderr)["just_before"]
    assert [group["consumed_records"] for group in node.ctl_json("group", "list", "--topic=payments", "--since", bad)] == [40]
    with pytest.raises(CommandError, match="has members"):
        node.ctl("group", "reset", incident.group, "--as-of", good, "--yes")
    incident.consumer.close()
    node.ctl("stream", "restore", "payments", "--as-of", good, "--replace", "--yes")
    node.ctl("group", "reset", incident.group, "--as-of", good, "--yes")
    incident.assert_undone()


def test_group_with_markup_is_deleted_and_brought_back(console, node):
    console.open(node, "groups")
    console.review("groups-empty")
    node.ctl("topic", "create", "t", "--partitions=2")
    for partition in "t", "t~1":
        node.append(partition, ["a", "b", "c"])
    with RawClient(node.kafka, MARKUP) as client:
        member = StaticMember(client, MARKUP, "t")
        member.commit(1)
        console.shows("No offset in 1 partition")
        console.review("groups")
        console.rows.get_by_role("link").first.click()
        console.shows("(static)")
        assert console.first_column() == [MARKUP.replace("\u202e", r"\u202e")]
        assert "\u202e" not in console.content.inner_text() + console.page.title()
        member.leave()
        console.page.once("dialog", lambda dialog: dialog.accept())
        console.button("Delete").click()
        console.shows("The group was deleted")
        console.review("group-deleted")
        assert client.committed(MARKUP) == {}
        console.follow("Bring its offsets back…")
        console.review("reset-warnings")
        console.button("Reset the offsets").click()
        console.shows("The offsets were reset")
        assert client.committed(MARKUP) == {0: (1, ""), 1: (0, "")}
    console.visit(f"reset?name={quote(MARKUP)}")
    console.review("reset-no-time")
    console.enter("Time", "-1h")
    console.shows("had no offsets")
    console.review("reset-failed")


def test_limited_token_sees_only_its_groups_and_appends(console, secure_cluster):
    node = secure_cluster.nodes[2]
    for name, count in ("mine", 3), ("secret", 5):
        node.append(name, ["a"] * count)
        node.ctl("group", "reset", f"{name}-group", "--topic", name, "--to-end", "--yes")
    token = node.ctl("token", "create", "limited", "--allow=read", "--tenant=default", "--streams=mine")
    console.open(node, "streams", token)
    expect(console.page.locator(".activity .busy")).to_have_attribute("title", re.compile(r"^3 records"))
    console.visit("group?name=secret-group")
    console.shows("Your token doesn't allow this")
    console.follow("Groups")
    assert console.first_column() == ["mine-group"]
    console.follow("mine-group", "Reset the offsets…")
    console.enter("Time", "-1s")
    console.shows("Your token doesn't allow this")
    console.review("reset-denied")


def test_reset_asks_again_if_it_would_skip_more(console, node):
    node.append("t", ["a"])
    node.ctl("group", "reset", "g", "--topic=t", "--to-start", "--yes")
    console.open(node, "reset?name=g&to=end")
    node.append("t", ["b", "c"])
    console.button("Reset the offsets").click()
    console.shows("Confirm again to skip 3 records")
    console.review("reset-changed")
    assert node.ctl_json("group", "list")[0]["lag_records"] == 3
    console.button("Reset the offsets").click()
    console.shows("The group skips 3 records")
