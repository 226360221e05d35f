"""Serialises Envoy's messages in pieces, and holds the finished resources.

Protobuf merges concatenated messages. So a route, a host or a filter chain is serialised once, and
the resource that contains it is joined from bytes.
"""

from collections.abc import Hashable, Mapping
from functools import cache
from hashlib import sha256
from typing import Any, Final

from google.protobuf import json_format

from cilia.envoy.xds.messages import POOL, Message, message_class
from cilia.envoy.xds.session import Key, Resource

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


class Output:
    """Serialised resources. Each has one owner, such as a port or an upstream."""

    def __init__(self) -> None:
        self.resources: dict[Key, Resource] = {}
        self._owned: dict[Hashable, tuple[Key, ...]] = {}
        self._changed: set[Key] = set()

    def replace(self, owner: Hashable, bodies: Mapping[Key, bytes]) -> None:
        """Make ``bodies`` the only resources of an owner."""
        for key in self._owned.pop(owner, ()):
            if key not in bodies:
                del self.resources[key]
                self._changed.add(key)
        for key, body in bodies.items():
            if key not in self.resources or self.resources[key].body != body:
                self.resources[key] = Resource(body, sha256(body).hexdigest()[:24])
                self._changed.add(key)
        if bodies:
            self._owned[owner] = tuple(bodies)

    def take_changes(self) -> set[Key]:
        """Return the keys that were changed or removed since the last call."""
        changed, self._changed = self._changed, set()
        return changed
