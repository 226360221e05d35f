"""Plans the probes of the paths between two nodes, and evaluates their results. No I/O.

The *node* path connects the nodes' own addresses. The *pods* path connects their pod gateways, over
the same tunnel or native routes as pod traffic. These probes involve no pod, so they create no
conntrack entries or flow events (bpf/lib/pipeline/policy.h).

Three more paths (pod to pod, pod to node, and NodePort) start at this node's health endpoint
(:mod:`~.endpoint`), so their packets pass the same programs, conntrack and NAT as those of a pod.
"""

from collections.abc import Collection, Mapping
from ipaddress import ip_address
from typing import Final, NamedTuple

from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import PeerHealth, Reachability
from cilia.contracts.tables import Node

_DESCRIPTIONS: Final = {
    "icmp": "by ICMP",
    "tcp": "by TCP",
    "ipv4": "over IPv4",
    "ipv6": "over IPv6",
    "pods": "on the pods' path",
    "node": "at the node's address",
}
_PROTOCOLS: Final = ("icmp", "tcp")
POD_TO_POD, POD_TO_NODE, NODE_PORT = "pod-to-pod", "pod-to-node", "node-port"
ENDPOINT_PATHS: Final = {
    POD_TO_POD: "from pod to pod",
    POD_TO_NODE: "from a pod to the node's address",
    NODE_PORT: "at a NodePort",
}
"""Paths that need the health endpoints, with their descriptions for status messages."""


class Probe(NamedTuple):
    """One ICMP or TCP probe, to which another node's kernel replies."""

    path: str
    protocol: str
    family: str
    source: str
    destination: str

    @property
    def name(self) -> str:
        """Name such as ``pods/tcp/ipv6``."""
        return f"{self.path}/{self.protocol}/{self.family}"


ProbeResults = Mapping[Probe, float | None]
"""Probe -> round-trip time in seconds, or None if there was no reply."""


def plan_probes(own: Node, peer: Node) -> list[Probe]:
    """Return the probes of each path and family in which both nodes have an address."""
    sources, destinations = _addresses(own), _addresses(peer)
    return [
        Probe(path, protocol, family, source, destinations[path, family])
        for (path, family), source in sources.items()
        if (path, family) in destinations
        for protocol in _PROTOCOLS
    ]


def plan_endpoint_probes(own: Node, peer: Node, *, node_port_from: str) -> list[Probe]:
    """Return the probes that need the health endpoints of both nodes.

    Args:
        node_port_from: Client of the NodePort, ``pods`` or ``node``; empty: it is not probed.
    """
    sources, destinations = _addresses(own), _addresses(peer)
    probes = []
    for family in ("ipv4", "ipv6"):
        pods, nodes = ("pods", family), ("node", family)
        if pods not in sources or pods not in destinations:
            continue
        source = endpoint_address(sources[pods])
        probes += [Probe(POD_TO_POD, each, family, source, endpoint_address(destinations[pods])) for each in _PROTOCOLS]
        if nodes not in sources or nodes not in destinations:
            continue
        to_node = ("tcp",) if peer.has_host_firewall else _PROTOCOLS  # a host policy may deny the pings of pods
        probes += [Probe(POD_TO_NODE, each, family, source, destinations[nodes]) for each in to_node]
        if node_port_from:
            client = source if node_port_from == "pods" else sources[nodes]
            probes.append(Probe(NODE_PORT, "tcp", family, client, destinations[nodes]))
    return probes


def endpoint_address(gateway: str) -> str:
    """Return the address of a node's health endpoint: the first of the block that has its gateway.

    No pod ever gets that address, so the endpoint takes none from the pool.
    """
    return str(ip_address(gateway) - 1)


def _addresses(node: Node) -> dict[tuple[str, str], str]:
    paths = {"pods": node.gateways, "node": (node.ipv4, node.ipv6)}
    return {(path, "ipv6" if ":" in each else "ipv4"): each for path in paths for each in paths[path] if each}


def evaluate(node: NodeName, answers: ProbeResults, now_ns: int) -> PeerHealth:
    """Derive a node's health from the probe results.

    A reply over either protocol proves that a path works. The other protocol may be blocked by a
    host firewall, which pod traffic does not pass.
    """
    answered = {probe: seconds for probe, seconds in answers.items() if seconds is not None}
    failing = answers.keys() - answered.keys()
    by_pods = {probe: seconds for probe, seconds in answered.items() if probe.path == "pods"}
    silent = {probe.family for probe in failing if probe.path == "pods"} - {probe.family for probe in by_pods}
    if silent or _is_forwarding_broken(failing):
        state = Reachability.UNREACHABLE
    else:
        state = Reachability.IMPAIRED if failing else Reachability.REACHABLE
    fastest_ms = round(1000 * min((by_pods or answered).values(), default=0.0), 3)
    names = tuple(sorted(probe.name for probe in failing))
    endpoint_probed = any(probe.path in ENDPOINT_PATHS for probe in answers)
    return PeerHealth(node, state, names, _describe_failures(failing, answers), fastest_ms, now_ns, endpoint_probed)


def _is_forwarding_broken(failing: Collection[Probe]) -> bool:
    """Return True if TCP fails between the endpoints, or if it leaves the node only from the host.

    A firewall may close the health port to pod addresses, or close the probes' NodePort, without
    harm to pods. So neither of these two paths counts alone.
    """
    for family in ("ipv4", "ipv6"):
        paths = {probe.path for probe in failing if (probe.protocol, probe.family) == ("tcp", family)}
        if POD_TO_POD in paths or ({POD_TO_NODE, NODE_PORT} <= paths and "node" not in paths):
            return True
    return False


def _describe_failures(failing: set[Probe], probes: Collection[Probe]) -> str:
    """Return the failing probes in words: those between the hosts, then each endpoint path."""
    parts = []
    of_hosts = {probe for probe in probes if probe.path not in ENDPOINT_PATHS}
    if failing & of_hosts:
        parts.append(_describe_common_traits(failing & of_hosts, of_hosts) or "at all")
    for path, words in ENDPOINT_PATHS.items():
        of_path = {probe for probe in probes if probe.path == path}
        if failing & of_path:
            traits = _describe_common_traits(failing & of_path, of_path)
            parts.append(traits if path in traits else f"{words} {traits}".rstrip())
    return f"no answer {', nor '.join(parts)}" if parts else ""


def _describe_common_traits(failing: set[Probe], probes: Collection[Probe]) -> str:
    """Describe the traits that distinguish the failing probes, or else list their names."""
    having = {trait: {probe for probe in probes if trait in probe} for trait in _DESCRIPTIONS}
    shared = {trait: some for trait, some in having.items() if failing <= some < set(probes)}
    if set(probes).intersection(*shared.values()) != failing:
        return f"to {', '.join(sorted(probe.name for probe in failing))}"
    return " ".join(_DESCRIPTIONS[trait] for trait in shared)
