"""Translates Hubble's FlowFilter into Cilia's filters, which agents apply on the node. No I/O.

:mod:`cilia.flows.hubble.event_filters` handles the verdict, drop reason, direction and event type.
:mod:`cilia.flows.hubble.checks` handles the fields that Cilia's filters cannot express.
"""

from collections.abc import Callable, Iterable
from functools import partial
from ipaddress import ip_network
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from cilia.contracts.flow_events import DNS, HTTP, LAYERS, FlowFilter, PeerFilter, layer_of
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.labels import CLUSTER
from cilia.contracts.protocols import protocol_number
from cilia.flows.hubble.headers import WITH_PORTS
from cilia.flows.hubble.schema import Proto
from cilia.flows.selection import name_pattern
from cilia.model.http.flow_conditions import condition
from cilia.runtime.errors import BadInput

T = TypeVar("T")
ABSENT_FIELDS: Final = ("trace_id", "ip_trace_id")
"""Filter fields for data that Cilia's flows lack. A filter that sets one matches nothing."""
FAMILIES: Final = {1: 4, 2: 6}
PROTOCOLS: Final = ("tcp", "udp", "sctp", "icmp", "icmpv4", "icmpv6", "igmp", "vrrp", *LAYERS, "kafka")


class _NeverMatches(Exception):
    """No flow can match any value of a filter field."""


def read_filter(given: Proto) -> list[FlowFilter]:
    """Return the equivalent Cilia filters, which are ORed. An empty list matches no flow.

    Raises:
        BadInput: A field has an invalid value.
    """
    try:
        headers = _read_headers(given)
        base = FlowFilter(
            _read_peer(given, "source"),
            _read_peer(given, "destination"),
            is_reply=given.reply[0] if len(set(given.reply)) == 1 else None,
            families=_read_matchable(given, "ip_version", FAMILIES.get),
            headers=headers,
            tcp_flags=read_each(
                given, "tcp_flags", lambda flags: sum(1 << f.number - 1 for f, _ in flags.ListFields())
            ),
        )
    except _NeverMatches:
        return []
    if any(getattr(given, field) for field in ABSENT_FIELDS):
        return []
    filters = only_layer7(base, (DNS,)) if given.dns_query else [base]
    if conditions := read_http_conditions(given):
        return [replace(each, headers=conditions[0]) for wider in filters for each in only_layer7(wider, (HTTP,))]
    return filters


def read_http_conditions(given: Proto) -> list[tuple[str, ...]]:
    """Return the conditions of each HTTP field. :func:`read_filter` applies only the first field.

    Raises:
        BadInput: Names a field and its invalid value.
    """
    fields = (
        read_each(given, "http_status_code", partial(condition, "http-status")),
        read_each(given, "http_header", lambda header: condition("http-header", f"{header.key}:{header.value}")),
        *(read_each(given, f"http_{name}", partial(condition, f"http-{name}")) for name in ("url", "path", "method")),
    )
    return [*filter(None, fields)]


def selects_cluster(selectors: Iterable[str]) -> bool:
    """Return True if selectors use the cluster label.

    Agents cannot evaluate these, because the local cluster's pods get the label only when their
    flows are converted for Hubble.
    """
    return any(CLUSTER in each for each in selectors)


def only_layer7(base: FlowFilter, layers: tuple[str, ...] = LAYERS) -> list[FlowFilter]:
    """Narrow a filter to the flows of some L7 protocols; the list is empty if it matches none."""
    named = tuple(each for each in base.headers or layers if layer_of(each) in layers)
    protocols = tuple(protocol_number(each) for each in base.headers if each in ("tcp", "udp"))
    carried = [replace(base, headers=layers, protocols=protocols)] if protocols else []
    return [replace(base, headers=named), *carried] if named else carried


def read_each(given: Proto, field: str, read: Callable[[Any], T]) -> tuple[T, ...]:
    """Convert each value of a repeated field with ``read``.

    Raises:
        BadInput: ``read`` raised ValueError.
    """
    try:
        return tuple(map(read, getattr(given, field)))
    except ValueError as error:
        raise BadInput(field, str(error)) from None


def _read_matchable(given: Proto, field: str, read: Callable[[Any], T | None]) -> tuple[T, ...]:
    found = tuple(filter(None, read_each(given, field, read)))
    if getattr(given, field) and not found:
        raise _NeverMatches
    return found


def _read_peer(given: Proto, side: str) -> PeerFilter:
    read_each(given, f"{side}_label", LabelSelector.parse)
    labels = read_each(given, f"{side}_label", str)
    return PeerFilter(
        pods=read_each(given, f"{side}_pod", partial(_name_pattern, "pod")),
        services=read_each(given, f"{side}_service", partial(_name_pattern, "service")),
        identities=read_each(given, f"{side}_identity", int),
        prefixes=read_each(given, f"{side}_ip", lambda text: str(ip_network(text, strict=False))),
        ports=read_each(given, f"{side}_port", _read_port),
        workloads=read_each(given, f"{side}_workload", lambda workload: f"/{workload.name or '*'}"),
        labels=() if selects_cluster(labels) else labels,
        names=read_each(given, f"{side}_fqdn", name_pattern),
    )


def _name_pattern(kind: str, text: str) -> str:
    if not text:
        raise ValueError(f"{text!r} names neither a {kind} nor a namespace")
    return f"{text}*" if "/" in text else f"default/{text}*"


def _read_port(text: str) -> int:
    if not text.isdecimal() or int(text) > 65_535:
        raise ValueError(f"{text!r} is not a valid port")
    return int(text)


def _read_headers(given: Proto) -> tuple[str, ...]:
    headers = set[str]().union(*read_each(given, "protocol", _read_protocol))
    if given.source_port or given.destination_port or given.tcp_flags:
        having = {"tcp"} if given.tcp_flags else set(WITH_PORTS)
        if not (headers := headers & {*having, *LAYERS} if headers else having):
            raise _NeverMatches
    return tuple(sorted(headers))


def _read_protocol(text: str) -> tuple[str, ...]:
    if (name := text.lower()) not in PROTOCOLS:
        raise ValueError(f"{text!r} is not one of {', '.join(PROTOCOLS)}")
    return ("icmpv4", "icmpv6") if name == "icmp" else (name,)
