"""Serialises Envoy's messages in pieces.

Protobuf merges concatenated messages. So a route, a host or a filter chain is serialised once, and
the resource that contains it is joined from bytes.
"""

from functools import cache
from typing import Any, Final

from google.protobuf import json_format

from cilia.envoy.xds.messages import POOL, Message, message_class

EXTENSION: Final = "type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig"


def encode(kind: str, /, **fields: Any) -> bytes:
    """Serialise a message from its plain fields. This is ten times as fast as from JSON."""
    return bytes(_class_of(kind)(**fields).SerializeToString(deterministic=True))


def encode_json(kind: str, fields: Message) -> bytes:
    """Serialise a message from its JSON form, which can contain extensions."""
    message = json_format.ParseDict(fields, _class_of(kind)(), descriptor_pool=POOL)
    return bytes(message.SerializeToString(deterministic=True))


def embed(kind: str, field: str, body: bytes) -> bytes:
    """Return a message whose only field is the serialised message ``body``."""
    return _tag(kind, field) + _varint(len(body)) + body


@cache
def _class_of(kind: str) -> Any:
    return message_class(kind.rpartition("/")[2])


@cache
def _tag(kind: str, field: str) -> bytes:
    return _varint(_class_of(kind).DESCRIPTOR.fields_by_name[field].number << 3 | 2)


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)
