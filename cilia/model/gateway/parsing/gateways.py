"""Parses Gateways and ListenerSets."""

from collections.abc import Callable
from ipaddress import ip_address
from typing import Final, TypeVar

from msgspec.structs import replace

from cilia.contracts.gateway_routes import Pairs
from cilia.contracts.labels import NAME_OF_NAMESPACE
from cilia.manifests.documents import Field, Mapping
from cilia.model.balancing.fields import forbid, read_port, read_selector_text, read_subdomain, refuse_repeats
from cilia.model.gateway.exposure import chooses_balancer
from cilia.model.gateway.objects import GROUP, ClientValidation, Gateway, Listener, ListenerSet, Reference
from cilia.model.gateway.parsing import fields
from cilia.model.gateway.parsing.fields import choice, matching, read_list, read_reference, read_text
from cilia.model.gateway.parsing.stages import attempt, describe_ignored, staged, unsupported
from cilia.model.policy.language.selectors import kubernetes_key, read_label_value

Owner = TypeVar("Owner", Gateway, ListenerSet)
_read_protocol: Final = matching(rf"[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?|{fields.QUALIFIED}", "a protocol", 255)
_read_address_type: Final = matching(
    f"Hostname|IPAddress|NamedAddress|{fields.QUALIFIED}", "an address type, such as IPAddress"
)


def _read_listeners(body: Mapping, owner: Owner) -> Owner:
    spec = body.inner("spec")
    listeners = read_list(spec, "listeners", lambda at: _read_listener(at.mapping(), owner.namespace), 64, least=1)
    refuse_repeats(spec, "listeners", "name", (each.name for each in listeners))
    places = ((each.port, each.protocol, each.hostname) for each in listeners)
    refuse_repeats(spec, "listeners", "port, protocol and hostname", places)
    warnings: list[str] = [f"a listener is not served: {each.problem}" for each in listeners if each.problem]
    for at, listener in zip(spec.listed("listeners"), listeners, strict=True):
        unused = () if listener.certificates or listener.problem else ("certificateRefs",)
        warnings += describe_ignored(at.mapping().inner("tls"), "options", *unused)
    return replace(owner, listeners=listeners, warnings=(*owner.warnings, *warnings))


def _read_listener(body: Mapping, namespace: str) -> Listener:
    name, port = read_subdomain(body.require("name")), read_port(body.require("port"))
    bare = Listener(
        name, port, _read_protocol(body.require("protocol")), body.read("hostname", fields.read_hostname, "")
    )

    def complete() -> Listener:
        body.only("name", "port", "protocol", "hostname", "tls", "allowedRoutes")
        if bare.protocol in ("TCP", "UDP"):
            forbid(body, ("hostname",), f"is not allowed with protocol: {bare.protocol}")
        allowed = body.inner("allowedRoutes").only("namespaces", "kinds")
        return bare._replace(
            namespaces=_read_namespaces(allowed, namespace, "Same"),
            kinds=read_list(allowed, "kinds", _read_route_kind, 8),
            certificates=_read_certificates(body, bare.protocol, namespace),
        )

    listener, problem = attempt(body.at, complete, bare)
    return listener._replace(problem=problem)


def _read_route_kind(at: Field) -> Reference:
    at.mapping().only("group", "kind").require("kind")
    return fields.fill_reference(at.mapping(), Reference(GROUP))


def _read_namespaces(body: Mapping, own: str, default: str) -> str | None:
    namespaces = body.inner("namespaces").only("from", "selector")
    source = namespaces.read("from", choice(*sorted({"All", "Same", "Selector", default})), default)
    if source != "Selector":
        return {"All": "", "Same": f"{NAME_OF_NAMESPACE} in ({own})"}.get(source)
    if "selector" not in namespaces:
        unsupported(namespaces.require("from"), "needs a selector")
    return read_selector_text(namespaces.require("selector"))


def _read_certificates(body: Mapping, protocol: str, namespace: str) -> tuple[Reference, ...]:
    if protocol not in ("HTTPS", "TLS"):
        if protocol not in ("HTTP", "TCP", "UDP"):
            unsupported(body.require("protocol"), "must be one of HTTP, HTTPS, TLS, TCP, UDP")
        if "tls" in body:
            body.require("tls").refuse(f"is not allowed with protocol: {protocol}")
        return ()
    if protocol == "HTTPS" and "tls" not in body:
        unsupported(body.require("protocol"), "needs tls.certificateRefs")
    tls = body.require("tls").mapping().only("mode", "certificateRefs", "options", "frontendValidation")
    found = read_list(tls, "certificateRefs", lambda at: _read_secret(at, namespace), 64)
    if "frontendValidation" in tls:
        unsupported(tls.require("frontendValidation"), "has moved to the Gateway's spec.tls.frontend")
    modes = ("Terminate",) if protocol == "HTTPS" else ("Terminate", "Passthrough")
    if tls.read("mode", choice(*modes), "Terminate") == "Passthrough":
        return ()
    if not found:
        (unsupported if list(tls.inner("options")) else Field.refuse)(tls.at, "needs certificateRefs to terminate TLS")
    return found


def _read_secret(at: Field, namespace: str) -> Reference:
    return read_reference(at, Reference("", "Secret", namespace), "namespace")


def _read_class(body: Mapping, gateway: Gateway) -> Gateway:
    return replace(gateway, class_name=read_text(body.inner("spec").require("gatewayClassName")))


def _read_addresses(body: Mapping, gateway: Gateway) -> Gateway:
    spec = body.inner("spec")
    addresses = read_list(spec, "addresses", _read_address, 16)
    refuse_repeats(spec, "addresses", "value", (each if each[1] else None for each in addresses))
    return replace(gateway, addresses=tuple(dict.fromkeys(addresses)))


def _read_infrastructure(body: Mapping, gateway: Gateway) -> Gateway:
    spec, local = body.inner("spec"), Reference(namespace=gateway.namespace)
    infrastructure = spec.inner("infrastructure").only("labels", "annotations", "parametersRef")
    return replace(
        gateway,
        labels=_read_pairs(infrastructure.inner("labels"), read_label_value, 8),
        annotations=_read_pairs(infrastructure.inner("annotations"), lambda at: read_text(at, 4096, 0), 16),
        parameters=infrastructure.read("parametersRef", lambda at: read_reference(at, local), None),
    )


def _read_own_annotations(body: Mapping, gateway: Gateway) -> Gateway:
    """Add those that choose a load balancer, because other implementations take them from there."""
    given = ((key, at.text()) for key, at in body.inner("metadata").inner("annotations"))
    found = dict(each for each in given if chooses_balancer(*each)) | dict(gateway.annotations)
    return replace(gateway, annotations=tuple(sorted(found.items())))


def _read_pairs(body: Mapping, read: Callable[[Field], str], most: int) -> Pairs:
    found = sorted((kubernetes_key(at, key)[1], read(at)) for key, at in body.labels())
    if len(found) > most:
        body.at.refuse(f"has {len(found)} entries; at most {most} are allowed")
    return tuple(found)


def _read_address(at: Field) -> tuple[str, str]:
    body = at.mapping().only("type", "value")
    kind = body.read("type", _read_address_type, "IPAddress")
    value = body.read("value", lambda each: read_text(each, 253, 0), "")
    if value and kind == "Hostname":
        fields.read_hostname(body.require("value"))
    try:
        return kind, str(ip_address(value)) if value and kind == "IPAddress" else value
    except ValueError:
        body.require("value").refuse("must be an IPv4 or IPv6 address")


def _read_access(body: Mapping, gateway: Gateway) -> Gateway:
    known = ("gatewayClassName", "listeners", "addresses", "infrastructure", "allowedListeners", "tls", "defaultScope")
    spec, namespace = fields.read_spec(body, *known), gateway.namespace
    tls = spec.inner("tls").only("frontend", "backend")
    backend, frontend = (
        tls.inner("backend").only("clientCertificateRef"),
        tls.inner("frontend").only("default", "perPort"),
    )

    def read_override(at: Field) -> ClientValidation:
        item = at.mapping().only("port", "tls")
        return _read_validation(item.require("tls"), read_port(item.require("port")), namespace)

    validations = read_list(frontend, "perPort", read_override, 64)
    refuse_repeats(frontend, "perPort", "port", (each.port for each in validations))
    if "frontend" in tls:
        validations += (_read_validation(frontend.require("default"), 0, namespace),)
    return replace(
        gateway,
        listener_namespaces=_read_namespaces(spec.inner("allowedListeners").only("namespaces"), namespace, "None"),
        client_certificate=backend.read("clientCertificateRef", lambda at: _read_secret(at, namespace), None),
        validations=validations,
        warnings=describe_ignored(spec, "defaultScope"),
    )


def _read_validation(at: Field, port: int, namespace: str) -> ClientValidation:
    if "validation" not in at.mapping().only("validation"):
        return ClientValidation(port)
    body, local = at.mapping().inner("validation").only("caCertificateRefs", "mode"), Reference(namespace=namespace)
    found = read_list(body, "caCertificateRefs", lambda each: read_reference(each, local, "namespace"), 16, least=1)
    mode = body.read("mode", choice("AllowValidOnly", "AllowInsecureFallback"), "")
    return ClientValidation(port, found, mode == "AllowInsecureFallback")


def _read_parent(body: Mapping, found: ListenerSet) -> ListenerSet:
    default = Reference(GROUP, "Gateway", found.namespace)
    return replace(found, parent=read_reference(body.inner("spec").require("parentRef"), default, "namespace"))


def _read_set(body: Mapping, found: ListenerSet) -> ListenerSet:
    fields.read_spec(body, "parentRef", "listeners")
    return _read_listeners(body, found)


GATEWAY: Final = staged(
    Gateway, _read_access, _read_class, _read_listeners, _read_addresses, _read_infrastructure, _read_own_annotations
)
LISTENER_SET: Final = staged(ListenerSet, _read_parent, _read_set)
