"""The chart's value ``besideCilium``, and the refusals of ``cilia migrate node``."""

import json

import pytest

from cilia.contracts.migration import NETWORK_LABEL
from cilia.migration.progress import KEEP_OFF
from laboratory.errors import CommandFailed
from tests.kubernetes.installation.chart import containers, environment, helm, render, usual_values

BESIDE = usual_values(besideCilium=True, cluster="default")


def test_node_pods_run_only_on_moved_nodes(apiserver):
    objects = render(apiserver, BESIDE | {"bgp": {"enabled": True}, "agent": {"nodeSelector": {"pool": "a"}}})
    daemons = [each["spec"]["template"]["spec"] for each in objects.values() if each["kind"] == "DaemonSet"]
    assert len(daemons) >= 3
    assert all(each["nodeSelector"].items() >= {NETWORK_LABEL: "cilia", "pool": "a"}.items() for each in daemons)
    (agent,) = (each for name, _, each in containers(objects) if name == "agent/agent")
    assert environment(agent, "a", "192.0.2.1")["CILIA_KUBERNETES_BESIDE_CILIUM"] == "true"


@pytest.mark.parametrize("feature", ["encryption", "egressGateway", "hostFirewall", "gatewayAPI", "ingressController"])
def test_feature_that_needs_all_nodes_is_refused(apiserver, feature):
    with pytest.raises(CommandFailed, match=f"{feature}.enabled cannot be combined with besideCilium"):
        render(apiserver, BESIDE | {feature: {"enabled": True}})


def test_node_is_left_alone_until_each_condition_holds(apiserver):
    def refusal():
        done = apiserver.attempt("cilia", "migrate", "node", "node1", "--timeout=0.1")
        assert done.returncode == 1, done.stderr
        assert NETWORK_LABEL not in apiserver.get("node", "node1")["metadata"].get("labels", {})
        return " ".join(done.stderr.split())

    labels, required = {"k8s-app": "cilium"}, {"nodeSelectorTerms": [{"matchExpressions": [KEEP_OFF]}]}
    pod = {"containers": [{"name": "agent", "image": "cilium"}]}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    cilium = {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": "cilium", "labels": labels},
        "spec": spec,
    }
    config = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "cilium-config"}}
    apiserver.apply(cilium, config | {"data": {"enable-wireguard": "true"}})
    apiserver.apply({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node1"}})
    assert "affinity" in refusal()
    pod["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}
    apiserver.apply(cilium)
    assert "install Cilia" in refusal()
    helm(apiserver, BESIDE, "install", "--create-namespace", "cilia")
    assert "enable-wireguard" in refusal()
    apiserver.apply(config | {"data": {"enable-wireguard": "false"}})
    assert "not cordoned" in refusal()
    status = json.dumps({"status": {"desiredNumberScheduled": 1}})
    apiserver.kubectl("patch", "daemonset/cilium", "--subresource=status", "--type=merge", f"--patch={status}")
    with pytest.raises(CommandFailed, match="besideCilium must stay true"):
        helm(apiserver, BESIDE | {"besideCilium": False}, "upgrade", "cilia")
