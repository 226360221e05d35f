"""Adds to ``cilia policy explain`` what depends on the nodes' state, not on the rules."""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from cilia.client.session import Session
from cilia.client.verdicts.dns_cache import MAX_PODS, Explain, find_pods
from cilia.client.verdicts.egress_paths import EgressPaths
from cilia.client.verdicts.live_state import find_unusable_secrets, is_unencrypted
from cilia.contracts.agent import AGENT_ENDPOINT_LIST, EndpointState, LocalEndpoint
from cilia.contracts.explanations import POLICY_EXPLAIN, Explained, ExplainFlow, Side, VerdictReason
from cilia.contracts.host_policy import AGENT_HOST_FIREWALL, HostFirewall, InspectHost
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.tables import Endpoint


@dataclass(slots=True)
class NodeDrops:
    """Asks the agents of a flow's pods. It looks up each pod and each node once."""

    session: Session
    by_rules: Explain | None = None
    """Replaces the request ``policy.explain``."""
    _pods: dict[str, list[Endpoint]] = field(default_factory=dict)
    _reports: dict[NodeName, Sequence[LocalEndpoint]] = field(default_factory=dict)
    _firewalls: dict[NodeName, HostFirewall | None] = field(default_factory=dict)
    _can_find_pods: bool = True
    _is_unencrypted: bool | None = None
    _unusable_secrets: set[str] | None = None
    _egress: EgressPaths = field(init=False)

    def __post_init__(self) -> None:
        self._egress = EgressPaths(self.session)

    async def evaluate(self, request: ExplainFlow) -> Explained:
        """Return the policy component's verdict, given the host firewalls that agents report."""
        explained = await self._ask(request)
        nodes = {NodeName(side.node) for side in (explained.egress, explained.ingress) if side.node}
        firewalls = {node: found for node in nodes if (found := await self.firewall_of(node))}
        return await self._ask(replace(request, firewalls=firewalls)) if firewalls else explained

    async def firewall_of(self, node: NodeName) -> HostFirewall | None:
        """Return a node's host firewall; None if its agent does not respond."""
        if node not in self._firewalls:
            asking = self.session.call_node(node, AGENT_HOST_FIREWALL, InspectHost())
            self._firewalls[node] = await self.session.try_lookup(f"the host firewall of {node}", asking)
        return self._firewalls[node]

    async def _ask(self, request: ExplainFlow) -> Explained:
        return await (self.by_rules(request) if self.by_rules else self.session.call(POLICY_EXPLAIN, request))

    async def add_to(self, explained: Explained, request: ExplainFlow) -> Explained:
        """Return an explanation that is denied if a node drops the flow for any of its pods."""
        sources, destinations = await self.find_pods(explained.egress), await self.find_pods(explained.ingress)
        nodes = {row.node for row in (*sources[:MAX_PODS], *destinations[:MAX_PODS])}
        await asyncio.gather(*map(self._query_node, sorted(nodes - self._reports.keys())))
        explained = await self._evaluate_again(explained, request, sources, destinations)
        if self._unusable_secrets is None and (explained.egress.secrets or explained.ingress.secrets):
            self._unusable_secrets = await find_unusable_secrets(self.session)
        egress = self._apply_drops(explained.egress, sources, destinations, explained.ingress.node)
        if not (explained.query or explained.request):  # DNS and HTTP rules have their own responses
            egress = _with_deny_response(egress, self._reported(sources))
        ingress = self._apply_drops(explained.ingress, destinations, sources, explained.egress.node)
        is_allowed = explained.allowed and not (egress.blocked_by or ingress.blocked_by)
        explained = replace(explained, allowed=is_allowed, egress=egress, ingress=ingress)
        return await self._egress.add_to(explained, self._reported(sources))

    async def _evaluate_again(
        self, explained: Explained, request: ExplainFlow, sources: Sequence[Endpoint], destinations: Sequence[Endpoint]
    ) -> Explained:
        """Evaluate a flow again if a pod is in audit mode, or if it may lack authentication."""
        sides = explained.egress, explained.ingress
        if explained.egress.because is VerdictReason.HAIRPIN:
            return explained
        audited = tuple(
            side.direction
            for side, rows in zip(sides, (sources, destinations), strict=True)
            if {pod.audit for pod in self._reported(rows)} == {True}
        )
        is_local = sources and destinations and len({row.node for row in (*sources, *destinations)}) == 1
        needs_encryption = not is_local and any(
            each.allowed and (each.authentication or each.audited) for each in sides
        )
        if needs_encryption and self._is_unencrypted is None:
            self._is_unencrypted = await is_unencrypted(self.session)
        exact = replace(request, audited=audited, is_unencrypted=bool(needs_encryption and self._is_unencrypted))
        if exact == request:
            return explained
        again = await self.evaluate(exact)
        egress, ingress = (
            _with_causes(*each, exact) for each in zip(sides, (again.egress, again.ingress), strict=True)
        )
        return replace(again, egress=egress, ingress=ingress)

    def _reported(self, rows: Sequence[Endpoint]) -> list[LocalEndpoint]:
        return [pod for row in rows[:MAX_PODS] for pod in self._reports[row.node] if pod.id == row.id]

    async def find_pods(self, side: Side) -> list[Endpoint]:
        """Return the pods of this cluster that a side's subject stands for."""
        name = side.subject
        if name.count("/") == 1 and "{" not in name and name not in self._pods and self._can_find_pods:
            pods = await self.session.try_lookup(f"the node of {name}", find_pods(self.session, name))
            self._pods[name], self._can_find_pods = pods or [], pods is not None
            if pods and len(pods) > MAX_PODS:
                self.session.reporter.warn(
                    f"{name} has {len(pods)} pods; the nodes of only {MAX_PODS} of them are checked for drops"
                )
        return self._pods.get(name, [])

    async def _query_node(self, node: NodeName) -> None:
        asking = self.session.call_node(node, AGENT_ENDPOINT_LIST, Empty())
        report = await self.session.try_lookup(f"whether {node} drops the flow regardless of the rules", asking)
        self._reports[node] = report.endpoints if report else ()

    def _apply_drops(self, side: Side, rows: Sequence[Endpoint], peers: Sequence[Endpoint], host: str) -> Side:
        found = [each for pod in self._reported(rows) for each in _find_drops(pod, peers, side)]
        if any(host in pod.held_for for pod in self._reported(rows)):
            unless = "unless that node has no host policy, or the port is the API server's"
            found.append(("", f"the flow is held until the agent of {host} confirms {side.subject}, {unless}"))
        unusable = (name for name in side.secrets if name in (self._unusable_secrets or ()))
        found += (("secret", f"the secret {name} is missing or locked; see 'cilia secret list'") for name in unusable)
        cause = next((cause for cause, _ in found if cause), "")
        if cause and side.allowed and not side.audited:
            side = Side(side.direction, side.subject, False, VerdictReason.PROHIBITED)
        if cause:
            side = replace(side, allowed=False, audited=False, blocked_by=cause)
        return replace(side, notes=(*side.notes, *(text for _, text in found)))


def _with_deny_response(egress: Side, pods: Sequence[LocalEndpoint]) -> Side:
    """Return a side with a note if its rules deny the connection, and its nodes tell the client."""
    is_by_rules = egress.because is not VerdictReason.PROHIBITED and not (egress.blocked_by or egress.authentication)
    if egress.allowed or egress.audited or not is_by_rules or {pod.gets_deny_response for pod in pods} != {True}:
        return egress
    note = "the client fails at once, with a TCP reset or an ICMP error, because policy_deny_response is icmp"
    return replace(egress, notes=(*egress.notes, note))


def _with_causes(by_rules: Side, side: Side, request: ExplainFlow) -> Side:
    """Return a side with notes on why it differs from the verdict of the rules alone."""
    if (side.allowed, side.audited) == (by_rules.allowed, by_rules.audited):
        return replace(by_rules, secrets=side.secrets, assumption=side.assumption)
    notes = [*side.notes]
    if side.audited and side.direction in request.audited:
        notes.append(f"{side.subject} is in audit mode ('cilia endpoint audit')")
    if side.authentication and by_rules.allowed:
        notes.append("encryption is off, so pods of other nodes are not authenticated; run 'cilia encrypt enable'")
    return replace(side, notes=tuple(notes))


def _find_drops(pod: LocalEndpoint, peers: Sequence[Endpoint], side: Side) -> Iterator[tuple[str, str]]:
    """Yield values for ``Side.blocked_by`` with their notes. An empty value only adds its note."""
    name, is_ready = f"{pod.namespace}/{pod.name}", pod.state is EndpointState.READY
    if pod.is_blocked:
        yield "labels", f"{pod.node} blocks {name} until its labels are corrected; see 'cilia status'"
    elif pod.policy_problem and is_ready:
        yield "", f"{pod.node} enforces an older policy for {name}, whose verdict may differ: {pod.policy_problem}"
    elif pod.policy_problem:
        is_exempt = pod.audit or side.because is VerdictReason.HAIRPIN  # a lockdown is an empty policy
        yield "" if is_exempt else "lockdown", f"{name} is locked down on {pod.node}: {pod.policy_problem}"
    elif not is_ready:
        yield "policy-not-ready", f"{name} is in the state {pod.state} on {pod.node}; see 'cilia status'"
    if pod.is_held_for_all and any(peer.node != pod.node for peer in peers):
        yield "peer-not-ready", f"{pod.node} holds back the traffic of {name} with all other nodes; see 'cilia status'"
    elif nodes := sorted({peer.node for peer in peers}.intersection(pod.held_for)):
        yield "peer-not-ready", f"{name} is held until it is confirmed by the agent of {', '.join(nodes)}"
