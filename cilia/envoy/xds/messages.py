"""Builds Envoy's configuration messages, and converts them from JSON to protobuf.

The message types are those of Envoy's API (Apache-2.0), which tools/envoy_api.py extracts.
"""

import hashlib
from pathlib import Path
from typing import Any, Final

import msgspec
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

Message = dict[str, Any]
Resources = dict[str, dict[str, Message]]
"""By type URL and name. Routes and secrets can contain secret values, so never log them."""

_PREFIX: Final = "type.googleapis.com/envoy."
NO_TIMEOUT: Final = "0s"
FROM_SUPERVISOR: Final = {"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": NO_TIMEOUT}
"""With a timeout, a listener could open without its rules."""

POOL: Final[Any] = descriptor_pool.DescriptorPool()
for _file in descriptor_pb2.FileDescriptorSet.FromString(Path(__file__).with_name("envoy.binpb").read_bytes()).file:
    POOL.Add(_file)


def message_class(name: str) -> Any:
    """Return the class of a message, given its full name."""
    return message_factory.GetMessageClass(POOL.FindMessageTypeByName(name))


DeltaDiscoveryRequest: Final = message_class("envoy.service.discovery.v3.DeltaDiscoveryRequest")
DeltaDiscoveryResponse: Final = message_class("envoy.service.discovery.v3.DeltaDiscoveryResponse")


def typed(kind: str, **fields: Any) -> Message:
    """Return a message whose type is named relative to ``envoy.extensions``."""
    return {"@type": f"{_PREFIX}extensions.{kind}", **fields}


def extension(kind: str, **fields: Any) -> Message:
    """Return the configuration of an extension, such as a filter."""
    return {"name": "envoy." + kind.partition(".v3.")[0], "typed_config": typed(kind, **fields)}


def digest(*parts: object) -> str:
    """Return a stable name for parts of a policy."""
    return hashlib.sha256(msgspec.json.encode(parts)).hexdigest()[:24]


def pack(type_url: str, resource: Message) -> Any:
    """Return a resource as ``google.protobuf.Any``."""
    packed = message_class("google.protobuf.Any")()
    return json_format.ParseDict({"@type": type_url, **resource}, packed, descriptor_pool=POOL)
