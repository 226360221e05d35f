"""Adds to ``cilia policy explain`` what depends on the nodes' state, not on the rules."""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_network

from msgspec.structs import replace

from cilia.client.egress import read_egress_policies
from cilia.client.service_names import as_address
from cilia.client.session import Session
from cilia.client.verdicts.dns_cache import MAX_PODS, Explain, find_pods
from cilia.client.verdicts.live_state import find_unusable_secrets, is_unencrypted
from cilia.contracts.agent import AGENT_ENDPOINT_LIST, EndpointState, LocalEndpoint
from cilia.contracts.egress import (
    AGENT_EGRESS,
    EGRESS_NODES,
    AskEgress,
    EgressPolicy,
    EgressStatus,
    GatewayGroup,
    ServedGroup,
    UsedGroup,
)
from cilia.contracts.explanations import POLICY_EXPLAIN, EgressPath, Explained, ExplainFlow, Side, VerdictReason
from cilia.contracts.host_policy import AGENT_HOST_FIREWALL, HostFirewall, InspectHost
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.tables import PREFIXES, Endpoint
from cilia.model.egress.matching import Selection, match, rank_groups, select
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from cilia.runtime.text.lists import join_few

NO_GATEWAY = "no-egress-gateway"
NAT_PROTOCOLS = ("TCP", "UDP", "ICMP", "ICMPV6")


@dataclass(slots=True)
class EgressPaths:
    """Finds the gateways of flows. It reads each table and asks each agent once."""

    session: Session
    _policies: dict[str, EgressPolicy] | None = None
    _api_servers: set[str] = field(default_factory=set)
    _node_labels: dict[NodeName, dict[str, str] | None] = field(default_factory=dict)
    _reports: dict[NodeName, EgressStatus] = field(default_factory=dict)

    async def add_to(self, explained: Explained, pods: Sequence[LocalEndpoint]) -> Explained:
        """Return an explanation with its pods' paths. It is denied if any of them is dropped."""
        if not _leaves_cluster(explained):
            return explained
        try:
            paths, notes = await self._find(as_address(explained.destination), pods)
        except (Refused, Unavailable) as error:
            self.session.reporter.warn(f"failed to look up the flow's egress gateway: {error}")
            self._policies = {}
            return explained
        if explained.protocol.upper() not in NAT_PROTOCOLS:
            problem = f"gateways do not pass {explained.protocol}"
            paths = [each if each.drop else replace(each, drop="nat-protocol", problem=problem) for each in paths]
        side = explained.egress
        if cause := next((each.drop for each in paths if each.drop), ""):
            side = Side(side.direction, side.subject, False, VerdictReason.PROHIBITED, blocked_by=cause)
        side = replace(side, notes=(*explained.egress.notes, *_describe(paths), *dict.fromkeys(notes)))
        return replace(explained, allowed=not cause, egress=side, egress_paths=tuple(paths))

    async def _find(self, address: str, pods: Sequence[LocalEndpoint]) -> tuple[list[EgressPath], list[str]]:
        policies = await self._read_policies()
        if not policies or (address and str(ip_network(address)) in self._api_servers):
            return [], []
        if not pods:
            return [], ["egress gateway policies are evaluated only for pods that an agent reports"]
        paths = []
        notes = [
            f"egress gateway policy {each.name} is not evaluated: {each.unknown}" for each in policies if each.unknown
        ]
        for pod in pods:
            name, known = f"{pod.namespace}/{pod.name}", (each for each in policies if not each.unknown)
            selections = select(known, pod.labels, await self._labels_of(pod.node), name)
            if selections and not address:
                names = join_few(each.policy.name for each in selections)
                notes.append(f"egress gateway policy {names} may apply; give an address as the destination")
            elif selections and (selection := match(selections, address)):
                paths.append(await self._trace(name, pod.node, selection, address))
            notes += (f"on {pod.node}, {each}" for each in (await self._report_of(pod.node)).obstacles)
        return paths, notes

    async def _trace(self, pod: str, node: NodeName, selection: Selection, destination: str) -> EgressPath:
        """Follow the first of the pod's groups that works, as the pod's agent does."""
        policy, start = selection.policy, EgressPath(pod, selection.policy.name)
        if selection.group is None:
            return replace(start, drop=NO_GATEWAY, problem=f"its labels or those of {node} are not known yet")
        draining = {each.name for group in policy.groups for each in group.nodes if each.is_draining}
        paths = [await self._trace_group(start, node, group, destination) for group in rank_groups(policy, pod)]
        paths.sort(key=lambda each: (not each.gateway, each.gateway in draining))
        others = dict.fromkeys(name for each in paths for name in (each.gateway, *each.standbys))
        return replace(paths[0], standbys=tuple(name for name in others if name not in ("", paths[0].gateway)))

    async def _trace_group(self, path: EgressPath, node: NodeName, group: GatewayGroup, destination: str) -> EgressPath:
        used = (await self._report_of(node)).used.get(group.id)
        if used is None:
            return replace(path, problem=f"the agent of {node} reports no gateway for it")
        if not group.nodes:
            return replace(path, drop=NO_GATEWAY, problem=group.why_empty)
        if not used.gateway:
            names = join_few(each.name for each in group.nodes)
            return replace(path, drop=NO_GATEWAY, problem=f"{node} gets no response from {names}")
        usable = await self._find_usable(group, used, is_ipv6=":" in destination)
        if not usable:
            return replace(path, drop=NO_GATEWAY, problem=f"{used.gateway} has no address of that IP family")
        gateway, *standbys = usable
        return replace(path, gateway=gateway, address=usable[gateway], standbys=tuple(standbys))

    async def _find_usable(self, group: GatewayGroup, used: UsedGroup, *, is_ipv6: bool) -> dict[str, str]:
        """Return the gateways of one IP family in the order of their use, with their addresses."""
        usable: dict[str, str] = {}
        for node in sorted(group.nodes, key=lambda each: (each.name != used.gateway, each.is_draining)):
            if node.name in (used.gateway, *used.responding):
                served = (await self._report_of(node.name)).served.get(group.id, ServedGroup())
                addresses = served.addresses or group.addresses
                address = next((each for each in addresses if (":" in each) == is_ipv6), "")
                if address or not addresses:  # without its agent, a gateway works with an unknown address
                    usable[node.name] = address
        return usable

    async def _read_policies(self) -> list[EgressPolicy]:
        if self._policies is None:
            try:
                self._policies = await read_egress_policies(self.session) or {}
            except NoResponders:  # the lookup of Services has reported it
                self._policies = {}
            if self._policies:
                self._api_servers = {
                    key for key, row in (await self.session.read(PREFIXES)).items() if row.is_api_server
                }
        return [*self._policies.values()]

    async def _labels_of(self, node: NodeName) -> dict[str, str] | None:
        if node not in self._node_labels:
            row = (await self.session.read(EGRESS_NODES, shards=(node,))).get(node)
            self._node_labels[node] = row.labels if row else None
        return self._node_labels[node]

    async def _report_of(self, node: NodeName) -> EgressStatus:
        if node not in self._reports:
            asking = self.session.call_node(node, AGENT_EGRESS, AskEgress())
            self._reports[node] = (
                await self.session.try_lookup(f"the egress gateways of {node}", asking) or EgressStatus()
            )
        return self._reports[node]


def _leaves_cluster(explained: Explained) -> bool:
    """Return True for an allowed flow from a pod of this cluster to an external destination."""
    egress, destination = explained.egress, explained.destination
    is_from_pod = not egress.node and egress.because not in (VerdictReason.NOT_ENFORCED, VerdictReason.REMOTE)
    is_external = as_address(destination) or destination in (*explained.names, "world", "world-ipv4", "world-ipv6")
    return explained.allowed and is_from_pod and bool(is_external)


def _describe(paths: Sequence[EgressPath]) -> Iterator[str]:
    pods: dict[EgressPath, list[str]] = {}
    for path in paths:
        pods.setdefault(replace(path, pod=""), []).append(path.pod)
    for path, names in pods.items():
        start = f"egress gateway policy {path.policy}"
        if path.problem:
            yield f"{start} selects {join_few(names)}, but {path.problem}; see 'cilia egress list'"
        else:
            standby = f"standby: {join_few(path.standbys)}" if path.standbys else "no standby"
            address = path.address or "an unknown address"
            yield f"{start} sends {join_few(names)} through {path.gateway} as {address} ({standby})"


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
            unless = "unless the port is the API server's"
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
