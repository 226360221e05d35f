"""Serialises flow events quickly into Hubble's protobuf message GetFlowsResponse. No I/O.

Events that differ only in time, ID and ports share a template, which is serialised once, with the
client's field mask applied. The time, ID and ports are appended in the wire format, which allows
fields in any order: https://protobuf.dev/programming-guides/encoding/. This is several times faster
than setting them through the protobuf library.
"""

from collections.abc import Callable, Container, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import NodeName
from cilia.hubble.events import FlowEvent, Origin, events_of
from cilia.hubble.flows import VARIANTS, Response, response_of, uuid_parts
from cilia.hubble.headers import WITH_PORTS
from cilia.hubble.schema import Proto

MAX_TEMPLATES: Final = 4096
_BYTE: Final = tuple(number.to_bytes() for number in range(256))


def _varint(number: int) -> bytes:
    if number < 0:
        raise ValueError(f"{number} is negative")
    encoded = b""
    while number > 0x7F:
        encoded += _BYTE[number & 0x7F | 0x80]
        number >>= 7
    return encoded + _BYTE[number]


def _tag(field: int) -> bytes:
    """Return the tag of a string or a message."""
    return _varint(field << 3 | 2)


_common_varint = lru_cache(maxsize=4096)(_varint)
_FIRST, _SECOND = b"\x08", b"\x10"
"""Tags of the integer fields 1 and 2: seconds and nanoseconds, or the two ports."""
_FLOW, _RESPONSE_TIME = _tag(1), _tag(1001)
_TIME, _L4, _L7, _UUID = _tag(1), _tag(6), _tag(15), _tag(34) + _varint(36)


class _Layer4(NamedTuple):
    """Template of a header with ports."""

    tag: bytes
    has_source: bool
    has_destination: bool
    flags: bytes

    def pack(self, flow: Flow) -> bytes:
        header = self.flags
        if self.has_source:
            header += _FIRST + _common_varint(flow.source_port)
        if self.has_destination:
            header += _SECOND + _common_varint(flow.destination_port)
        return b"".join((_L4, _BYTE[len(header) + 2], self.tag, _BYTE[len(header)], header))


class _Template(NamedTuple):
    """The serialised constant fields of an event, and the variable fields that the mask selects."""

    flow: bytes
    response: bytes
    """The fields after ``flow``, up to the tag of ``time``."""
    origin: Origin
    variant: bytes
    """The UUID digit that distinguishes this event from the other events of its flow."""
    has_time: bool
    has_uuid: bool
    layer4: _Layer4 | None
    layer7: bytes | None
    """``l7`` without its latency; None if there is no latency to append."""


class FlowEncoder:
    """Serialises events from cached templates. Raises ValueError for a number that is out of range.

    Args:
        node_labels: Returns the labels of a node.
        mask: FieldMask of the fields to fill; None means all.
    """

    def __init__(self, cluster: str, node_labels: Callable[[NodeName], Sequence[str]], mask: Proto = None) -> None:
        self._cluster = cluster
        self._node_labels = node_labels
        self._mask = mask
        self._templates: dict[tuple[Flow, Sequence[str]], list[_Template]] = {}

    def encode(self, event: FlowEvent) -> Proto:
        """Return the response with one event."""
        return Response.FromString(self.pack(event)[0])

    def pack(self, flow: Flow, origins: Container[Origin] = tuple(Origin)) -> list[bytes]:
        """Return the serialised responses for some events of a flow, or for a single event."""
        if (flow.source_port | flow.destination_port) >> 16 or flow.time_ns >> 64:
            raise ValueError("cannot encode a flow for Hubble: its port or timestamp is out of range")
        key = (_template_key(flow), self._node_labels(flow.node))
        templates = self._templates.get(key) or self._build_templates(key)
        seconds, nanos = divmod(flow.time_ns, 10**9)
        time = _FIRST + _common_varint(seconds) + _SECOND + _varint(nanos)
        time = _BYTE[len(time)] + time
        first = templates[0]  # the events of a flow are about the same packet
        shared = _TIME + time if first.has_time else b""
        if first.layer4 is not None:
            shared += first.layer4.pack(flow)
        if first.layer7 is not None and (message := flow.dns or flow.http):
            layer7 = first.layer7 + _SECOND + _varint(min(message.latency_us * 1000, 1 << 63))
            shared += _L7 + _varint(len(layer7)) + layer7
        before, after = uuid_parts(flow) if first.has_uuid and flow.sequence else (b"", b"")
        if before:
            shared += _UUID + before
        size, ending = len(shared) + len(after) + bool(after), after + first.response + time
        return [
            b"".join((_FLOW, _common_varint(size + len(each.flow)), each.flow, shared, after and each.variant, ending))
            for each in templates
            if each.origin in origins
        ]

    def _build_templates(self, key: tuple[Flow, Sequence[str]]) -> list[_Template]:
        shape, node_labels = key
        events = (shape,) if isinstance(shape, FlowEvent) else events_of(shape)
        if len(self._templates) == MAX_TEMPLATES:
            self._templates.clear()
        self._templates[key] = [self._make_template(event, node_labels) for event in events]
        return self._templates[key]

    def _make_template(self, shape: FlowEvent, node_labels: Sequence[str]) -> _Template:
        whole = response_of(shape, self._cluster, node_labels)
        flow = whole.flow
        if self._mask is not None:
            flow = type(flow)()
            self._mask.MergeMessage(whole.flow, flow)
        layer4 = layer7 = None
        if (name := flow.l4.WhichOneof("protocol")) and shape.header in WITH_PORTS:
            header, tag = getattr(flow.l4, name), _tag(flow.l4.DESCRIPTOR.fields_by_name[name].number)
            ports = _clear_field(header, "source_port"), _clear_field(header, "destination_port")
            layer4 = _Layer4(tag, *ports, header.SerializeToString())
            flow.ClearField("l4")
        if _clear_field(flow.l7, "latency_ns"):
            layer7 = flow.l7.SerializeToString()
            flow.ClearField("l7")
        has_time, has_uuid = flow.HasField("time"), _clear_field(flow, "uuid")
        flow.ClearField("time")
        response = Response(node_name=whole.node_name).SerializeToString() + _RESPONSE_TIME
        return _Template(
            flow.SerializeToString(), response, shape.origin, VARIANTS[shape.origin], has_time, has_uuid, layer4, layer7
        )


def _template_key(flow: Flow) -> Flow:
    """Return a flow with the placeholder 1 in its variable fields, for use as a template key.

    The placeholder is not zero, so that a masked message shows which of these fields the mask kept.
    """
    port = 1 if flow.protocol in WITH_PORTS else flow.destination_port
    dns = replace(flow.dns, latency_us=1) if flow.dns and flow.dns.latency_us else flow.dns
    if flow.http and flow.http.latency_us:  # the summary has whole milliseconds
        flow = replace(flow, http=replace(flow.http, latency_us=flow.http.latency_us // 1000 * 1000 + 1))
    return replace(flow, time_ns=1, sequence=1, bytes=0, source_port=1, destination_port=port, dns=dns)


def _clear_field(message: Proto, field: str) -> bool:
    """Clear a scalar field, and return whether it was set."""
    if was_set := bool(getattr(message, field)):
        message.ClearField(field)
    return was_set
