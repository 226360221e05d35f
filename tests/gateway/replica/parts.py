"""Parts of a small gateway."""

from cilia.contracts.gateway_routes import GatewayRoute, Match, RouteAttachment, RouteBackend, RouteRule, Upstream
from cilia.contracts.gateways import GatewayListener, GatewayOptions, ListenerProtocol

SOURCE = "Gateway/shop/web"
WEB = Upstream("shop/web", 80)


def listener(port, *certificates, hostname=""):
    protocol = ListenerProtocol.HTTPS if certificates else ListenerProtocol.HTTP
    return GatewayListener(SOURCE, str(port), port, protocol, hostname, certificates)


def route(name, *upstreams, path=None, hosts=(), listeners=("http", "https")):
    backends = tuple(RouteBackend(each, weight) for weight, each in enumerate(upstreams or (WEB,), 1))
    rule = RouteRule(0, (Match(path or f"/{name}"),), backends)
    return GatewayRoute(f"HTTPRoute/shop/{name}", tuple(RouteAttachment(each, hosts) for each in listeners), (rule,))


BASE = {"": GatewayOptions(SOURCE), "http": listener(80), "app": route("app")}
