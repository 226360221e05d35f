"""Follows a URL from its client through a gateway to the backends, with policy on both legs."""

from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cilia.client.gateways.rule_texts import describe_filters, describe_listener, describe_match, describe_rule
from cilia.client.gateways.state import NO_GATEWAYS, Gateways, Parts, hosts_of, problems_of
from cilia.client.gateways.urls import Url, decide_url, nearest_gateways
from cilia.client.session import Session
from cilia.client.verdicts.frontend_lookup import Frontend
from cilia.client.verdicts.frontends import MAX_EVALUATED, explain_in_cluster
from cilia.client.verdicts.node_drops import NodeDrops
from cilia.contracts.explanations import BackendVerdict, Explained, ExplainFlow, PeerSelector, Side
from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.gateway_routes import Filters, GatewayRoute, Match, RouteBackend, RouteRule, Upstream
from cilia.contracts.gateways import GatewayListener, GatewayOptions
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.services import BackendState
from cilia.model.gateway.matching.decision import HTTP_PROTOCOLS, Decision, Outcome
from cilia.model.gateway.matching.forwarding import apply_filters, with_forwarded_headers
from cilia.model.gateway.matching.hosts import best_pattern, host_rank
from cilia.runtime.errors import BadInput, Failure

MAX_ROUTES: Final = 10
MAX_MATCHES: Final = 5
_HTTP_KINDS: Final = ("GRPCRoute", "HTTPRoute", "Ingress")
_KINDS: Final = {
    "http": _HTTP_KINDS,
    "https": (*_HTTP_KINDS, "TLSRoute"),
    "tls": ("Ingress", "TLSRoute"),
    "tcp": ("TCPRoute",),
    "udp": ("UDPRoute",),
}


class ExplainedBackend(Struct, frozen=True):
    """A backend of the rule. ``service`` is empty if its reference is invalid."""

    service: str
    port: int
    weight: int
    filters: tuple[str, ...]
    problem: str = ""
    policy: Explained | None = None
    """The strictest verdict from the gateway to an endpoint. Its ``backends`` lists them all."""
    bypasses_egress: bool = False
    """Only a rule that names the gateway opens this backend to the client."""
    denied_by: Side | None = None
    """The client's egress verdict on an endpoint, if the gateway enforces it."""


class ExplainedUrl(Struct, frozen=True):
    """Result of ``cilia gateway explain``."""

    url: str
    gateway: str
    allowed: bool
    """A rule takes the request, and it succeeds whichever backend and endpoint it gets."""
    reason: str
    """The first obstacle; empty if the request is allowed."""
    outcome: Outcome
    listener: str
    route: str
    rule: int | None
    match: str
    filters: tuple[str, ...]
    policy: Explained | None
    """The verdict from the client to the gateway; None if no listener takes the request."""
    backends: tuple[ExplainedBackend, ...]
    other_routes: dict[str, str]
    """Routes for the host that do not take the request -> the reason."""
    notes: tuple[str, ...]
    mirrors: tuple[ExplainedBackend, ...] = ()
    """The Services that get a copy. Only their ``denied_by`` affects ``allowed``."""


async def explain_url(state: Gateways, url: Url, client: PeerSelector | None, gateway: str = "") -> ExplainedUrl:
    """Explain a request. Without a client, it comes from an address that no policy names.

    Raises:
        Failure: The cluster has no gateway.
        BadInput: No gateway is given, and several route the request.
    """
    if not state.workloads:
        raise Failure("; ".join(state.rejected[:3]) or NO_GATEWAYS)
    addressed = [gateway] if gateway else [each for each in state.workloads if url.server in state.addresses_of(each)]
    parts = await state.read_parts(addressed or state.workloads)
    decisions = {name: decide_url(each, url) for name, each in parts.items()}
    gateway, *others = nearest = nearest_gateways(decisions)
    if others and decisions[gateway].route:
        names = ", ".join(map(state.name_of, nearest))
        raise BadInput("--gateway", f"is needed, because several gateways route {url.text}: {names}")
    if others:
        state.session.reporter.warn("no gateway routes the request; use --gateway to see another one's reason")
    return await _Path(
        state, NodeDrops(state.session), url, client, gateway, parts[gateway], decisions[gateway]
    ).explain()


@dataclass(frozen=True, slots=True)
class _Path:
    """One request at one gateway."""

    state: Gateways
    drops: NodeDrops
    url: Url
    client: PeerSelector | None
    gateway: str
    parts: Parts
    decision: Decision

    async def explain(self) -> ExplainedUrl:
        decision, rule = self.decision, self.decision.rule
        policy = await self._explain_client() if decision.listener and not decision.listener.is_closed else None
        backends, mirrors = [], []
        if rule and not rule.problem and not self._responds_itself(rule.filters):
            await self.state.read_services({each.upstream.service for each in rule.backends if each.upstream})
            is_named = bool(policy and policy.egress.names_gateway)
            backends = [await self._explain_backend(rule, each, is_named=is_named) for each in rule.backends]
            mirrors = await self._explain_mirrors(rule, is_named=is_named)
        reason = next(self._obstacles(policy, backends, mirrors), "")
        return ExplainedUrl(
            url=self.url.text,
            gateway=self.state.name_of(self.gateway),
            allowed=not reason,
            reason=reason,
            outcome=decision.outcome,
            listener=describe_listener(decision.listener) if decision.listener else "",
            route=decision.route.source if decision.route else "",
            rule=rule.index if rule else None,
            match=describe_match(decision.match) if decision.match and self._is_http else "",
            filters=tuple(describe_rule(rule)) if rule else (),
            policy=policy,
            backends=tuple(backends),
            other_routes=await explain_other_routes(self.state, self.parts, self.url, decision),
            notes=tuple(self._notes()),
            mirrors=tuple(mirrors),
        )

    @property
    def _is_http(self) -> bool:
        return self.decision.listener is not None and self.decision.listener.protocol in HTTP_PROTOCOLS

    @property
    def _options(self) -> GatewayOptions:
        return found if isinstance(found := self.parts.get(""), GatewayOptions) else GatewayOptions("")

    @property
    def _replica(self) -> PeerSelector:
        """A ready replica, or else a hypothetical one."""
        if ready := self.state.ready_replicas(self.gateway):
            return PeerSelector(ready[min(ready)])
        namespace, _, name = self.state.name_of(self.gateway).partition("/")
        labels = replica_labels(self.gateway, name=name)
        return PeerSelector(
            "", tuple(str(each) for each in labels if not each.key.startswith((NAMESPACE, NAMESPACE_LABELS))), namespace
        )

    def _responds_itself(self, filters: Filters) -> bool:
        names = {name.lower() for name, _ in self.url.request.headers}
        is_preflight = self.url.request.method == "OPTIONS" and {"origin", "access-control-request-method"} <= names
        return bool(filters.redirect or (filters.cors and is_preflight))

    async def _explain_client(self) -> Explained:
        world = PeerSelector("world-ipv6" if ":" in self.url.server else "world-ipv4")
        flow = ExplainFlow(
            self.client or world, self._replica, f"{self.url.port}/{self.url.transport}", request=self.url.request
        )
        if self.client and self.state.ready_replicas(self.gateway):
            service = PeerSelector(f"service/{self.gateway}")
            return await explain_in_cluster(self.state.session, replace(flow, destination=service))
        return await self._evaluate(flow)

    async def _evaluate(self, flow: ExplainFlow) -> Explained:
        return await self.drops.add_to(await self.drops.evaluate(flow), flow)

    async def _explain_backend(self, rule: RouteRule, backend: RouteBackend, *, is_named: bool) -> ExplainedBackend:
        upstream, filters = backend.upstream, backend.filters or Filters()
        service, number = (upstream.service, upstream.port) if upstream else ("", 0)
        found = ExplainedBackend(service, number, backend.weight, tuple(describe_filters(filters)))
        if self._responds_itself(filters):
            return found
        if upstream is None:
            return replace(found, problem=backend.problem or "a backend's reference is invalid")
        if not (endpoints := self._endpoints_of(upstream)):
            return replace(found, problem=f"Service {service} has no ready endpoint for port {number}")
        request, replica = self._forwarded(upstream, rule.filters, filters), self._replica
        flows = [
            ExplainFlow(replica, PeerSelector(address), f"{port}/{self.url.transport}", request=request)
            for address, port, _ in endpoints
        ]
        results = [await self._evaluate(each) for each in flows]
        verdicts = tuple(BackendVerdict(*each, result.allowed) for each, result in zip(endpoints, results, strict=True))
        if self.client:
            direct = [(await self.drops.evaluate(replace(each, source=self.client))).egress for each in flows]
            closed = [each for each in direct if each.needs_named_gateway]
            denials = *(each for each in direct if each.is_denied_explicitly), *(() if is_named else closed)
            found = replace(found, bypasses_egress=bool(closed and not denials), denied_by=next(iter(denials), None))
        return replace(found, policy=replace(min(results, key=lambda each: each.leniency), backends=verdicts))

    async def _explain_mirrors(self, rule: RouteRule, *, is_named: bool) -> list[ExplainedBackend]:
        """A copy has passed the filters of the backend that gets the original."""
        used = (each.filters or Filters() for each in rule.backends if each.weight and each.upstream)
        copies = dict.fromkeys(
            (mirror.upstream, filters)
            for filters in used
            for mirror in (*rule.filters.mirrors, *filters.mirrors)
            if mirror.per_million and not self._responds_itself(filters)
        )
        await self.state.read_services({upstream.service for upstream, _ in copies})
        mirrors = (RouteBackend(upstream, 0, filters) for upstream, filters in copies)
        return [await self._explain_backend(rule, each, is_named=is_named) for each in mirrors]

    def _endpoints_of(self, upstream: Upstream) -> list[tuple[str, int, str]]:
        """Return address, port and pod of the active endpoints, or else of the terminating ones."""
        row, wanted = self.state.services.get(upstream.service), (upstream.port, TRANSPORTS[self.url.transport])
        ports = [(each.port, each.protocol) for each in row.ports] if row else []
        if row is None or wanted not in ports:
            return []
        frontend = Frontend(upstream.service, row, ports.index(wanted))
        by_state: dict[BackendState, list[tuple[str, int, str]]] = {}
        for key, each in self.state.backends[upstream.service].items():
            if each.weight and frontend.has_backend(key, each):
                by_state.setdefault(each.state, []).append((key.address, key.ports[frontend.place], each.pod))
        found = sorted(by_state.get(BackendState.ACTIVE) or by_state.get(BackendState.TERMINATING, []))
        if len(found) > MAX_EVALUATED:
            self.state.session.reporter.warn(
                f"only {MAX_EVALUATED} of the {len(found)} endpoints of {upstream.service} are evaluated"
            )
        return found[:MAX_EVALUATED]

    def _forwarded(self, upstream: Upstream, *filters: Filters) -> HttpRequest:
        request, decision = self.url.request, self.decision
        if self._is_http:
            request = with_forwarded_headers(
                replace(request, path=decision.path), self.url.scheme, self._options.trusted_hops
            )
            request = apply_filters(request, decision.match or Match(), filters)
        if upstream.tls:
            return replace(request, server_name=upstream.tls.server_name)
        return replace(request, server_name="") if decision.listener and decision.listener.certificates else request

    def _obstacles(
        self, policy: Explained | None, backends: list[ExplainedBackend], mirrors: list[ExplainedBackend]
    ) -> Iterator[str]:
        decision, used = self.decision, [each for each in backends if each.weight]
        if policy and not policy.allowed:
            yield "the connection from the client to the gateway is denied"
        if decision.rule is None:
            yield decision.reason + (f" (status {decision.status})" if decision.status else "")
        elif decision.rule.problem:
            yield decision.rule.problem
        elif not used and not self._responds_itself(decision.rule.filters):
            yield "the rule has no backend with a weight"
        if not self.state.ready_replicas(self.gateway):
            yield "the gateway has no ready replica"
        service = self.state.services.get(self.gateway)
        if service and service.pending and not (service.balancer_ips or service.external_ips):
            yield f"the gateway has no address: {service.pending}"
        for each in (*used, *mirrors):
            if each.denied_by:
                yield f"the client's egress policy denies {each.service}"
        for each in used:
            if each.problem:
                yield each.problem
            elif each.policy and not each.policy.allowed:
                yield f"network policy denies the gateway's traffic to {each.service}"

    def _notes(self) -> Iterator[str]:
        listener, service = self.decision.listener, self.state.services.get(self.gateway)
        for key in dict.fromkeys(each.source for each in (self._options, listener, self.decision.route) if each):
            if status := self.state.statuses.get(key):
                yield from (f"{key}: {text}" for text in problems_of(status))
        if listener and listener.client_authorities and not listener.allows_unverified_clients:
            yield "the listener requires a client certificate"
        if self._options.expects_proxy_protocol:
            yield "the gateway requires the PROXY protocol"
        if service and service.balancing.source_ranges and not self.client:
            yield "the gateway's Service has source ranges; use --from ADDRESS to evaluate them"


async def explain_other_routes(state: Gateways, parts: Parts, url: Url, decision: Decision) -> dict[str, str]:
    """Return the reasons by route, the most specific host first.

    If a rule takes the request, only routes with a fault are returned.
    """
    served: dict[str, list[GatewayRoute]] = {}
    for part in parts.values():
        if isinstance(part, GatewayRoute):
            served.setdefault(part.source, []).append(part)
    found = []
    async for key, document in _read_documents(state.session, _KINDS[url.scheme]):
        pattern = best_pattern(url.host, hosts_of(document))
        if pattern is None or (decision.route and decision.route.source == key):
            continue
        status = state.statuses.get(key)
        if status is None or not (status.parents or status.gateways or status.conditions):
            reason = (
                "its class is not Cilia's" if key.startswith("Ingress/") else "no parentRef names a Gateway of Cilia"
            )
        elif not (reason := "; ".join(problems_of(status))) and not decision.route:
            reason = _why_unused(served[key], parts, decision) if key in served else "it belongs to another gateway"
        if reason:
            found.append((host_rank(pattern), key, reason))
    return {key: reason for _, key, reason in sorted(found)[:MAX_ROUTES]}


def _why_unused(routes: Sequence[GatewayRoute], parts: Parts, decision: Decision) -> str:
    attached = {each.listener for route in routes for each in route.attachments}
    if decision.listener_name not in attached:
        names = sorted({part.name for each in attached if isinstance(part := parts.get(each), GatewayListener)})
        return f"it is attached only to these listeners: {', '.join(names)}"
    if decision.outcome is not Outcome.NOT_FOUND:
        return ""
    matches = [describe_match(match) for route in routes for rule in route.rules for match in rule.matches]
    return f"it requires {' or '.join(islice(matches, MAX_MATCHES))}{' or ...' if matches[MAX_MATCHES:] else ''}"


async def _read_documents(session: Session, kinds: tuple[str, ...]) -> AsyncIterator[tuple[str, str]]:
    after = ""
    while True:
        page = await session.call(LOADBALANCER_GET, GetObjects(kinds=kinds, after=after))
        for key, row in page.documents.items():
            yield key, row.document
        if not page.has_more:
            return
        after = max(page.documents)
