"""Short forms of a gateway's parts."""

from cilia.contracts.gateway_routes import (
    BackendProtocol,
    Filters,
    GatewayRoute,
    Match,
    RouteAttachment,
    RouteBackend,
    RouteRule,
    Upstream,
)
from cilia.contracts.gateways import GatewayListener, ListenerProtocol


def listener(port, protocol="HTTP", hostname="", *certificates, **fields):
    return GatewayListener("gateway/ns/web", "web", port, ListenerProtocol(protocol), hostname, certificates, **fields)


def backend(name, weight=1, protocol="http1", tls=None, **filters):
    upstream = Upstream(f"ns/{name}", 80, BackendProtocol(protocol), tls) if name else None
    return RouteBackend(upstream, weight, Filters(**filters) if filters else None)


def rule(match, *backends, **fields):
    filters = Filters(**{name: fields.pop(name) for name in Filters.__struct_fields__ if name in fields})
    shares = tuple(backend(each) if isinstance(each, str) else each for each in backends)
    return RouteRule(0, (Match(match) if isinstance(match, str) else match,), shares, filters, **fields)


def route(*rules, on="web", hosts=(), source="httproute/ns/route", **fields):
    return GatewayRoute(source, (RouteAttachment(on, tuple(hosts)),), rules, **fields)
