"""Tests the obstacles and the next step of a move from Cilium."""

import json

import pytest

from cilia.contracts.migration import NETWORK_LABEL
from cilia.manifests.documents import Document, Field
from cilia.migration.progress import MixedCluster, describe_progress

BLOCKS = ["10.0.0.0/24", "10.0.1.0/24"]
VALUES = {
    "besideCilium": True,
    "cluster": "default",
    "loadBalancer": {"mode": "snat"},
    "ipam": {"ipv4": "10.0.0.0/16/24"},
}
KEPT_OFF = {"matchExpressions": [{"key": NETWORK_LABEL, "operator": "NotIn", "values": ["cilia", "none"]}]}
AGENTS = {"cilium": {"k8s-app": "cilium"}, "cilia": {"app.kubernetes.io/component": "agent"}}


def field(value):
    return None if value is None else Field(Document("test"), "", value)


def affinity(*terms):
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": list(terms)}}}


def agent(node, network):
    metadata = {"namespace": "cilia-system", "labels": AGENTS[network], "ownerReferences": [{"kind": "DaemonSet"}]}
    status = {"conditions": [{"type": "Ready", "status": "True"}]}
    return {"metadata": metadata, "spec": {"nodeName": node, "hostNetwork": True}, "status": status}


def progress(labels=("", ""), *, config=(), values=VALUES, placement=None, blocks=BLOCKS):
    """``config`` is None if Cilium is not installed."""
    nodes = [{"metadata": {"name": f"n{at}", "labels": {NETWORK_LABEL: each}}} for at, each in enumerate(labels)]
    pods = [agent(f"n{at}", each or "cilium") for at, each in enumerate(labels) if each != "none"]
    daemon_set = {"spec": {"template": {"spec": {"affinity": affinity(KEPT_OFF) if placement is None else placement}}}}
    cluster = MixedCluster(
        nodes=[*map(field, nodes)],
        pods=[*map(field, [*pods, {"spec": {"nodeName": "n0"}}])],
        blocks=blocks,
        config=None if config is None else field({"data": dict(config)}),
        daemon_set=None if config is None else field(daemon_set),
        values=field(values),
        namespace="cilia-system",
    )
    return describe_progress(cluster)


def test_printed_affinity_is_the_one_that_the_next_step_accepts():
    printed = json.loads(progress(values=None, placement={}).next_step.partition("affinity: ")[2])
    assert progress(values=None, placement=printed).next_step.startswith("install Cilia")
    assert "affinity" in progress(placement=affinity(KEPT_OFF, {"matchExpressions": []})).next_step


@pytest.mark.parametrize(
    ("pool", "blocks", "network"),
    [
        ("10.0.0.0/8", BLOCKS, "10.0.0.0/16/24"),
        ("10.0.0.0/8", ["10.0.0.0/24", "10.2.7.0/24"], "10.0.0.0/14/24"),
        ("10.0.0.0/20", BLOCKS, "10.0.0.0/20/24"),
        ("", ["10.244.3.0/25"], "10.244.0.0/17/25"),
    ],
)
def test_suggested_pod_network_contains_ciliums_blocks(pool, blocks, network):
    step = progress(values=None, config={"cluster-pool-ipv4-cidr": pool}, blocks=blocks).next_step
    assert step.endswith(f"--set ipam.ipv4={network}")


@pytest.mark.parametrize(
    ("state", "step"),
    [
        ({}, "kubectl drain n1 "),
        ({"labels": ("", "none")}, "finish the move of n1"),
        ({"labels": ("cilium", "cilia")}, "cilia migrate node n0 --back"),
        ({"labels": ("cilia", "cilia")}, "uninstall Cilium"),
        ({"labels": ("cilia", "cilia"), "config": None}, "besideCilium=false"),
        ({"labels": ("cilia", ""), "config": None}, "install Cilium again"),
        ({"labels": ("cilia", "cilia"), "config": None, "values": {"besideCilium": False}}, "nothing is left"),
        ({"values": {"besideCilium": False}}, "besideCilium=true"),
    ],
)
def test_next_step_follows_the_state_of_the_cluster(state, step):
    found = progress(**state)
    assert step in found.next_step
    assert not found.obstacles


@pytest.mark.parametrize(
    ("state", "text"),
    [
        ({"config": {"enable-wireguard": "true"}}, "enable-wireguard is 'true'"),
        ({"config": {"tunnel-protocol": "geneve"}}, "tunnel-protocol is 'geneve'"),
        (
            {"config": {"routing-mode": "native", "tunnel-protocol": "geneve"}},
            "routing is 'overlay', but must be 'native'",
        ),
        ({"config": {"tunnel-port": "8473"}}, "vxlan_port is '8472', but must be '8473'"),
        ({"config": {"cluster-name": "west"}}, "cluster is 'default', but must be 'west'"),
        ({"blocks": ["10.1.0.0/24"]}, "need '10.1.0.0/16/24'"),
        ({"blocks": [*BLOCKS, "fd00::/120"]}, "ipam.ipv6 is '', but Cilium's blocks need 'fd00::/112/120'"),
    ],
)
def test_obstacle_names_the_setting_and_stops_the_move(state, text):
    found = progress(**state)
    (obstacle,) = found.obstacles
    assert text in obstacle
    assert found.next_step.startswith("remove the obstacles")
