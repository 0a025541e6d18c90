"""Installs the Debian package on a minimal machine as the runbook says, and checks its units under real systemd."""

import json
import re
import uuid
from collections.abc import Iterator
from contextlib import closing

import pytest
from host import CommandError, package, wait_until
from machine import Disk, Machine
from manual import code_blocks
from network import BUCKET, STORE_ENVIRONMENT, Network

RUNBOOK = code_blocks("docs/operations/RUNBOOK.md")
RESTORE, START_EMPTY = code_blocks("docs/operations/deploy.md")["Restore the cluster"]
CONFIG, ENVIRONMENT = "/etc/duramen/duramen.toml", "/etc/duramen/duramen.env"
INSTALL = "dpkg -i --force-confold --force-unsafe-io /srv/duramen.deb"
RECORDS = [str(number) for number in range(1, 101)]
INVALID_SETTING = "[wal]\nnonsense = 1\n"


@pytest.fixture(scope="module")
def disk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Disk]:
    with closing(Disk(tmp_path_factory.mktemp("disk") / "image")) as disk:
        yield disk


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory, network: Network, disk: Disk) -> Iterator[Machine]:
    binds = [f"--bind-ro={package('duramen_*.deb')}:/srv/duramen.deb", f"--bind={disk.device}"]
    with closing(Machine(tmp_path_factory.mktemp("package"), network, binds, {})) as machine:
        machine.boot()
        # The package doesn't depend on procps, so the units must work without it.
        machine.run(f"dpkg --purge procps; test ! -e /bin/kill; {INSTALL}; cp -a /etc/duramen /srv/packaged")
        assert (machine.show("UnitFileState"), machine.show("ActiveState")) == ("disabled", "inactive")
        yield machine


@pytest.fixture
def machine(installed: Machine) -> Machine:
    """The machine with no data, and with the packaged configuration plus a new archive."""
    installed.run("""
        systemctl stop 'duramen*'
        ! mountpoint -q /var/lib/duramen || umount /var/lib/duramen
        rm -rf /etc/duramen /var/lib/duramen /etc/systemd/system/duramen.service.d /etc/fstab /srv/disk
        cp -a /srv/packaged /etc/duramen
        systemctl daemon-reload
        systemctl reset-failed
        journalctl --rotate --vacuum-time=1us
    """)
    variables = {"DURAMEN_ARCHIVE": f"s3://{BUCKET}/{uuid.uuid4()}", "AWS_REGION": "us-east-1", **STORE_ENVIRONMENT}
    for file in (ENVIRONMENT, "/etc/duramen/expiry.env"):
        installed.append(file, "".join(f"{name}={value}\n" for name, value in variables.items()))
    return installed


@pytest.fixture
def node(machine: Machine) -> Machine:
    """The machine after the runbook's installation, with `RECORDS` in the stream `orders`."""
    machine.run(RUNBOOK["Install"][0])
    machine.run(f"seq {len(RECORDS)} | duramenctl append orders")
    return machine


def records(node: Machine) -> list[str]:
    return node.run("duramenctl read orders --format value").splitlines()


def wait_for_restart(node: Machine, old_pid: str) -> None:
    wait_until("the node has a new process", lambda: node.show("MainPID") not in (old_pid, "0"))
    node.wait_for("ActiveState", "active")


def test_node_serves_inside_the_sandbox(node: Machine) -> None:
    assert node.show("StatusText") == "serving"
    process = f"/proc/{node.show('MainPID')}"
    status = dict(re.findall(r"(\w+):\t(\S+)", node.run(f"cat {process}/status")))
    assert (status["Seccomp"], status["NoNewPrivs"], int(status["CapBnd"], 16)) == ("2", "1", 0)
    assert status["Uid"] == node.run("id -u duramen")
    assert node.run(f"readlink {process}/ns/user") != node.run("readlink /proc/1/ns/user")
    writable = [path for path in ("/etc", "/usr", "/var/lib", "/var/lib/duramen") if node.succeeds(f"test -w {process}/root{path}")]
    assert writable == ["/var/lib/duramen"]
    assert re.search(r"^duramen_process_resident_memory_bytes [1-9]", node.run("duramenctl metrics"), re.MULTILINE)


def test_packaged_files_ask_for_the_archive_url_once(installed: Machine) -> None:
    assert installed.run("cd /srv/packaged; grep -l s3:// duramen.toml duramen.env") == "duramen.env"


def test_installation_with_the_url_in_duramen_toml_archives(machine: Machine) -> None:
    machine.run(f"""
        set -a; . {ENVIRONMENT}
        printf '[archive]\\nurl = "%s"\\n' "$DURAMEN_ARCHIVE" >>{CONFIG}
        sed -i /^DURAMEN_ARCHIVE=/d {ENVIRONMENT}
        systemctl start duramen
        echo one | duramenctl append orders
        duramenctl archive flush
        duramen-restore verify --full
    """)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_timers_drill_verify_and_expire_the_nodes_archive(machine: Machine, is_encrypted: bool) -> None:
    node, key = machine, ""
    if is_encrypted:
        node.run(code_blocks("docs/operations/deploy.md")["Archive encryption"][0])
        node.run("sed -i '/^# DURAMEN_ARCHIVE__KEY=/s/^# //' /etc/duramen/*.env")
        key = "--key file:/etc/duramen/archive.key"
    node.run(RUNBOOK["Install"][0].replace("duramenctl health", "duramenctl health --degraded-ok"))
    node.run("echo one | duramenctl append orders; duramenctl archive flush")
    node.run(f"set -a; . /etc/duramen/expiry.env; duramen-archiver expire --window 30d --delete --yes {key}")
    node.run("systemctl enable --now duramen-drill.timer duramen-expire.timer")
    timers = json.loads(node.run("systemctl list-timers --output=json 'duramen-*'"))
    services = sorted(timer["activates"] for timer in timers if timer["next"])
    assert services == ["duramen-drill.service", "duramen-expire.service", "duramen-verify-all.service", "duramen-verify.service"]
    for service, report in zip(services, ["passed", "horizon", "no corruption", "no corruption"], strict=True):
        node.run(f"systemctl start {service}")
        assert report in node.journal(service)


def test_sample_drill_runs_beside_a_drill(node: Machine) -> None:
    assert node.show("UnitFileState", "duramen-sample-drill.timer") == "disabled"
    node.run("duramenctl archive flush; systemctl enable --now duramen-sample-drill.timer")
    assert node.show("Triggers", "duramen-sample-drill.timer") == "duramen-sample-drill.service"
    node.run("systemctl start duramen-drill duramen-sample-drill; systemctl disable --now duramen-sample-drill.timer")
    assert "verdicts/samples/main/" in node.journal("duramen-sample-drill")


def test_reload_applies_settings_in_the_same_process(node: Machine) -> None:
    pid = node.show("MainPID")
    node.append(CONFIG, "[limits]\nstreams = 1234\n")
    node.run("systemctl reload duramen")
    wait_until("the node has applied the limit", lambda: '"changed":"limits.streams"' in node.journal("duramen"))
    node.wait_for("ActiveState", "active")
    assert node.show("MainPID") == pid


def test_reload_of_an_invalid_file_fails_and_keeps_serving(node: Machine) -> None:
    pid = node.show("MainPID")
    node.append(CONFIG, INVALID_SETTING)
    assert not node.succeeds("systemctl reload duramen")
    # The node gets the signal all the same, so that it renews its certificates.
    wait_until("the node has rejected the file", lambda: re.search(r'"problems":.*wal\.nonsense', node.journal("duramen")))
    node.wait_for("ActiveState", "active")
    assert (node.show("MainPID"), records(node)) == (pid, RECORDS)
    node.run(f"sed -i /^nonsense/d {CONFIG}; systemctl reload duramen")


def test_killed_node_restarts_with_its_records(node: Machine) -> None:
    pid = node.show("MainPID")
    node.run(f"kill -KILL {pid}")
    wait_for_restart(node, pid)
    assert records(node) == RECORDS


@pytest.mark.slow
def test_watchdog_restarts_only_a_frozen_node(node: Machine) -> None:
    assert node.show("WatchdogUSec") == "1min"
    seconds = 15
    node.write("/etc/systemd/system/duramen.service.d/watchdog.conf", f"[Service]\nWatchdogSec={seconds}\nLimitCORE=0\n")
    node.run("systemctl daemon-reload; systemctl restart duramen")
    pid, first_expiry = node.show("MainPID"), int(node.show("ActiveEnterTimestampMonotonic")) + seconds * 1_000_000
    wait_until("the node has outlived one timeout", lambda: int(node.show("WatchdogTimestampMonotonic")) > first_expiry)
    assert node.show("MainPID") == pid
    node.run(f"kill -STOP {pid}")
    wait_for_restart(node, pid)
    assert "Watchdog timeout" in node.journal("duramen")


def separate_credentials(node: Machine, network: Network) -> None:
    """Denies restores to the node from its next start, and gives the operator `restore.env`."""
    for file, may_restore in [(ENVIRONMENT, False), ("/root/restore.env", True)]:
        node.append(file, "".join(f"{name}={value}\n" for name, value in network.credentials(may_restore=may_restore).items()))


@pytest.mark.slow
def test_running_node_follows_a_restore_in_its_process(node: Machine, network: Network) -> None:
    separate_credentials(node, network)
    seconds = 15
    node.write("/etc/systemd/system/duramen.service.d/watchdog.conf", f"[Service]\nWatchdogSec={seconds}\nLimitCORE=0\n")
    node.run("systemctl daemon-reload; systemctl restart duramen")
    pid, before = node.show("MainPID"), node.run("date -u +%FT%T.%6NZ")
    node.run("echo mistake | duramenctl append orders; duramenctl archive flush")
    with pytest.raises(CommandError, match="(?i)denied"):
        node.run(f"BEFORE={before}\n" + RESTORE.replace(". ./restore.env;", ""))

    node.run(f"BEFORE={before}\n{RESTORE}")
    assert records(node) == RECORDS
    expiry = int(node.show("WatchdogTimestampMonotonic")) + seconds * 1_000_000
    wait_until("the node has outlived one timeout", lambda: int(node.show("WatchdogTimestampMonotonic")) > expiry)
    assert (node.show("MainPID"), node.show("ActiveState"), node.show("StatusText")) == (pid, "active", "serving")
    node.run("test -f /var/lib/duramen/.old-main/node.json; duramenctl archive flush; systemctl start duramen-verify")
    assert "main-restore-001" in node.journal("duramen-verify")


@pytest.mark.slow
def test_empty_node_is_restarted_until_the_restore_exists(node: Machine, network: Network) -> None:
    separate_credentials(node, network)
    node.run("duramenctl archive flush; systemctl disable --now duramen; rm -r /var/lib/duramen")
    node.run(START_EMPTY)
    wait_until("systemd has restarted the node twice", lambda: int(node.show("NRestarts")) >= 2)
    node.run(RESTORE.replace('--as-of "$BEFORE"', "--latest"))
    node.wait_for("ActiveState", "active")
    assert records(node) == RECORDS


def test_stop_is_clean(node: Machine) -> None:
    node.run("systemctl stop duramen")
    assert (node.show("Result"), node.show("ExecMainStatus"), node.show("ActiveState")) == ("success", "0", "inactive")
    assert "the node has stopped" in node.journal("duramen")


def test_invalid_configuration_is_not_retried(machine: Machine) -> None:
    machine.append(CONFIG, INVALID_SETTING)
    assert not machine.succeeds("systemctl start duramen")
    wait_until("no retry is queued", lambda: not machine.run("systemctl list-jobs --no-legend 'duramen*'"))
    assert machine.show("ActiveState", "duramen-retry") == "inactive"
    assert (machine.show("ExecMainStatus"), machine.show("ActiveState"), machine.show("NRestarts")) == ("2", "failed", "0")


def boot_without_the_data_disk(node: Machine, disk: Disk) -> None:
    """Moves the data to the disk and reboots. The disk appears when /srv/disk links to it."""
    node.run(f"systemctl stop duramen; mkfs.xfs -f {disk.device}; mount {disk.device} /mnt; mv /var/lib/duramen/* /mnt; umount /mnt")
    # In a container, systemd ignores entries that name a path in /dev.
    node.write("/etc/fstab", "/srv/disk /var/lib/duramen xfs defaults,nofail 0 0\n")
    node.reboot()
    wait_until("the start has failed", lambda: "Dependency failed" in node.journal("duramen"))
    assert node.run("ls -A /var/lib/duramen") == ""


def test_node_starts_when_its_disk_appears_late(node: Machine, disk: Disk) -> None:
    boot_without_the_data_disk(node, disk)
    node.wait_for("SubState", "auto-restart", "duramen-retry")
    node.run(f"ln -s {disk.device} /srv/disk")
    node.wait_for("ActiveState", "active")
    assert records(node) == RECORDS
    node.wait_for("ActiveState", "inactive", "duramen-retry")


def test_stopped_node_stays_down_when_its_disk_is_mounted(node: Machine, disk: Disk) -> None:
    boot_without_the_data_disk(node, disk)
    node.wait_for("SubState", "auto-restart", "duramen-retry")
    node.run(f"systemctl stop duramen; ln -s {disk.device} /srv/disk; systemctl start var-lib-duramen.mount")
    wait_until("the retries have ended", lambda: node.show("ActiveState", "duramen-retry") in ("inactive", "failed"))
    assert (node.show("ActiveState"), node.show("Job")) == ("inactive", "")


def test_duramenctl_finds_tls_settings_in_duramen_env(node: Machine) -> None:
    node.run(code_blocks("docs/operations/certificates.md")["Create test certificates"][0])
    node.run(RUNBOOK["TLS and tokens"][0])
    # These shells haven't sourced duramen.env.
    node.run("duramenctl health; duramenctl archive flush")
    assert not node.succeeds("runuser -u nobody -- duramenctl archive flush")


def test_status_says_why_a_node_waits_to_join(node: Machine) -> None:
    # The archive already has an owner, so the emptied node must wait for the other two.
    node.run("systemctl stop duramen; rm -r /var/lib/duramen")
    node.append(ENVIRONMENT, "DURAMEN_LISTEN__PEERS=127.0.0.1:7701\nDURAMEN_CLUSTER__JOIN=127.0.0.1:7701,127.0.0.2:7701,127.0.0.3:7701\n")
    node.run("systemctl start --no-block duramen")
    wait_until("the status has a reason", lambda: "join" in node.show("StatusText"))
    assert (node.show("ActiveState"), node.show("TimeoutStartUSec")) == ("activating", "infinity")


def test_installing_a_package_keeps_a_member_running(machine: Machine) -> None:
    machine.append(ENVIRONMENT, "DURAMEN_LISTEN__PEERS=127.0.0.1:7701\nDURAMEN_CLUSTER__JOIN=127.0.0.1:7701\n")
    machine.run("systemctl enable --now duramen; duramenctl cluster wait-healthy --wait 5m")
    pid = machine.show("MainPID")
    machine.run(INSTALL)
    assert (machine.show("MainPID"), machine.show("ActiveState"), machine.show("Job")) == (pid, "active", "")
    assert machine.run(f"readlink /proc/{pid}/exe") != "/usr/bin/duramen", "the binary was not replaced"


@pytest.mark.slow
def test_installing_a_package_restarts_a_single_node(node: Machine) -> None:
    pid = node.show("MainPID")
    node.run(INSTALL)
    wait_for_restart(node, pid)
    assert records(node) == RECORDS


@pytest.mark.slow
def test_removal_stops_the_units_and_keeps_the_records(node: Machine) -> None:
    node.run("dpkg --remove duramen")
    running = node.run("systemctl list-units --no-legend --state=active,activating 'duramen*'")
    node.run(f"{INSTALL}; systemctl start duramen")
    assert (running, records(node)) == ("", RECORDS)


def test_table_follower_runs_as_the_manual_says(node: Machine) -> None:
    node.run("""echo '{"id":"ada"}' | duramenctl append users --key-field id""")
    node.run(code_blocks("docs/operations/table-service.md")["systemd"][0])
    scan = "runuser -u duramen-table -- duramenctl table scan /var/lib/duramen-tables/users.db --offline || true"
    wait_until("the table has its row", lambda: "ada" in node.run(scan))
    assert "200 OK" in node.run(r"""bash -c 'exec 3<>/dev/tcp/127.0.0.1/7703; printf "GET /live HTTP/1.0\r\n\r\n" >&3; cat <&3'""")
    node.run("systemctl disable --now duramen-table@users")
    assert node.show("Result", "duramen-table@users") == "success"


def test_mirror_runs_as_the_manual_says(node: Machine) -> None:
    """A second node stands in for Kafka."""
    ports = "--set listen.clients=127.0.0.1:7800 --set listen.admin=127.0.0.1:7802 --kafka-listen 127.0.0.1:9192"
    node.run(f"systemd-run --unit source duramen serve --data /var/tmp/source {ports}")
    node.run(
        "duramenctl health --wait --admin http://127.0.0.1:7802; echo copied | duramenctl append mirrored --endpoint http://127.0.0.1:7800"
    )
    node.run("""printf 'name = "prod"\\nkafka.bootstrap = ["127.0.0.1:9192"]' > /var/tmp/prod.toml""")
    node.run("cd /var/tmp\n" + code_blocks("docs/operations/mirror-service.md")["systemd"][0])
    wait_until("the record is copied", lambda: "copied" in node.run("duramenctl read mirrored 2>/dev/null || true"))
    node.run("systemctl disable --now duramen-mirror@prod; systemctl stop source")
    assert "stopped" in node.run("duramenctl mirror status prod")


def test_copy_service_runs_as_the_manual_says(node: Machine) -> None:
    """Two plain archives in one bucket stand in for the accounts."""
    node.run("duramenctl archive flush")
    source = node.run(f'. {ENVIRONMENT}; echo "$DURAMEN_ARCHIVE"').strip()
    copy = f"{source}-copy"
    profile = "".join(f"{name.lower()} = {value}\n" for name, value in STORE_ENVIRONMENT.items()).replace("aws_endpoint", "endpoint")
    node.write("/var/tmp/aws.conf", f"[profile east]\n{profile}")
    node.run("cd /var/tmp; rm -f east.key west.key; touch east.key; duramen-archiver key generate west.key")
    commands = (
        code_blocks("docs/operations/second-archive.md")["systemd"][0].replace("s3://east/log", source).replace("s3://west/log", copy)
    )
    credentials = "".join(f"{name}={value}\n" for name, value in STORE_ENVIRONMENT.items())
    node.run("cd /var/tmp\n" + re.sub(r"DURAMEN_ARCHIVE__KEY=.*\n", credentials, commands))
    health = r"""bash -c 'exec 3<>/dev/tcp/127.0.0.1/7704; printf "GET /health HTTP/1.0\r\n\r\n" >&3; cat <&3' || true"""
    wait_until("the copy has caught up", lambda: "200 OK" in node.run(health))
    in_copy = f"set -a; . {ENVIRONMENT}; DURAMEN_ARCHIVE={copy} DURAMEN_ARCHIVE__KEY=file:/var/tmp/west.key"
    assert len(node.run(f"{in_copy}; duramen-restore export orders --latest 2>/dev/null").splitlines()) == len(RECORDS)
    node.run("systemctl disable --now duramen-copy@west")
    assert node.show("Result", "duramen-copy@west") == "success"
