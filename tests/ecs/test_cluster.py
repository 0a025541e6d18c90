"""Takes a cluster on ECS through the procedures in its READMEs, while a client appends. Start it with tests/ecs/run."""

import itertools
import json
import re
import shutil
import sys
import threading
import time
import unittest
from collections.abc import Callable
from contextlib import ExitStack

from alarms import ClusterAlarms
from deployment import SETTINGS, Deployment, wait_for

SERVICES = ["duramen-1", "duramen-2", "duramen-3"]
SUBNETS = [f"subnet-0123456789abcdef{number}" for number in range(1, 6)]


class Writer:
    """Keeps appending numbers, and remembers those that were acknowledged."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._acknowledged: list[int] = []
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        for number in itertools.count():
            if self._closed.wait(0.5):
                return
            if self._deployment.attempt(f"echo {number} | timeout 20 duramenctl append numbers").returncode == 0:
                self._acknowledged.append(number)

    def check(self) -> int:
        """Checks that appends succeed, and that every acknowledged record is there once and in order. Returns their number."""
        count = len(self._acknowledged)
        wait_for("an acknowledgement", lambda: len(self._acknowledged) > count)
        expected = list(self._acknowledged)
        stored = [int(line.rpartition("\t")[2]) for line in self._deployment.run("duramenctl read numbers --timeout 5m").splitlines()]
        assert [number for number in stored if number in expected] == expected, (stored, expected)
        return len(expected)

    def close(self) -> None:
        self._closed.set()
        self._thread.join()


class ClusterTest(unittest.TestCase):
    def setUp(self) -> None:
        self.deployment = Deployment(self.enterContext(ExitStack()))
        self.ecs = self.deployment.ecs

    def test_lifecycle_keeps_acknowledged_records(self) -> None:
        self.run_steps(
            self.first_apply_forms_a_cluster,
            self.bad_setting_stops_only_one_node,
            self.corrected_setting_restarts_nodes_in_order,
            self.lost_majority_raises_alarms_and_heals,
        )
        self.deployment.run("duramenctl archive flush")
        self.deployment.follow_readme("Remove")
        wait_for("the tasks to stop", lambda: not any(task.container.is_running() for task in self.ecs.nodes.values()))

    def test_growth_and_upgrade_keep_acknowledged_records(self) -> None:
        self.run_steps(
            self.released_single_node_passes_its_health_checks,
            self.single_node_grows_to_three,
            self.unreachable_node_delays_a_manual_upgrade,
            self.cluster_rolls_back,
            self.cluster_upgrades_and_grows_to_five,
            self.finalize_raises_the_feature_level,
        )

    def run_steps(self, *steps: Callable[[], None]) -> None:
        writer = Writer(self.deployment)
        try:
            for step in steps:
                started = time.monotonic()
                step()
                print(
                    f"\n  {step.__name__}: {writer.check()} records, {time.monotonic() - started:.0f} s",
                    end=" ",
                    file=sys.stderr,
                    flush=True,
                )
        except Exception as error:
            error.add_note(self.deployment.log_tails())
            raise
        finally:
            writer.close()

    def restart_without_waiting(self) -> None:
        """Runs the rolling restart with a timeout of one second, and expects it to give up."""
        command = self.deployment.run("terraform output -raw rolling_restart_command")
        self.assertIn(" 1200 ", command)
        result = self.deployment.attempt(command.replace(" 1200 ", " 1 "))
        self.assertEqual(result.returncode, 1, result)

    def images(self) -> set[str]:
        return {task.container.spec["image"].rpartition(":")[2] for task in self.ecs.nodes.values()}

    def first_apply_forms_a_cluster(self) -> None:
        self.deployment.follow_readme("Build")
        self.assertEqual(self.ecs.updates, [])
        self.assertTrue(all(self.ecs.nodes[service].is_checked for service in SERVICES))
        self.assertEqual(
            [(member["address"], member["zone"], member["voter"]) for member in self.deployment.members()],
            [(f"node-{number}.duramen.internal:7701", f"eu-central-1{zone}", True) for number, zone in enumerate("abc", 1)],
        )
        self.assertRegex(self.deployment.follow_readme("Use"), r"\tone\n$")
        self.assertNotEqual(self.deployment.attempt("env -u DURAMEN_TOKEN_FILE duramenctl read orders").returncode, 0)

    def bad_setting_stops_only_one_node(self) -> None:
        self.deployment.set(settings=SETTINGS | {"listen.readers": "many"})
        # The first apply is cut short when the new task has exited, and the second after it has had time to do harm.
        self.ecs.denies = lambda: self.ecs.nodes["duramen-1"].container.process.poll() == 2
        self.assertIn("AccessDeniedException", self.deployment.attempt("terraform apply").stderr)
        limit = self.ecs.requests + 3
        self.ecs.denies = lambda: self.ecs.requests > limit
        self.assertIn("AccessDeniedException", self.deployment.attempt("terraform apply").stderr)
        self.ecs.denies = lambda: False
        self.restart_without_waiting()
        self.assertEqual(self.ecs.updates, ["duramen-1"])
        self.assertEqual([self.ecs.nodes[service].drains_until for service in SERVICES[1:]], [None, None])

    def corrected_setting_restarts_nodes_in_order(self) -> None:
        self.deployment.apply(settings=SETTINGS | {"listen.readers": "32"})
        self.assertEqual(self.ecs.updates, SERVICES)
        for task in self.ecs.nodes.values():
            self.assertIn({"name": "DURAMEN_LISTEN__READERS", "value": "32"}, task.container.spec["environment"])
            self.assertTrue(task.is_checked)
        self.deployment.run("terraform plan -detailed-exitcode")

    def lost_majority_raises_alarms_and_heals(self) -> None:
        """Two instances fail, and one of them also loses its volume."""
        alarms = ClusterAlarms(self.ecs)
        wait_for("metrics of all nodes", lambda: len({dimensions for _, _, dimensions in alarms.emitted()}) == 3)
        self.assertEqual(len(alarms.inputs()), 5 * 3)
        self.assertEqual(alarms.inputs() - alarms.emitted().keys(), set())
        wait_for("no alarm", lambda: not alarms.firing())
        old_members = self.deployment.members()

        for service in SERVICES[1:]:
            self.ecs.fail_instance(service)
        shutil.rmtree(self.ecs.volume("duramen-3"))
        wait_for("the survivor to fail its probe", lambda: self.deployment.load_balancer_probe("duramen-1") == 503)
        wait_for("the alarms", lambda: alarms.firing() >= {"duramen-shard-without-leader", "duramen-node-unreachable"})

        for service in SERVICES[1:]:
            self.ecs.replace_instance(service)
        members = self.deployment.members()
        self.assertEqual([old["node"] == new["node"] for old, new in zip(old_members, members, strict=True)], [True, True, False])
        wait_for("ready nodes", lambda: all(self.deployment.load_balancer_probe(service) == 200 for service in SERVICES))
        wait_for("no alarm", lambda: not alarms.firing())

    def released_single_node_passes_its_health_checks(self) -> None:
        self.deployment.set(subnet_ids=SUBNETS[:1], image="registry.example/duramen:0.4.0")
        self.deployment.follow_readme("Build")
        wait_for("a healthy task", lambda: self.ecs.nodes and self.ecs.nodes["duramen-1"].container.passes_health_check())
        wait_for("a ready node", lambda: self.deployment.load_balancer_probe("duramen-1") == 200)

    def single_node_grows_to_three(self) -> None:
        output = self.deployment.apply(subnet_ids=SUBNETS[:3])
        self.assertEqual(set(re.findall(r"\.(aws_\w+)\.\S+: Destroying", output)), {"aws_ecs_service", "aws_ecs_task_definition"})
        self.assertLess(
            output.index('aws_ecs_service.node["1"]: Destruction complete'), output.index('aws_ecs_service.member["1"]: Creating')
        )
        self.assertEqual([member["voter"] for member in self.deployment.members()], [True] * 3)

    def unreachable_node_delays_a_manual_upgrade(self) -> None:
        self.deployment.apply(image="registry.example/duramen:0.5.0", rolling_restart=False)
        self.ecs.nodes["duramen-3"].container.set_link("down")
        self.restart_without_waiting()
        self.assertEqual((self.ecs.updates, self.images()), ([], {"0.4.0"}))
        self.ecs.nodes["duramen-3"].container.set_link("up")
        self.deployment.run('eval "$(terraform output -raw rolling_restart_command)"')
        self.assertEqual((self.ecs.updates, self.images()), (SERVICES, {"0.5.0"}))

    def cluster_rolls_back(self) -> None:
        self.deployment.apply(image="registry.example/duramen:0.4.0", rolling_restart=True)
        self.assertEqual((self.ecs.updates, self.images()), (SERVICES, {"0.4.0"}))

    def cluster_upgrades_and_grows_to_five(self) -> None:
        self.deployment.apply(image="registry.example/duramen:0.5.0", subnet_ids=SUBNETS)
        self.assertEqual((self.ecs.updates, self.images()), (SERVICES, {"0.5.0"}))
        self.assertEqual([member["voter"] for member in self.deployment.members()], [True] * 5)

    def finalize_raises_the_feature_level(self) -> None:
        def level() -> int:
            return json.loads(self.deployment.run("duramenctl cluster wait-healthy --wait 10m --json"))["feature_level"]["active"]

        before = level()
        self.deployment.follow_readme("Upgrade")
        self.assertGreater(level(), before)
