"""A stand-in for the kubelet and the cluster's DNS, which runs every scheduled pod in a sandbox.

It applies a pod's command, environment, user, volumes, startup probe and readiness probe. To save time, it probes more often than the pod
asks, and skips the preStop pause. It never restarts a container, so a crash is not hidden. It ignores resources and seccomp.
"""

import base64
import os
import re
import subprocess
import threading
import time
from pathlib import Path

import requests
from control_plane import ControlPlane, Object
from processes import POLL_SECONDS, CommandError, run, start
from sandbox import Sandbox


class Pod:
    def __init__(self, api: ControlPlane, manifest: Object, directory: Path, disks: Path) -> None:
        self.api, self.directory, self.disks = api, directory, disks
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.namespace_path = f"/api/v1/namespaces/{self.metadata['namespace']}"
        self.path = f"{self.namespace_path}/pods/{self.metadata['name']}"
        self.log = directory / "log"
        self.deleted = threading.Event()
        self.exit_code: int | None = None
        self.has_started = False
        self.reported: Object = {}
        directory.mkdir()
        self.environment = self._environment()
        volumes = {volume["name"]: self._volume(volume) for volume in self.spec.get("volumes", [])}
        mounts = self.container.get("volumeMounts", [])
        self.sandbox = Sandbox(directory / "root", [(volumes[m["name"]], m["mountPath"], m.get("readOnly", False)) for m in mounts])
        self.process = start(self.log, *self._command(self.container["command"]))

    def exec(self, *words: str, stdin: str = "") -> str:
        """Runs a command in the container, like `kubectl exec`."""
        return run(*self._command(list(words)), stdin=stdin)

    def passes(self, kind: str) -> bool:
        """Runs a probe once. A probe that the container doesn't have passes."""
        probe = self.container.get(kind, {})
        try:
            if "exec" in probe:
                run("timeout", str(probe["timeoutSeconds"]), *self._command(probe["exec"]["command"]))
            elif probe:
                get = probe["httpGet"]
                port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
                url = f"{get['scheme']}://{self.sandbox.address}:{port}{get['path']}"
                requests.get(url, timeout=probe["timeoutSeconds"]).raise_for_status()
        except (CommandError, requests.RequestException) as error:
            with (self.directory / "probes.log").open("a") as log:
                print(kind, error, file=log)
            return False
        return True

    def supervise(self) -> None:
        """Probes the container and reports its status, until the pod is deleted."""
        self._report("Running", {"running": {}}, is_ready=False)
        while self.process.poll() is None and not self.deleted.wait(POLL_SECONDS):
            self.has_started = self.has_started or self.passes("startupProbe")
            self._report("Running", {"running": {}}, is_ready=self.has_started and self.passes("readinessProbe"))
        self.process.terminate()
        try:
            self.process.wait(self.spec["terminationGracePeriodSeconds"])
        except subprocess.TimeoutExpired:
            self.process.kill()
        self.exit_code = self.process.wait()
        self.sandbox.close()
        phase = "Running" if self.spec["restartPolicy"] == "Always" else "Failed" if self.exit_code else "Succeeded"
        self._report(phase, {"terminated": {"exitCode": self.exit_code}}, is_ready=False)
        self.deleted.wait()
        self.api.request("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}})

    def _report(self, phase: str, state: Object, is_ready: bool) -> None:
        status = {
            "phase": phase,
            "podIP": self.sandbox.address,
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
            "containerStatuses": [{"name": self.container["name"], "state": state, "ready": is_ready}],
        }
        if status != self.reported:
            response = self.api.request("PATCH", f"{self.path}/status", {"status": status})
            assert response.ok, response.text
            self.reported = status

    def _command(self, words: list[str]) -> list[str]:
        context = self.spec["securityContext"]
        user = f"{context['runAsUser']}:{context['runAsGroup']}"
        return self.sandbox.command(words, self.environment, user, str(context.get("fsGroup", "")))

    def _secret(self, name: str) -> dict[str, str]:
        data = self.api.get(f"{self.namespace_path}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def _environment(self) -> dict[str, str]:
        fields = {f"metadata.labels['{key}']": value for key, value in self.metadata["labels"].items()}
        fields["metadata.name"] = self.metadata["name"]
        variables = {"AWS_EC2_METADATA_DISABLED": "true"}
        for source in self.container.get("envFrom", []):
            variables |= self._secret(source["secretRef"]["name"])
        for entry in self.container.get("env", []):
            if "valueFrom" in entry:
                variables[entry["name"]] = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                # A reference is expanded only if its variable comes earlier.
                variables[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), entry["value"])
        return variables

    def _volume(self, volume: Object) -> Path:
        """Prepares a volume's directory. Root owns it, so the container has access only through fsGroup."""
        group = self.spec["securityContext"].get("fsGroup", 0)
        if "emptyDir" in volume:
            directory = self.directory / volume["name"]
            directory.mkdir()
            os.chown(directory, 0, group)
            directory.chmod(0o2777)
            return directory
        if config_map := volume.get("configMap"):
            directory = self.directory / volume["name"]
            directory.mkdir()
            for key, text in self.api.get(f"{self.namespace_path}/configmaps/{config_map['name']}")["data"].items():
                (directory / key).write_text(text)
            return directory
        if secret := volume.get("secret"):
            directory, data = self.directory / volume["name"], self._secret(secret["secretName"])
            (directory / "..data").mkdir(parents=True)
            for item in secret.get("items") or [{"key": key, "path": key} for key in data]:
                file = directory / item["path"]
                file.symlink_to(f"..data/{item['path']}")
                file.write_text(data[item["key"]])
                file.chmod(secret["defaultMode"])
                os.chown(file, 0, group)
            return directory
        name = f"{self.metadata['name']}-{volume['name']}" if "ephemeral" in volume else volume["persistentVolumeClaim"]["claimName"]
        claim = self.api.get(f"{self.namespace_path}/persistentvolumeclaims/{name}")
        directory = self.disks / claim["spec"]["volumeName"]
        # As on a new ext4 file system.
        (directory / "lost+found").mkdir(mode=0o700, parents=True, exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        return directory


class Kubelet:
    def __init__(self, api: ControlPlane, directory: Path) -> None:
        self.api, self.directory = api, directory
        # Every pod that has ever started, by UID, oldest first.
        self.pods: dict[str, Pod] = {}
        self.error: Exception | None = None
        threading.Thread(target=self._run, daemon=True).start()

    def pods_in(self, namespace: str) -> list[Pod]:
        assert self.error is None, self.error
        return [pod for pod in list(self.pods.values()) if pod.metadata["namespace"] == namespace]

    def _run(self) -> None:
        try:
            while True:
                self._synchronise()
                time.sleep(POLL_SECONDS)
        except Exception as error:
            self.error = error
            raise

    def _synchronise(self) -> None:
        hosts = self._hosts()
        for manifest in self.api.get("/api/v1/pods?fieldSelector=spec.nodeName!=")["items"]:
            metadata, uid = manifest["metadata"], manifest["metadata"]["uid"]
            if uid not in self.pods:
                directory = self.directory / f"{len(self.pods):02}-{metadata['namespace']}-{metadata['name']}"
                self.pods[uid] = Pod(self.api, manifest, directory, self.directory / "disks")
                threading.Thread(target=self.pods[uid].supervise, daemon=True).start()
            self.pods[uid].sandbox.set_hosts(hosts)
            if "deletionTimestamp" in metadata:
                self.pods[uid].deleted.set()

    def _hosts(self) -> str:
        """Resolves the endpoints that Kubernetes publishes as ready. There is no proxy, so a Service's name resolves to its pods."""
        lines = []
        for endpoint_slice in self.api.get("/apis/discovery.k8s.io/v1/endpointslices")["items"]:
            metadata = endpoint_slice["metadata"]
            service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.cluster.local"
            for endpoint in endpoint_slice["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    own_name = f"{endpoint['hostname']}.{service}" if "hostname" in endpoint else ""
                    lines.append(f"{endpoint['addresses'][0]} {own_name} {service}\n")
        return "".join(lines)
