"""Rolls back a stuck upgrade with the commands of the manual."""

import pytest
from manual import blocks, follow
from processes import wait_for
from release import Release


@pytest.mark.slow
def test_rollback_keeps_the_majority_if_the_second_pod_has_failed(release: Release) -> None:
    repair_stuck_pod, roll_back_others = blocks("Roll back a stuck upgrade")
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
