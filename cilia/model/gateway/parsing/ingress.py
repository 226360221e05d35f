"""Parses an Ingress, with Cilium's annotations."""

import re
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import Match, MatchType, Pairs
from cilia.contracts.names import suggest
from cilia.manifests.documents import Field, Mapping, Value
from cilia.manifests.errors import BadPolicy
from cilia.manifests.shared_kinds import find_value, ingress_class_of
from cilia.model.balancing.annotations import OLD_IPAM_NAMES, as_list, as_number
from cilia.model.balancing.fields import read_label, read_port, read_subdomain
from cilia.model.gateway.exposure import chooses_balancer, is_of_tool, means_internal
from cilia.model.gateway.objects import CERTIFICATE_CLAIM, Ingress, IngressPath, Reference
from cilia.model.gateway.parsing import fields
from cilia.model.gateway.parsing.matches import read_normal_path
from cilia.model.gateway.parsing.routes import read_server_name
from cilia.model.gateway.parsing.stages import describe, staged, unsupported

ALLOWED_NAMESPACES: Final = "ingress.cilia.io/allowed-namespaces"
LOADBALANCER_CLASS: Final = "ingress.cilium.io/loadbalancer-class"
SERVICE_TYPE: Final = "ingress.cilium.io/service-type"
_PREFIXES: Final = ("io.cilium.ingress/", "ingress.cilium.io/")
"""The older spelling is first, so that the current one replaces it."""
_SERVICE_FIELDS: Final = {
    "service-type": ("type", fields.choice("LoadBalancer", "NodePort")),
    "service-external-traffic-policy": ("externalTrafficPolicy", fields.choice("Cluster", "Local")),
    "loadbalancer-class": ("loadBalancerClass", fields.read_text),
}
_NODE_PORTS: Final = ("insecure-node-port", "secure-node-port")
_DEDICATED: Final = (*_SERVICE_FIELDS, *_NODE_PORTS)
_NAMES: Final = (*_DEDICATED, "loadbalancer-mode", "tls-passthrough", "force-https", "request-timeout")
_KNOWN: Final = {prefix + name: name for prefix in _PREFIXES for name in _NAMES} | {
    ALLOWED_NAMESPACES: ALLOWED_NAMESPACES
}
_OF_SERVICES: Final = (
    *("lbipam.cilium.io/", "service.cilium.io/", "service.cilia.io/", *OLD_IPAM_NAMES.values()),
    *("service.beta.kubernetes.io/", "service.kubernetes.io/", "cloud.google.com/", "io.cilium.nodeipam/"),
)
_CONTROLLER_RE: Final = re.compile(
    r"[^/]*(ingress|nginx|haproxy|traefik|konghq|contour|cilium|cilia)|kubernetes\.io/ingress\.(?!class)"
)
_GUARD_RE: Final = re.compile(
    r"/.*(auth|jwt|(white|allow|black|deny|block)-?list|source-range|inbound-cidrs|middlewares|plugins|snippet)"
)
_CLAIM_RE: Final = re.compile(rf"({CERTIFICATE_CLAIM})?((\*\.)?{fields.DOMAIN})?")
_SWITCHES: Final = {
    **dict.fromkeys(("enabled", "true", "t", "1"), True),
    **dict.fromkeys(("disabled", "false", "f", "0"), False),
}
_read_duration: Final = fields.matching(r"0|([0-9]{1,7}(\.[0-9]+)?(ms|h|m|s)){1,4}", "a duration, such as 30s")


def _read_class(body: Mapping, ingress: Ingress) -> Ingress:
    body.inner("spec").read("ingressClassName", read_subdomain, "")
    return replace(ingress, class_name=ingress_class_of(body.at))


def _read_hosts(body: Mapping, ingress: Ingress) -> Ingress:
    """Tolerate errors, so that a faulty edit does not give the hosts to another namespace."""

    def listed(value: Value, *path: str) -> list[Value]:
        return found if isinstance(found := find_value(value, *path), list) else []

    spec = find_value(body.at.value, "spec")
    hosts = [str(find_value(each, "host") or "") for each in listed(spec, "rules")]
    hosts += [""] if find_value(spec, "defaultBackend") else []
    for entry in listed(spec, "tls"):
        named = map(str, listed(entry, "hosts") or [""])
        hosts += (CERTIFICATE_CLAIM + each if each[:1] in ("", "*") else each for each in named)
    return replace(ingress, hosts=tuple(each for each in dict.fromkeys(hosts) if _CLAIM_RE.fullmatch(each)))


def _read_rules(body: Mapping, ingress: Ingress) -> Ingress:
    spec = fields.read_spec(body, "ingressClassName", "defaultBackend", "rules", "tls")
    if not spec.listed("rules") and "defaultBackend" not in spec:
        spec.at.refuse("needs rules or defaultBackend")
    return replace(
        ingress,
        paths=sum(spec.each("rules", lambda at: _read_rule(at, ingress.namespace)), ()),
        default_backend=spec.read("defaultBackend", lambda at: _read_backend(at, ingress.namespace), None),
    )


def _read_certificates(body: Mapping, ingress: Ingress) -> Ingress:
    def read(at: Field) -> Pairs:
        item = at.mapping().only("hosts", "secretName")
        secret = item.read("secretName", lambda each: each.text() and read_subdomain(each), "")
        return tuple((host, secret) for host in item.each("hosts", fields.read_hostname) or ("",))

    return replace(ingress, certificates=sum(body.inner("spec").each("tls", read), ()))


def _read_rule(at: Field, namespace: str) -> tuple[IngressPath, ...]:
    body = at.mapping().only("host", "http")
    host = body.read("host", lambda each: each.text() and read_server_name(each), "")

    def read(each: Field) -> IngressPath:
        path = each.mapping().only("path", "pathType", "backend")
        return IngressPath(host, _read_match(path), _read_backend(path.require("backend"), namespace))

    return fields.read_list(body.inner("http").only("paths"), "paths", read, 4096, least=int("http" in body))


def _read_match(body: Mapping) -> Match:
    kind = body.require("pathType").one_of(("Exact", "Prefix", "ImplementationSpecific"))
    path = body.read("path", lambda at: fields.read_line(at, 4096, 0), "")
    if kind != "ImplementationSpecific":
        if re.search("[?#]", read_normal_path(body.require("path"))):
            unsupported(body.require("path"), "must not contain ? or #")
        return Match(path, MatchType.EXACT if kind == "Exact" else MatchType.PREFIX)
    if path and not path.startswith("/"):
        body.require("path").refuse("must start with /")
    return Match(fields.read_regex(body.require("path")), MatchType.REGEX) if path else Match()


def _read_backend(at: Field, namespace: str) -> Reference:
    body = at.mapping().only("service", "resource")
    if ("service" in body) == ("resource" in body):
        at.refuse("needs either service or resource")
    if "resource" in body:
        resource = body.inner("resource").only("apiGroup", "kind", "name")
        group = resource.read("apiGroup", Field.text, "")
        return Reference(group, resource.require("kind").text(), namespace, resource.require("name").text())
    service = body.inner("service").only("name", "port")
    port = service.require("port").mapping().only("name", "number")
    name, number = port.read("name", read_label, ""), port.read("number", read_port, 0)
    if bool(name) == bool(number):
        port.at.refuse("needs either name or number")
    return Reference("", "Service", namespace, read_label(service.require("name")), name, number)


def _read_annotations(body: Mapping, ingress: Ingress) -> Ingress:
    annotations = dict(sorted(body.inner("metadata").inner("annotations"), key=lambda each: each[0]))
    copied = {key: at.text() for key, at in annotations.items() if _is_for_service(key)}
    labels = sorted((key, at.text()) for key, at in body.inner("metadata").inner("labels"))
    labels = [each for each in labels if each[0].startswith(_OF_SERVICES) or chooses_balancer(*each)]
    problems, warnings = [ingress.problem], []
    for key, name in _KNOWN.items():
        try:
            ingress = _apply(ingress, name, annotations[key]) if key in annotations else ingress
        except BadPolicy as error:  # an API server accepts any value
            problems.append(describe(annotations[key], error.reason))
    for key, at in annotations.items():
        if key in _KNOWN or key in copied or not _CONTROLLER_RE.match(key) or _allows_everyone(key, at):
            continue
        if (_GUARD_RE.search(key) and at.text() not in ("", "false")) or means_internal(key, at.text()):
            problems.append(f"the annotation {key} may restrict access, and Cilia does not enforce it")
        else:
            warnings.append(f"the annotation {key} has no effect{suggest(key, _KNOWN) if 'cili' in key else ''}")
    if ingress.forces_https and not ingress.certificates:
        warnings.append("the annotation ingress.cilium.io/force-https has no effect without spec.tls")
    demands = (*(each for each in (*copied.items(), *labels) if chooses_balancer(*each)), *_demand_service(ingress))
    dedicated = (key for key in annotations if key.startswith(_OF_SERVICES) or _KNOWN.get(key) in _DEDICATED)
    ingress = replace(
        ingress,
        demands=demands,
        labels=tuple(labels),
        annotations=tuple(copied.items()),
        dedicated_keys=tuple(key for key in dedicated if key not in dict(demands)),
        problem=next(filter(None, problems), ""),
        warnings=tuple(warnings),
    )
    return as_shared(ingress) if ingress.mode == "shared" else ingress


def _is_for_service(key: str) -> bool:
    """Any unknown annotation may be the one that keeps a cloud's load balancer internal."""
    return key.startswith(_OF_SERVICES) or not (_CONTROLLER_RE.match(key) or is_of_tool(key))


def _demand_service(ingress: Ingress) -> Iterator[tuple[str, str]]:
    service = dict(ingress.service)
    if service.get("type") == "NodePort":
        yield SERVICE_TYPE, "NodePort"
    if "loadBalancerClass" in service:
        yield LOADBALANCER_CLASS, service["loadBalancerClass"]


def _allows_everyone(key: str, at: Field) -> bool:
    """cert-manager puts such an annotation on the Ingress of each HTTP-01 challenge."""
    is_allowlist = key.endswith(("/whitelist-source-range", "/allowlist-source-range"))
    return is_allowlist and {"0.0.0.0/0", "::/0"} <= set(map(str.strip, at.text().split(",")))


def _apply(ingress: Ingress, name: str, at: Field) -> Ingress:
    if name in _SERVICE_FIELDS:
        field, read = _SERVICE_FIELDS[name]
        return replace(ingress, service=(*ingress.service, (field, read(at))))
    if name == ALLOWED_NAMESPACES:
        names = ("*" if each.value == "*" else read_label(each) for each in as_list(at) if each.value)
        return replace(ingress, allowed_namespaces=tuple(names))
    if name in _NODE_PORTS:
        port, (http, https) = read_port(as_number(at)), ingress.node_ports
        return replace(ingress, node_ports=(http, port) if name == "secure-node-port" else (port, https))
    if name == "loadbalancer-mode":
        return replace(ingress, mode=at.one_of(("dedicated", "shared")))
    if name == "request-timeout":
        return replace(ingress, timeout_ms=fields.to_milliseconds(_read_duration(at)))
    if (is_on := _SWITCHES.get(at.text().lower())) is None:
        at.refuse("must be enabled or disabled")
    return replace(ingress, forces_https=is_on) if name == "force-https" else replace(ingress, is_passthrough=is_on)


def as_shared(ingress: Ingress) -> Ingress:
    """Report the annotations that the shared gateway cannot honour."""
    warnings = (f"the annotation {key} has no effect on the shared gateway" for key in ingress.dedicated_keys)
    return replace(ingress, mode="shared", dedicated_keys=(), warnings=(*ingress.warnings, *warnings))


def _limit_passthrough(_: Mapping, ingress: Ingress) -> Ingress:
    if not ingress.is_passthrough:
        return ingress
    paths = tuple(each for each in ingress.paths if each.host and each.match.path == "/")
    lost = [f"the path {each.host}{each.match.path}" for each in ingress.paths if each not in paths]
    lost += ["spec.defaultBackend"] if ingress.default_backend else []
    warnings = (f"{each} has no effect: tls-passthrough needs a host and the path /" for each in lost)
    hosts = tuple(filter(None, ingress.hosts))
    return replace(ingress, paths=paths, hosts=hosts, default_backend=None, warnings=(*ingress.warnings, *warnings))


FORMAT: Final = staged(
    Ingress, _read_class, _read_hosts, _read_rules, _read_certificates, _read_annotations, _limit_passthrough
)
