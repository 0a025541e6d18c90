"""A release that keeps a second archive, and then takes over."""

import re
import secrets

import kubernetes_validate
import pytest
import yaml
from chart import REPOSITORY, render
from processes import CommandError, wait_for
from release import Release
from store import ADDRESS, BUCKET

PAGE = (REPOSITORY / "docs/operations/second-archive.md").read_text()
DOCUMENTED = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)[0])


def test_documented_values_render_the_service_and_the_jobs_without_nodes():
    manifests = render("tls.serverSecret=", "tls.peerSecret=", f"archive.keyId={'5a' * 16}", values=DOCUMENTED)
    for manifest in manifests:
        kubernetes_validate.validate(manifest, "1.31", strict=True)
    by_kind = {kind: [found for found in manifests if found["kind"] == kind] for kind in ("StatefulSet", "Deployment", "CronJob")}
    assert by_kind["StatefulSet"] == [] and "--extend-locks" in str(by_kind["CronJob"])
    [deployment] = by_kind["Deployment"]
    [container] = deployment["spec"]["template"]["spec"]["containers"]
    assert f"--to=s3://west/log?key_id={'5a' * 16}" in container["command"]
    # Those variables describe the copy, but the command would apply them to the source.
    assert not any(variable["name"].startswith("DURAMEN_") for variable in container["env"])


@pytest.mark.parametrize(
    ("assignment", "error"),
    [("copy.source=", "copy.source is required"), ("archive.keySecret=", "its own key"), ("copy.credentialsSecret=", "credentialsSecret")],
)
def test_incomplete_values_are_rejected(assignment, error):
    with pytest.raises(CommandError, match=error):
        render(assignment, values=DOCUMENTED)


def test_copy_follows_another_release_and_its_jobs_pass(release, kubelet, store):
    release.apply("replicas=1")
    release.wait_until_ready(1)
    release.ctl("append orders", stdin="copied")
    release.ctl("archive flush")

    second = Release(f"second-{secrets.token_hex(4)}", kubelet, store)
    profile = f"[profile east]\nendpoint_url = https://{ADDRESS}\naws_access_key_id = node\naws_secret_access_key = {store.password}\n"
    key = (release.pod(1).directory / "archive-key/archive.key").read_text()
    for name, data in {"east": {"config": profile, "archive.key": key}, "west-copy": store.credentials("restore")}.items():
        second.api.create(f"/api/v1/namespaces/{second.namespace}/secrets", {"metadata": {"name": name}, "stringData": data})
    second.values["copy"] = DOCUMENTED["copy"] | {"source": f"s3://{BUCKET}/{release.namespace}?profile=east"}
    try:
        second.apply("replicas=0", "expiry.enabled=false")
        [pod] = wait_for("the service", lambda: second.pods("duramen-copy"))
        wait_for("the copy to catch up", lambda: pod.exit_code is not None or pod.passes("readinessProbe"))
        assert pod.exit_code is None and pod.passes("livenessProbe"), pod.log.read_text()
        for job in "verify", "expire", "drill":
            second.run_cronjob(job)
        wait_for("the report", lambda: any("/verdicts/copies/west/" in key for key in store.keys(release.namespace)))
    finally:
        second.uninstall()
