"""Validates requests to create an endpoint, beyond the type checks done by decoding."""

import re
from collections.abc import Sequence
from ipaddress import IPv6Address, ip_address
from typing import Final

from cilia.contracts.agent import CreateEndpoint, HostPort
from cilia.contracts.ids import NamedPort
from cilia.contracts.names import LABEL_IN_WORDS, OWNER_IN_WORDS, SUBDOMAIN_IN_WORDS, is_label, is_owner, is_subdomain
from cilia.contracts.pod_names import MAX_ALIASES, NAME_IN_WORDS, find_membership_problem, is_dns_name
from cilia.contracts.protocols import TRANSPORTS
from services.agent.base.errors import BadField

MIN_RATE: Final = 8_000
MAX_RATE: Final = 100_000_000_000
_PORT_NAME: Final = re.compile(r"(?=.{1,15}$)(?=.*[a-z])[a-z0-9]+(-[a-z0-9]+)*")
_INTERFACE: Final = re.compile(r"[^/\s:]{1,15}")
_ATTACHMENT: Final = re.compile(r"[^/\s]+/[^/\s]+/[^/\s]+")


def check_endpoint(request: CreateEndpoint) -> None:
    """Validate a request to create an endpoint.

    Raises:
        BadField: A field is invalid. The message gives its value and what is expected.
    """
    _check_names(request)
    if not _INTERFACE.fullmatch(request.interface) or request.interface in (".", "..", "lo"):
        raise BadField("interface", request.interface, "must be 1 to 15 characters without '/', ':' or spaces")
    if not request.netns:
        raise BadField("netns", request.netns, "must be a network namespace path, such as /run/netns/web")
    if request.attachment and not _ATTACHMENT.fullmatch(request.attachment):
        raise BadField("attachment", request.attachment, "must have the form network/container/interface")
    _check_addresses(request.addresses)
    for field, rate in (("ingress_rate", request.ingress_rate), ("egress_rate", request.egress_rate)):
        if rate and not MIN_RATE <= rate <= MAX_RATE:
            raise BadField(field, rate, f"must be {MIN_RATE:,} to {MAX_RATE:,} bits per second, or 0 for no limit")
    if request.staging_netns and request.egress_rate:
        raise BadField("egress_rate", request.egress_rate, "cannot be combined with staging_netns")
    if request.timeout_seconds <= 0:
        raise BadField("timeout_seconds", request.timeout_seconds, "must be above 0")
    for name, protocol, port in request.named_ports:
        if protocol.upper() not in TRANSPORTS:
            raise BadField("named_ports", f"{name}: {protocol}", f"the protocol must be one of {', '.join(TRANSPORTS)}")
        if not 1 <= port <= 65_535:
            raise BadField("named_ports", f"{name}: {port}", "the port must be 1 to 65535")
    _check_port_names(request.named_ports)
    _check_aliases(request.aliases)
    for each in request.host_ports:
        _check_host_port(each)


def _check_names(request: CreateEndpoint) -> None:
    if not is_label(request.namespace):
        raise BadField("namespace", request.namespace, LABEL_IN_WORDS)
    if not is_subdomain(request.name):
        raise BadField("name", request.name, SUBDOMAIN_IN_WORDS)
    if problem := request.membership and find_membership_problem(request.membership):
        raise BadField("membership", *problem)
    if request.owner and not is_owner(request.owner):
        raise BadField("owner", request.owner, f"must be {OWNER_IN_WORDS}")


def _check_aliases(aliases: tuple[str, ...]) -> None:
    if len(aliases) > MAX_ALIASES or not all(map(is_dns_name, aliases)):
        raise BadField("aliases", ",".join(aliases), f"must be up to {MAX_ALIASES} names of {NAME_IN_WORDS}")


def _check_host_port(port: HostPort) -> None:
    if port.protocol not in TRANSPORTS:
        raise BadField("host_ports", port.protocol, f"the protocol must be one of {', '.join(TRANSPORTS)}")
    if not (1 <= port.port <= 65_535 and 1 <= port.target <= 65_535):
        raise BadField("host_ports", f"{port.port}:{port.target}", "the port must be 1 to 65535")
    try:
        address = ip_address(port.address or "::")
    except ValueError as error:
        raise BadField("host_ports", port.address, str(error)) from error
    if isinstance(address, IPv6Address) and (address.scope_id or address.ipv4_mapped):
        raise BadField("host_ports", port.address, "an IPv6 address must not have a zone or be IPv4-mapped")


def _check_addresses(texts: Sequence[str]) -> None:
    versions = set()
    for text in texts:
        try:
            address = ip_address(text)
        except ValueError as error:
            raise BadField("addresses", text, str(error)) from error
        if str(address) != text:
            raise BadField("addresses", text, f"must be in canonical form; write it as {address}")
        if address.version in versions:
            raise BadField("addresses", text, f"an endpoint can have only one IPv{address.version} address")
        versions.add(address.version)


def _check_port_names(ports: Sequence[NamedPort]) -> None:
    """Check that each port name is valid and refers to only one port, as Kubernetes requires."""
    numbers: dict[tuple[str, str], int] = {}
    for name, protocol, port in ports:
        if not _PORT_NAME.fullmatch(name):
            raise BadField("named_ports", name, "must be up to 15 lowercase letters, digits or '-', including a letter")
        known = numbers.setdefault((name, protocol.upper()), port)
        if known != port:
            raise BadField("named_ports", f"{name}: {port}", f"the name is already used for port {known}")
