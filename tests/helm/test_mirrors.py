"""The Deployment of a mirror."""

import kubernetes_validate
import pytest
from chart import render


@pytest.mark.parametrize(
    "options", [[], ["kafkaSecret", "tenant", "tokenSecret", "certificateSecret", "caSecret", "serviceAccountAnnotations.a", "env[0].name"]]
)
def test_mirror_values_reach_valid_manifests(options):
    markers = {name: f"marker-{index}" for index, name in enumerate(["config", *options])}
    manifests = render(*(f"mirrors.prod.{name}={marker}" for name, marker in markers.items()))
    own = {manifest["kind"]: manifest for manifest in manifests if manifest["metadata"]["name"].endswith("mirror-prod")}
    for manifest in own.values():
        kubernetes_validate.validate(manifest, "1.31", strict=True)
    assert all(marker in str(own) for marker in markers.values())
    pod = own["Deployment"]["spec"]["template"]["spec"]
    [container] = pod["containers"]
    assert {"name": container["command"][-1].removeprefix("env:"), "value": markers["config"]} in container["env"]
    assert {mount["name"] for mount in container.get("volumeMounts", [])} == {volume["name"] for volume in pod.get("volumes", [])}
