"""Compiles an Ingress to routes, one for each of its hosts, and writes its status."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from cilia.contracts.gateway_routes import (
    BackendProtocol,
    Filters,
    GatewayRoute,
    Match,
    RequestRedirect,
    RouteAttachment,
    RouteRule,
)
from cilia.contracts.gateways import GatewayObjectStatus
from cilia.model.gateway.matching.hosts import covering_patterns
from cilia.model.gateway.objects import Backend, Ingress, Reference, Rule
from cilia.model.gateway.resolution.backends import Backends
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if
from cilia.model.gateway.resolution.ingress_gateways import HTTP_LISTENER, claims_of, wildcard_of
from cilia.model.gateway.resolution.references import describe_unusable
from cilia.model.gateway.resolution.state import HostClaim, State
from cilia.model.gateway.resolution.status import check_replicas, find_addresses

_TO_HTTPS: Final = Filters(redirect=RequestRedirect(301, "https"))
_ACME_PATH: Final = "/.well-known/acme-challenge/"
"""Never redirected, because the host has no certificate until the challenge has succeeded."""


def resolve_ingress(state: State, found: Ingress) -> None:
    """Write the routes and the status of one of Cilia's Ingresses."""
    if (placed := state.ingresses.one(found.key)) is None:
        return
    gateway, ingress = placed
    backends = Backends(state, ingress, BackendProtocol.TCP if ingress.is_passthrough else BackendProtocol.HTTP1)
    routes = _Routes(state, gateway, ingress, claims_of(state, ingress), backends)
    routes.publish()
    parts = (*routes.names, *(f"https#{host}" for host in routes.claims))
    problem = ingress.problem or next(filter(None, (state.find_refusal(gateway, each) for each in parts)), "")
    secrets = (describe_unusable(state, each.secret) for each in routes.claims.values() if each.secret)
    unresolved = [*backends.faults, *(Fault("InvalidCertificateRef", text) for text in secrets if text)]
    addresses, unreachable = find_addresses(state, gateway)
    conditions = (
        condition("Accepted", fault_if("UnsupportedValue", problem)),
        condition("ResolvedRefs", next(iter(unresolved), None)),
        condition("Programmed", fault_if("Invalid", problem) or unreachable or check_replicas(state, gateway)),
    )
    warnings = (*ingress.warnings, *routes.describe_unused_tls())
    status = GatewayObjectStatus(
        ingress.generation, conditions, addresses=addresses, gateways=(gateway,), warnings=warnings
    )
    state.statuses.add(ingress.key, status)


@dataclass(slots=True)
class _Routes:
    state: State
    gateway: str
    ingress: Ingress
    claims: dict[str, HostClaim]
    backends: Backends
    names: list[str] = field(default_factory=list)

    def publish(self) -> None:
        hosts: dict[str, list[RouteRule]] = {}
        for index, path in enumerate(self.ingress.paths):
            hosts.setdefault(path.host, []).append(self._build_rule(index, path.match, path.backend))
        for host, rules in hosts.items():
            self._publish_host(host, tuple(rules), is_fallback=False)
        if backend := self.ingress.default_backend:
            self._publish_host("", (self._build_rule(len(self.ingress.paths), Match(), backend),), is_fallback=True)

    def describe_unused_tls(self) -> Iterator[str]:
        for host, claim in self.claims.items():
            if (
                owner := self._find_owner(host) or self._find_owner(wildcard_of(host))
            ) and owner.secret != claim.secret:
                yield f"its TLS settings for {host or 'all hosts'} have no effect: those of {owner.seniority[1]} apply"
        for host, _ in () if self.ingress.is_passthrough else self.ingress.certificates:
            if host not in self.claims:
                yield f"spec.tls for {host or 'all hosts'} has no effect: there is no secretName and no default secret"

    def _build_rule(self, index: int, match: Match, backend: Reference) -> RouteRule:
        ingress = self.ingress
        matches = (Match() if ingress.is_passthrough else match,)
        row = RouteRule(index, matches, timeout_ms=ingress.timeout_ms, problem=ingress.problem)
        return row if ingress.problem else self.backends.resolve(Rule(row, (Backend(backend),)))

    def _find_owner(self, host: str) -> HostClaim | None:
        return self.state.owners.one(f"{self.gateway}#{host}")

    def _publish_host(self, host: str, rules: tuple[RouteRule, ...], *, is_fallback: bool) -> None:
        def publish(suffix: str, listeners: list[str], hosts: list[str], rules: tuple[RouteRule, ...]) -> None:
            attachments = tuple(RouteAttachment(each, tuple(filter(None, hosts))) for each in listeners)
            row = GatewayRoute(ingress.key, attachments, rules, ingress.created_seconds, True, is_fallback)
            self.names.append(f"{ingress.key}#{'defaultBackend' if is_fallback else host}{suffix}")
            self.state.publish(self.gateway, self.names[-1], row)

        ingress = self.ingress
        secured = [each for each in self.claims if host in ("", each, wildcard_of(each))]
        nearest = next((each for each in (host, *covering_patterns(host)) if self._find_owner(each)), "")
        owners = {each: self._find_owner(each) for each in sorted({nearest, *secured})}
        listeners = [
            f"https#{each}" for each, owner in owners.items() if owner and bool(owner.secret) != ingress.is_passthrough
        ]
        forces = self.state.settings.forces_https if ingress.forces_https is None else ingress.forces_https
        if not ingress.is_passthrough:
            if forces and secured:
                publish(
                    "#redirect", [HTTP_LISTENER], [host] if host in secured else secured, tuple(map(_redirect, rules))
                )
            if not (forces and host in secured):
                listeners.append(HTTP_LISTENER)
        if listeners:
            publish("", listeners, [host], rules)


def _redirect(rule: RouteRule) -> RouteRule:
    if rule.problem or rule.matches[0].path.startswith(_ACME_PATH):
        return rule
    return RouteRule(rule.index, rule.matches, filters=_TO_HTTPS)
