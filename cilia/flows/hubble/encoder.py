"""Serialises flow events quickly into Hubble's protobuf message GetFlowsResponse. No I/O.

Flows that differ only in time, ID and ports share a *format*: the serialised start of the response.
These values follow in fields of a fixed width (:mod:`.numbers`), so all lengths are constant.

A new format is joined from parts, because the wire format allows fields in any order
(https://protobuf.dev/programming-guides/encoding/). The parts are each end, the Service, the
observing device, and a *template* with the remaining fields. They are serialised once, with the
client's field mask applied, and cached separately, because there are far more pairs of pods than
pods. Each key has all values that its entry is made from, so no entry is ever out of date.
"""

import struct
from collections.abc import Callable, Container, Iterable, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec
from google.protobuf.field_mask_pb2 import FieldMask
from msgspec.structs import replace

from cilia.contracts.flow_events import DnsDetails, Flow, HttpDetails
from cilia.contracts.ids import NodeName
from cilia.flows.hubble.events import FlowEvent, Origin, events_of
from cilia.flows.hubble.flows import (
    VARIANTS,
    Response,
    endpoint_fields,
    node_id,
    place_fields,
    response_of,
    service_fields,
)
from cilia.flows.hubble.headers import WITH_PORTS
from cilia.flows.hubble.numbers import PORT_BYTES, RECORD_BYTES, RESPONSE_TIME_BYTES, ROW, make_records, record_layout
from cilia.flows.hubble.schema import Proto, message_class
from cilia.flows.selection import FlowEnd

MAX_TEMPLATES: Final = 4096
"""Maximum number of cached formats, and of cached parts of each kind."""
_PART_FIELDS: Final = (
    *(side + field for side in ("source", "destination") for field in ("", "_names", "_service")),
    *("node_name", "node_labels", "interface"),
)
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
_SECOND: Final = b"\x10"
"""Tag of the integer field 2."""
_FLOW, _IP, _L4, _L7 = _tag(1), _tag(5), _tag(6), _tag(15)
_SOURCE, _DESTINATION = _tag(1), _tag(2)
_PREFIX_BYTES: Final = 5
_PARTS_PER_EVENT: Final = 5


class _Format(msgspec.Struct, gc=False):
    """The constant parts of the responses for similar flows."""

    events: list[tuple[Origin, bytes, bytes]]
    """Each event's origin, constant start, and digit in the ID."""
    read_record: Callable[[bytes | bytearray, int], tuple[bytes, ...]]
    node_labels: Sequence[str]


def _field(tag: bytes, value: bytes) -> bytes:
    return tag + _common_varint(len(value)) + value


class _Header(NamedTuple):
    """Template of a message with two addresses or two ports, which the mask may leave out."""

    tag: bytes
    has_source: bool
    has_destination: bool
    rest: bytes


class _Template(NamedTuple):
    """The serialised constant fields of a flow, and the variable fields that the mask selects."""

    events: list[tuple[Origin, bytes]]
    layer4: _Header | None
    has_time: bool
    has_uuid: bool
    layer3: _Header | None
    layer7: bytes | None
    """``l7`` without its latency; None if there is no latency to append."""


class _Parts(NamedTuple):
    """Serialises the fields in ``_PART_FIELDS``."""

    cluster: str
    mask: Proto

    def end(
        self,
        side: str,
        identity: int,
        pod: str,
        labels: tuple[str, ...],
        local_id: int,
        owner: str,
        names: tuple[str, ...],
    ) -> bytes:
        fields = endpoint_fields(FlowEnd("", 0, identity, pod, labels), local_id, owner, self.cluster)
        return self._serialise({side: fields, f"{side}_names": names})

    def service(self, is_reply: bool, services: tuple[str, ...]) -> bytes:
        return self._serialise({"source_service" if is_reply else "destination_service": service_fields(services)})

    def place(self, node: str, labels: Sequence[str], interface: int, name: str) -> tuple[bytes, bytes]:
        """Return fields of the flow, and the response's field ``node_name``."""
        fields = place_fields(self.cluster, node, labels, interface, name)
        return self._serialise(fields), Response(node_name=fields["node_name"]).SerializeToString()

    def _serialise(self, fields: dict[str, Any]) -> bytes:
        mask = self.mask and FieldMask(paths=[path for path in self.mask.paths if path.partition(".")[0] in fields])
        return bytes(_apply_mask(message_class("flow.Flow")(**fields), mask).SerializeToString())


class FlowEncoder:
    """Serialises events from cached parts. Raises ValueError for a number that is out of range.

    Args:
        node_labels: Returns the labels of a node.
        mask: FieldMask of the fields to fill; None means all.
    """

    def __init__(self, cluster: str, node_labels: Callable[[NodeName], Sequence[str]], mask: Proto = None) -> None:
        self._cluster = cluster
        self._node_labels = node_labels
        self._mask = mask
        self._templates: dict[tuple[object, ...], _Template] = {}
        self._formats: dict[Flow, _Format] = {}
        parts = _Parts(cluster, mask)
        self._end = lru_cache(MAX_TEMPLATES)(parts.end)
        self._service = lru_cache(MAX_TEMPLATES)(parts.service)
        self._place = lru_cache(MAX_TEMPLATES)(parts.place)

    def encode(self, event: FlowEvent) -> Proto:
        """Return the response with one event."""
        return Response.FromString(self.pack(event)[0])

    def pack(self, flow: Flow, origins: Container[Origin] = tuple(Origin)) -> list[bytes]:
        """Return the serialised responses for some events of a flow, or for a single event."""
        parts, invalid = self.pack_all([(flow, origins)])
        if invalid:
            raise ValueError("cannot encode a flow for Hubble: one of its numbers is out of range")
        starts = range(0, len(parts), _PARTS_PER_EVENT)
        return [b"".join(parts[at : at + _PARTS_PER_EVENT])[_PREFIX_BYTES:] for at in starts]

    def pack_all(self, flows: Iterable[tuple[Flow, Container[Origin]]]) -> tuple[list[bytes], list[Flow]]:
        """Return the parts of the responses, each response after its gRPC prefix, and the flows
        that have a number out of range.
        """
        rows: list[bytes] = []
        valid: list[tuple[_Format, Container[Origin]]] = []
        invalid: list[Flow] = []
        labels: Sequence[str] = ()
        node, number, formats, pack_row = None, 0, self._formats, ROW.pack
        for flow, origins in flows:
            if flow.node != node:
                node, number, labels = flow.node, node_id(flow.node), self._node_labels(flow.node)
            time_ns, sequence, port = flow.time_ns, flow.sequence, flow.destination_port
            icmp_type = 0 if flow.protocol in WITH_PORTS else port
            shape = replace(
                flow, time_ns=0, source_port=0, destination_port=icmp_type, bytes=0, sequence=sequence and 1
            )
            try:
                row = pack_row(
                    time_ns // 10**9, time_ns % 10**9, flow.source_port, port, time_ns, number, sequence & 0xFFFFFF
                )
                if (known := formats.get(shape)) is None or known.node_labels != labels:
                    known = self._add_format(shape, labels)
            except (ValueError, struct.error):
                invalid.append(flow)
            else:
                rows.append(row)
                valid.append((known, origins))
        parts: list[bytes] = []
        records, at = make_records(rows), 0
        for known, origins in valid:
            ports, before, after = known.read_record(records, at)
            at += RECORD_BYTES
            for origin, start, digit in known.events:
                if origin in origins:
                    parts += start, ports, before, digit, after
        return parts, invalid

    def _add_format(self, flow: Flow, node_labels: Sequence[str]) -> _Format:
        key = _template_key(flow)
        events, layer4, has_time, has_uuid, layer3, layer7 = self._templates.get(key) or self._add_template(key, flow)
        shared, response = self._place(flow.node, node_labels, flow.interface, flow.interface_name)
        shared += self._pack_ends(flow)
        if layer3 is not None:
            source = _field(_SOURCE, flow.source.encode()) if layer3.has_source else b""
            destination = _field(_DESTINATION, flow.destination.encode()) if layer3.has_destination else b""
            shared += _field(layer3.tag, source + destination + layer3.rest)
        if layer7 is not None and (message := flow.dns or flow.http):
            shared += _field(_L7, layer7 + _SECOND + _varint(min(message.latency_us * 1000, 1 << 63)))
        has_uuid = has_uuid and flow.sequence != 0
        layer4_start, layout, size = _variable_fields(layer4, has_time, has_uuid)
        shared += layer4_start
        starts = []
        for origin, own in events:
            start = b"".join((response, _FLOW, _common_varint(len(own) + len(shared) + size), own, shared))
            length = len(start) + size + RESPONSE_TIME_BYTES
            starts.append((origin, length.to_bytes(_PREFIX_BYTES) + start, VARIANTS[origin] if has_uuid else b""))
        made = _Format(starts, layout.unpack_from, node_labels)
        if layer7 is None:  # a latency rarely repeats
            if len(self._formats) == MAX_TEMPLATES:
                self._formats.clear()
            self._formats[flow] = made
        return made

    def _pack_ends(self, flow: Flow) -> bytes:
        ends = self._end(
            "source",
            flow.source_identity,
            flow.source_endpoint,
            flow.source_labels,
            flow.source_id,
            flow.source_owner,
            flow.source_names,
        ) + self._end(
            "destination",
            flow.destination_identity,
            flow.destination_endpoint,
            flow.destination_labels,
            flow.destination_id,
            flow.destination_owner,
            flow.destination_names,
        )
        if flow.service or flow.backend_of:
            return ends + self._service(flow.is_reply, flow.backend_of or (flow.service,))
        return ends

    def _add_template(self, key: tuple[object, ...], flow: Flow) -> _Template:
        shape = _with_placeholders(flow)
        made = [*map(self._make_template, (shape,) if isinstance(shape, FlowEvent) else events_of(shape))]
        if len(self._templates) == MAX_TEMPLATES:
            self._templates.clear()
        # The events of a flow are about the same packet, so they have the same variable fields.
        template = self._templates[key] = made[0]._replace(events=[each.events[0] for each in made])
        return template

    def _make_template(self, shape: FlowEvent) -> _Template:
        flow = _apply_mask(response_of(shape, self._cluster).flow, self._mask)
        layer3 = layer4 = layer7 = None
        if flow.HasField("IP"):
            addresses = _clear_field(flow.IP, "source"), _clear_field(flow.IP, "destination")
            layer3 = _Header(_IP, *addresses, flow.IP.SerializeToString())
        if (name := flow.l4.WhichOneof("protocol")) and shape.header in WITH_PORTS:
            header, tag = getattr(flow.l4, name), _tag(flow.l4.DESCRIPTOR.fields_by_name[name].number)
            ports = _clear_field(header, "source_port"), _clear_field(header, "destination_port")
            layer4 = _Header(tag, *ports, header.SerializeToString())
            flow.ClearField("l4")
        if _clear_field(flow.l7, "latency_ns"):
            layer7 = flow.l7.SerializeToString()
            flow.ClearField("l7")
        has_time, has_uuid = flow.HasField("time"), _clear_field(flow, "uuid")
        for field in ("time", "IP", *_PART_FIELDS):
            flow.ClearField(field)
        return _Template([(shape.origin, flow.SerializeToString())], layer4, has_time, has_uuid, layer3, layer7)


@lru_cache(maxsize=MAX_TEMPLATES)
def _variable_fields(layer4: _Header | None, has_time: bool, has_uuid: bool) -> tuple[bytes, struct.Struct, int]:
    """Return the field ``l4`` up to its ports, the layout of the record that follows, and the
    number of bytes that the record and the origin's digit add to the flow.
    """
    tag, has_source, has_destination, rest = layer4 or (b"", False, False, b"")
    size = len(rest) + PORT_BYTES * (has_source + has_destination)
    start = _L4 + _BYTE[size + 2] + tag + _BYTE[size] + rest if layer4 else b""
    layout = record_layout(has_source=has_source, has_destination=has_destination, has_time=has_time, has_uuid=has_uuid)
    return start, layout, sum(map(len, layout.unpack(bytes(RECORD_BYTES)))) + has_uuid - RESPONSE_TIME_BYTES


def _template_key(flow: Flow) -> tuple[object, ...]:
    """Return all that a template depends on. A test varies each field of a flow to check this."""
    return (
        flow.kind,
        flow.verdict,
        flow.protocol,
        flow.direction,
        flow.reason,
        flow.policy,
        flow.is_reply,
        flow.isolated_by,
        flow.tcp_flags,
        flow.icmp_error,
        flow.icmp_code,
        flow.hook,
        flow.match,
        flow.egress,
        flow.next_hop,
        flow.encrypted,
        flow.egress_gateway,
        flow.egress_address,
        not flow.source_id,
        not flow.destination_id,
        flow.source and ":" in flow.source,
        flow.destination and ":" in flow.destination,
        None if flow.protocol in WITH_PORTS else flow.destination_port,
        flow.names_expired_ns and (flow.names_expired_ns, flow.destination_names),
        flow.dns and _dns_shape(flow.dns),
        flow.http and _http_shape(flow.http),
        flow.origin if type(flow) is FlowEvent else None,
    )


def _with_placeholders(flow: Flow) -> Flow:
    """Return a flow with the placeholder 1 in its variable numbers.

    The placeholder is not zero, so that a masked message shows which of these fields the mask kept.
    """
    port = 1 if flow.protocol in WITH_PORTS else flow.destination_port
    dns, http = flow.dns and _dns_shape(flow.dns), flow.http and _http_shape(flow.http)
    return replace(flow, time_ns=1, sequence=1, source_port=1, destination_port=port, dns=dns, http=http)


def _dns_shape(dns: DnsDetails) -> DnsDetails:
    return replace(dns, latency_us=1) if dns.latency_us else dns


def _http_shape(http: HttpDetails) -> HttpDetails:
    """Keep the whole milliseconds of the latency, because the summary has them."""
    return replace(http, latency_us=http.latency_us // 1000 * 1000 + 1) if http.latency_us else http


def _apply_mask(whole: Proto, mask: Proto) -> Proto:
    if mask is None:
        return whole
    masked = type(whole)()
    mask.MergeMessage(whole, masked)
    return masked


def _clear_field(message: Proto, field: str) -> bool:
    """Clear a scalar field, and return whether it was set."""
    if was_set := bool(getattr(message, field)):
        message.ClearField(field)
    return was_set
