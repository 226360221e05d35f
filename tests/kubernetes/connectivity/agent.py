"""Provides what the test reads from Cilium: its agents' pods, its ConfigMap and its features."""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from string import Template
from typing import Final

from laboratory.kubernetes.cluster import NODES, KubernetesCluster
from laboratory.kubernetes.daemon import Daemon
from laboratory.wait import block_until
from tests.kubernetes.connectivity.images import TOOLS
from tools.tree import ROOT

MANIFESTS: Final = Path(__file__).with_suffix(".yaml")
FEATURES: Final = {
    "cluster-name": "local",
    "enable-ipv4": "true",
    "enable-ipv6": "true",
    "enable-policy-secrets-sync": "true",
    "mesh-auth-mutual-enabled": "true",
    "policy-cidr-match-mode": "nodes",
    "policy-default-local-cluster": "true",
}
DEVICES: Final = """
[ -e /sys/class/net/cilium_host ] && exit
ip link add cilium_host type bridge
echo 1 >/proc/sys/net/ipv4/conf/cilium_host/accept_local
ip link property add dev cilia_vxlan altname cilium_vxlan
"""
"""The encryption tests look up routes from ``cilium_host``, which stays down here, and capture on
``cilium_vxlan``.
"""


@contextmanager
def standing_in(cluster: KubernetesCluster, directory: Path) -> Iterator[None]:
    """Install the stand-in agents, and answer their commands during the block."""
    cluster.kubectl(
        "apply", "-f", "-", text=Template(MANIFESTS.read_text()).safe_substitute(image=TOOLS, directory=directory)
    )
    for node in cluster.nodes[:NODES]:
        node.run("sh", "-ec", DEVICES)
    credentials = json.loads(cluster.cilia("credentials", "--to", str(directory.parent / "observer"), "-o", "json"))
    variables = {name: cluster.environment[name] for name in ("PATH", "KUBECONFIG", "KUBECACHEDIR")}
    environment = (f"{name}={value}" for name, value in (variables | credentials | {"PYTHONPATH": ROOT}).items())
    socket, answers = directory / "socket", Daemon(directory, "answers")
    socket.unlink(missing_ok=True)
    answers.start([*cluster.enter, "env", *environment, sys.executable, "-m", f"{__package__}.answers", str(socket)])
    try:
        cluster.kubectl("-n", "kube-system", "rollout", "status", "daemonset/cilium", "--timeout=5m")
        block_until(lambda: socket.exists() or not answers.pid)
        answers.check()
        yield
    finally:
        answers.kill()


def describe_features(cluster: KubernetesCluster, directory: Path, *, ingress: bool) -> None:
    """Write the features by which the test selects its cases, where it would find Cilium's."""
    data = FEATURES | {"enable-ingress-controller": json.dumps(ingress)}
    metadata = {"name": "cilium-config", "namespace": "kube-system"}
    cluster.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
    runtime = {"MonitorAggregation": "medium", "EnableICMPRules": True, "EnableK8sNetworkPolicy": True}
    (directory / "agent-runtime-config.json").write_text(json.dumps(runtime))
    status = {
        "proxy": {"envoy-deployment-mode": "external"},
        "host-firewall": {"mode": "Enabled"},
        "kube-proxy-replacement": {
            "mode": "True",
            "features": {"socketLB": {"enabled": True}, "nodePort": {"acceleration": "disabled"}},
        },
        "encryption": {"mode": "Disabled"},
    }
    (directory / "status.json").write_text(json.dumps(status))
