"""A table follower, on a node that requires client certificates."""

import json

import kubernetes_validate
from chart import render
from cryptography import x509
from processes import wait_for
from release import tls_secret


def test_follower_signs_in_with_a_certificate_and_is_rebuilt_in_place(release):
    secret = tls_secret("users")
    subject = x509.load_pem_x509_certificate(secret["tls.crt"].encode()).subject.rfc4514_string()
    release.api.create(f"/api/v1/namespaces/{release.namespace}/secrets", {"metadata": {"name": "users"}, "stringData": secret})
    schema = '[[columns]]\nname = "id"\ntype = "text"\n'
    release.values["tables"] = {
        "users": {"stream": "users", "certificateSecret": "users", "caSecret": "duramen-server-tls", "schema": schema}
    }
    release.apply("replicas=1", "tls.clientCaSecret=users", "settings.listen.client_certificates=required")
    release.wait_until_ready(1)
    [pod] = wait_for("the follower", lambda: release.pods("duramen-table-users"))
    release.ctl("append users --key-field id", stdin='{"id":"ada"}')
    assert not pod.passes("readinessProbe")
    release.pod(1).exec("duramenctl", "token", "create", "users", "--subject", subject, "--allow", "read")
    wait_for("a healthy table", lambda: pod.passes("readinessProbe"))
    pod.exec("duramenctl", "table", "rebuild", "/var/lib/duramen/users.db")
    status = json.loads(pod.exec("duramenctl", "table", "status", "/var/lib/duramen/users.db", "--json"))
    assert (status["rows"], status["schema"], pod.passes("livenessProbe")) == (1, schema, True)


def test_table_values_and_key_command_reach_valid_manifests():
    values = [f"tables.a.{name}" for name in ["stream", "tenant", "tokenSecret", "maxLag", "extraContainers[0].name"]] + [
        "archive.keyCommand"
    ]
    manifests = render("tables.a.size=77Gi", *(f"{name}=marker-{index}" for index, name in enumerate(values)))
    for manifest in manifests:
        kubernetes_validate.validate(manifest, "1.31", strict=True)
    assert all(marker in str(manifests) for marker in ["77Gi", *(f"marker-{index}" for index in range(len(values)))])
