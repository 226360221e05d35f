"""Verifies generated policies with the policy engine.

All recorded allowed flows must pass, and all other flows that can be tested must be denied.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from random import Random
from typing import Any, Final, TypeVar

from msgspec import structs

from cilia.contracts.flows import PolicyVerdict, RecordedPeer
from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.messages import Message
from cilia.model.policy.engine.clusters import UNNAMED, LocalScope
from cilia.model.policy.engine.options import Options
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import ObservedFlow, name_of
from cilia.model.policy.observed.lookups import DnsRules, plan_lookups
from cilia.model.policy.observed.proposal import WorkloadFilter, can_express, make_policies
from cilia.model.policy.observed.request_rules import describe_limits, is_overflow, plan_requests

MAX_PROBES: Final = 200_000
"""Maximum number of combinations of peers and ports that are tried."""
MAX_EXTERNAL_PEERS: Final = 256
"""Size of each of the two samples of external addresses in these combinations.

One crawler can record 100,000 addresses, which would crowd out the pods.
"""
MAX_OPENED_LISTED: Final = 20

T = TypeVar("T")
Side = tuple[RecordedPeer, RecordedPeer, Packet, bool]
"""Source, destination, packet, and whether the egress policy decides."""


class ProbedFlow(Message, frozen=True):
    """A tested flow, with the display names of its source and destination."""

    source: str
    destination: str
    port: str
    side: str
    destination_names: tuple[str, ...] = ()
    query: str = ""
    request: str = ""


class Proof(Message, frozen=True):
    """The result of verifying generated policies. A flow's egress and ingress count separately.

    Attributes:
        kept: The number of recorded allowed flows that the policies allow.
        lost: The recorded allowed flows that the policies deny, because no rule can name the port
            or distinguish the peers.
        refused: The number of denied or unrecorded flows that the policies deny.
        opened: A sample of the denied or unrecorded flows that the policies allow.
        opened_count: The total number of such flows.
    """

    kept: int
    lost: tuple[ProbedFlow, ...]
    refused: int
    opened: tuple[ProbedFlow, ...]
    opened_count: int

    @property
    def is_exact(self) -> bool:
        """Whether the policies allow all recorded allowed flows, and no other tested flow."""
        return not self.lost and not self.opened_count


class Proposal(Message, frozen=True):
    """Generated policy objects, and the result of their verification."""

    policies: tuple[dict[str, Any], ...]
    proof: Proof
    notes: tuple[str, ...] = ()
    """What the generated HTTP and TLS rules cannot express."""


def generate(
    flows: Sequence[ObservedFlow],
    wanted: WorkloadFilter,
    *,
    max_prefixes: int,
    home: LocalScope = UNNAMED,
    dns: DnsRules = DnsRules.RECORDED,
) -> Proposal:
    """Generate policies from recorded flows, and verify them.

    Labels that vary between replicas or versions are used only if they give a more exact result.

    Raises:
        BadPolicy: A generated policy is invalid, which is a bug in Cilia.
        BadFlows: A flow's source or destination is invalid.
    """
    flows = [each for each in flows if not (each.source.node or each.destination.node)]
    flows = plan_lookups(plan_requests(flows), wanted, dns)
    by_meaningful_labels, by_all_labels = (
        make_policies(flows, wanted, max_prefixes=max_prefixes, every_label=every, home=home) for every in (False, True)
    )
    proposals = [verify_policies(by_meaningful_labels, flows, wanted, home)]
    if not proposals[0].proof.is_exact and by_all_labels != by_meaningful_labels:
        proposals.append(verify_policies(by_all_labels, flows, wanted, home))
    best = min(proposals, key=lambda each: (len(each.proof.lost), each.proof.opened_count))
    requests = [flow for flow in flows if flow.request and any(_flow_sides([flow], wanted))]
    return structs.replace(best, notes=tuple(describe_limits(requests)))


def verify_policies(
    policies: Sequence[dict[str, Any]], flows: Sequence[ObservedFlow], wanted: WorkloadFilter, home: LocalScope
) -> Proposal:
    """Check that policies allow the recorded allowed flows, and deny other tested flows."""
    parsed = parse_policies("\n---\n".join(map(json.dumps, policies)), source="proposal")
    evaluator = FlowEvaluator([each.policy for each in parsed], Options(cluster=home.name, peer_clusters=home.peers))
    kept, refused = 0, 0
    lost: list[ProbedFlow] = []
    opened: list[ProbedFlow] = []
    allowed = set[object]()
    recorded = (flow for flow in flows if flow.verdict is PolicyVerdict.ALLOWED)
    for source, destination, packet, egress in _flow_sides(recorded, wanted):
        peers = destination.names or [_peer_key(destination)]
        allowed.update((_peer_key(source), peer, packet, egress) for peer in peers)
        if _is_allowed(evaluator, source, destination, packet, egress):
            kept += 1
            if isinstance(packet.request, RequestSummary) and is_overflow(packet.request):
                opened.append(_describe_probe(source, destination, packet, egress))
        else:
            lost.append(_describe_probe(source, destination, packet, egress))
    for source, destination, packet, egress in _generate_probes(flows, wanted):
        if any(
            (_peer_key(source), peer, packet, egress) in allowed
            for peer in (_peer_key(destination), *destination.names)
        ):
            continue
        if _is_allowed(evaluator, source, destination, packet, egress):
            opened.append(_describe_probe(source, destination, packet, egress))
        else:
            refused += 1
    return Proposal(tuple(policies), Proof(kept, tuple(lost), refused, tuple(opened[:MAX_OPENED_LISTED]), len(opened)))


def _is_allowed(
    evaluator: FlowEvaluator, source: RecordedPeer, destination: RecordedPeer, packet: Packet, egress: bool
) -> bool:
    evaluated = evaluator.evaluate(source, destination, packet)
    return (evaluated.egress if egress else evaluated.ingress).allowed


def _flow_sides(flows: Iterable[ObservedFlow], wanted: WorkloadFilter) -> Iterator[Side]:
    for flow in flows:
        for end, egress in ((flow.source, True), (flow.destination, False)):
            if wanted.admits(end) and flow.concerns(egress=egress):
                yield flow.source, flow.destination, flow.packet, egress


def _generate_probes(flows: Sequence[ObservedFlow], wanted: WorkloadFilter) -> Iterator[Side]:
    """Yield the sides of all denied flows, and then other combinations; each only once."""
    denied = (flow for flow in flows if not flow.passed and (flow.packet.query or can_express(flow.packet)))
    tried = set[object]()
    for source, destination, packet, egress in chain(_flow_sides(denied, wanted), _combinations(flows, wanted)):
        key = _peer_key(source), _peer_key(destination), destination.names, packet, egress
        if key not in tried and key[0] != key[1] and (egress or "reserved:host" not in source.labels):
            tried.add(key)
            yield source, destination, packet, egress


def _combinations(flows: Sequence[ObservedFlow], wanted: WorkloadFilter) -> Iterator[Side]:
    """Yield flows between the workloads and all peers, at each recorded port and the next."""
    peers = _sample_peers(flows, wanted)
    subjects = [end for end in peers if wanted.admits(end)]
    seen = {flow.packet.connection for flow in flows if not flow.packet.query}
    seen |= {Packet(packet.protocol, packet.port + 1) for packet in seen if packet.port < 65_535}
    packets = sorted(filter(can_express, seen), key=lambda packet: (packet.protocol, packet.port))
    for number in _sample(range(len(subjects) * len(peers) * len(packets)), MAX_PROBES // 2):
        pair, packet = divmod(number, len(packets))
        subject, peer = divmod(pair, len(peers))
        yield subjects[subject], peers[peer], packets[packet], True
        yield peers[peer], subjects[subject], packets[packet], False


def _sample_peers(flows: Sequence[ObservedFlow], wanted: WorkloadFilter) -> list[RecordedPeer]:
    """Return all recorded ends in the cluster, and two samples of the external ones.

    The first has one address for each kind of traffic with the workloads, so that it includes rare
    kinds. The second is taken from all addresses.
    """
    ends = {(_peer_key(end), end.names): end for flow in flows for end in (flow.source, flow.destination)}.values()
    traffic: dict[str, set[object]] = {}
    allowed = (flow for flow in flows if flow.verdict is PolicyVerdict.ALLOWED)
    for source, destination, packet, egress in _flow_sides(allowed, wanted):
        subject, peer = (source, destination) if egress else (destination, source)
        traffic.setdefault(peer.address, set()).add((subject.labels, packet, egress))
    external = [end for end in ends if end.address]
    kinds = {frozenset(traffic.get(end.address, ())): end for end in external}
    chosen = {*_sample([*kinds.values()], MAX_EXTERNAL_PEERS), *_sample(external, MAX_EXTERNAL_PEERS)}
    return [end for end in ends if not end.address or end in chosen]


def _sample(items: Sequence[T], limit: int) -> Sequence[T]:
    """Return at most ``limit`` items, the same on every run. A fixed stride could skip a port."""
    return items if len(items) <= limit else Random(0).sample(items, limit)


def _peer_key(end: RecordedPeer) -> tuple[tuple[str, ...], str]:
    """Return the properties by which policies distinguish a source or destination."""
    return end.labels, end.address


def _describe_probe(source: RecordedPeer, destination: RecordedPeer, packet: Packet, egress: bool) -> ProbedFlow:
    side = "egress" if egress else "ingress"
    return ProbedFlow(
        name_of(source),
        name_of(destination),
        str(packet),
        side,
        destination.names,
        packet.query,
        str(packet.request or ""),
    )
