"""Decides whether nodes can move from Cilium one by one, and what the next step is. No I/O."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final

from cilia.contracts.migration import NETWORK_LABEL, MigrationProgress, NodeNetwork, NodeProgress
from cilia.manifests.documents import Field
from cilia.migration.fields import child, list_at, text_at, values_at

GUIDE: Final = "docs/guides/migration.md"
KEEP_OFF: Final = {"key": NETWORK_LABEL, "operator": "NotIn", "values": [NodeNetwork.NONE, NodeNetwork.CILIA]}
"""The node affinity that Cilium's DaemonSet needs."""
_REQUIRED: Final = "requiredDuringSchedulingIgnoredDuringExecution"
_SPARE_BITS: Final = 8
"""A suggested pod network has room for at least 256 nodes."""
_MIN_POOL_PREFIX: Final = 12
"""A larger IPv4 pool, such as Cilium's default, probably contains the nodes' own addresses."""

_NEEDED: Final[Mapping[str, tuple[tuple[str, ...], str]]] = {
    "enable-wireguard": (("false",), "Cilium's and Cilia's WireGuard do not interoperate"),
    "enable-ipsec": (("false",), "Cilia has no IPsec"),
    "tunnel-protocol": (("vxlan",), "Cilia's tunnel is VXLAN"),
    "underlay-protocol": (("ipv4", "auto"), "Cilia's tunnel needs IPv4"),
    "ipam": (("cluster-pool", "kubernetes"), "a node can keep only blocks of these modes"),
    "identity-allocation-mode": (("crd",), "Cilia shares its pods as CiliumIdentities"),
    "disable-endpoint-crd": (("false",), "Cilia shares its pods as CiliumEndpoints"),
    "cni-chaining-mode": (("none",), "another plugin connects the pods"),
    "cluster-id": (("0",), "the clusters of a mesh cannot be mixed"),
    "bpf-lb-mode": (("snat",), "their formats of DSR differ"),
    "bpf-lb-mode-annotation": (("false",), "their formats of DSR differ"),
    "enable-egress-gateway": (("false",), "neither can use the other's egress gateways"),
    "enable-ipv4-egress-gateway": (("false",), "neither can use the other's egress gateways"),
    "enable-host-firewall": (("false",), "a host policy would not see the identity of the other's pods"),
    "enable-gateway-api": (("false",), "moved nodes would not serve Cilium's Gateways"),
    "enable-ingress-controller": (("false",), "moved nodes would not serve Cilium's Ingresses"),
    "enable-envoy-config": (("false",), "moved nodes would not serve Cilium's Envoy listeners"),
}
"""Key of ``cilium-config`` -> the values with which both can run together, and the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MixedCluster:
    """The objects of a cluster that is moving.

    Attributes:
        config: The ConfigMap ``cilium-config``; None if Cilium is not installed.
        daemon_set: The DaemonSet of Cilium's agent.
        values: All Helm values of Cilia; None if it is not installed.
        namespace: Cilia's namespace.
    """

    nodes: Sequence[Field]
    pods: Sequence[Field]
    blocks: Sequence[str]
    config: Field | None
    daemon_set: Field | None
    values: Field | None
    namespace: str

    def setting(self, key: str, default: str = "") -> str:
        """Return a key of Cilium's configuration."""
        return (text_at(self.config, "data", key) if self.config else "") or default

    @property
    def is_beside(self) -> bool:
        """True if Cilia is installed for a move."""
        return self.values is not None and child(self.values, "besideCilium").value is True


def agent_network(pod: Field, namespace: str) -> NodeNetwork | None:
    """Return the network whose agent a pod is, if any. ``namespace`` is Cilia's."""
    labels = values_at(pod, "metadata", "labels")
    if not (is_daemon(pod) and child(pod, "spec", "hostNetwork").value):
        return None
    if labels.get("app.kubernetes.io/component") == "agent" and text_at(pod, "metadata", "namespace") == namespace:
        return NodeNetwork.CILIA
    return NodeNetwork.CILIUM if labels.get("k8s-app") == "cilium" else None


def is_daemon(pod: Field) -> bool:
    """Return True if a DaemonSet owns a pod."""
    return any(text_at(each, "kind") == "DaemonSet" for each in list_at(pod, "metadata", "ownerReferences"))


def is_ready(pod: Field) -> bool:
    """Return True if a pod is ready and not terminating."""
    states = {text_at(each, "type"): text_at(each, "status") for each in list_at(pod, "status", "conditions")}
    return states.get("Ready") == "True" and not text_at(pod, "metadata", "deletionTimestamp")


def needs_network(pod: Field) -> bool:
    """Return True if a pod is on the pod network and has not ended."""
    return not child(pod, "spec", "hostNetwork").value and text_at(pod, "status", "phase") not in (
        "Succeeded",
        "Failed",
    )


def describe_progress(cluster: MixedCluster) -> MigrationProgress:
    """Return each node's network, the obstacles, and the next step."""
    pods: dict[str, list[Field]] = {}
    for pod in cluster.pods:
        pods.setdefault(text_at(pod, "spec", "nodeName"), []).append(pod)
    nodes = tuple(_describe_node(cluster, at, pods.get(text_at(at, "metadata", "name"), ())) for at in cluster.nodes)
    obstacles = tuple(find_obstacles(cluster))
    return MigrationProgress(nodes, obstacles, _next_step(cluster, nodes, has_obstacles=bool(obstacles)))


def find_obstacles(cluster: MixedCluster) -> Iterator[str]:
    """Yield each reason why Cilium's and Cilia's nodes would not work together."""
    if cluster.config is None:
        return
    for key, (allowed, reason) in _NEEDED.items():
        is_moot = key == "tunnel-protocol" and cluster.setting("routing-mode") == "native"
        if (value := cluster.setting(key, allowed[0])) not in allowed and not is_moot:
            yield f"Cilium's {key} is {value!r}, not {' or '.join(allowed)}: {reason}"
    if cluster.values is not None and cluster.is_beside:
        yield from _find_mismatches(cluster, cluster.values)


def preparation_step(cluster: MixedCluster) -> str:
    """Return what must happen before a node can move; empty if nothing is left."""
    if cluster.daemon_set is None:
        return "install Cilium again, because no node can move without it"
    if not _avoids_moved_nodes(cluster.daemon_set):
        affinity = {"nodeAffinity": {_REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [KEEP_OFF]}]}}}
        return f"keep Cilium's agent off moved nodes, by adding this to Cilium's Helm values: affinity: {json.dumps(affinity)}"
    if cluster.values is None:
        options = " ".join(f"--set {key}={value}" for key, value in _needed_values(cluster).items())
        return f"install Cilia with the converted values: cilia install -f cilia.yaml --set besideCilium=true {options}"
    return (
        "" if cluster.is_beside else "Cilia's agents may run on Cilium's nodes: cilia upgrade --set besideCilium=true"
    )


def _describe_node(cluster: MixedCluster, node: Field, pods: Sequence[Field]) -> NodeProgress:
    label, is_done = text_at(node, "metadata", "labels", NETWORK_LABEL), cluster.values and not cluster.is_beside
    network = NodeNetwork(label) if label in (NodeNetwork.NONE, NodeNetwork.CILIA) else NodeNetwork.CILIUM
    if is_done and cluster.daemon_set is None:
        network = NodeNetwork.CILIA
    has_agent = any(agent_network(each, cluster.namespace) is network and is_ready(each) for each in pods)
    workloads = sum(needs_network(each) and not is_daemon(each) for each in pods)
    return NodeProgress(
        text_at(node, "metadata", "name"), network, has_agent and label != NodeNetwork.CILIUM, workloads
    )


def _next_step(cluster: MixedCluster, nodes: Sequence[NodeProgress], *, has_obstacles: bool) -> str:
    waiting = [each for each in nodes if each.network is not NodeNetwork.CILIA]
    if cluster.daemon_set is None and not cluster.is_beside:
        return "nothing is left to do" if cluster.values else "neither Cilium nor Cilia is installed"
    if has_obstacles and waiting:
        return f"remove the obstacles, or move all nodes at once ({GUIDE})"
    if waiting and (step := preparation_step(cluster)):
        return step
    if unready := next((each for each in nodes if not each.is_ready), None):
        if unready.network is NodeNetwork.CILIUM:
            return f"wait for Cilium's agent on {unready.name}, or finish: cilia migrate node {unready.name} --back"
        return f"finish the move of {unready.name}: cilia migrate node {unready.name}"
    if waiting:
        name = min(waiting, key=lambda each: each.pods).name
        return f"kubectl drain {name} --ignore-daemonsets && cilia migrate node {name} && kubectl uncordon {name}"
    if cluster.daemon_set is not None:
        return "uninstall Cilium, but keep its CRDs. No node can go back after that"
    return "cilia upgrade --set besideCilium=false --wait"


def _avoids_moved_nodes(daemon_set: Field) -> bool:
    terms = list_at(daemon_set, "spec", "template", "spec", "affinity", "nodeAffinity", _REQUIRED, "nodeSelectorTerms")

    def keeps_off(rule: Field) -> bool:
        is_ours = text_at(rule, "key") == NETWORK_LABEL and text_at(rule, "operator") == "NotIn"
        return is_ours and {text_at(each) for each in list_at(rule, "values")} == set(KEEP_OFF["values"])

    return bool(terms) and all(any(map(keeps_off, list_at(term, "matchExpressions"))) for term in terms)


def _needed_values(cluster: MixedCluster) -> dict[str, str]:
    """Return Cilia's pod networks for Cilium's blocks. The conversion cannot know those."""
    values = {}
    for version in (4, 6):
        if blocks := [each for each in map(ip_network, cluster.blocks) if each.version == version]:
            pools = cluster.setting(f"cluster-pool-ipv{version}-cidr").split()
            values[f"ipam.ipv{version}"] = f"{_covering_network(blocks, pools)}/{blocks[0].prefixlen}"
    return values


def _covering_network(blocks: Sequence[IPv4Network | IPv6Network], pools: Sequence[str]) -> IPv4Network | IPv6Network:
    if len(pools) == 1 and (pool := ip_network(pools[0], strict=False)).prefixlen >= _MIN_POOL_PREFIX:
        return pool
    network = blocks[0].supernet(min(_SPARE_BITS, blocks[0].prefixlen))
    while not all(each[0] in network for each in blocks):
        network = network.supernet()
    return network


def _find_mismatches(cluster: MixedCluster, values: Field) -> Iterator[str]:
    settings = values_at(values, "settings") | values_at(values, "agent", "settings")
    is_native = cluster.setting("routing-mode") == "native"
    pairs = {
        "cluster": (text_at(values, "cluster"), cluster.setting("cluster-name", "default")),
        "agent.settings.routing": (settings.get("routing", "overlay"), "native" if is_native else "overlay"),
        "loadBalancer.mode": (text_at(values, "loadBalancer", "mode"), "snat"),
    }
    if not is_native:
        pairs["agent.settings.vxlan_port"] = (
            str(settings.get("vxlan_port", 8472)),
            cluster.setting("tunnel-port", "8472"),
        )
    for name, (own, needed) in pairs.items():
        if own != needed:
            yield f"Cilia's value {name} is {own!r}, but must be {needed!r}, as in Cilium"
    blocks, needed_networks = [*map(ip_network, cluster.blocks)], _needed_values(cluster)
    for version in (4, 6):
        name, given = f"ipam.ipv{version}", text_at(values, "ipam", f"ipv{version}")
        cidr, _, length = given.rpartition("/")
        theirs = [each for each in blocks if each.version == version]
        fitting = [each for each in theirs if given and each[0] in ip_network(cidr) and each.prefixlen == int(length)]
        if blocks and (fitting != theirs or bool(given) != bool(theirs)):
            yield f"Cilia's value {name} is {given!r}, but Cilium's blocks need {needed_networks.get(name, '')!r}"
