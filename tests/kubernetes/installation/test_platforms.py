"""Tests the chart's values files for Kubernetes platforms."""

from pathlib import Path

import pytest
import yaml

from cilia.cli.commands.kubernetes.release import chart
from cilia.runtime.configuration.config import load
from services.kubernetes.config import Config, UnmanagedPodsConfig
from tests.kubernetes.installation.chart import containers, environment, helm, render, values
from tools.tree import ROOT

PLATFORMS = {path.stem: yaml.safe_load(path.read_text()) for path in sorted(Path(chart(), "platforms").iterdir())}


@pytest.mark.parametrize("name", PLATFORMS)
def test_platform_values_are_documented_and_render_valid_objects(apiserver, name):
    assert f"| `{name}.yaml` |" in (ROOT / "docs/reference/chart.md").read_text()
    text = helm(apiserver, PLATFORMS[name], "template", "cilia")
    apiserver.kubectl("create", "--dry-run=server", "--validate=strict", "--filename=-", text=text)
    assert ("/home/kubernetes/bin" in text) is (name == "gke")
    assert ("pods/eviction" in text) is (name in ("eks", "gke"))


@pytest.mark.parametrize("cleanup", [False, True])
def test_containers_need_no_capability_that_talos_withholds_and_can_write_foreign_cni_directories(apiserver, cleanup):
    for name, _, container in containers(render(apiserver, PLATFORMS["talos"] | {"cleanup": cleanup})):
        added = set(container["securityContext"]["capabilities"].get("add") or ())
        assert not added & {"SYS_MODULE", "SYS_BOOT"}, name
        if any(each["name"].startswith("cni-") for each in container.get("volumeMounts", ())):
            assert "DAC_OVERRIDE" in added, name


def test_restart_values_and_rollout_probe_reach_their_containers(apiserver):
    found = {name: each for name, _, each in containers(render(apiserver, values(**PLATFORMS["eks"])))}
    config = load(Config, (), environment(found["kubernetes/kubernetes"], "a", "192.0.2.1"))
    assert config.unmanaged_pods == UnmanagedPodsConfig(restart=True, selector="k8s-app=kube-dns")
    assert found["agent/agent"]["readinessProbe"]["httpGet"]["path"] == "/healthz?rollout"
