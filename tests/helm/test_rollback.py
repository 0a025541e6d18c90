"""Rolls back a stuck upgrade with the commands of the manual."""

import re
import shlex

import pytest
from chart import REPOSITORY, helm
from processes import wait_for
from release import Release


def documented_steps() -> list[str]:
    page = (REPOSITORY / "docs/operations/kubernetes.md").read_text()
    section = page.split("\n## Roll back a stuck upgrade\n")[1].split("\n## ")[0]
    return re.findall(r"```bash\n(.*?)```", section, re.DOTALL)


def follow(release: Release, commands: str) -> None:
    for line in commands.splitlines():
        match shlex.split(line):
            case ["helm", *arguments]:
                helm(*arguments, *release.flags)
            # The kubelet's stand-in doesn't serve `kubectl exec`.
            case ["kubectl", "exec", pod, "--", *command]:
                release.pods(pod)[-1].exec(*command)
            case ["kubectl", *arguments]:
                release.api.kubectl(f"--namespace={release.namespace}", *arguments)
            case _:
                raise AssertionError(f"unknown command: {line}")


@pytest.mark.slow
def test_rollback_keeps_the_majority_if_the_second_pod_has_failed(release: Release) -> None:
    repair_stuck_pod, roll_back_others = documented_steps()
    release.apply()
    release.wait_until_ready(3)
    untouched = release.pod(1)
    # This size is valid for pod 3 and too small for pod 2. It stands for any failure of one machine, such as a failed image pull.
    release.apply("settings.wal.segment_size=$(POD_INDEX)0MB")
    wait_for("pod 2 to reject its settings", lambda: release.pod(2).exit_code == 2)
    upgraded = release.pod(3)
    release.ctl("append orders", stdin="one\n")

    follow(release, repair_stuck_pod)
    assert not upgraded.deleted.is_set(), "pod 3 was stopped before pod 2 was back"
    assert release.records("orders", index=2) == ["one"]

    follow(release, roll_back_others)
    release.wait_until_ready(3)
    assert upgraded.deleted.is_set()
    assert not untouched.deleted.is_set()
    assert release.records("orders", index=3) == ["one"]
