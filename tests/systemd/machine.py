"""Disposable machines: systemd-nspawn containers with systemd as PID 1, each on an overlay of the tree that `install` builds."""

import os
import signal
import subprocess
import uuid
from collections.abc import Iterator, Mapping
from pathlib import Path

from host import DEADLINE_SECONDS, SHELL, CommandError, run, wait_until
from network import STORE_HOST, STORE_PORT, Network


class Disk:
    """A blank block device."""

    def __init__(self, file: Path) -> None:
        run("truncate", "--size=50G", file)
        self.device = run("losetup", "--find", "--show", file)
        # The kernel defers detaching until the last user has gone, so the device is released even if this process is killed.
        self._handle = open(self.device, "rb")
        run("losetup", "--detach", self.device)

    def close(self) -> None:
        self._handle.close()


def own_cgroups() -> Iterator[Path]:
    """Yields this process's cgroup in each hierarchy that systemd manages: one on a unified host, and two on a hybrid host."""
    paths = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    for mount, controller in [("", ""), ("unified", ""), ("systemd", "name=systemd")]:
        hierarchy = Path("/sys/fs/cgroup", mount)
        if (hierarchy / "cgroup.procs").exists():
            yield hierarchy / paths[controller].lstrip("/")


class Machine:
    def __init__(self, directory: Path, network: Network, binds: list[str], environment: Mapping[str, str]) -> None:
        """Creates a machine that is switched off. `binds` are options for systemd-nspawn. All units and shells get `environment`."""
        self.name = network.add_namespace()
        self.root = directory / self.name / "root"
        self._binds = binds
        self._environment = {"AWS_EC2_METADATA_DISABLED": "true", **environment}
        self._nspawn: subprocess.Popen[bytes] | None = None
        machine_id = uuid.uuid4().hex
        self._cgroups = [parent / f"duramen-test-{machine_id}" for parent in own_cgroups()]

        upper, work = self.root.with_name("upper"), self.root.with_name("work")
        for path in (self.root, upper, work):
            path.mkdir(parents=True)
        run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={os.environ['MACHINE_TREE']},upperdir={upper},workdir={work}", self.root)
        self.write("/etc/machine-id", machine_id + "\n")
        variables = " ".join(map("=".join, self._environment.items()))
        self.write("/etc/systemd/system.conf.d/test.conf", f"[Manager]\nDefaultEnvironment={variables}\n")
        # The store must stay reachable while the node shuts down.
        unit = "[Unit]\nDefaultDependencies=no\n"
        self.write("/etc/systemd/system/store.socket", f"{unit}[Socket]\nListenStream=127.0.0.1:{STORE_PORT}\nNoDelay=yes\n")
        proxy = f"/lib/systemd/systemd-socket-proxyd {STORE_HOST}:{STORE_PORT}"
        self.write("/etc/systemd/system/store.service", f"{unit}[Service]\nExecStart={proxy}\n")
        self.write("/etc/systemd/system/sockets.target.d/store.conf", "[Unit]\nWants=store.socket\nAfter=store.socket\n")

    def path(self, path: str) -> Path:
        """Returns where the host sees a file of the machine's root file system."""
        return self.root / path.lstrip("/")

    def write(self, path: str, content: str, mode: int = 0o644) -> None:
        file = self.path(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(content)
        file.chmod(mode)

    def append(self, path: str, content: str) -> None:
        with self.path(path).open("a") as file:
            file.write(content)

    def boot(self) -> None:
        """Returns as soon as systemd starts ordinary services."""
        for cgroup in self._cgroups:
            cgroup.mkdir()
        join_cgroups = "".join(f"echo 0 >'{cgroup}/cgroup.procs'; " for cgroup in self._cgroups)
        # With nspawn's own option for the network namespace, /sys/class/net would show the wrong interfaces.
        command = ["nsenter", f"--net=/run/netns/{self.name}", "systemd-nspawn", "--quiet", "--boot", f"--directory={self.root}"]
        command += [f"--machine={self.name}", "--register=no", "--keep-unit", "--console=read-only", "--link-journal=no"]
        command += ["--resolv-conf=off", "--timezone=off", *self._binds]
        command = [*SHELL, join_cgroups + 'exec "$@"', "boot", *command]
        self._nspawn = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        wait_until(f"{self.name} has booted", lambda: self.show("ActiveState", "basic.target") == "active")

    def _init_pid(self) -> str:
        assert self._nspawn and self._nspawn.poll() is None, f"{self.name} is not running"
        return run("pgrep", "--exact", "--parent", str(self._nspawn.pid), "systemd")

    def run(self, script: str) -> str:
        """Runs a script in a new root shell, and returns its output."""
        environment = {"HOME": "/root", "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", **self._environment}
        return run("nsenter", "--target", self._init_pid(), "--all", "--root", "--wd", *SHELL, f"cd\n{script}", env=environment)

    def succeeds(self, script: str) -> bool:
        try:
            self.run(script)
        except CommandError:
            return False
        return True

    def show(self, name: str, unit: str = "duramen") -> str:
        """Returns a property of a unit."""
        return self.run(f"systemctl show --value --property={name} {unit}")

    def wait_for(self, name: str, value: str, unit: str = "duramen") -> None:
        wait_until(f"{unit} on {self.name} has {name}={value}", lambda: self.show(name, unit) == value)

    def journal(self, *units: str) -> str:
        return self.run("journalctl --sync; journalctl --quiet --output=cat " + " ".join(f"--unit={unit}" for unit in units))

    def power_off(self, *, graceful: bool = True) -> None:
        if self._nspawn is None:
            return
        if self._nspawn.poll() is None:
            os.kill(int(self._init_pid()), signal.SIGRTMIN + 4 if graceful else signal.SIGKILL)
            self._nspawn.wait(DEADLINE_SECONDS)
        self._nspawn = None
        run("find", *self._cgroups, "-depth", "-type", "d", "-delete")

    def reboot(self) -> None:
        self.power_off()
        self.boot()

    def close(self) -> None:
        self.power_off(graceful=False)
        run("ip", "netns", "delete", self.name)
        run("umount", self.root)
        run("rm", "-r", self.root.parent)
