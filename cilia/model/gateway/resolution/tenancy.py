"""Decides which namespace owns a host of the Ingresses, and keeps other namespaces' rules from it.

The namespace that has named a host the longest owns it. Each claim has its own time, because an
old Ingress could otherwise be edited to take a host over.
"""

from collections.abc import Collection
from typing import Final

from cilia.contracts.gateway_routes import GatewayRoute, RouteAttachment
from cilia.contracts.gateways import GatewayListener, ListenerProtocol
from cilia.model.gateway.matching.hosts import covering_patterns
from cilia.model.gateway.objects import CERTIFICATE_CLAIM, Ingress
from cilia.model.gateway.resolution.state import HostClaim, State, Tenancy

HTTP_LISTENER: Final = "http"


def wildcard_of(host: str) -> str:
    """Return the wildcard that covers a host in an Ingress."""
    return "*." + host.partition(".")[2]


def is_pattern(host: str) -> bool:
    """Return True for a wildcard, and for the empty host."""
    return host[:1] in ("", "*")


def claim_hosts(state: State, gateway: str, ingress: Ingress) -> None:
    """Record the claims of an Ingress."""
    for host, since_ns in ingress.claim_times().items():
        claim = HostClaim(since_ns, ingress.seniority, ingress.namespace, ingress.allowed_namespaces)
        state.host_claims.add(f"{gateway}#{host}", claim)


def _tenancy_of(claims: Collection[HostClaim]) -> Tenancy:
    first = min(claims)
    allowed = [name for each in claims if each.namespace == first.namespace for name in each.allowed]
    return Tenancy(first.namespace, first.since_ns, frozenset((first.namespace, *allowed)))


def choose_tenancy(state: State, key: str) -> None:
    """Write the tenancy of a host, whose key is ``gateway#host``.

    An older wildcard keeps the host from the namespaces that its owner does not allow.
    """
    gateway, _, host = key.partition("#")
    claims: Collection[HostClaim] = () if host.startswith(CERTIFICATE_CLAIM) else state.host_claims.values.get(key, ())
    if claims and not is_pattern(host) and (wider := state.host_claims.get(f"{gateway}#{wildcard_of(host)}")):
        first, tenancy = min(wider), _tenancy_of(wider)
        claims = [each for each in claims if each < first or tenancy.admits(each.namespace)]
    if claims:
        state.tenancies.add(key, _tenancy_of(claims))


def find_obstacle(state: State, gateway: str, host: str, namespace: str) -> str:
    """Return why a namespace may not use a host that it claims, or the empty string."""
    if tenancy := state.tenancies.one(f"{gateway}#{host}"):
        owned = f"the host {host} belongs" if host else "requests for no named host belong"
        return "" if tenancy.admits(namespace) else f"{owned} to the namespace {tenancy.owner}"
    wider = None if is_pattern(host) else state.tenancies.one(f"{gateway}#{wildcard_of(host)}")
    return f"the host {host} is part of {wildcard_of(host)} of the namespace {wider.owner}" if wider else ""


def fence_host(state: State, key: str) -> None:
    """Keep other namespaces' wildcards, rules without a host and default backends from a host."""
    gateway, _, host = key.partition("#")
    tenancy = next(iter(state.tenancies.values.get(key, ())), None)
    if not (tenancy and host and gateway == state.settings.shared_gateway) or tenancy.admits("*"):
        return
    listeners = [HTTP_LISTENER]
    for pattern in covering_patterns(host):
        if owner := state.owners.one(f"{gateway}#{pattern}"):
            if owner.secret:
                listeners.append(f"https#{pattern}")
            elif not tenancy.admits(owner.namespace):  # it would pass the host's connections through
                closed = GatewayListener("", "https", 443, ListenerProtocol.TLS, host, is_closed=True)
                state.publish(gateway, f"https#{host}", closed)
            break
    attachments = tuple(RouteAttachment(each, (host,)) for each in listeners)
    state.publish(gateway, f"host#{host}", GatewayRoute("", attachments, (), tenants=tuple(sorted(tenancy.namespaces))))


def held_since(state: State, namespace: str, host: str) -> int | None:
    """Return since when a namespace has claimed a host of the shared gateway; None if it has not.

    It records no reads, so it may be called between two passes.
    """
    gateway = state.settings.shared_gateway
    key = f"{gateway}#{host}"
    times = [each.since_ns for each in state.host_claims.values.get(key, ()) if each.namespace == namespace]
    is_free = all(each.owner == namespace for each in state.tenancies.values.get(key, ()))
    if is_free and not is_pattern(host) and not host.startswith(CERTIFICATE_CLAIM):
        wider = state.tenancies.values.get(f"{gateway}#{wildcard_of(host)}", ())
        times += (each.since_ns for each in wider if each.owner == namespace)
    return min(times, default=None)
