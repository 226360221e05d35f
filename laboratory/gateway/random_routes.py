"""Random HTTPRoutes and requests, and a naive matcher that reads the manifests themselves.

Each rule has its own Service, so the Service's name tells which rule took a request.
"""

import json
import re
from dataclasses import dataclass
from random import Random
from typing import Any, Final
from urllib.parse import parse_qsl

from cilia.contracts.kinds import KINDS
from cilia.model.gateway.matching.decision import Request

Manifest = dict[str, Any]
GATEWAY: Final = "default/cilium-gateway-web"
_PATTERNS: Final = ("a.test", "*.a.test", "b.a.test", "*.b.a.test", "*.test", "c.test")
_HOSTS: Final = ("a.test", "b.a.test", "c.b.a.test", "d.a.test", "c.test", "other.example")
_PATHS: Final = ("/", "/a", "/a/", "/ab", "/a/b", "/a/b/c", "/b", "/A")
_EXPRESSIONS: Final = ("/a.*", "/[ab]", "/a/[a-z]+")


@dataclass(frozen=True)
class Scene:
    """The listeners of one Gateway, and its routes."""

    listeners: list[Manifest]
    routes: list[Manifest]

    @property
    def text(self) -> str:
        """All manifests, with the class and the Services."""
        services = [
            manifest("Service", rule["backendRefs"][0]["name"], route["metadata"]["namespace"], ports=[{"port": 80}])
            for route in self.routes
            for rule in route["spec"]["rules"]
        ]
        gateway = manifest("Gateway", "web", gatewayClassName="cilium", listeners=self.listeners)
        return json.dumps({"kind": "List", "items": [CLASS, gateway, *self.routes, *services]})


def manifest(kind: str, name: str, namespace: str = "default", *, second: int = 0, **spec: object) -> Manifest:
    """Return an object that was created in the given second."""
    metadata = {"name": name, "namespace": namespace, "creationTimestamp": f"2026-01-01T00:00:{second:02}Z"}
    return {"apiVersion": KINDS[kind].versions[0], "kind": kind, "metadata": metadata, "spec": spec}


CLASS: Final = manifest("GatewayClass", "cilium", "", controllerName="io.cilium/gateway-controller")


def generate(rng: Random, port: int = 80) -> Scene:
    """Return some HTTP listeners on one port, and routes that compete for the same requests."""
    listeners: list[Manifest] = [
        {
            "name": f"l{index}",
            "port": port,
            "protocol": "HTTP",
            "hostname": hostname,
            "allowedRoutes": {"namespaces": {"from": rng.choice(("All", "All", "Same"))}},
        }
        for index, hostname in enumerate(rng.sample((None, *_PATTERNS), rng.randint(2, 5)))
    ]
    return Scene(listeners, [_random_route(rng, f"r{index}") for index in range(rng.randint(4, 12))])


def _random_route(rng: Random, name: str) -> Manifest:
    rules = [
        {
            "matches": [_random_match(rng) for _ in range(rng.choice((0, 1, 1, 2, 3)))],
            "backendRefs": [{"name": f"{name}-{index}", "port": 80}],
        }
        for index in range(rng.randint(1, 3))
    ]
    parent = {"name": "web", "namespace": "default", "sectionName": rng.choice((None, None, None, "l0", "l2"))}
    hostnames, namespace = rng.sample(_PATTERNS, rng.randint(0, 2)), rng.choice(("default", "apps"))
    return manifest(
        "HTTPRoute", name, namespace, second=rng.randrange(3), parentRefs=[parent], hostnames=hostnames, rules=rules
    )


def _random_match(rng: Random) -> Manifest:
    def named(*names: str) -> list[Manifest]:
        values = ({"value": "1"}, {"value": "2"}, {"type": "RegularExpression", "value": "[12]"})
        return [{"name": name, **rng.choice(values)} for name in names if rng.random() < 0.2]

    kind = rng.choice(("PathPrefix", "PathPrefix", "Exact", "RegularExpression"))
    return {
        "path": {"type": kind, "value": rng.choice(_EXPRESSIONS if kind == "RegularExpression" else _PATHS)},
        "method": rng.choice((None, None, None, "GET", "POST")),
        "headers": named("X-One", "x-two"),
        "queryParams": named("p", "q"),
    }


def random_request(rng: Random, port: int = 80) -> Request:
    """Return a request that is likely to match several rules."""

    def named(*names: str) -> tuple[tuple[str, str], ...]:
        return tuple((name, rng.choice(("1", "2", "12"))) for name in names if rng.random() < 0.7)

    target = f"{rng.choice(_PATHS)}?{'&'.join(map('='.join, named('p', 'q')))}".rstrip("?")
    return Request(port, rng.choice(_HOSTS), target, rng.choice(("GET", "POST")), named("x-one", "X-Two"))


def naive_match(scene: Scene, request: Request) -> str | None:
    """Return the name of the Service that gets a request, or None for 404."""
    listener = max(scene.listeners, key=lambda each: _score_host(each["hostname"], request.host))
    floor, candidates = _score_host(listener["hostname"], request.host), []
    for route in scene.routes if floor else ():
        spec, metadata = route["spec"], route["metadata"]
        host = max(_score_host(each, request.host) for each in spec["hostnames"] or [None])
        is_allowed = listener["allowedRoutes"]["namespaces"]["from"] == "All" or metadata["namespace"] == "default"
        if not (host and is_allowed and spec["parentRefs"][0]["sectionName"] in (None, listener["name"])):
            continue
        for index, rule in enumerate(spec["rules"]):
            for score in filter(None, (_score_match(each, request) for each in rule["matches"] or [{}])):
                tie = metadata["creationTimestamp"], metadata["namespace"], metadata["name"], index
                candidates.append(([-each for each in (max(host, floor), *score)], tie, rule["backendRefs"][0]["name"]))
    return str(min(candidates)[2]) if candidates else None


def _score_host(pattern: str | None, host: str) -> int:
    if pattern is None:
        return 1
    return 1000 if pattern == host else len(pattern) * (pattern[0] == "*" and host.endswith(pattern[1:]))


def _score_match(match: Manifest, request: Request) -> tuple[int, ...]:
    path, _, query = request.path.partition("?")
    kind, value = match.get("path", {"type": "PathPrefix", "value": "/"}).values()
    if kind == "PathPrefix":
        value = value.rstrip("/")
    headers, parameters = match.get("headers", []), match.get("queryParams", [])
    sent = {name.lower(): text for name, text in (*request.headers, *parse_qsl(query))}
    if not (
        re.fullmatch(value + "(/.*)?" if kind == "PathPrefix" else value, path)
        and match.get("method") in (None, request.method)
        and all(re.fullmatch(each["value"], sent.get(each["name"].lower(), "")) for each in headers + parameters)
    ):
        return ()
    rank = ("PathPrefix", "RegularExpression", "Exact").index(kind)
    return rank, len(value), bool(match.get("method")), len(headers), len(parameters)
