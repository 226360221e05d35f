"""Generates random Services, local redirects and policies for the pods of :mod:`.site`."""

import json

from cilia.model.policy.language.enforcement import AUDIT, Enforcement
from laboratory.balancing.manifests import service

HTTP, TLS, DNS = 8080, 8443, 53
NODE_PORT, HOST_PORT = 30080, 8081
NAME, OTHER_NAME = "www.shop.test", "www.other.test"
REDIRECTED = "198.18.0.9"
"""An address of the external host, which a policy may redirect."""
_TERMINATION = {
    "terminatingTLS": {"secret": {"name": "tls"}},
    "originatingTLS": {"secret": {"name": "roots"}},
}
LAYER7 = {
    HTTP: ({}, {"rules": {"http": [{}]}}, {"rules": {"http": [{"path": "/public.*"}]}}),
    TLS: (
        {},
        {},
        {"serverNames": [NAME]},
        {"serverNames": [NAME, OTHER_NAME]},
        _TERMINATION,
        _TERMINATION | {"rules": {"http": [{"path": "/public.*"}]}},
    ),
}


def draw_services(pick, outside):
    """Return the Service shop/web, and redirects of it and of an address."""
    port = {"name": "http", "port": 80, "targetPort": HTTP, "nodePort": NODE_PORT, "hostPort": HOST_PORT}
    web = service(
        annotations={"lb-algorithm": pick.choice(("random", "maglev"))},
        ports=[port],
        selector=pick.choice(({"app": "web"}, {"app": "web", "track": "stable"})),
        internalTrafficPolicy=pick.choice(("Cluster", "Local")),
        externalTrafficPolicy=pick.choice(("Cluster", "Local")),
        loadBalancerSourceRanges=pick.choice((None, [f"{outside}/32"], ["192.0.2.0/24"])),
    )
    frontends = {
        "service": {"serviceMatcher": {"serviceName": "web", "namespace": "shop"}},
        "address": {"addressMatcher": {"ip": REDIRECTED, "toPorts": [_port(HTTP) | {"name": "http"}]}},
    }
    return [web, *(_redirect(pick, name, frontend) for name, frontend in frontends.items())]


def _redirect(pick, name, frontend):
    backend = {
        "localEndpointSelector": _app(pick.choice(("cache", "none"))),
        "toPorts": [_port(HTTP) | {"name": "http"}],
    }
    spec = {"redirectFrontend": frontend, "redirectBackend": backend, "skipRedirectFromBackend": pick.random() < 0.5}
    return _object("CiliumLocalRedirectPolicy", name, spec)


def draw_policies(pick, outside):
    """Return policies, always under the same names, so that they replace the previous ones."""
    group = {"externalCIDRs": [pick.choice((f"{outside}/32", "198.18.0.0/24"))]}
    by_group, by_name = [{"cidrGroupRef": "group"}], {"toFQDNs": [{"matchName": NAME}]}
    by_service = {"toServices": [{"k8sService": {"serviceName": "web", "namespace": "shop"}}]}
    pods = {"toEndpoints": [{}]}, {"toEndpoints": [_app("web")]}, {"toEntities": ["cluster"]}, by_service
    lookups = pick.choice(({}, *({"rules": {"dns": [{"matchPattern": each}]}} for each in ("*", "*.shop.test"))))
    world = by_name if lookups and pick.random() < 0.7 else {"toCIDRSet": by_group}
    egress = [
        {"toEndpoints": [_app("dns")], "toPorts": [{"ports": [{"port": str(DNS)}]} | lookups]},
        _rule(pick, pick.choice(pods), authenticates=True),
        _rule(pick, world),
    ]
    ingress = [
        _rule(pick, {"fromEndpoints": [pick.choice(({}, _app("client")))]}, authenticates=True),
        _rule(pick, pick.choice(({"fromCIDRSet": by_group}, {"fromEntities": ["world", "remote-node"]}))),
    ]
    denied = pick.choice(({"toEndpoints": [_app("cache")]}, {"toEntities": ["world"]}, {"toCIDRSet": by_group}))
    return [
        _object("CiliumCIDRGroup", "group", group) | {"metadata": {"name": "group"}},
        _policy(pick, "client", "client", 0.15, egress=egress),
        _policy(pick, "web", "web", 0.15, ingress=ingress),
        _policy(pick, "denial", "client", 0.7, egressDeny=[denied], enableDefaultDeny={"egress": False}),
        json.loads(Enforcement(audit=pick.random() < 0.15).document),
    ]


def _rule(pick, peers, *, authenticates=False):
    mode = {"authentication": {"mode": "required"}} if authenticates and pick.random() < 0.25 else {}
    ports = [{"ports": [_port(port)]} | pick.choice(choices) for port, choices in LAYER7.items()]
    return peers | mode | {"toPorts": [*ports, {"ports": [_port(HOST_PORT)]}]}


def _policy(pick, name, app, audit_share, **spec):
    policy = _object("CiliumNetworkPolicy", name, {"endpointSelector": _app(app), **spec})
    policy["metadata"]["annotations"] = {AUDIT: json.dumps(pick.random() < audit_share)}
    return policy


def _object(kind, name, spec):
    return {"apiVersion": "cilium.io/v2", "kind": kind, "metadata": {"name": name, "namespace": "shop"}, "spec": spec}


def _app(name):
    return {"matchLabels": {"app": name}}


def _port(number):
    return {"port": str(number), "protocol": "TCP"}
