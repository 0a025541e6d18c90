"""A real Kubernetes control plane: etcd, the API server, the controller manager and the scheduler."""

import json
import secrets
from pathlib import Path
from typing import Any

import requests
import trustme
from processes import DEADLINE_SECONDS, run, start, wait_for

Object = dict[str, Any]

URL = "https://127.0.0.1:6443"
# Without the node lifecycle controller, the machines need no heartbeats.
CONTROLLERS = (
    "serviceaccount,statefulset,deployment,replicaset,job,disruption,endpointslice,garbagecollector,"
    "persistentvolume-binder,pvc-protection,ephemeral-volume"
)
# Zone a has spare machines, so only the chart's constraint keeps a majority out of it.
MACHINES = ["a1", "a2", "a3", "a4", "b1", "b2", "c1"]
VOLUMES = 120


class ControlPlane:
    def __init__(self, directory: Path, authority: trustme.CA, address: str) -> None:
        self.token = secrets.token_hex()
        self.ca, self.kubeconfig = directory / "ca.pem", directory / "kubeconfig"
        authority.cert_pem.write_to_path(self.ca)
        identity, tokens = directory / "server.pem", directory / "tokens.csv"
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(identity)
        tokens.write_text(f"{self.token},admin,admin,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": URL, "certificate-authority": str(self.ca)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))

        start(directory / "etcd.log", "etcd", f"--data-dir={directory}/etcd")
        identity_flags = ["tls-cert-file", "tls-private-key-file", "service-account-key-file", "service-account-signing-key-file"]
        start(
            directory / "apiserver.log",
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            f"--advertise-address={address}",
            f"--token-auth-file={tokens}",
            f"--service-account-issuer={URL}",
            "--service-cluster-ip-range=10.96.0.0/24",
            # It is the default from Kubernetes 1.35 on.
            "--feature-gates=PodTopologyLabelsAdmission=true",
            "--disable-admission-plugins=TaintNodesByCondition",
            *(f"--{flag}={identity}" for flag in identity_flags),
        )
        wait_for("the API server", lambda: self.request("GET", "/readyz").ok)
        flags = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0", "--kube-api-qps=200"]
        start(directory / "controllers.log", "kube-controller-manager", *flags, f"--controllers={CONTROLLERS}")
        # The scheduler can miss that a pod's claim was bound. By default, it would try that pod again only after five minutes.
        start(directory / "scheduler.log", "kube-scheduler", *flags, "--pod-max-in-unschedulable-pods-duration=1s")
        for name in MACHINES:
            self.add_machine(name)
        for number in range(VOLUMES):
            spec = {"capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
            self.create("/api/v1/persistentvolumes", {"metadata": {"name": f"volume-{number}"}, "spec": spec})

    def add_machine(self, name: str) -> None:
        """Registers a Kubernetes node, in the zone that the first letter of its name gives."""
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name[0]}
        capacity = {"cpu": "64", "memory": "256Gi", "pods": "100"}
        self.create("/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": {"capacity": capacity}})

    def request(self, method: str, path: str, body: Object | None = None) -> requests.Response:
        content_type = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        return requests.request(method, URL + path, json=body, headers=headers, verify=str(self.ca), timeout=DEADLINE_SECONDS)

    def get(self, path: str) -> Object:
        response = self.request("GET", path)
        response.raise_for_status()
        return response.json()

    def create(self, path: str, body: Object) -> None:
        response = self.request("POST", path, body)
        assert response.ok, response.text

    def kubectl(self, *arguments: str) -> str:
        return run("kubectl", f"--kubeconfig={self.kubeconfig}", *arguments)
