"""Finds the routes that name a request's host but do not take the request, and says why."""

from collections.abc import AsyncIterator, Sequence
from itertools import islice
from typing import Final

from cilia.client.gateways.rule_texts import describe_match
from cilia.client.gateways.state import Gateways, Parts, hosts_of, problems_of
from cilia.client.gateways.urls import Url
from cilia.client.session import Session
from cilia.contracts.gateway_routes import GatewayRoute
from cilia.contracts.gateways import GatewayListener
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.model.gateway.matching.decision import Decision, Outcome
from cilia.model.gateway.matching.hosts import best_pattern, host_rank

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
