"""The manual's membership procedures, as written and with a bad start.

The system test `runbook_commands_succeed` runs those of cluster-membership.md as written.
"""

import json
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from manual import play, run_shell, systemctl
from node import ADMIN_PORT, PEER_PORT, Node
from placed import PlacedCluster, number_of, retry
from processes import CommandError, wait_for, wait_until_equal
from store import Store

MEMBERSHIP, SCALING = "cluster-membership.md", "scaling.md"
STREAMS = [f"stream-{number}" for number in range(6)]
SMALL = {"cluster.shards": 4, "cluster.lease": "2s"}
# The nodes get shards after one second.
QUICK = SMALL | {"cluster.replace_after": "10s"}
# A check that is expected to fail doesn't get the manual's ten minutes.
BRIEFLY = {"--wait 10m": "--wait 3s"}


def address(node):
    return node.settings["listen.peers"]


def set_join(nodes, listed):
    for node in nodes:
        node.settings["cluster.join"] = ",".join(map(address, listed))


def without_zones(cluster):
    for node in cluster.nodes:
        node.settings["node.zone"] = None
    return cluster.nodes


def fill(node):
    for stream in STREAMS:
        node.append(stream, [stream])


def assert_complete(node):
    assert [node.ctl("read", stream, "--format", "value").strip() for stream in STREAMS] == STREAMS


def status(node):
    return json.loads(node.admin("/cluster"))


def codes(node, kind):
    return {finding["code"] for finding in status(node)[kind]}


def members(node):
    return {str(member["node"]) for member in status(node)["nodes"]}


def voters(node):
    """The nodes that vote in any shard."""
    return {str(replica["node"]) for shard in status(node)["shards"] for replica in shard["replicas"] if replica["voter"]}


def assert_unhealthy(node):
    with pytest.raises(CommandError, match="exit code 1"):
        node.ctl("cluster", "wait-healthy", "--wait", "3s")


def test_growth_of_a_single_node_is_not_done_until_both_new_nodes_run(tmp_path):
    with PlacedCluster(tmp_path, SMALL | {"cluster.replicas": None}) as cluster:
        first, second, third = cluster.nodes[:3]
        first.start({"cluster.join": None, "listen.peers": None})
        fill(first)
        second.spawn()
        with pytest.raises(CommandError, match="exit code 1"):
            play(first, MEMBERSHIP, "Grow a single node to three", BRIEFLY)
        assert len(voters(first)) == 1
        third.spawn()
        play(first, MEMBERSHIP, "Grow a single node to three")
        assert len(voters(first)) == 3
        assert_complete(third)


def test_adding_and_removing_nodes_is_not_done_with_one_of_the_pair(tmp_path):
    with PlacedCluster(tmp_path, SMALL | {"cluster.replicas": None}) as cluster:
        nodes = cluster.nodes
        cluster.start(nodes[:3])
        fill(nodes[0])
        set_join(nodes[3:], nodes[:5])
        nodes[3].start()
        with pytest.raises(CommandError, match="exit code 1"):
            play(nodes[0], MEMBERSHIP, "Add nodes", BRIEFLY)
        assert len(voters(nodes[0])) == 3
        nodes[4].start()
        play(nodes[0], MEMBERSHIP, "Add nodes")
        assert len(voters(nodes[0])) == 5

        leaving = [number_of(node) for node in nodes[3:5]]
        with pytest.raises(CommandError, match='(?s)exit code 1.*"node_count"'):
            play(nodes[0], MEMBERSHIP, "Remove nodes", {"$LEAVING": leaving[0], "--nodes 3": "--nodes 3 --wait 3s --json"})
        assert len(voters(nodes[0])) == 4
        # The first removed node still runs.
        play(nodes[0], MEMBERSHIP, "Remove nodes", {"$LEAVING": leaving[1]})
        assert voters(nodes[0]) == set(map(number_of, nodes[:3]))
        for removed in nodes[3:5]:
            assert_unhealthy(removed)
        assert_complete(nodes[1])


def test_replacement_is_not_done_while_a_shard_counts_on_the_old_disk(tmp_path):
    with PlacedCluster(tmp_path, SMALL) as cluster:
        nodes = cluster.nodes
        cluster.start(nodes[:3])
        fill(nodes[0])
        former = number_of(nodes[1])
        with pytest.raises(CommandError, match="exit code 1"):
            play(nodes[1], MEMBERSHIP, "Replace a node", {"wait-healthy": "wait-healthy --wait 1s"})
        nodes[1].ctl("cluster", "wait-caught-up", "--wait", "55s")
        assert former not in voters(nodes[1])
        play(nodes[2], MEMBERSHIP, "Replace a node")
        assert voters(nodes[0]) == set(map(number_of, nodes[:3]))
        assert_complete(nodes[2])


def test_replacement_is_not_done_if_the_node_starts_its_own_cluster(tmp_path):
    # The new machine has the package's default settings, so it serves none of the cluster's records.
    with Node(tmp_path, {"archive.url": None}) as node:
        with pytest.raises(CommandError, match='(?s)exit code 1.*"node_count"'):
            play(node, MEMBERSHIP, "Replace a node", {"--nodes 3": "--nodes 3 --wait 3s --json"})


def test_nodes_that_are_not_seeds_find_each_other_at_new_addresses(tmp_path):
    with PlacedCluster(tmp_path, QUICK) as cluster:
        nodes = without_zones(cluster)[:5]
        cluster.start(nodes)
        fill(nodes[0])
        for node in nodes:
            node.kill()
            node.settings["listen.peers"] = f"{node.host}:{PEER_PORT + 10}"
        # With the old list, no node finds another.
        systemctl(nodes[0], "start")
        assert_unhealthy(nodes[0])
        nodes[0].kill()
        set_join(nodes, nodes[:3])
        cluster.start(nodes)
        assert_complete(nodes[4])


@pytest.mark.slow
def test_member_that_moves_to_a_stopped_members_address_does_not_replace_it(tmp_path):
    with PlacedCluster(tmp_path, SMALL) as cluster:
        *seeds, stopped, moving = without_zones(cluster)[:5]
        cluster.start([*seeds, stopped, moving])
        number = int(number_of(stopped))
        for node in stopped, moving:
            systemctl(node, "stop")
        stopped.settings["listen.peers"], moving.settings["listen.peers"] = address(moving), address(stopped)
        moving.start()

        def silence():
            [member] = (member for member in status(seeds[0])["nodes"] if member["node"] == number)
            return member["silent_seconds"]

        wait_for("the time after which a new node would have replaced it", lambda: silence() > 20)
        assert str(number) in voters(seeds[0])
        cluster.start([stopped])


def test_cluster_gets_a_factor_grows_and_gives_up_a_zone(tmp_path):
    with PlacedCluster(tmp_path, QUICK | {"cluster.replicas": None, "cluster.replace_after": "30s"}) as cluster:
        nodes = cluster.nodes
        cluster.start(nodes[:3])
        fill(nodes[0])
        nodes[2].kill()
        wait_for("health to name the node", lambda: "unreachable" in nodes[0].admin("/health"))
        assert "unreachable" in nodes[0].ctl("health", "--wait", "30s")
        with pytest.raises(CommandError, match="unreachable"):
            play(nodes[0], SCALING, "Set a replication factor")
        running = nodes[0].process
        with pytest.raises(CommandError, match="exit code 1"):
            play(nodes[0], "cluster.md", "Rolling restart", {"wait-healthy": "wait-healthy --wait 3s"})
        assert nodes[0].process is running
        cluster.start([nodes[2]])
        play(nodes[0], SCALING, "Set a replication factor")
        nodes[0].ctl("cluster", "wait-healthy")

        # This node's list has no running node, so the cluster doesn't know that it is missing.
        nodes[3].spawn({"cluster.join": address(nodes[5])})
        four = {"--nodes 6": "--nodes 4"}
        with pytest.raises(CommandError, match='(?s)exit code 1.*"node_count"'):
            play(nodes[0], SCALING, "Add nodes", four | {"--wait 10m": "--wait 3s --json"})
        nodes[3].kill()
        nodes[3].start({"listen.kafka": None})
        play(nodes[0], SCALING, "Add nodes", four)
        assert len(members(nodes[0])) == 4
        assert cluster.shard_counts() == [2, 2, 4, 4]
        wait_until_equal(lambda: codes(nodes[0], "warnings"), {"kafka_port_missing"})

        last_of_zone = {"19": number_of(nodes[2])}
        with pytest.raises(CommandError, match="--whole-zone"):
            play(nodes[0], SCALING, "Remove nodes", last_of_zone)
        play(nodes[0], SCALING, "Zones", last_of_zone)
        play(nodes[0], SCALING, "Remove nodes", last_of_zone)
        assert voters(nodes[0]) == {number_of(node) for node in (nodes[0], nodes[1], nodes[3])}
        assert_complete(nodes[3])


def test_removal_fails_after_its_timeout_while_the_store_is_down(tmp_path):
    with Store() as store, PlacedCluster(tmp_path, QUICK | {"archive.url": store.url}) as cluster:
        nodes = without_zones(cluster)
        cluster.start(nodes[:4])
        fill(nodes[0])
        retry(nodes[0], "archive", "flush")
        store.is_down = True
        number = number_of(nodes[3])
        with pytest.raises(CommandError, match=r"(?s)exit code 1.*still has"):
            nodes[0].ctl("cluster", "remove", number, "--timeout", "3s")
        assert number in members(nodes[0])
        store.is_down = False
        play(nodes[0], SCALING, "Remove nodes", {"19": number})
        assert number not in members(nodes[0])


def test_removed_node_that_still_runs_obeys_no_token_of_the_cluster(tmp_path):
    def get(node, path, token):
        request = Request(f"http://{node.host}:{ADMIN_PORT}{path}", headers={"Authorization": f"Bearer {token}"})
        try:
            with urlopen(request) as response:
                return response.status
        except HTTPError as error:
            return error.code

    def as_owner(node, *arguments):
        return node.ctl("--token-file", node.data / "admin.token", *arguments).strip()

    with PlacedCluster(tmp_path, SMALL | {"cluster.replicas": None, "access.tokens": "require"}) as cluster:
        first, second, removed = cluster.nodes[:3]
        for node in first, second, removed:
            node.spawn()
        wait_for("the nodes", lambda: all(node.is_ready() for node in cluster.running()))
        as_owner(first, "cluster", "wait-healthy")
        former, shop = (as_owner(first, "token", "create", name, "--allow", "admin") for name in ("former", "shop"))
        wait_until_equal(lambda: get(removed, "/status", former), 200)
        as_owner(first, "cluster", "remove", str(json.loads(as_owner(removed, "status", "--json"))["node"]))
        as_owner(first, "token", "revoke", "former")
        wait_until_equal(lambda: get(removed, "/status", former), 503)
        with pytest.raises(CommandError, match="exit code 3"):
            as_owner(removed, "token", "revoke", "shop")
        assert [get(node, "/status", shop) for node in (first, second)] == [200, 200]
        for node in first, second:
            node.kill()
        wait_for("the silence", lambda: "unreachable" in as_owner(removed, "cluster", "status"))
        assert get(removed, "/status", former) == 503


def test_corrupt_node_that_cannot_rejoin_loses_its_shards(tmp_path):
    with PlacedCluster(tmp_path, QUICK) as cluster:
        nodes = without_zones(cluster)
        cluster.start(nodes[:4])
        corrupt, number = nodes[3], number_of(nodes[3])
        systemctl(corrupt, "stop")
        (corrupt.data / ".lost").mkdir()
        (corrupt.data / ".lost" / "earlier").write_text("files")
        (corrupt.data / "node.json").write_text("garbage")
        corrupt.spawn()
        wait_for("the repair", lambda: number not in voters(nodes[0]))
        assert "node_ineligible" in codes(nodes[0], "problems")
        with pytest.raises(CommandError, match="exit code 1"):
            play(nodes[0], "RUNBOOK.md", "Cluster node corrupt", {"wait-healthy": "wait-healthy --wait 1s"})


def test_recovery_needs_stopped_voters_but_no_unrelated_node(tmp_path):
    with PlacedCluster(tmp_path, SMALL | {"cluster.shards": 1, "cluster.replace_after": "5m"}) as cluster:
        # Three further nodes get no shard, because the only one has no reason to move.
        nodes = without_zones(cluster)
        for node in nodes[:3]:
            node.spawn()
        wait_for("three voters", lambda: all(node.is_ready() for node in nodes[:3]) and len(cluster.holders(1)) == 3)
        for node in nodes[3:]:
            node.start()
        wait_until_equal(lambda: len(voters(nodes[0])), 5)
        *lost, survivor = nodes[:3]
        [unrelated] = (node for node in nodes if number_of(node) not in voters(nodes[0]))
        operator = next(node for node in nodes[3:] if node is not unrelated)
        fill(survivor)
        examples = {"7,12": ",".join(map(number_of, lost)) + " --yes"}
        with pytest.raises(CommandError, match="still running"):
            play(operator, "RUNBOOK.md", "Shard majority lost", examples)
        for node in *lost, unrelated:
            node.kill()
        wait_for("the loss", lambda: sum(member["state"] == "down" for member in status(operator)["nodes"]) == 3)
        assert_unhealthy(operator)
        play(operator, "RUNBOOK.md", "Shard majority lost", examples)
        assert_complete(operator)
        assert_unhealthy(operator)
        cluster.start([unrelated])
        assert_complete(unrelated)
        # No node has replaced the lost ones yet.
        with pytest.raises(CommandError, match='(?s)exit code 1.*"node_count"'):
            operator.ctl("cluster", "wait-healthy", "--nodes", "6", "--wait", "1s", "--json")
        operator.ctl("cluster", "wait-healthy", "--nodes", "4")


@pytest.mark.slow
def test_restored_node_says_that_it_is_no_seed_and_has_another_factor(tmp_path):
    with PlacedCluster(tmp_path, QUICK) as cluster:
        nodes = without_zones(cluster)[:5]
        cluster.start(nodes)
        fill(nodes[0])
        retry(nodes[0], "cluster", "set-replicas", "5")
        assert "stale_replicas" in codes(nodes[0], "warnings")
        cluster.settle()
        assert "prevent_destroy" in run_shell(nodes[0], "duramenctl cluster set-replicas 3 --dry-run 2>&1")
        nodes[0].ctl("restore-point", "create", "five")
        restored = nodes[3]
        restored.restore("five", peers=[node for node in nodes if node is not restored])
        systemctl(restored, "start")
        assert "cluster.replicas" in restored.log.read_text()
        [missing] = (problem for problem in status(restored)["problems"] if problem["code"] == "nodes_missing")
        assert address(restored) in missing["message"]
        restored.kill()
        set_join(nodes, nodes[:4])
        cluster.start(nodes)
        assert_complete(nodes[0])
