"""Six nodes with a replication factor of 3, and a topic with 100 partitions."""

import json
import os
import shutil
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from time import sleep

import pytest
from batches import batch
from compacted import wait_for_pass, write
from librdkafka import GroupConsumer, new_producer
from node import BINARIES
from placed import PlacedCluster, number_of, retry
from processes import DEADLINE_SECONDS, CommandError, run, wait_for, wait_until_equal
from raw import RawClient
from store import Store
from test_compaction import now, restore_tool
from traffic import PARTITIONS, Traffic
from wire import Connection


def values(node, topic, *options):
    return sorted(node.ctl("read", topic, "--all-partitions", "--format", "value", *options).split())


def assert_no_topic_list(node):
    with pytest.raises(ConnectionError), Connection(node.kafka) as connection:
        connection.call("ApiVersions", 3, client_software_name="apache-kafka-java", client_software_version="4")
        connection.call("Metadata", 12, topics=None)


def interrupt(node, recover):
    """Leaves a recovery unfinished, after the takeover."""
    with ThreadPoolExecutor() as pool:
        pool.submit(node.ctl, *recover)
        wait_for("the takeover", lambda: "recovered a shard" in node.log.read_text())
        node.kill()
    node.start()


def remove(cluster, node):
    number = number_of(node)
    other = next(other for other in reversed(cluster.running()) if other is not node)

    def is_gone():
        members = [str(member["node"]) for member in json.loads(other.admin("/cluster"))["nodes"]]
        with suppress(CommandError):
            return number not in members or other.ctl("cluster", "remove", number)

    wait_for("the removal", is_gone)
    node.kill()


def test_clients_keep_running_while_the_cluster_grows_and_shrinks(tmp_path, topic):
    with Store() as store, PlacedCluster(tmp_path, {"archive.url": store.url}) as cluster, RawClient(cluster.kafka) as client:
        nodes = cluster.nodes
        cluster.start(nodes[:3])
        client.create(topic, PARTITIONS)
        with pytest.raises(CommandError, match="can't take the shards"):
            nodes[0].ctl("cluster", "remove", number_of(nodes[1]))
        with Traffic(cluster.kafka, topic) as traffic:
            retry(nodes[0], "cluster", "pause-moves")
            cluster.start(nodes[3:])
            assert cluster.shard_counts() == [0, 0, 0, 8, 8, 8]
            wait_for("the metric", lambda: nodes[5].metric("duramen_placement_moves", state="paused"))
            nodes[5].ctl("cluster", "wait-caught-up")
            retry(nodes[5], "cluster", "resume-moves")
            cluster.settle()
            assert cluster.shard_counts() == [4] * 6
            wait_until_equal(lambda: len(Counter(partition.leader_id for partition in client.describe(topic).partitions)), 6)
            wait_until_equal(lambda: sum(sum(node.metric("duramen_placement_led_streams", tenant="default")) for node in nodes), PARTITIONS)
            nodes[4].kill()
            traffic.wait_for_progress()
            cluster.start([nodes[4]])
            remove(cluster, nodes[0])
            cluster.settle()
            wait_until_equal(cluster.shard_counts, [4, 4, 4, 4, 8])
        for node in nodes[1], nodes[4]:
            assert values(node, topic) == sorted(value for *_, value in traffic.acknowledged)
            assert retry(node, "group", "describe", topic)["group"]["lag_records"] == 0


@pytest.mark.slow
def test_node_without_shards_restores_searches_and_resets(tmp_path, topic):
    with PlacedCluster(tmp_path) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        gateway = cluster.nodes[5]
        gateway.ctl("stream", "create", topic, "--partitions", str(PARTITIONS), "--setting", "max.compaction.lag.ms=100")
        write(cluster.kafka, topic, [("key", "old"), ("key", "good"), ("other", "commit")], range(PARTITIONS))
        gateway.ctl("cluster", "drain", number_of(gateway))
        with GroupConsumer(cluster.kafka, topic, topic):
            wait_until_equal(lambda: [offset for offset, _ in client.committed(topic).values()], [3] * PARTITIONS)
            good = now()
            write(cluster.kafka, topic, [("key", "bad")], range(PARTITIONS))
            assert len(gateway.ctl_json("search", topic, "--key", "other", "-n", "1000")) >= PARTITIONS
            with RawClient(cluster.kafka, f"as-of-{good.replace('-', '').replace(':', '').replace('+0000', 'Z')}") as past:
                assert past.values(topic, 99) == ["old", "good", "commit"]
            restore = ["stream", "restore", topic, "--replace", "--as-of", good, "--yes"]
            with pytest.raises(CommandError, match="has members"):
                gateway.ctl(*restore)
        gateway.ctl(*restore)
        with GroupConsumer(cluster.kafka, topic, topic) as consumer:
            write(cluster.kafka, topic, [("new", "after")], range(PARTITIONS))
            wait_for("the group to continue", lambda: all((3, "after") in consumer.records(index) for index in range(PARTITIONS)))
        gateway.ctl("group", "reset", topic, "--as-of", good, "--yes")
        assert retry(gateway, "group", "describe", topic)["group"]["lag_records"] == PARTITIONS
        gateway.ctl("stream", "set", topic, "--compact")
        wait_for_pass(gateway, topic, end=3)
        assert Counter(values(gateway, topic, "--compacted")) == dict.fromkeys(["good", "commit", "after"], PARTITIONS)
        assert len(retry(gateway, "archive", "status")["shards"]) == 9


def test_shard_without_a_majority_gives_errors_until_it_is_recovered(tmp_path, topic):
    with PlacedCluster(tmp_path) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        client.create(topic, PARTITIONS)
        write(cluster.kafka, topic, [("key", "before")], range(PARTITIONS))
        first_shard = retry(cluster.nodes[0], "stream", "describe", topic)["shard"]
        *lost, survivor = cluster.holders(first_shard)
        outsider = next(node for node in cluster.nodes if node not in [*lost, survivor])
        recover = ["cluster", "recover", "--lost", ",".join(map(number_of, lost))]
        with pytest.raises(CommandError, match="still running"):
            outsider.ctl(*recover, "--yes")
        with GroupConsumer(cluster.kafka, topic, topic) as consumer:
            retry(outsider, "archive", "flush")
            for node in *lost, survivor:
                node.kill()
            wait_for("an unknown lag", lambda: not retry(outsider, "archive", "status")["reachable"])
            fresh = new_producer(outsider.kafka)
            wait_for("the archived topic", lambda: fresh.list_topics(topic, DEADLINE_SECONDS).topics[topic].partitions)
            assert_no_topic_list(outsider)
            listed = fresh.list_topics(topic, DEADLINE_SECONDS).topics[topic]
            leaders = [listed.partitions[index].leader for index in range(PARTITIONS)]
            assert leaders[0] == -1 and max(leaders) > 0
            survivor.start()
            with pytest.raises(CommandError, match="shard"):
                outsider.ctl("stream", "list", "--timeout", "20s")
            assert_no_topic_list(outsider)
            affected = [shard["shard"] for shard in retry(outsider, *recover, "--dry-run")["shards"]]
            assert 0 < len(affected) < 8
            served = next(index for index in range(8) if (first_shard - 1 + index) % 8 + 1 not in affected)
            client.produce(topic, batch(["meanwhile"]), served)
            retry(outsider, *recover, "--yes")
            write(cluster.kafka, topic, [("key", "after")], range(PARTITIONS))
            wait_for("the group to continue", lambda: all("after" in dict(consumer.records(index)).values() for index in range(PARTITIONS)))
        lost[0].spawn()
        assert wait_for("the lost node to exit", lost[0].process.poll) == 1
        lost[0].kill()
        cluster.settle()
        assert Counter(values(outsider, topic)) == {"before": PARTITIONS, "meanwhile": 1, "after": PARTITIONS}
        retry(outsider, "archive", "flush")
        restore_tool(outsider, "verify", "--full")


@pytest.mark.slow
def test_recovery_repeats_lost_topic_changes_and_marks_the_lost_period(tmp_path):
    def produce(topic, partition):
        with RawClient(cluster.kafka) as producer:
            return producer.produce(topic, batch([str(partition)]), partition)

    def is_consistent(time):
        return json.loads(restore_tool(outsider, "plan", "--target-time", time, "--json"))["consistent"]

    settings = {"archive.segment_age": "10m", "cluster.lease": "2s"}
    with PlacedCluster(tmp_path, settings) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        *lost, survivor = cluster.holders(1)
        outsider = next(node for node in cluster.nodes if node not in [*lost, survivor])
        topics = [f"t{number}" for number in range(12)]
        recreated = topics[8:]
        for topic in topics:
            client.create(topic, 8, {"retention.ms": "1000"})
        before = now()
        retry(outsider, "archive", "flush")
        survivor.kill()
        for topic in topics:
            if topic in recreated:
                client.delete(topic)
                client.create(topic, 8)
            client.configure(topic, {"retention.ms": "-1"})
            client.grow(topic, 16)
        # The leaders note within a second that these versions are reconciled.
        sleep(3)
        during = now()
        numbers = ",".join(map(number_of, lost))
        for node in lost:
            node.kill()
        survivor.spawn()
        with ThreadPoolExecutor(32) as pool:
            # These arrive as soon as their shard accepts appends.
            early = [pool.submit(produce, topic, partition) for topic in recreated for partition in range(8)]
            report = retry(outsider, "cluster", "recover", "--lost", numbers, "--yes")
            assert all(future.result() >= 0 for future in early)
        assert set(recreated) <= {torn["topic"] for torn in report["topic_disagreements"]}
        for topic in topics:
            write(cluster.kafka, topic, [("key", "kept")], range(16))
        after = now()
        # Retention runs every ten seconds.
        sleep(12)
        assert [values(outsider, topic).count("kept") for topic in topics] == [16] * 12
        assert all(set(values(outsider, topic)) == {*"01234567", "kept"} for topic in recreated)
        retry(outsider, "archive", "flush")
        assert [is_consistent(time) for time in (before, during, after)] == [True, False, True]
        with pytest.raises(CommandError, match="may have lost the writes"):
            values(outsider, "t0", "--as-of", during)
        restore = ["stream", "restore", "t8", "--replace", "--as-of"]
        assert ["may be incomplete" in outsider.ctl(*restore, time, "--dry-run", "--json") for time in (during, after)] == [True, False]
        complete = datetime.fromtimestamp(report["complete_through"] / 1e6, UTC).isoformat()
        assert "may be incomplete" not in outsider.ctl(*restore, complete, "--yes", "--json")
        assert values(outsider, "t8") == values(outsider, "t8", "--as-of", complete) == []


@pytest.mark.slow
def test_deleted_group_leaves_no_offset_after_a_recovery(tmp_path):
    groups = [f"group-{number}" for number in range(8)]
    settings = {"archive.segment_age": "10m", "cluster.replace_after": "30m", "cluster.lease": None, "cluster.shards": 4}
    with PlacedCluster(tmp_path, settings) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        *lost, stale = cluster.holders(1)
        outsider = next(node for node in cluster.nodes if node not in [*lost, stale])
        numbers = ",".join(map(number_of, lost))
        for topic in "early", "late":
            client.create(topic, 4)
        for group in groups:
            client.commit(group, "early", 0)
        retry(outsider, "archive", "flush")
        stale.kill()
        for group in groups:
            for partition in range(4):
                client.commit(group, "late", 0, partition)
        for node in lost:
            node.kill()
        stale.spawn()
        retry(outsider, "cluster", "recover", "--lost", numbers, "--yes")
        for group in groups:
            retry(outsider, "group", "delete", group)
        assert outsider.ctl_json("cursor", "list", "late") == []


@pytest.mark.slow
def test_lost_growth_never_gives_fewer_partitions(tmp_path, topic):
    def partition_count():
        return len(new_producer(outsider.kafka).list_topics(topic, DEADLINE_SECONDS).topics[topic].partitions)

    with PlacedCluster(tmp_path, {"archive.segment_age": "10m", "cluster.lease": "2s"}) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        client.create(topic, 2)
        *lost, survivor = cluster.holders(retry(cluster.nodes[0], "stream", "describe", topic)["shard"])
        outsider = next(node for node in cluster.nodes if node not in [*lost, survivor])
        recover = ["cluster", "recover", "--lost", ",".join(map(number_of, lost)), "--yes"]
        retry(outsider, "archive", "flush")
        survivor.kill()
        client.grow(topic, 8)
        write(cluster.kafka, topic, [("key", "value")], range(8))
        for node in lost:
            node.kill()
        assert wait_for("the topic", partition_count) == 8

        survivor.start()
        retry(outsider, *recover, "--dry-run")
        interrupt(survivor, recover)
        retry(outsider, "restore-point", "create", "unfinished")
        assert wait_for("the topic", partition_count) == 8
        with pytest.raises(CommandError, match="being recovered"):
            values(outsider, topic)
        with pytest.raises(CommandError, match="being recovered"):
            outsider.ctl("stream", "restore", topic, "--as", "copy", "--as-of", now(), "--yes", "--timeout", "10s")
        retry(outsider, *recover)
        retry(outsider, "archive", "flush")
        assert not json.loads(restore_tool(outsider, "plan", "--target-name", "unfinished", "--json"))["consistent"]
        export = f"{BINARIES}/duramen-restore --archive {outsider.archive} export {topic} --target-name unfinished 2>&1"
        assert "may be incomplete" in run(tmp_path, "sh", "-c", export)


@pytest.mark.slow
def test_further_losses_keep_the_report_and_the_healthy_partitions(tmp_path, topic):
    def lose_majority():
        *lost, survivor = wait_for("three replicas", lambda: len(found := cluster.holders(shard)) == 3 and found)
        numbers.extend(map(number_of, lost))
        for node in lost:
            node.kill()
            shutil.rmtree(node.data)
        return lost, survivor, ["cluster", "recover", "--lost", ",".join(numbers), "--yes"]

    def has_spread():
        status = cluster.status()
        return (
            cluster.shard_counts() == [4] * 6 and not status["placement"]["moves"] and sum(node["voter"] for node in status["nodes"]) >= 5
        )

    numbers = []
    with PlacedCluster(tmp_path, {"cluster.lease": "2s"}) as cluster, RawClient(cluster.kafka) as client:
        cluster.start(cluster.nodes)
        client.create(topic, 8)
        shard = retry(cluster.nodes[0], "stream", "describe", topic)["shard"]
        lost, survivor, recover = lose_majority()
        first = retry(survivor, *recover, "--dry-run")
        interrupt(survivor, recover)
        for node in lost:
            node.spawn()
        wait_for("the replacements", lambda: all(node.is_ready() for node in lost) and has_spread(), 3 * DEADLINE_SECONDS)
        lost, survivor, recover = lose_majority()
        times = [
            {one["shard"]: one["complete_through"] for one in report["shards"]}[shard] for report in (first, retry(survivor, *recover))
        ]
        assert times[0] == times[1]

        cluster.start(lost)
        client.delete(topic)
        client.create(topic, 8)
        _, survivor, recover = lose_majority()
        affected = [one["shard"] for one in retry(survivor, *recover, "--dry-run")["shards"]]
        assert client.produce(topic, batch(["a"]), next(index for index in range(8) if (shard - 1 + index) % 8 + 1 not in affected)) == 0


@pytest.mark.slow
def test_factor_that_would_give_one_zone_a_majority_is_rejected(tmp_path):
    with PlacedCluster(tmp_path) as cluster:
        cluster.nodes[3].settings["node.zone"] = "b"
        cluster.start(cluster.nodes[:5])
        with pytest.raises(CommandError, match="smaller zone"):
            cluster.nodes[0].ctl("cluster", "set-replicas", "5")


@pytest.mark.slow
def test_salvage_combines_survivors_that_have_different_shards(tmp_path, topic):
    with PlacedCluster(tmp_path, {"archive.segment_age": "10m"}) as cluster, RawClient(cluster.kafka) as client:
        nodes = cluster.nodes
        cluster.start(nodes[:3])
        client.create(topic, PARTITIONS)
        write(cluster.kafka, topic, [("key", "archived")], range(PARTITIONS))
        nodes[0].ctl("archive", "flush")
        cluster.start(nodes[3:])
        write(cluster.kafka, topic, [("key", "unarchived")], range(PARTITIONS))
        for node in nodes[0], nodes[3]:
            values(node, topic)
        cluster.kill()
        old = [node.data.rename(f"{node.data}.old") for node in nodes]
        restore_tool(nodes[0], "salvage", "--no-download", "--to", nodes[0].data, "--from", old[0], old[3])
        assert not list(nodes[0].data.glob("**/segments/*"))
        cluster.start(nodes)
        assert Counter(values(nodes[4], topic)) == {"archived": PARTITIONS, "unarchived": PARTITIONS}


@pytest.mark.slow
@pytest.mark.parametrize("release", ["RELEASE_0_3_0", "LAST_RELEASE"])
def test_release_is_upgraded_scaled_and_restored_to_a_move(tmp_path, topic, release):
    with PlacedCluster(tmp_path, {"cluster.replicas": None, "cluster.replace_after": None}) as cluster:
        nodes = cluster.nodes
        for node in nodes[:3]:
            node.binary = Path(os.environ[release]) / "duramen"
        cluster.start(nodes[:3])
        with RawClient(cluster.kafka) as client:
            client.create(topic, PARTITIONS)
        with Traffic(cluster.kafka, topic) as traffic:
            traffic.wait_for_progress()
            for node in nodes[:3]:
                node.process.terminate()
                node.process.wait()
                node.binary = BINARIES / "duramen"
                cluster.start([node])
            if release == "RELEASE_0_3_0":
                with pytest.raises(CommandError, match="finalize"):
                    nodes[0].ctl("cluster", "set-replicas", "3")
            nodes[0].ctl("cluster", "finalize")
            nodes[1].ctl("cluster", "set-replicas", "3")
            for node in nodes[3:]:
                node.spawn()
            wait_for("a move", lambda: any(len(shard["replicas"]) > 3 for shard in cluster.status()["shards"][1:]))
            earlier = {value for *_, value in traffic.acknowledged}
            middle = now()
            assert cluster.status()["placement"]["moves"]
            cluster.settle()
            assert cluster.shard_counts() == [4] * 6
            for node in nodes[:3]:
                remove(cluster, node)
            cluster.settle()
            traffic.wait_for_progress()
        expected = values(nodes[3], topic, "--as-of", middle)
        assert earlier <= set(expected) and len(expected) < len(traffic.acknowledged)
        nodes[3].ctl("archive", "flush")
        cluster.kill()
        restore_tool(nodes[0], "branch", "middle", "--target-time", middle)
        for node in nodes:
            shutil.rmtree(node.data)
            node.settings["archive.branch"] = "middle"
        cluster.start(nodes[:3])
        cluster.start(nodes[3:])
        assert (cluster.shard_counts(), values(nodes[5], topic)) == ([4] * 6, expected)
