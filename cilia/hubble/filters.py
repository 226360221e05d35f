"""Translates Hubble's FlowFilter into Cilia's filters, which agents apply on the node. No I/O.

:mod:`cilia.hubble.checks` handles the fields that Cilia's filters cannot express.
"""

from collections.abc import Callable
from functools import partial
from ipaddress import ip_network
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import DNS, FlowFilter, FlowKind, FlowVerdict, PeerFilter
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.protocols import protocol_number
from cilia.errors import BadInput
from cilia.hubble.flows import DROP, L7, POLICY_VERDICT, TRACE, WITH_PORTS
from cilia.hubble.reasons import REASON_NUMBERS
from cilia.hubble.schema import Proto
from cilia.selection import name_pattern

T = TypeVar("T")
ABSENT: Final = (
    *("http_status_code", "http_method", "http_path", "http_url", "http_header"),
    *("source_ip_xlated", "trace_id", "ip_trace_id"),
)
"""Fields about what no flow has yet."""
VERDICTS: Final = {1: FlowVerdict.FORWARDED, 2: FlowVerdict.DROPPED, 4: FlowVerdict.AUDIT}
SIDES: Final = {1: Direction.INGRESS, 2: Direction.EGRESS}
FAMILIES: Final = {1: 4, 2: 6}
KINDS: Final = {DROP: FlowKind.DROP, TRACE: FlowKind.TRACE}
REASONS: Final = {number: name for name, number in REASON_NUMBERS.items()}
PROTOCOLS: Final = ("tcp", "udp", "sctp", "icmp", "icmpv4", "icmpv6", "igmp", "vrrp", "dns", "http", "kafka")


class _Impossible(Exception):
    """A field has only values that no flow has."""


def read_filter(given: Proto) -> list[FlowFilter]:
    """Return filters of which a flow must match one; none: no flow does.

    Raises:
        BadInput: Names a field, and a value of it that makes no sense.
    """
    try:
        headers = _headers(given)
        base = FlowFilter(
            _peer(given, "source"),
            _peer(given, "destination"),
            verdicts=_possible(given, "verdict", VERDICTS.get),
            is_reply=given.reply[0] if len(set(given.reply)) == 1 else None,
            reasons=_possible(given, "drop_reason_desc", REASONS.get),
            families=_possible(given, "ip_version", FAMILIES.get),
            headers=headers,
            tcp_flags=read_each(
                given, "tcp_flags", lambda flags: sum(1 << f.number - 1 for f, _ in flags.ListFields())
            ),
        )
    except _Impossible:
        return []
    if any(getattr(given, field) for field in ABSENT) or set(given.encrypted) == {True}:
        return []
    sides = [*dict.fromkeys(map(SIDES.get, given.traffic_direction))] or [None]
    types = {each.type for each in given.event_type}
    of_dns = [replace(each, direction=side) for each in _only_dns(base) for side in sides]
    if given.dns_query:
        return of_dns if not types or types & {0, L7} else []
    if not types or 0 in types:
        return [replace(base, direction=side) for side in sides]
    kinds = tuple(kind for number, kind in KINDS.items() if number in types)
    judged = [side for side in Direction if POLICY_VERDICT in types and {side, None} & {*sides}]  # denials, too
    of_kinds = [replace(base, direction=side, kinds=kinds) for side in sides if kinds]
    return [*of_kinds, *(replace(base, direction=side) for side in judged), *(of_dns if L7 in types else ())]


def _only_dns(base: FlowFilter) -> list[FlowFilter]:
    """Narrow a filter to DNS flows; the list is empty if its protocols carry no DNS."""
    if not base.headers or DNS in base.headers:
        return [replace(base, headers=(DNS,))]
    protocols = tuple(protocol_number(each) for each in base.headers if each in ("tcp", "udp"))
    return [replace(base, headers=(DNS,), protocols=protocols)] if protocols else []


def read_each(given: Proto, field: str, read: Callable[[Any], T]) -> tuple[T, ...]:
    """Return the values of a field as ``read`` gives them.

    Raises:
        BadInput: It raised a ValueError.
    """
    try:
        return tuple(map(read, getattr(given, field)))
    except ValueError as error:
        raise BadInput(field, str(error)) from None


def _possible(given: Proto, field: str, read: Callable[[Any], T | None]) -> tuple[T, ...]:
    found = tuple(filter(None, read_each(given, field, read)))
    if getattr(given, field) and not found:
        raise _Impossible
    return found


def _peer(given: Proto, side: str) -> PeerFilter:
    read_each(given, f"{side}_label", LabelSelector.parse)
    return PeerFilter(
        pods=read_each(given, f"{side}_pod", partial(_named, "pod")),
        services=read_each(given, f"{side}_service", partial(_named, "service")),
        identities=read_each(given, f"{side}_identity", int),
        prefixes=read_each(given, f"{side}_ip", lambda text: str(ip_network(text, strict=False))),
        ports=read_each(given, f"{side}_port", _port),
        workloads=_possible(given, f"{side}_workload", lambda workload: workload.name and f"/{workload.name}"),
        labels=read_each(given, f"{side}_label", str),
        names=read_each(given, f"{side}_fqdn", name_pattern),
    )


def _named(kind: str, text: str) -> str:
    if not text:
        raise ValueError(f"{text!r} names neither a {kind} nor a namespace")
    return f"{text}*" if "/" in text else f"default/{text}*"


def _port(text: str) -> int:
    if not text.isdecimal() or int(text) > 65_535:
        raise ValueError(f"{text!r} is not a valid port")
    return int(text)


def _headers(given: Proto) -> tuple[str, ...]:
    headers = set[str]().union(*read_each(given, "protocol", _protocol))
    if given.source_port or given.destination_port or given.tcp_flags:
        having = {"tcp"} if given.tcp_flags else set(WITH_PORTS)
        if not (headers := headers & {*having, DNS} if headers else having):
            raise _Impossible
    return tuple(sorted(headers))


def _protocol(text: str) -> tuple[str, ...]:
    if (name := text.lower()) not in PROTOCOLS:
        raise ValueError(f"{text!r} is not one of {', '.join(PROTOCOLS)}")
    return ("icmpv4", "icmpv6") if name == "icmp" else (name,)
