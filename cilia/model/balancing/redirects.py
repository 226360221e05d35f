"""Parses a CiliumLocalRedirectPolicy."""

import re
from ipaddress import IPv4Address
from typing import Final, NamedTuple

from cilia.contracts.protocols import TRANSPORTS, protocol_name
from cilia.contracts.redirects import RedirectPort, RedirectSpec
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import BOOLEAN, NUMBER_OR_TEXT, TEXT, choice, exactly_one, items, mapping
from cilia.model.balancing.addresses import read_address
from cilia.model.balancing.fields import (
    limit,
    read_label,
    read_port,
    read_selector_text,
    read_spec,
    refuse_repeats,
)
from cilia.model.policy.language.schemas.selectors import ADDRESS, SELECTOR

MAX_PORTS: Final = 64
"""Maximum number of ports in a local redirect policy."""
_PROTOCOLS: Final = ("TCP", "UDP")
_NUMBER_RE: Final = re.compile(r"[1-9][0-9]{0,4}")


class _Port(NamedTuple):
    at: Field
    name: str
    protocol: int
    number: int


def read_redirect(body: Mapping, name: str, namespace: str) -> RedirectSpec:
    """Read a CiliumLocalRedirectPolicy."""
    spec = read_spec(body, "redirectFrontend", "redirectBackend", "skipRedirectFromBackend", "description")
    spec.read("description", Field.text, "")
    frontend = spec.require("redirectFrontend").mapping().only("addressMatcher", "serviceMatcher")
    backend = spec.require("redirectBackend").mapping().only("localEndpointSelector", "toPorts")
    if (frontend.get("addressMatcher") is None) == (frontend.get("serviceMatcher") is None):
        spec.require("redirectFrontend").refuse("needs either addressMatcher or serviceMatcher")
    if (by_address := frontend.get("addressMatcher")) is not None:
        matcher = by_address.mapping().only("ip", "toPorts")
        address, service = _read_frontend_address(matcher.require("ip")), ""
    else:
        matcher = frontend.require("serviceMatcher").mapping().only("serviceName", "namespace", "toPorts")
        address, service = "", _read_service(matcher, namespace)
    ports, targets = _read_ports(matcher, is_required=bool(address)), _read_ports(backend, is_required=True)
    refuse_repeats(matcher, "toPorts", "port", ((each.protocol, each.number) for each in ports))
    pairs = tuple(_pair_ports(port, targets, is_alone=len(ports) == 1) for port in ports)
    return RedirectSpec(
        name=name,
        namespace=namespace,
        selector=read_selector_text(backend.require("localEndpointSelector")),
        ports=pairs or tuple(RedirectPort(each.protocol, 0, each.number, each.name) for each in targets),
        address=address,
        service=service,
        is_for_all_ports=not ports,
        skips_backends=spec.read("skipRedirectFromBackend", Field.boolean, False),
    )


def _read_frontend_address(at: Field) -> str:
    """Read a frontend address. It may be IPv4 link-local, as for a node-local DNS cache."""
    try:
        is_link_local = IPv4Address(at.text()).is_link_local
    except ValueError:
        is_link_local = False
    return at.text() if is_link_local else read_address(at)


def _read_service(matcher: Mapping, namespace: str) -> str:
    if matcher.read("namespace", Field.text, "") not in ("", namespace):
        matcher.require("namespace").refuse(f"must be the policy's own namespace, {namespace}")
    if not (name := read_label(matcher.require("serviceName"))):
        matcher.require("serviceName").refuse("must not be empty")
    return name


def _read_ports(body: Mapping, *, is_required: bool) -> tuple[_Port, ...]:
    limit(body, "toPorts", MAX_PORTS)
    ports = body.each("toPorts", _read_port)
    if is_required and not ports:
        body.require("toPorts").refuse("needs a port")
    for each in ports:
        if len(ports) > 1 and not each.name:
            each.at.refuse("needs a name, because there are several ports")
    refuse_repeats(body, "toPorts", "name", ((each.name, each.protocol) for each in ports))
    return ports


def _read_port(at: Field) -> _Port:
    body = at.mapping().only("port", "protocol", "name")
    number = body.require("port")
    if isinstance(number.value, str) and _NUMBER_RE.fullmatch(number.value):
        number = Field(number.document, number.path, int(number.value))
    name = body.read("name", lambda each: read_label(Field(each.document, each.path, each.text().lower())), "")
    return _Port(at, name, int(TRANSPORTS[body.require("protocol").one_of(_PROTOCOLS)]), read_port(number))


def _pair_ports(port: _Port, targets: tuple[_Port, ...], *, is_alone: bool) -> RedirectPort:
    """Pair a frontend port with the backend port of its name; a single port needs no name."""
    usable = [each for each in targets if each.protocol == port.protocol]
    found = [each for each in usable if each.name == port.name] or (usable if is_alone else [])
    if not found:
        named = "" if is_alone else f" named {port.name!r}"
        port.at.refuse(f"redirectBackend.toPorts has no {protocol_name(port.protocol).upper()} port{named}")
    return RedirectPort(port.protocol, port.number, found[0].number, port.name)


_PORT: Final = mapping(
    {"port": NUMBER_OR_TEXT, "protocol": choice(*_PROTOCOLS), "name": TEXT}, required=("port", "protocol")
)
_PORTS: Final = items(_PORT, MAX_PORTS)
_MATCHERS: Final = {
    "addressMatcher": mapping({"ip": ADDRESS, "toPorts": _PORTS}, required=("ip", "toPorts")),
    "serviceMatcher": mapping({"serviceName": TEXT, "namespace": TEXT, "toPorts": _PORTS}, required=("serviceName",)),
}
_BACKEND: Final = {"localEndpointSelector": SELECTOR, "toPorts": _PORTS}
_FIELDS: Final = {
    "redirectFrontend": mapping(_MATCHERS, exactly_one(*_MATCHERS)),
    "redirectBackend": mapping(_BACKEND, required=tuple(_BACKEND)),
    "skipRedirectFromBackend": BOOLEAN,
    "description": TEXT,
}
_SCHEMA: Final = mapping(_FIELDS, required=("redirectFrontend", "redirectBackend"))
FORMAT: Final = Format(read_redirect, {"spec": _SCHEMA}, category="ciliumpolicy")
