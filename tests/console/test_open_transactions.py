"""Open transactions, and the rollback of the topics that transactions have linked."""

import pytest
from playwright.sync_api import expect
from raw import RawClient
from test_groups import MARKUP
from transactional import RawProducer, read_committed, wait_for_markers


@pytest.fixture
def client(node):
    with RawClient(node.kafka) as client:
        client.create("orders")
        client.create("totals")
        yield client


def test_transaction_that_holds_records_back_is_found_and_aborted(console, node, client):
    node.append("orders", ["before"])
    RawProducer(client, MARKUP, timeout_ms=600_000).write("orders", "stuck")
    node.append("orders", ["held"] * 60)
    console.open(node, "stream?name=orders")
    console.shows("An open transaction holds the newer records back")
    assert console.first_column() == ["0"]
    console.follow("Show the open transactions")
    console.shows("orders", "61")
    assert console.first_column() == [MARKUP.replace("\u202e", r"\u202e")]
    console.review("transactions")
    console.page.once("dialog", lambda dialog: dialog.accept())
    console.button("Abort").click()
    console.shows("There are no open transactions")
    console.visit("stream?name=orders&from=0&order=oldest")
    assert console.first_column()[:2] == ["0", "2"]


def test_search_and_topic_page_count_the_held_records(console, node, client):
    client.create("wide", 2)
    RawProducer(client, "pay", timeout_ms=600_000).write("wide", "stuck")
    node.append("wide", ["bad"])
    for page in "stream?name=wide", "stream?name=wide&tab=search&text=bad":
        console.open(node, page)
        console.shows("An open transaction holds back 2 records")
    console.shows("No readable record matches")
    console.review("search-held")


def test_live_tail_shows_a_commit_without_an_append(console, node, client):
    producer = RawProducer(client, "pay").write("orders", "pending")
    console.open(node, "stream?name=orders&live=1")
    console.shows("Waiting for new records")
    producer.commit()
    expect(console.rows).to_have_count(1)


def test_linked_topics_are_rolled_back_together(console, node, client):
    producer = RawProducer(client, "pay")
    for value in "good", "bad":
        producer.write("orders", value).write("totals", value).commit()
    wait_for_markers(node)
    console.open(node, "stream?name=orders&record=1")
    console.follow("View just before this append", "Restore to this time…")
    console.shows("1 other topic")
    expect(console.button("Start the restore")).to_have_count(0)
    console.page.get_by_label("Transactions").select_option("linked")
    console.shows("Also rolls back", "--revert --linked")
    console.enter("To confirm", "orders")
    console.shows("The restore has finished")
    assert read_committed(node, "orders") == read_committed(node, "totals") == ["good"]
