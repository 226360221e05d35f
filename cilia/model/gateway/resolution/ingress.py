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
from cilia.model.balancing.annotations import IPS
from cilia.model.gateway.exposure import describe_exposure
from cilia.model.gateway.inputs import CLASS_NAME, INGRESS_CONTROLLER, ServiceFacts
from cilia.model.gateway.matching.hosts import covering_patterns
from cilia.model.gateway.objects import CERTIFICATE_CLAIM, Backend, Ingress, IngressClass, Reference, Rule
from cilia.model.gateway.parsing.ingress import ALLOWED_NAMESPACES, LOADBALANCER_CLASS, SERVICE_TYPE, as_shared
from cilia.model.gateway.resolution.backends import Backends
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if
from cilia.model.gateway.resolution.references import describe_unusable
from cilia.model.gateway.resolution.state import State, TlsClaim
from cilia.model.gateway.resolution.status import check_replicas, find_addresses
from cilia.model.gateway.resolution.tenancy import HTTP_LISTENER, claim_hosts, find_obstacle, is_pattern, wildcard_of
from cilia.model.gateway.resolution.workloads import HIDDEN_CLIENTS, build_port, build_service, shorten

HOST_CONFLICT: Final = "HostConflict"
_MAX_CONFLICTS: Final = 5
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
        ingress, source, gateway = as_shared(ingress), "", settings.shared_gateway
        shared: Pairs = (*spec, ("type", settings.shared_service_type))
        if settings.shared_service_class:
            shared += (("loadBalancerClass", settings.shared_service_class),)
        service, problem = _build_service(gateway, shared, (0, 0), settings.shared_labels, settings.shared_annotations)
        problem = problem or _describe_unmet_demand(state, ingress)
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
    if ingress.demands and (facts := state.services.get(gateway)):
        problem = problem or describe_exposure(ingress.demands, facts.public_address)
    state.ingresses.add(ingress.key, (gateway, replace(ingress, problem=ingress.problem or problem)))
    claim_hosts(state, gateway, ingress)
    for host, claim in claims_of(state, ingress).items():
        state.tls_claims.add(f"{gateway}#{host}", claim)
        if claim.secret:
            state.wanted_secrets.add(gateway, claim.secret)


def _describe_unmet_demand(state: State, ingress: Ingress) -> str:
    """The shared load balancer may be more public than the one that an Ingress asks for."""
    settings = state.settings
    offered = {
        *settings.shared_annotations,
        *settings.shared_labels,
        (LOADBALANCER_CLASS, settings.shared_service_class),
    }
    if settings.shared_service_type != "LoadBalancer":
        offered.add((SERVICE_TYPE, "NodePort"))
    for key, value in (each for each in ingress.demands if each not in offered):
        addresses = (state.services.get(settings.shared_gateway) or ServiceFacts()).addresses
        if key != IPS or not addresses or set(addresses) != set(map(str.strip, value.split(","))):
            return (
                f"{key}: {value!r} may restrict access, and the shared gateway's Service lacks it; "
                "remove it, or set ingress.cilium.io/loadbalancer-mode: dedicated"
            )
    return ""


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


def claims_of(state: State, ingress: Ingress) -> dict[str, TlsClaim]:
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
    times = ingress.claim_times()

    def since(host: str) -> int:
        return min((times[each] for each in (host, CERTIFICATE_CLAIM + host) if each in times), default=0)

    return {host: TlsClaim(since(host), ingress.seniority, ingress.namespace, secrets[host]) for host in secrets}


def _rank_claims(state: State, key: str) -> list[TlsClaim]:
    """Return the claims that count, the best first. A wildcard's certificate needs no rule."""
    claims, host = state.tls_claims.values.get(key, ()), key.partition("#")[2]
    if not claims or (tenancy := state.tenancies.one(key)) is None:
        return sorted(claims) if is_pattern(host) else []
    owned = [each for each in claims if each.namespace == tenancy.owner]
    others = sorted([each for each in claims if each.namespace != tenancy.owner])
    older = [each for each in others if is_pattern(host) and each.secret and each.since_ns < tenancy.since_ns]
    return older or sorted(owned) or [each for each in others if tenancy.admits(each.namespace)]


def choose_owner(state: State, key: str) -> None:
    """Write the listener of a TLS host, whose key is ``gateway#host``.

    The namespace of the best claim provides the certificate, even while its secret is missing.
    """
    if not (claims := _rank_claims(state, key)):
        return
    gateway, _, host = key.partition("#")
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
        condition("Accepted", routes.find_conflict() or fault_if("UnsupportedValue", problem)),
        condition("ResolvedRefs", next(iter(unresolved), None)),
        condition("Programmed", fault_if("Invalid", problem) or unreachable or check_replicas(state, gateway)),
    )
    warnings = (*ingress.warnings, *routes.describe_unused_tls(), *routes.describe_default_backend())
    status = GatewayObjectStatus(
        ingress.generation, conditions, addresses=addresses, gateways=(gateway,), warnings=warnings
    )
    state.statuses.add(ingress.key, status)


@dataclass(slots=True)
class _Routes:
    state: State
    gateway: str
    ingress: Ingress
    claims: dict[str, TlsClaim]
    backends: Backends
    names: list[str] = field(default_factory=list)

    def publish(self) -> None:
        hosts: dict[str, list[RouteRule]] = {}
        for index, path in enumerate(self.ingress.paths):
            hosts.setdefault(path.host, []).append(self._build_rule(index, path.match, path.backend))
        for host, rules in hosts.items():
            if not self._find_obstacle(host):
                self._publish_host(host, tuple(rules), is_fallback=False)
        if backend := self.ingress.default_backend:
            rule = self._build_rule(len(self.ingress.paths), Match(), backend)
            for host in self._list_own_hosts() if self._find_obstacle("") else [""]:
                self._publish_host(host, (rule,), is_fallback=True)

    def find_conflict(self) -> Fault | None:
        """Return why some rules are not served, or a default backend that has no other host."""
        hosts = dict.fromkeys(each.host for each in self.ingress.paths)
        if self.ingress.default_backend and not self._list_own_hosts():
            hosts[""] = None
        texts = [*filter(None, map(self._find_obstacle, hosts))][:_MAX_CONFLICTS]
        advice = f"the owner can allow {self.ingress.namespace} with the annotation {ALLOWED_NAMESPACES}"
        return Fault(HOST_CONFLICT, "; ".join((*texts, advice))) if texts else None

    def describe_default_backend(self) -> Iterator[str]:
        if self.ingress.default_backend and (obstacle := self._find_obstacle("")) and self._list_own_hosts():
            yield f"spec.defaultBackend serves only the hosts of this Ingress: {obstacle}"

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

    def _find_obstacle(self, host: str) -> str:
        return find_obstacle(self.state, self.gateway, host, self.ingress.namespace)

    def _list_own_hosts(self) -> list[str]:
        named = (each for each in self.ingress.hosts if each and not each.startswith(CERTIFICATE_CLAIM))
        return [each for each in named if not self._find_obstacle(each)]

    def _find_owner(self, host: str) -> TlsClaim | None:
        return self.state.owners.one(f"{self.gateway}#{host}")

    def _publish_host(self, host: str, rules: tuple[RouteRule, ...], *, is_fallback: bool) -> None:
        def publish(suffix: str, listeners: list[str], hosts: list[str], rules: tuple[RouteRule, ...]) -> None:
            attachments = tuple(RouteAttachment(each, tuple(filter(None, hosts))) for each in listeners)
            row = GatewayRoute(ingress.key, attachments, rules, ingress.created_seconds, True, is_fallback)
            self.names.append(f"{ingress.key}#{name}{suffix}")
            self.state.publish(self.gateway, self.names[-1], row)

        ingress, name = self.ingress, f"defaultBackend#{host}".rstrip("#") if is_fallback else host
        secured = [
            each for each in self.claims if host in ("", each, wildcard_of(each)) and not self._find_obstacle(each)
        ]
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
