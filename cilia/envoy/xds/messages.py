"""Helpers that build Envoy's configuration messages, and convert them from JSON to protobuf."""

import hashlib
from typing import Any, Final

import msgspec
from google.protobuf import json_format

from cilia.envoy.xds.schema import POOL, message_class

Message = dict[str, Any]
Resources = dict[str, dict[str, Message]]
"""By type URL and name. Routes and secrets can contain secret values, so never log them."""

_PREFIX: Final = "type.googleapis.com/envoy."
CLUSTER: Final = _PREFIX + "config.cluster.v3.Cluster"
SECRET: Final = _PREFIX + "extensions.transport_sockets.tls.v3.Secret"
LISTENER: Final = _PREFIX + "config.listener.v3.Listener"
ROUTES: Final = _PREFIX + "config.route.v3.RouteConfiguration"
NO_TIMEOUT: Final = "0s"
FROM_SUPERVISOR: Final = {"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": NO_TIMEOUT}
"""With a timeout, a listener could open without its rules."""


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
