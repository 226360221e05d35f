"""Computes the verdict matrix of a simulated cluster: one row per source, destination and port."""

from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum

from msgspec import Struct

from cilia.contracts.protocols import protocol_name
from cilia.model.policy.engine.verdict import Verdict
from cilia.model.policy.explain.hosts import explain_host
from cilia.model.policy.explain.packet import Packet, read_port
from cilia.model.policy.simulate.cluster import DescribedCluster, DescribedEnd


class SideOutcome(StrEnum):
    """Outcome of one side's policies."""

    ALLOWED = "allowed"
    DENIED = "denied"
    AUDITED = "audited"
    """The flow is denied, but audit mode forwards and reports it."""
    PROXIED = "proxied"
    """The connection is allowed, and HTTP or TLS rules apply to its content."""
    NOT_ENFORCED = "not-enforced"
    """This cluster enforces no policy on that side, which is external or in a remote cluster."""


class SideVerdict(Struct, frozen=True):
    """Verdict of one side's policies."""

    verdict: SideOutcome
    by: str = ""
    """The key of the policy that decides, or ``default``."""


class VerdictRow(Struct, frozen=True):
    """Verdict on one flow; ``allowed`` is None where the destination has no port of that name."""

    source: str
    destination: str
    protocol: str
    port: int | str
    allowed: bool | None
    egress: SideVerdict | None = None
    ingress: SideVerdict | None = None


def evaluate_all(cluster: DescribedCluster, probes: Sequence[str]) -> Iterator[VerdictRow]:
    """Yield the verdict for each probe and each pair of different parties in the description.

    Raises:
        BadPort: A probe is not a valid port and protocol.
    """
    keys = {policy.cookie: key for key, policy in cluster.policies.items()}
    for probe in probes:
        port, protocol = read_port(probe)
        for source in cluster.parties.values():
            for destination in (*cluster.parties.values(), *cluster.fqdns):
                if source != destination:
                    yield _evaluate_flow(cluster, source, destination, port, protocol, keys)


def _evaluate_flow(
    cluster: DescribedCluster,
    source: DescribedEnd,
    destination: DescribedEnd,
    port: str,
    protocol: int,
    keys: Mapping[int, str],
) -> VerdictRow:
    number, name = destination.number(port, protocol), protocol_name(protocol)
    if number is None:
        return VerdictRow(source.name, destination.name, name, port, None)
    found = cluster.evaluate(source, destination, protocol=protocol, port=number)
    packet = Packet(protocol, number)
    egress = _host_side(cluster, source, destination, packet, egress=True) or _describe_side(found.egress, keys)
    ingress = _host_side(cluster, destination, source, packet, egress=False) or _describe_side(found.ingress, keys)
    is_allowed = found.allowed and SideOutcome.DENIED not in (egress.verdict, ingress.verdict)
    return VerdictRow(source.name, destination.name, name, number, is_allowed, egress, ingress)


def _host_side(
    cluster: DescribedCluster, node: DescribedEnd, peer: DescribedEnd, packet: Packet, *, egress: bool
) -> SideVerdict | None:
    """Return the verdict of a node's host policy; None if the party has no host firewall."""
    if not node.host or (firewall := cluster.firewalls.find(node.node)) is None:
        return None
    side = explain_host(cluster.engine, firewall, cluster.flow_end(peer, node), packet, addresses=[], egress=egress)
    verdict = SideOutcome.AUDITED if side.audited else SideOutcome.ALLOWED if side.allowed else SideOutcome.DENIED
    return SideVerdict(verdict, side.rules[0].policy if side.rules else "default")


def _describe_side(side: Verdict | None, keys: Mapping[int, str]) -> SideVerdict:
    if side is None:
        return SideVerdict(SideOutcome.NOT_ENFORCED)
    verdict = SideOutcome.ALLOWED if side.allowed else SideOutcome.DENIED
    if side.audited:
        verdict = SideOutcome.AUDITED
    elif side.layer7:
        verdict = SideOutcome.PROXIED
    return SideVerdict(verdict, keys[side.cookie] if side.cookie else "default")
