"""Building blocks of Envoy's messages, and their conversion from JSON to protobuf."""

import hashlib
from functools import cache
from importlib import import_module
from typing import Any, Final

import msgspec

Message = dict[str, Any]
Resources = dict[str, dict[str, Message]]
"""By type URL and name. Routes and secrets can contain secret values, so never log them."""

_PREFIX: Final = "type.googleapis.com/envoy."
CLUSTER: Final = _PREFIX + "config.cluster.v3.Cluster"
SECRET: Final = _PREFIX + "extensions.transport_sockets.tls.v3.Secret"
LISTENER: Final = _PREFIX + "config.listener.v3.Listener"
ROUTES: Final = _PREFIX + "config.route.v3.RouteConfiguration"
NEVER: Final = "0s"
FROM_SUPERVISOR: Final = {"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": NEVER}
"""With a timeout, a listener could open without its rules."""

_MODULES: Final = (
    "config.cluster.v3.cluster",
    "config.listener.v3.listener",
    "config.route.v3.route",
    "extensions.access_loggers.file.v3.file",
    "extensions.common.matching.v3.extension_matcher",
    "extensions.filters.common.matcher.action.v3.skip_action",
    "extensions.filters.http.lua.v3.lua",
    "extensions.filters.http.router.v3.router",
    "extensions.filters.listener.original_dst.v3.original_dst",
    "extensions.filters.listener.original_src.v3.original_src",
    "extensions.filters.listener.tls_inspector.v3.tls_inspector",
    "extensions.filters.network.http_connection_manager.v3.http_connection_manager",
    "extensions.filters.network.set_filter_state.v3.set_filter_state",
    "extensions.filters.network.tcp_proxy.v3.tcp_proxy",
    "extensions.http.header_formatters.preserve_case.v3.preserve_case",
    "extensions.matching.common_inputs.network.v3.network_inputs",
    "extensions.transport_sockets.tls.v3.tls",
    "extensions.upstreams.http.v3.http_protocol_options",
    "type.matcher.v3.http_inputs",
)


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
    from google.protobuf import any_pb2, json_format

    _register_types()
    return json_format.ParseDict({"@type": type_url, **resource}, any_pb2.Any())


@cache
def _register_types() -> None:
    for name in _MODULES:
        import_module(f"envoy.{name}_pb2")
