"""Filters flows and encodes them as JSON lines, in the formats of Cilium's Hubble exporter."""

import json
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec
from google.protobuf.json_format import MessageToDict, ParseDict, ParseError

from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import NodeName
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.masks import read_mask
from cilia.flows.hubble.requests import EventSelection
from cilia.flows.hubble.schema import Proto, message_class
from cilia.runtime.errors import BadInput

MAX_TEMPLATES: Final = 4096
"""Distinct events whose JSON is cached, at about 2 kB each."""
_SEPARATORS: Final = ", \t\r\n"
_EXAMPLE: Final = '{"verdict":["DROPPED"]}'


def read_filters(text: str) -> list[Proto]:
    """Parse and check FlowFilters: JSON objects that are separated by commas or white space.

    Raises:
        ValueError: Says which filter is invalid, and why.
    """
    filters, decoder = list[Proto](), json.JSONDecoder(object_pairs_hook=_without_duplicates)
    while text := text.lstrip(_SEPARATORS):
        try:
            fields, end = decoder.raw_decode(text)
            if not isinstance(fields, dict):
                raise ValueError(f"must be a JSON object, such as {_EXAMPLE}")
            given = ParseDict(fields, message_class("flow.FlowFilter")())
            EventSelection([given], [], FlowEncoder("", lambda _: ()))
        except json.JSONDecodeError as error:
            raise ValueError(f"filter {len(filters) + 1} is not JSON such as {_EXAMPLE}: {error}") from error
        except (ValueError, RecursionError, ParseError, BadInput) as error:
            raise ValueError(f"filter {len(filters) + 1}: {str(error).splitlines()[0]}") from error
        filters.append(given)
        text = text[end:]
    return filters


def _without_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    fields: dict[str, object] = {}
    for name, value in pairs:
        if name in fields:
            raise ValueError(f"the field {name!r} is given twice")
        fields[name] = value
    return fields


class LineEncoder:
    """Turns flows into lines of JSON, one for each selected event.

    Attributes:
        absent_paths: Paths of the mask that Cilia's flows do not have.

    Raises:
        BadInput: The mask is invalid, or there are too many filters.
    """

    def __init__(
        self,
        cluster: str,
        node_labels: Callable[[NodeName], Sequence[str]],
        *,
        allow: Sequence[Proto] = (),
        deny: Sequence[Proto] = (),
        paths: Sequence[str] = (),
    ) -> None:
        mask = read_mask(paths)
        self.absent_paths = [path for path in paths if mask and path not in mask.paths]
        self._selection = EventSelection(allow, deny, FlowEncoder(cluster, node_labels))
        self._encoder = FlowEncoder(cluster, node_labels, mask)

    def encode(self, flow: Flow) -> list[bytes]:
        """Return the lines of a flow, each with its newline."""
        return [_flow_line(self._encoder.encode(event)) for event in self._selection.events(flow)]


def line_of(response: Proto) -> bytes:
    """Return any GetFlowsResponse as a line."""
    return msgspec.json.encode(_as_dict(response)) + b"\n"


def _flow_line(response: Proto) -> bytes:
    """Return the JSON of :func:`line_of` faster, by caching the fields that rarely vary."""
    flow, time = response.flow, response.time.ToJsonString()
    varying: dict[str, object] = {}
    if flow.HasField("time"):
        varying["time"] = time
    if flow.uuid:
        varying["uuid"] = flow.uuid
    if protocol := flow.l4.WhichOneof("protocol"):
        varying["l4"] = {protocol: _header(getattr(flow.l4, protocol))}
    if flow.HasField("l7"):
        varying["l7"] = _as_dict(flow.l7)
    for name in varying:
        flow.ClearField(name)
    members = filter(None, (msgspec.json.encode(varying)[1:-1], _constant_json(flow.SerializeToString())))
    fields = msgspec.Raw(b"{%b}" % b",".join(members))
    return msgspec.json.encode({"flow": fields, "node_name": response.node_name, "time": time}) + b"\n"


def _header(message: Proto) -> dict[str, object]:
    """Convert a message that has only small numbers, booleans and other such messages."""
    return {field.name: value if isinstance(value, int) else _header(value) for field, value in message.ListFields()}


@lru_cache(MAX_TEMPLATES)
def _constant_json(packed: bytes) -> bytes:
    """Return a serialised flow as a JSON object without its braces."""
    return msgspec.json.encode(_as_dict(message_class("flow.Flow").FromString(packed)))[1:-1]


def _as_dict(message: Proto) -> dict[str, Any]:
    return MessageToDict(message, preserving_proto_field_name=True)
