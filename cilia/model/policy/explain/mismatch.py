"""Describes why a rule does not match a flow."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from cilia.contracts.explanations import Criterion, Mismatch, MismatchKind
from cilia.contracts.labels import CLUSTER, NAMESPACE, NAMESPACE_LABELS
from cilia.contracts.protocols import protocol_name
from cilia.model.policy.engine.gateways import visible_labels
from cilia.model.policy.engine.mapstate import NameLookup
from cilia.model.policy.engine.rules import (
    CIDR,
    RESERVED,
    Block,
    NamedPort,
    Operator,
    PortRange,
    Requirement,
    Rule,
    Selector,
    ServiceReference,
    within,
)
from cilia.model.policy.engine.selectors import covers_cluster, matched_form, selects, tests_only_cluster
from cilia.model.policy.explain.flow_ends import FlowEnd
from cilia.model.policy.explain.names import matches_any
from cilia.model.policy.explain.packet import Packet

MAX_NAMES: Final = 3
_LOCAL_SCOPE: Final = {False: "a pod of this cluster", True: "an address in this cluster or outside the mesh"}
"""The text for what a selector of only the local cluster requires, by ``is_by_address``."""


def selector_mismatches(selector: Selector, end: FlowEnd, criterion: Criterion) -> tuple[Mismatch, ...]:
    """Return the reasons why a rule's subject or peer selector does not match a party."""
    if end.peer.underlay is not None:
        end = replace(end, peer=matched_form(selector, end.peer))
    if (visible := visible_labels(selector, end.peer.labels)) is not end.peer.labels:
        end = replace(end, peer=replace(end.peer, labels=visible))
    found = [_unmet_label(item, end, criterion) for item in selector.requirements if not item.admits(end.peer.labels)]
    # A local pod would not match an entity such as world either, so the cluster is not the reason.
    if not covers_cluster(selector, end.peer) and not any(each.kind is MismatchKind.ENTITY for each in found):
        return (
            Mismatch(
                criterion, MismatchKind.CLUSTER, _LOCAL_SCOPE[selector.is_by_address], f"cluster={end.peer.cluster}"
            ),
            *found,
        )
    if not found and end.peer.is_unknown and not selector.is_by_address and not tests_only_cluster(selector):
        return (Mismatch(criterion, MismatchKind.LABEL, "a pod whose labels are known", _peer_kind(end)),)
    return (*found, *_cidr_mismatches(selector.block, end, criterion))


def _unmet_label(item: Requirement, end: FlowEnd, criterion: Criterion) -> Mismatch:
    key = item.key if item.source in ("any", "k8s") else f"{item.source}:{item.key}"
    value = end.peer.labels.get((item.source, item.key))
    if item.source == RESERVED:
        return Mismatch(
            criterion,
            MismatchKind.ENTITY,
            f"{'not ' if item.operator is Operator.ABSENT else ''}{item.key}",
            _peer_kind(end),
        )
    if item.source == CIDR:
        if item.operator is Operator.ABSENT:
            return Mismatch(criterion, MismatchKind.EXCEPT, f"an address outside of {item.key}", _peer_addresses(end))
        return Mismatch(criterion, MismatchKind.CIDR, item.key, _peer_addresses(end))
    kind = MismatchKind.LABEL
    if item.key in (NAMESPACE, CLUSTER):
        kind = MismatchKind.NAMESPACE if item.key == NAMESPACE else MismatchKind.CLUSTER
        key = kind.value
    elif item.key.startswith(NAMESPACE_LABELS):
        kind, key = MismatchKind.NAMESPACE, f"namespace's label {item.key.removeprefix(NAMESPACE_LABELS)}"
    found = f"no {key}" if value is None else f"{key}={value}"
    if kind is MismatchKind.NAMESPACE and value is None and not end.namespace:
        found = _peer_kind(end)
    return Mismatch(criterion, kind, _describe_requirement(item, key), found)


def describe_selector(selector: Selector) -> str:
    """Return a selector in words."""
    parts = [_describe_label(item) for item in selector.requirements]
    if selector.block is not None:
        parts += [str(selector.block.cidr), *(f"not {hole}" for hole in selector.block.excepts)]
    return ", ".join(parts) or "anything"


def describe_service(reference: ServiceReference) -> str:
    """Return a reference to services in words."""
    name = f"{reference.namespace or '*'}/{reference.name or '*'}"
    return f"{name} with {describe_selector(reference.labels)}" if reference.labels.requirements else name


def _describe_label(item: Requirement) -> str:
    if item.source in (RESERVED, CIDR):
        return f"not {item.key}" if item.operator is Operator.ABSENT else item.key
    key = {NAMESPACE: "namespace", CLUSTER: "cluster"}.get(item.key, item.key.replace(NAMESPACE_LABELS, "namespace's "))
    return _describe_requirement(item, key if item.source in ("any", "k8s") else f"{item.source}:{key}")


def _describe_requirement(item: Requirement, key: str) -> str:
    match item.operator:
        case Operator.IN:
            return f"{key}={item.values[0]}" if len(item.values) == 1 else f"{key} in ({', '.join(item.values)})"
        case Operator.NOT_IN:
            return f"{key} not in ({', '.join(item.values)})"
        case Operator.EXISTS:
            return f"any {key}"
        case Operator.ABSENT:
            return f"no {key}"


def _cidr_mismatches(block: Block | None, end: FlowEnd, criterion: Criterion) -> Iterator[Mismatch]:
    if block is None:
        return
    concerned = [prefix for prefix in end.peer.prefixes if prefix.version == block.cidr.version]
    if concerned and all(map(block.holds, concerned)):
        return
    if concerned and all(within(prefix, block.cidr) for prefix in concerned):
        holes = ", ".join(map(str, block.excepts))
        yield Mismatch(criterion, MismatchKind.EXCEPT, f"an address outside of {holes}", _peer_addresses(end))
    else:
        yield Mismatch(criterion, MismatchKind.CIDR, str(block.cidr), _peer_addresses(end))


def _peer_kind(end: FlowEnd) -> str:
    if end.peer.is_unknown:
        return f"an unknown pod of {f'cluster {end.peer.cluster}' if end.peer.cluster else 'this cluster'}"
    entities = [key for source, key in end.peer.labels if source == RESERVED]
    return ", ".join(entities) if entities else f"a workload of namespace {end.namespace}"


def _peer_addresses(end: FlowEnd) -> str:
    if end.address is not None:
        return str(end.address.network_address)
    if (RESERVED, "host") in end.peer.labels or (RESERVED, "remote-node") in end.peer.labels:
        return " in ".join((_peer_kind(end), *map(str, end.peer.prefixes)))
    if end.namespace and not end.peer.prefixes:
        return f"a workload of {f'cluster {end.peer.cluster}' if end.peer.cluster else 'the cluster'}"
    return ", ".join(map(str, end.peer.prefixes)) or _peer_kind(end)


def peer_mismatches(rule: Rule, peer: FlowEnd) -> tuple[Mismatch, ...]:
    """Return the reasons why the closest of a rule's peer selectors does not match a peer."""
    if rule.fqdns:
        if not peer.is_external:
            return (_name_mismatch(f"an external address of {_join_names(rule.fqdns)}", _peer_kind(peer)),)
        if any(matches_any(rule.fqdns, name) for name in peer.names):
            return ()
        return (_name_mismatch(_join_names(rule.fqdns), _join_names(peer.names) or "no name"),)
    if rule.peers is None:
        return ()
    if rule.services:
        if any(selects(selector, peer.peer) for selector in rule.peers):
            return ()
        wanted = f"a backend of {' or '.join(map(describe_service, rule.services))}"
        return (
            Mismatch(
                Criterion.PEER, MismatchKind.SERVICE, wanted + ("" if rule.peers else " (there is none)"), peer.name
            ),
        )
    if not rule.peers:
        return (Mismatch(Criterion.PEER, MismatchKind.NOBODY, "no peer at all", peer.name),)
    return min((selector_mismatches(selector, peer, Criterion.PEER) for selector in rule.peers), key=len)


def dns_mismatches(rule: Rule, packet: Packet, unlearnt: Sequence[str]) -> Iterator[Mismatch]:
    """Yield how a DNS lookup differs from what a rule requires.

    Args:
        unlearnt: Names of the peer that the subject cannot look up under a DNS rule.
    """
    if rule.dns and packet.query and not matches_any(rule.dns, packet.query):
        yield _name_mismatch(f"a query for {_join_names(rule.dns)}", packet.query)
    if names := [name for name in unlearnt if matches_any(rule.fqdns, name)]:
        yield _name_mismatch(f"a DNS rule that allows {_join_names(names)}", "none")


def _name_mismatch(wanted: str, found: str) -> Mismatch:
    return Mismatch(Criterion.PEER, MismatchKind.ENTITY, wanted, found, is_about_names=True)


def _join_names(names: Sequence[str]) -> str:
    more = [f"{len(names) - MAX_NAMES} more"] if len(names) > MAX_NAMES else []
    return " or ".join([*names[:MAX_NAMES], *more])


def port_mismatches(rule: Rule, packet: Packet, lookup: NameLookup) -> tuple[Mismatch, ...]:
    """Return the reason why the closest of a rule's ports does not match a packet."""
    if rule.ports is None:
        return ()
    ranked = [_port(port, packet, lookup, rule.deny) for port in rule.ports]
    distance, nearest = min(ranked, key=lambda item: item[0])
    return () if distance == 0 or nearest is None else (nearest,)


def _port(port: PortRange | NamedPort, packet: Packet, lookup: NameLookup, deny: bool) -> tuple[int, Mismatch | None]:
    """Return how far a port is from the packet's, 0 for a match, and the difference."""
    same_protocol = port.protocol == packet.protocol
    protocol = protocol_name(port.protocol)
    if isinstance(port, NamedPort):
        numbers = sorted(lookup(port))
        if not numbers or (len(numbers) > 1 and not deny):
            found = f"it maps to {', '.join(map(str, numbers))}" if numbers else "no pod defines it"
            return 200_000, Mismatch(Criterion.PORT, MismatchKind.PORT_NAME, f"{port.name}/{protocol}", found)
        first = last = min(numbers, key=lambda number: abs(number - packet.port))
        wanted = f"{port.name}/{protocol} ({first})"
    else:
        first, last = port.first, port.last
        wanted = f"{first}/{protocol}" if first == last else f"{first}-{last}/{protocol}"
        if (first, last) == (0, 65_535):
            wanted = f"any/{protocol}"
    distance = max(first - packet.port, packet.port - last, 0)
    if same_protocol:
        return distance, Mismatch(Criterion.PORT, MismatchKind.PORT, wanted, str(packet))
    return 100_000 + distance, Mismatch(
        Criterion.PORT, MismatchKind.PORT if distance else MismatchKind.PROTOCOL, wanted, str(packet)
    )
