"""Gives an Ingress its dedicated or shared gateway, and decides who owns each TLS host."""

from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import Pairs
from cilia.contracts.gateways import GatewayListener, GatewayOptions, GatewayWorkload, ListenerProtocol
from cilia.manifests.documents import Value
from cilia.model.gateway.inputs import CLASS_NAME, INGRESS_CONTROLLER
from cilia.model.gateway.objects import Ingress, IngressClass
from cilia.model.gateway.parsing.ingress import as_shared
from cilia.model.gateway.resolution.references import describe_unusable
from cilia.model.gateway.resolution.state import HostClaim, State
from cilia.model.gateway.resolution.workloads import HIDDEN_CLIENTS, build_port, build_service, shorten

HTTP_LISTENER: Final = "http"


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
