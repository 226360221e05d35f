"""A brute-force policy evaluator, used as the reference for the policy engine.

It matches every rule against the flow, without selector indexes, prefix tables, map states or
precedence values.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from ipaddress import ip_network

from cilia.model.policy.engine.rules import (
    Block,
    NamedPort,
    Operator,
    Policy,
    PortRange,
    Prefix,
    Requirement,
    Rule,
    Selector,
    Spec,
)

HOST, INIT = 1, 5
GATEWAY = "io.cilium.k8s.policy.gateway"
CLUSTER, NAMESPACE = "io.cilium.k8s.policy.cluster", "io.kubernetes.pod.namespace"


@dataclass(frozen=True)
class Workload:
    """An identity as the model sees it: texts of labels, addresses, (name, protocol, port)."""

    identity: int
    labels: frozenset[str]
    addresses: frozenset[str] = frozenset()
    ports: frozenset[tuple[str, int, int]] = frozenset()
    prefix: str = ""
    """Prefix outside of the cluster that it stands for; empty for a workload."""
    is_remote: bool = False
    is_unknown: bool = False
    """Nothing is known of it but its cluster."""


@dataclass
class Model:
    """All policies and identities; ``mode`` is default, always or never."""

    policies: dict[str, Policy] = field(default_factory=dict)
    workloads: dict[int, Workload] = field(default_factory=dict)
    mode: str = "default"
    audit: bool = False
    peer_clusters: str = "local"

    def judge(self, subject: int, peer: int, *, egress: bool, protocol: int, port: int) -> str:
        """Tell what becomes of a flow on the subject's side: ``allowed``, ``denied`` or
        ``audited``.
        """
        if self.mode == "never":
            return "allowed"
        own, other = self.workloads[subject], self.workloads[peer]
        specs = [spec for policy in self.policies.values() for spec in policy.specs if _applies(spec.subject, own)]
        speaking = [
            (rule, spec.audit)
            for spec in specs
            for rule in _rules([spec], egress)
            if _speaks(self._towards(rule, other), own, other, protocol, port)
        ]
        has_ingress = subject != INIT or bool(_rules(specs, egress=False))
        admitted = peer == HOST and not egress and has_ingress

        def allows(heeded: list[Spec], rules: list[Rule]) -> bool:
            if any(rule.deny for rule in rules):
                return False
            return bool(rules) or self._is_open(heeded, subject, egress) or admitted

        if allows(specs, [rule for rule, _ in speaking]):
            return "allowed"
        enforced = [spec for spec in specs if not spec.audit]
        if self.audit or allows(enforced, [rule for rule, audit in speaking if not (audit and rule.deny)]):
            return "audited"
        return "denied"

    def _towards(self, rule: Rule, other: Workload) -> Rule:
        """Return a rule without the selectors that don't reach as far as a peer."""
        if rule.peers is None or not other.is_remote:
            return rule
        if rule.deny and other.is_unknown:
            rule = _for_any_labels(rule)
        return replace(rule, peers=tuple(each for each in rule.peers if self._reaches(each, other)))

    def _reaches(self, selector: Selector, other: Workload) -> bool:
        rest = [(item.key, item.operator) for item in selector.requirements if item.key != CLUSTER]
        if selector.block is not None or (other.is_unknown and set(rest) - {(NAMESPACE, Operator.EXISTS)}):
            return False
        clusters = selector.clusters.value if selector.clusters is not None else self.peer_clusters
        return clusters == "all" or len(rest) < len(selector.requirements)

    def _is_open(self, specs: list[Spec], subject: int, egress: bool) -> bool:
        closed = self.mode == "always" or subject == INIT
        return not closed and not any(spec.isolates(egress) for spec in specs)


def _for_any_labels(rule: Rule) -> Rule:
    """Return a deny rule that matches a pod with whichever labels and port names it might have."""
    peers = tuple(
        replace(each, requirements=tuple(item for item in each.requirements if item.key == CLUSTER))
        for each in rule.peers
        if all(
            _meets(item, Workload(0, frozenset())) for item in each.requirements if item.source in ("reserved", "cidr")
        )
    )
    if rule.egress and rule.ports:
        rule = replace(rule, ports=tuple(PortRange(p.protocol) if isinstance(p, NamedPort) else p for p in rule.ports))
    return replace(rule, peers=peers)


def _rules(specs: Iterable[Spec], egress: bool) -> list[Rule]:
    return [rule for spec in specs for rule in spec.rules if rule.egress == egress]


def _speaks(rule: Rule, own: Workload, other: Workload, protocol: int, port: int) -> bool:
    if rule.peers is not None and not any(_selects(peer, other) for peer in rule.peers):
        return False
    if rule.ports is None:
        return True
    named = (other if rule.egress else own).ports
    return any(
        item.protocol == protocol
        and (
            _is_named(item, named, port, rule.deny) if isinstance(item, NamedPort) else item.first <= port <= item.last
        )
        for item in rule.ports
    )


def _is_named(item: NamedPort, ports: frozenset[tuple[str, int, int]], port: int, deny: bool) -> bool:
    numbers = [number for name, protocol, number in ports if (name, protocol) == (item.name, item.protocol)]
    return port in numbers and (deny or len(numbers) == 1)


def _applies(subject: Selector, own: Workload) -> bool:
    """A replica is Cilium's ingress endpoint, unless the selector asks for a gateway."""
    asks = any(item.key == GATEWAY and item.operator in (Operator.IN, Operator.EXISTS) for item in subject.requirements)
    if "reserved:ingress" in own.labels and not asks:
        own = replace(own, labels=frozenset(each for each in own.labels if _split(each)[1] in ("ingress", GATEWAY)))
    return _selects(subject, own)


def _selects(selector: Selector, workload: Workload) -> bool:
    if selector.block is not None and not _in_block(selector.block, workload):
        return False
    return all(_meets(item, workload) for item in selector.requirements)


def _in_block(block: Block, workload: Workload) -> bool:
    held = [ip_network(address) for address in workload.addresses] + (
        [ip_network(workload.prefix)] if workload.prefix else []
    )
    return bool(held) and all(
        _covers(block.cidr, item) and not any(_covers(hole, item) for hole in block.excepts) for item in held
    )


def _covers(outer: Prefix, inner: Prefix) -> bool:
    return outer.version == inner.version and all(
        address in outer for address in (inner.network_address, inner.broadcast_address)
    )


def _meets(item: Requirement, workload: Workload) -> bool:
    if item.source == "cidr":
        covers = bool(workload.prefix) and _covers(ip_network(item.key), ip_network(workload.prefix))
        return covers == (item.operator is Operator.EXISTS)
    values = [
        value
        for source, key, value in (_split(text) for text in workload.labels)
        if key == item.key and item.source in (source, "any")
    ]
    if item.operator in (Operator.EXISTS, Operator.ABSENT):
        return bool(values) == (item.operator is Operator.EXISTS)
    return (bool(values) and values[0] in item.values) == (item.operator is Operator.IN)


def _split(text: str) -> tuple[str, str, str]:
    head, _, value = text.partition("=")
    source, _, key = head.partition(":")
    return source, key, value
