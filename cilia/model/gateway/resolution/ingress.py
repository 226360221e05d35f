"""Resolves an Ingress: its dedicated or shared gateway, its TLS hosts, its routes and status."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import (
    BackendProtocol,
    Filters,
    GatewayRoute,
    Match,
    Pairs,
    RequestRedirect,
    RouteAttachment,
    RouteRule,
)
from cilia.contracts.gateways import (
    GatewayListener,
    GatewayObjectStatus,
    GatewayOptions,
    GatewayWorkload,
    ListenerProtocol,
)
from cilia.manifests.documents import Value
from cilia.model.gateway.inputs import CLASS_NAME, INGRESS_CONTROLLER
from cilia.model.gateway.matching.hosts import covering_patterns
from cilia.model.gateway.objects import Backend, Ingress, IngressClass, Reference, Rule
from cilia.model.gateway.parsing.ingress import as_shared
from cilia.model.gateway.resolution.backends import Backends
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if
from cilia.model.gateway.resolution.references import describe_unusable
from cilia.model.gateway.resolution.state import HostClaim, State
from cilia.model.gateway.resolution.status import check_replicas, find_addresses
from cilia.model.gateway.resolution.workloads import HIDDEN_CLIENTS, build_port, build_service, shorten

HTTP_LISTENER: Final = "http"
_TO_HTTPS: Final = Filters(redirect=RequestRedirect(301, "https"))
_ACME_PATH: Final = "/.well-known/acme-challenge/"
"""Never redirected, because the host has no certificate until the challenge has succeeded."""


def place_ingress(state: State, ingress: Ingress) -> None:
    """Write the gateway of one of Cilia's Ingresses. All shared Ingresses write the same rows."""
    if not _is_ours(state, ingress):
        state.report_unused(
            ingress, f"IngressClass {ingress.class_name}" if ingress.class_name else "default IngressClass"
        )
        return
    settings = state.settings
    spec = (("type", "LoadBalancer"), ("externalTrafficPolicy", settings.traffic_policy))
    if (ingress.mode or settings.ingress_mode) == "shared":
        ingress, source, gateway = as_shared(ingress), "", f"{settings.shared_namespace}/{settings.shared_name}"
        shared: Pairs = (*spec, ("type", settings.shared_service_type))
        if settings.shared_service_class:
            shared += (("loadBalancerClass", settings.shared_service_class),)
        service, problem = _build_service(gateway, shared, (0, 0), settings.shared_labels, settings.shared_annotations)
    else:
        source, gateway = ingress.key, f"{ingress.namespace}/{shorten('cilium-ingress-' + ingress.name)}"
        own = spec + ingress.service
        if ingress.is_imported:  # as in Cilium
            own += (("ipFamilyPolicy", "PreferDualStack"),)
        service, problem = _build_service(gateway, own, ingress.node_ports, ingress.labels, ingress.annotations)
        if ("externalTrafficPolicy", "Cluster") in ingress.service:
            ingress = replace(ingress, warnings=(*ingress.warnings, HIDDEN_CLIENTS))
    state.drafts.add(gateway, GatewayWorkload(source, service, settings.replicas, is_imported=ingress.is_imported))
    state.publish(
        gateway, "", GatewayOptions(source, "", settings.ingress_trusted_hops, settings.ingress_expects_proxy_protocol)
    )
    state.publish(gateway, HTTP_LISTENER, GatewayListener(source, HTTP_LISTENER, 80, ListenerProtocol.HTTP))
    state.ingresses.add(ingress.key, (gateway, replace(ingress, problem=ingress.problem or problem)))
    for host, claim in claims_of(state, ingress).items():
        state.claims.add(f"{gateway}#{host}", claim)
        if claim.is_routed:
            state.routed_claims.add(f"{gateway}#{host}", claim)
        if claim.secret:
            state.wanted_secrets.add(gateway, claim.secret)


def _is_ours(state: State, ingress: Ingress) -> bool:
    if not ingress.class_name:
        return state.settings.is_default_ingress_class or bool(state.default_ingress_classes.get(None))
    found = state.find(IngressClass, "", ingress.class_name)
    return found.controller == INGRESS_CONTROLLER if found else ingress.class_name == CLASS_NAME


@lru_cache(maxsize=16)
def _build_service(
    gateway: str, spec: Pairs, node_ports: tuple[int, int], labels: Pairs, annotations: Pairs
) -> tuple[str, str]:
    plain = build_port("http", 80), build_port("https", 443)
    ports: list[Value] = [
        {**port, "nodePort": number} if number else port for port, number in zip(plain, node_ports, strict=True)
    ]
    return build_service(gateway, {**dict(spec), "ports": ports}, (*labels, ("cilium.io/ingress", "true")), annotations)


def wildcard_of(host: str) -> str:
    """Return the wildcard that covers a host in an Ingress."""
    return "*." + host.partition(".")[2]


def claims_of(state: State, ingress: Ingress) -> dict[str, HostClaim]:
    """Return a claim for each host of ``spec.tls``, and for each rule's host that those cover."""
    routed = dict.fromkeys((each.host for each in ingress.paths), "")
    secrets = routed if ingress.is_passthrough else {}
    if not ingress.is_passthrough:
        for host, name in ingress.certificates:
            if secret := f"{ingress.namespace}/{name}" if name else state.settings.default_secret:
                secrets.setdefault(host, secret)
        for host in routed:
            if secret := secrets.get(wildcard_of(host)) or secrets.get("", ""):
                secrets.setdefault(host, secret)
    return {host: HostClaim(ingress.seniority, ingress.namespace, secrets[host], host in routed) for host in secrets}


def choose_owner(state: State, key: str) -> None:
    """Write the listener of a TLS host, whose key is ``gateway#host``.

    The namespace of the oldest claim owns the host, even while its secret is missing. So does a
    namespace that has routed the host's wildcard for longer.
    """
    if not (claims := sorted(state.claims.values.get(key, ()))):
        return
    gateway, _, host = key.partition("#")
    wider = min(state.routed_claims.get(f"{gateway}#{wildcard_of(host)}"), default=claims[0])
    if wider < claims[0] and wider.namespace != claims[0].namespace:
        return
    own = (each for each in claims if each.namespace == claims[0].namespace)
    usable = next((each for each in own if not (each.secret and describe_unusable(state, each.secret))), None)
    owner = usable or claims[0]
    protocol = ListenerProtocol.HTTPS if owner.secret else ListenerProtocol.TLS
    certificates = (owner.secret,) if usable and owner.secret else ()
    row = GatewayListener(owner.seniority[1], "https", 443, protocol, host, certificates, is_closed=not usable)
    state.publish(gateway, f"https#{host}", row)
    state.owners.add(key, owner)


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
