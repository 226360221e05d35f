"""Defines the steps of ``cilia connectivity test`` for DNS rules and HTTP rules. No I/O."""

import json
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from cilia.cli.commands.connectivity.paths import WEB_PORT, ProbePath, Role
from cilia.cli.commands.connectivity.services import NODE_LABEL
from cilia.cli.commands.connectivity.steps import Step
from cilia.client.formatting import join_few
from cilia.contracts.ids import NodeName
from cilia.contracts.probes import DNS_PORT, HTTP_PORT, ProbeProtocol
from cilia.kernel.reach.applications import name_for

ALLOWED_DOMAIN, DENIED_DOMAIN = "allowed.test", "denied.test"
ALLOWED, DENIED_AT_CLIENT, DENIED_AT_SERVER = "/allowed", "/denied-at-client", "/denied-at-server"
_ANY_POD: Final[list[object]] = [{}]


def plan_rule_steps(paths: Sequence[ProbePath], with_envoy: Collection[NodeName]) -> tuple[list[Step], list[str]]:
    """Return the steps for the ends of some network paths, and a sentence for each part skipped."""
    of_clients = [each for each in paths if each.source.role is Role.CLIENT and not each.via]
    if old := sorted({each.source.node for each in of_clients if not each.source.serves_applications}):
        return [], [f"skipped DNS rules and HTTP rules: the agent on {join_few(old)} is too old"]
    pairs = [each for each in of_clients if each.destination.pod and (each.protocol, each.port) == WEB_PORT]
    steps = [*_dns_steps(pairs, [each for each in of_clients if each.destination.role is Role.WORLD])]
    lacking = sorted({each.source.node for each in pairs}.difference(with_envoy))
    if proxied := [each for each in pairs if each.destination.node in with_envoy]:
        steps.append(_http_step(proxied, has_egress=not lacking))
    return steps, [f"skipped HTTP rules on {join_few(lacking)}: Envoy is not installed there"] if lacking else []


def _dns_steps(pairs: Sequence[ProbePath], external: Sequence[ProbePath]) -> Iterator[Step]:
    """Yield the lookups. ``toFQDNs`` matches only external addresses, so it needs such a server."""
    names = [{"matchPattern": f"*.{ALLOWED_DOMAIN}"}]
    egress = [{"toEndpoints": _ANY_POD, "toPorts": _ports(DNS_PORT, "ANY", dns=names)}, {"toFQDNs": names}]
    policy = _policy(Role.CLIENT, egress=egress) + _policy(Role.SERVER, ingress=[{"fromEndpoints": _ANY_POD}])
    lookups = tuple(
        replace(pair, protocol=protocol, port=DNS_PORT, dns_name=name_for(address, domain))
        for pair in pairs
        for address in sorted({each.address for each in external}) or [pair.address]
        for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP)
        for domain in (ALLOWED_DOMAIN, DENIED_DOMAIN)
    )
    if external:
        yield Step("toFQDNs before the lookup", policy, lambda _: False, tuple(external))
    yield Step("DNS rules", policy, lambda path: path.dns_name.endswith(ALLOWED_DOMAIN), lookups)
    if external:
        yield Step("toFQDNs after the lookup", policy, lambda _: True, tuple(external))


def _http_step(pairs: Sequence[ProbePath], *, has_egress: bool) -> Step:
    def allowing(*paths: str) -> dict[str, object]:
        return {"toPorts": _ports(HTTP_PORT, "TCP", http=[{"method": "GET", "path": each} for each in paths])}

    nodes = sorted({each.destination.node for each in pairs})
    servers = {"matchExpressions": [{"key": NODE_LABEL, "operator": "In", "values": nodes}]}
    ingress = {"fromEndpoints": _ANY_POD, **allowing(ALLOWED, DENIED_AT_CLIENT)}
    egress = {"toEndpoints": _ANY_POD, **(allowing(ALLOWED, DENIED_AT_SERVER) if has_egress else {})}
    policy = _policy(Role.SERVER, endpointSelector=servers, ingress=[ingress]) + _policy(Role.CLIENT, egress=[egress])
    tried = (ALLOWED, DENIED_AT_SERVER, *([DENIED_AT_CLIENT] if has_egress else []))
    requests = tuple(replace(pair, port=HTTP_PORT, http_path=each) for pair in pairs for each in tried)
    return Step("HTTP rules", policy, lambda path: path.http_path == ALLOWED, requests)


def _ports(port: int, protocol: str, **rules: object) -> list[object]:
    return [{"ports": [{"port": str(port), "protocol": protocol}], "rules": rules}]


def _policy(role: Role, **spec: object) -> str:
    """Return a YAML document that replaces the previous step's policy for a role."""
    head = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": role}}
    return f"---\n{json.dumps({**head, 'spec': {'endpointSelector': {'matchLabels': {'role': role}}, **spec}})}\n"
