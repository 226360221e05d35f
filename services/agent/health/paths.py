"""Paths between two nodes: the probes that try them, and the verdict on their answers. Pure.

The *node* path joins their own addresses. The *pods* path joins their pods' gateways, which the
tunnel or the native routes carry as they do pods. No pod is concerned, so the programs keep no flow
of a probe and report none (bpf/lib/pipeline/policy.h).
"""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import PeerHealth, Reachability
from cilia.contracts.tables import Node

_WORDS: Final = {
    "icmp": "by ICMP",
    "tcp": "by TCP",
    "ipv4": "over IPv4",
    "ipv6": "over IPv6",
    "pods": "on the pods' path",
    "node": "at the node's address",
}


class Probe(NamedTuple):
    """One question to another node's kernel."""

    path: str
    protocol: str
    family: str
    source: str
    destination: str

    @property
    def name(self) -> str:
        """Name such as ``pods/tcp/ipv6``."""
        return f"{self.path}/{self.protocol}/{self.family}"


Answers = Mapping[Probe, float | None]
"""Probe -> seconds until its answer; None: there was none."""


def plan_probes(own: Node, peer: Node) -> list[Probe]:
    """Return the probes of each path and family in which both nodes have an address."""
    sources, destinations = _addresses(own), _addresses(peer)
    return [
        Probe(path, protocol, family, source, destinations[path, family])
        for (path, family), source in sources.items()
        if (path, family) in destinations
        for protocol in ("icmp", "tcp")
    ]


def _addresses(node: Node) -> dict[tuple[str, str], str]:
    paths = {"pods": node.gateways, "node": (node.ipv4, node.ipv6)}
    return {(path, "ipv6" if ":" in each else "ipv4"): each for path in paths for each in paths[path] if each}


def judge(node: NodeName, answers: Answers, now_ns: int) -> PeerHealth:
    """Return the verdict on a node.

    One protocol that answers proves a path: the other one may meet a firewall of the host, which
    pods' packets never do.
    """
    answered = {probe: seconds for probe, seconds in answers.items() if seconds is not None}
    failing = answers.keys() - answered.keys()
    by_pods = {probe: seconds for probe, seconds in answered.items() if probe.path == "pods"}
    if {probe.family for probe in failing if probe.path == "pods"} - {probe.family for probe in by_pods}:
        state = Reachability.UNREACHABLE
    else:
        state = Reachability.IMPAIRED if failing else Reachability.REACHABLE
    fastest_ms = round(1000 * min((by_pods or answered).values(), default=0.0), 3)
    names = tuple(sorted(probe.name for probe in failing))
    return PeerHealth(node, state, names, _describe(failing, answers), fastest_ms, now_ns)


def _describe(failing: set[Probe], probes: Collection[Probe]) -> str:
    """Return what sets the failing probes apart from the others; if nothing does, their names."""
    if not failing:
        return ""
    having = {trait: {probe for probe in probes if trait in probe} for trait in _WORDS}
    shared = {trait: some for trait, some in having.items() if failing <= some < set(probes)}
    if set(probes).intersection(*shared.values()) != failing:
        return f"no answer to {', '.join(sorted(probe.name for probe in failing))}"
    return f"no answer {' '.join(_WORDS[trait] for trait in shared) or 'at all'}"
