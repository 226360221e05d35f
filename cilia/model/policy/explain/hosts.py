"""Adds the verdicts of the host firewall to the explanation of a flow from or to a node."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import ip_address
from itertools import islice
from typing import Final, NamedTuple

from msgspec import structs

from cilia.contracts.direction import Direction
from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector, Side, VerdictReason
from cilia.contracts.host_policy import GuardedFlow, Host, HostFirewall, HostState, PeerClass, find_guard
from cilia.contracts.identities import is_any_pod, is_remote_node
from cilia.contracts.ids import Identity
from cilia.contracts.node_labels import HOSTNAME_LABEL
from cilia.manifests.errors import PolicyError
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.hosts import selects_node
from cilia.model.policy.engine.peer_classes import HOST
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.explain.explanation import explain_flow, explain_side, read_flow
from cilia.model.policy.explain.flow_ends import Directory, FlowEnd
from cilia.model.policy.explain.host_evaluation import HostEvaluator, HostRules, host_subject
from cilia.model.policy.explain.name_advice import advise_on_names
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.side_verdict import SideVerdict

MAX_ADDRESSES: Final = 16
"""Number of a workload's addresses that are compared with guarded flows."""
OWN_PODS: Final = GuardedFlow("the node's own pods", True, 0, None, PeerClass.LOCAL_PODS)
"""The only guarded flow that is known without the node's agent."""
GUARDED_DNS: Final = "if DNS rules select this resolver, only their names and those of the node's servers pass"
ON_SNAPSHOT: Final = "the snapshot does not tell pods apart: it allows no pod by label, and a denial applies to all"


class UnknownVersion(PolicyError):
    """A node enforces a host version whose content the policy component does not have."""

    def __init__(self, node: str, version: int) -> None:
        super().__init__(
            f"{node} enforces host version {version}, whose rules are not stored; see 'cilia policy hosts'"
        )


@dataclass(frozen=True, slots=True)
class NodeFirewall:
    """What decides a node's traffic.

    Attributes:
        guards: None if the node's agent has not reported them.
        state: A sentence about why ``rules`` may be replaced, or are not the stored ones.
        other: The rules that may replace them, with their name in a sentence.
        is_snapshot: The node enforces its snapshot of ``rules``.
    """

    node: str
    labels: Mapping[str, str]
    rules: HostRules
    guards: tuple[GuardedFlow, ...] | None = None
    state: str = ""
    other: tuple[str, HostRules] | None = None
    is_snapshot: bool = False


class Firewalls(NamedTuple):
    """The host firewalls of a cluster.

    Attributes:
        find: Returns a node's firewall, or None if its host policy cannot be evaluated.
        addresses: The IPv4 address of each node.
        otherwise: The note for a node without a firewall, if host policies are stored.
    """

    is_enabled: bool = False
    find: Callable[[str], NodeFirewall | None] = lambda _: None
    addresses: Mapping[str, str] = {}
    otherwise: str = "host policies are not evaluated, because this end is not one particular node of this cluster"


def live_firewall(engine: Engine, host: Host, agent: HostFirewall | None) -> NodeFirewall:
    """Return the firewall of a running node. Its agent's response overrides its stored report.

    Raises:
        UnknownVersion: The engine does not have the enforced version.
    """
    enforced, report = agent.enforced if agent else host.enforced, agent.report if agent and agent.report else host
    if (rules := _read_version(engine, enforced)) is None:
        raise UnknownVersion(host.node, enforced)
    if enforced == host.wanted:
        rules = replace(rules, policies=tuple(_with_stored_paths(engine, each, host) for each in rules.policies))
    state, name, other = "", "the stored policies", host.wanted
    reason = f" ({report.reason})" if report.reason else ""
    if agent and not agent.is_enabled:
        state = f"the agent of {host.node} runs without the host firewall"
    elif report.state is HostState.SUSPENDED:
        state = f"the host firewall was turned off at the console of {host.node}"
    elif report.state is HostState.UNKNOWN:
        state = f"these are the last rules that {host.node} confirmed{reason}"
    elif report.state is HostState.PROBATION and enforced == host.wanted:
        left = f" for {agent.seconds_left:.0f} s more" if agent else ""
        state, name, other = f"these rules are on probation{left}{reason}", "a rollback", report.confirmed
    elif enforced != host.wanted:
        event = "has rolled back" if report.state is HostState.ROLLED_BACK else "does not enforce"
        state = f"{host.node} {event} the stored host policies{reason}, so its previous rules decide"
    elif report.state is HostState.PENDING and reason:
        state = f"{host.node} is pending{reason}"
    replacing = _read_version(engine, other) if state else None
    guards, is_snapshot = (agent.guards, agent.is_snapshot) if agent else (None, False)
    return NodeFirewall(
        host.node, host.labels or {}, rules, guards, state, (name, replacing) if replacing else None, is_snapshot
    )


def _with_stored_paths(engine: Engine, policy: Policy, host: Host) -> Policy:
    """Return a policy of the wanted version, which has renumbered the ``specs`` that it kept."""
    stored = (each for each in engine.policy(policy.key).host_specs if selects_node(each, host.labels or {}))
    old, new = (dict.fromkeys(rule.path for spec in specs for rule in spec.rules) for specs in (policy.specs, stored))
    paths = dict(zip(old, new, strict=False))
    return policy.with_rules(lambda rule: replace(rule, path=paths[rule.path])) if len(old) == len(new) else policy


def _read_version(engine: Engine, number: Identity) -> HostRules | None:
    if not number:
        return HostRules()
    version = engine.host_version(number)
    return HostRules(version.policies, version.audit) if version else None


def explain_with_hosts(engine: Engine, request: ExplainFlow, directory: Directory, firewalls: Firewalls) -> Explained:
    """Explain a flow like :func:`~.explanation.explain_flow`, and add the sides of its nodes."""
    address = firewalls.addresses.get(name := request.source.name)
    if address and not directory.pod(f"{request.source.namespace}/{name}"):
        # With the host firewall, a node reaches remote pods from this address, not its gateway.
        request = structs.replace(request, source=PeerSelector(address))
    explained = explain_flow(engine, request, directory)
    if not (firewalls.is_enabled or engine.host_policies):
        return explained
    flow = read_flow(engine, request, directory)
    return with_host_sides(explained, engine, flow, firewalls, given=(request.source.name, request.destination.name))


def with_host_sides(
    explained: Explained,
    engine: Engine,
    flow: tuple[FlowEnd, FlowEnd, Packet],
    firewalls: Firewalls,
    *,
    given: tuple[str, str] = ("", ""),
) -> Explained:
    """Replace the sides of an explanation that belong to nodes.

    Args:
        given: The source and the destination as the user wrote them, which may be addresses.
    """
    source, destination, packet = flow

    def complete(side: Side, end: FlowEnd, peer: FlowEnd, *, egress: bool) -> Side:
        if not _is_node(end):
            return side
        owner = end.owner or (peer.owner if end.peer.identity == HOST and peer.is_subject else None)
        if firewall := firewalls.find(owner.node) if owner and owner.node else None:
            addresses = _addresses_of(peer, given[egress], firewalls)
            return explain_host(engine, firewall, peer, packet, addresses=addresses, egress=egress)
        return structs.replace(side, notes=(*side.notes, firewalls.otherwise)) if engine.host_policies else side

    egress = complete(explained.egress, source, destination, egress=True)
    ingress = complete(explained.ingress, destination, source, egress=False)
    return structs.replace(
        explained,
        egress=egress,
        ingress=ingress,
        allowed=egress.allowed and ingress.allowed,
        has_host_firewall=firewalls.is_enabled,
    )


def explain_host(
    engine: Engine, firewall: NodeFirewall, peer: FlowEnd, packet: Packet, *, addresses: list[str], egress: bool
) -> Side:
    """Explain a node's side of a flow. ``addresses`` are those that the peer may have."""
    node = firewall.node
    passing = partial(Side, Direction.of(egress), node, True, node=node)
    classes = set(_classes_of(peer, node))
    if peer.peer.identity == HOST or (peer.owner and peer.owner.is_node and peer.owner.node == node):
        return passing(VerdictReason.NOT_ENFORCED)
    find = partial(find_guard, egress=egress, protocol=packet.protocol, port=packet.port, classes=classes)
    guards = [find((*(firewall.guards or ()), OWN_PODS), address=each) for each in addresses or [""]]
    if all(guards) and guards[0]:
        is_dns = egress and packet.port == DNS_PORT
        return passing(VerdictReason.NOT_ENFORCED, guard=guards[0].name, notes=(GUARDED_DNS,) if is_dns else ())
    subject = host_subject(node, firewall.labels.get(HOSTNAME_LABEL, ""))
    evaluator, packet = HostEvaluator(engine, firewall.rules), replace(packet, request=None)
    peer = evaluator.relabel(peer)
    side = explain_side(evaluator, subject, peer, packet, egress=egress)
    side = advise_on_names(evaluator, side, subject, peer, packet) if egress else side
    has_labels = is_any_pod(peer.peer.identity) or not peer.peer.identity  # a hypothetical pod has no identity
    if firewall.is_snapshot and side.allowed and PeerClass.PODS in classes and has_labels:
        side = _under_snapshot(side, evaluator.evaluate_snapshot(subject, peer, packet, egress=egress))
    notes = [*side.notes, firewall.state]
    if firewall.other:
        name, rules = firewall.other
        other = HostEvaluator(engine, rules).evaluate_side(subject, peer, packet, egress=egress)
        if other.allowed != side.allowed:
            notes.append(f"{name} would {'allow' if other.allowed else 'deny'} the flow")
    if not side.allowed and firewall.guards is None:
        notes.append("guarded flows pass despite the rules, but only the node's agent knows which they are")
    elif not side.allowed and (guard := next(filter(None, guards), None)):
        notes.append(f"the guarded flow '{guard.name}' covers some pods with these labels; specify an address")
    return structs.replace(side, node=node, notes=tuple(filter(None, notes)))


def _under_snapshot(side: Side, verdict: SideVerdict) -> Side:
    """Correct a side that the version allows. A snapshot never allows more than its version."""
    if (verdict.allowed, verdict.audited) == (side.allowed, side.audited):
        return side
    reasons = verdict.because, verdict.rules, verdict.isolated_by
    return Side(side.direction, side.subject, verdict.allowed, *reasons, audited=verdict.audited, notes=(ON_SNAPSHOT,))


def _is_node(end: FlowEnd) -> bool:
    return end.peer.identity == HOST or is_remote_node(end.peer.identity) or bool(end.owner and end.owner.is_node)


def _classes_of(peer: FlowEnd, node: str) -> Iterator[PeerClass]:
    if _is_node(peer):
        yield PeerClass.NODES
    elif peer.is_subject or peer.peer.cluster or peer.peer.is_unknown:
        yield PeerClass.PODS
        if peer.owner and peer.owner.node == node:
            yield PeerClass.LOCAL_PODS


def _addresses_of(peer: FlowEnd, given: str, firewalls: Firewalls) -> list[str]:
    with suppress(ValueError):
        return [str(ip_address(given))]
    if peer.owner and peer.owner.is_node:
        return [firewalls.addresses.get(peer.owner.node, "")]
    of_pods = (str(each.network_address) for each in peer.peer.prefixes if peer.is_subject and each.version == 4)
    return [*islice(of_pods, MAX_ADDRESSES)]
