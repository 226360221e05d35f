"""Evaluates recorded flows against a set of current or proposed policies."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Set
from dataclasses import replace
from functools import cache, partial
from ipaddress import ip_network
from itertools import starmap
from typing import NamedTuple

from cilia.contracts.direction import Direction
from cilia.contracts.explanations import RulePath, VerdictReason
from cilia.contracts.flows import RecordedPeer
from cilia.contracts.gateway_denials import admission_key
from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.labels import parse_labels
from cilia.contracts.networks import is_network_key
from cilia.contracts.protocols import TRANSPORTS, IpProtocol
from cilia.contracts.service_parts import ServicePart
from cilia.model.policy.engine.engine import INIT, Engine
from cilia.model.policy.engine.events import PolicyPut, ServiceChanged
from cilia.model.policy.engine.gateway_admissions import RULE_PATH
from cilia.model.policy.engine.gateway_egress import (
    Access,
    Destination,
    DestinationIndex,
    EgressRules,
    egress_rules,
    find_access,
)
from cilia.model.policy.engine.node_criteria import API_SERVER, HOST_LABEL, REMOTE_NODE
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.rules import RESERVED, Policy
from cilia.model.policy.engine.selectors import ContainerPort, make_peer
from cilia.model.policy.explain.clauses import Clause
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import ENTITIES, NOT_ALLOCATED, FlowEnd, end_of_address
from cilia.model.policy.explain.host_evaluation import HostEvaluator, HostRules, RuleSelector, host_rule_paths
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.side_verdict import Evaluation, SideVerdict
from cilia.model.policy.observed.flows import ObservedFlow, Resolvers, name_of, node_labels_of
from cilia.model.policy.observed.record import BadFlows

PodNodes = Mapping[tuple[str, ...], Set[str]]
"""The nodes that run pods with each set of security labels."""
Workloads = Set[tuple[tuple[str, ...], str]]
"""Groups of pods, each as the labels and the workload of a recorded peer."""


class GatewayBackends(NamedTuple):
    """The recorded flows of a gateway, and a client's access to their destinations."""

    flows: list[ObservedFlow]
    find_access: Callable[[EgressRules], Access]


def admission_path(gateway: RecordedPeer) -> RulePath:
    """Return the rule under which a gateway admits the clients of its backends."""
    return RulePath(admission_key(gateway_of(gateway.labels)), RULE_PATH)


class FlowEvaluator:
    """Evaluates recorded flows against one set of policies and the Services that they refer to.

    Args:
        audit: The cluster is in audit mode.
        audited_pods: The pods that are in audit mode themselves.
        unencrypted_nodes: The pods' nodes if the cluster does not encrypt, and otherwise None.
        hosts: The rules of some nodes, to use instead of the host policies in ``policies``.
    """

    def __init__(
        self,
        policies: Iterable[Policy],
        options: Options | None = None,
        services: Mapping[str, ServicePart] | None = None,
        *,
        audit: bool = False,
        audited_pods: Workloads = frozenset(),
        unencrypted_nodes: PodNodes | None = None,
        hosts: Mapping[str, HostRules] | None = None,
    ) -> None:
        engine = Engine(options)
        engine.apply([*starmap(ServiceChanged, (services or {}).items()), *map(PolicyPut, policies)])
        self._evaluator = Evaluator(engine)
        self._variant = cache(partial(Evaluator, engine))
        self._audit, self._audited_pods = audit, audited_pods
        self._nodes = unencrypted_nodes
        self._ends = RecordedEnds(engine)
        self._hosts = dict(hosts or {})
        self._selector = RuleSelector(engine.policies.values(), engine.mode, audit=audit)
        self._rules_of = cache(lambda end: self._hosts.get(end.node) or self._selector.select(node_labels_of(end)))
        self._host_evaluator = cache(partial(HostEvaluator, engine))
        self._gateways: dict[str, GatewayBackends] = {}
        tiered = (spec for policy in engine.policies.values() for spec in policy.specs if spec.tier)
        self._has_networks = any(rule.prefixes for spec in tiered for rule in spec.rules)
        self._pools = [pool for each in engine.cluster_networks if not each.cluster for pool in each.pods]

    @property
    def policies(self) -> Iterable[Policy]:
        """The policies, with the peers of their Services."""
        return self._evaluator.engine.policies.values()

    @property
    def rules(self) -> Iterable[RulePath]:
        """Every rule that can match something."""
        return self._evaluator.rules

    @property
    def host_rules(self) -> Iterable[RulePath]:
        """Every rule of host policies that can match something."""
        return host_rule_paths(self._evaluator.engine)

    @property
    def clauses(self) -> Iterable[Clause]:
        """Every clause of the HTTP and TLS rules."""
        return self._evaluator.clauses

    def ip_versions(self, source: RecordedPeer, destination: RecordedPeer, packet: Packet) -> list[int]:
        """Return the address families that a flow can have had; none if no rule depends on that."""
        if not self._has_networks:
            return []
        if packet.protocol in (IpProtocol.ICMP, IpProtocol.ICMPV6):
            return [4 if packet.protocol == IpProtocol.ICMP else 6]
        ends = ([end.address] if end.address else end.prefixes or self._pools for end in (source, destination))
        client, server = ({6 if ":" in each else 4 for each in addresses} or {4, 6} for addresses in ends)
        return sorted(client & server or server)

    def _find_server(self, destination: RecordedPeer, ip_version: int) -> FlowEnd:
        server = self._ends.find(destination)
        return replace(server, ip_version=ip_version) if ip_version else server

    def evaluate(
        self,
        source: RecordedPeer,
        destination: RecordedPeer,
        packet: Packet,
        *,
        resolvers: Resolvers = (),
        ip_version: int = 0,
    ) -> Evaluation:
        """Return the verdict on a flow. A query has only an egress verdict, as in the record.

        A flow that a host policy has recorded has only the verdict of that node.

        Raises:
            BadFlows: The source or the destination is invalid.
        """
        client, server = self._ends.find(source), self._find_server(destination, ip_version)
        if resolvers:
            client = replace(client, resolvers=tuple((self._ends.find(end), port) for end, port in resolvers))
        if source.node or destination.node:
            evaluator = self._host_evaluator(self._rules_of(source if source.node else destination))
            other = SideVerdict(True, VerdictReason.NOT_ENFORCED)
            if source.node:
                client = replace(
                    client, resolvers=tuple((evaluator.relabel(end), port) for end, port in client.resolvers)
                )
                return Evaluation(evaluator.evaluate_side(client, server, packet, egress=True), other)
            return Evaluation(other, evaluator.evaluate_side(server, client, packet, egress=False))
        evaluated = self._evaluator_for(source, destination).evaluate(client, server, packet)
        if self._gateways and self._is_admitted(source, destination, packet, evaluated.egress):
            evaluated = evaluated._replace(egress=SideVerdict(True, VerdictReason.RULE, (admission_path(destination),)))
        return evaluated._replace(ingress=SideVerdict(True, VerdictReason.NOT_ENFORCED)) if packet.query else evaluated

    def evaluate_recorded(self, flow: ObservedFlow) -> Evaluation:
        """Return the verdict on a flow that was recorded."""
        return self.evaluate(
            flow.source, flow.destination, flow.packet, resolvers=flow.resolvers, ip_version=flow.ip_version
        )

    def follow_gateways(self, flows: Iterable[ObservedFlow]) -> None:
        """Take the destinations of the gateways' own flows for their backends."""
        used, gateway_at = defaultdict[str, list[ObservedFlow]](list), cache(gateway_of)
        for flow in flows:
            if flow.passed and flow.packet == flow.packet.connection and (gateway := gateway_at(flow.source.labels)):
                used[gateway].append(flow)
        self._gateways = {}
        for gateway, backends in used.items():
            index = DestinationIndex(
                self._evaluator.engine, [self._destination(e.destination, e.packet) for e in backends]
            )
            self._gateways[gateway] = GatewayBackends(backends, cache(index.find_access))

    def _destination(self, end: RecordedPeer, packet: Packet) -> Destination:
        return Destination(self._ends.find(end).peer, packet.protocol, packet.port)

    def _rules_of_client(self, source: RecordedPeer) -> EgressRules:
        client = self._ends.find(source)
        is_enforced = client.is_subject and not self._audit
        return egress_rules(self._evaluator.engine, client.peer) if is_enforced else EgressRules()

    def _is_admitted(
        self, source: RecordedPeer, destination: RecordedPeer, packet: Packet, egress: SideVerdict
    ) -> bool:
        """Return True if only a rule for a backend lets a client connect to a gateway."""
        if (egress.allowed and not egress.audited) or not (
            gateway := self._gateways.get(gateway_of(destination.labels))
        ):
            return False
        rules = egress_rules(self._evaluator.engine, self._ends.find(source).peer)
        own = find_access(rules, self._destination(destination, packet))
        is_open = egress.because is not VerdictReason.PROHIBITED and not any(
            is_network_key(e.policy) for e in egress.rules
        )
        return is_open and not (own.connects or own.denied) and bool(gateway.find_access(rules).allowed)

    def depends_on_backend(self, flow: ObservedFlow) -> bool:
        """Return True for a flow to a gateway whose requests each need a rule for their backend."""
        if not gateway_of(flow.destination.labels):
            return False
        own = find_access(self._rules_of_client(flow.source), self._destination(flow.destination, flow.packet))
        return not (own.allowed or own.named or own.denied)

    def split_backends(self, flow: ObservedFlow) -> tuple[list[ObservedFlow], list[ObservedFlow]]:
        """Return the flows to the backends that a gateway denies a flow's client, and to those that
        it allows because of a rule for the backend. Both are empty for any other flow.
        """
        if not (gateway := self._gateways.get(gateway_of(flow.destination.labels)) if self._gateways else None):
            return [], []
        rules = self._rules_of_client(flow.source)
        access, is_named = (
            gateway.find_access(rules),
            find_access(rules, self._destination(flow.destination, flow.packet)).named,
        )
        denied, allowed = (access.denied, 0) if is_named else (~access.allowed, access.allowed)
        places = [*enumerate(gateway.flows)]
        return [each for at, each in places if denied >> at & 1], [each for at, each in places if allowed >> at & 1]

    def has_dns_rule(self, flow: ObservedFlow) -> bool:
        """Return True if a DNS rule inspects a flow."""
        client, server = self._ends.find(flow.source), self._find_server(flow.destination, flow.ip_version)
        is_enforced = client.is_subject and self._evaluator.engine.mode is not Mode.NEVER
        return is_enforced and self._evaluator.has_dns_rule(client, server, flow.packet)

    def needs_dns_rule(self, flow: ObservedFlow) -> bool:
        """Return True if a flow has a DNS rule, and would be dropped without that rule."""
        client, server = self._ends.find(flow.source), self._find_server(flow.destination, flow.ip_version)
        evaluator = self._evaluator_for(flow.source, flow.destination)
        return client.is_subject and evaluator.needs_dns_rule(client, server, flow.packet)

    def _evaluator_for(self, source: RecordedPeer, destination: RecordedPeer) -> Evaluator:
        sides = (Direction.EGRESS, source), (Direction.INGRESS, destination)
        audited = tuple(side for side, end in sides if self._audit or (end.labels, end.workload) in self._audited_pods)
        return self._variant(audited=audited, is_unencrypted=self._is_unencrypted(source, destination))

    def _is_unencrypted(self, source: RecordedPeer, destination: RecordedPeer) -> bool:
        if self._nodes is None:
            return False
        nodes = self._nodes.get(source.labels, frozenset())
        return len(nodes) != 1 or nodes != self._nodes.get(destination.labels)


def is_audited(evaluated: Evaluation) -> bool:
    """Return True if a flow passes only because of audit mode."""
    return evaluated.allowed and any(side.audited for side in evaluated)


class RecordedEnds:
    """A cache of the sources and destinations of recorded flows, for one set of policies.

    An address is labelled with its longest prefix in these policies, so the cache cannot be reused
    for other policies.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._known: dict[tuple[object, ...], FlowEnd] = {}

    def find(self, end: RecordedPeer) -> FlowEnd:
        """Return the party that an end of a recorded flow stands for.

        Raises:
            BadFlows: Its labels or its address are invalid.
        """
        key = (end.labels, end.address, end.ports, end.prefixes, end.workload, end.names)
        found = self._known.get(key)
        if found is None:
            try:
                found = self._known[key] = replace(self._build_end(end), names=end.names)
            except ValueError as error:  # BadLabel, too
                raise BadFlows(name_of(end), str(error)) from error
        return found

    def _build_end(self, end: RecordedPeer) -> FlowEnd:
        labels = parse_labels(end.labels)
        reserved = next(
            (label.key for label in sorted(labels, key=lambda each: each == API_SERVER) if label.source == RESERVED), ""
        )
        if self._engine.home.remote_of(labels):
            return FlowEnd(name_of(end), make_peer(NOT_ALLOCATED, labels, home=self._engine.home), is_subject=False)
        if end.address and (not reserved or reserved.startswith("world")):
            return end_of_address(self._engine, ip_network(end.address), labels & {API_SERVER})
        is_node = HOST_LABEL in labels or REMOTE_NODE in labels
        identity = ENTITIES.get(reserved, NOT_ALLOCATED) if is_node or len(labels) == 1 else NOT_ALLOCATED
        ports = frozenset(
            ContainerPort(name, TRANSPORTS[protocol.upper()], port)
            for name, protocol, port in end.ports
            if protocol.upper() in TRANSPORTS
        )
        peer = make_peer(
            identity,
            labels,
            ports=ports,
            named=self._engine.named,
            home=self._engine.home,
        )
        if end.prefixes:
            peer = replace(peer, prefixes=tuple(map(ip_network, end.prefixes)))
        return FlowEnd(name_of(end), peer, is_subject=not reserved or identity == INIT or bool(gateway_of(labels)))
