"""Builds the command line, and the parts of the bootstrap configuration, that every Envoy has."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from cilia.envoy.access_log import FLUSH_MILLISECONDS
from cilia.envoy.xds.messages import FROM_SUPERVISOR, NO_TIMEOUT, Message, typed

HEAP: Final = "envoy.resource_monitors.fixed_heap"
CONNECTIONS: Final = "envoy.resource_monitors.global_downstream_max_connections"
_SUPERVISOR: Final = "supervisor"
_RUNTIME: Final = {
    "re2.max_program_size.error_level": 1 << 30,  # Cilia's parsers have their own limit
    "envoy.reloadable_features.fixed_heap_use_allocated": True,  # freed memory ends an overload
    # Otherwise Envoy rewrites %PER_REQUEST_STATE(a)% in header values, even if escaped.
    "envoy.reloadable_features.remove_legacy_route_formatter": True,
}
_WATCHDOG: Final = {"miss_timeout": "10s", "megamiss_timeout": "10s"}
_WATCHDOGS: Final = {"main_thread_watchdog": _WATCHDOG, "worker_watchdog": _WATCHDOG | {"kill_timeout": "30s"}}
"""Envoy aborts if a worker hangs. The supervisor's checks reach only the main thread."""


def command_line(program: str, bootstrap: Message, *, workers: int, drain_seconds: int) -> list[str]:
    """Return the command that starts Envoy.

    Args:
        drain_seconds: Time after which Envoy closes the connections of a changed or removed filter
            chain.
    """
    return [
        program,
        *("--concurrency", str(workers), "--disable-hot-restart"),
        "--reject-unknown-dynamic-fields",  # an ignored field could be a restriction
        *("--log-level", "error"),  # a warning about a rejected resource can quote a secret
        *("--drain-strategy", "immediate", "--drain-time-s", str(drain_seconds)),
        *("--file-flush-interval-msec", str(FLUSH_MILLISECONDS)),
        *("--config-yaml", msgspec.json.encode(bootstrap | {"watchdogs": _WATCHDOGS}).decode()),
    ]


def base_bootstrap(
    node_id: str, xds_socket: str | Path, statistics: Sequence[Message], runtime: Message | None = None
) -> Message:
    """Return a configuration that fetches all resources by delta ADS, and keeps few statistics."""
    retry = {"retry_back_off": {"base_interval": "0.05s", "max_interval": "0.5s"}}
    service = {"envoy_grpc": {"cluster_name": _SUPERVISOR, "retry_policy": retry}}
    return {
        "node": {"id": node_id, "cluster": "cilia"},
        "static_resources": {"clusters": [_supervisor_cluster(str(xds_socket))]},
        "dynamic_resources": {
            "ads_config": {
                "api_type": "DELTA_GRPC",
                "transport_api_version": "V3",
                "set_node_on_first_message_only": True,
                "grpc_services": [service],
            },
            "cds_config": FROM_SUPERVISOR,
            "lds_config": FROM_SUPERVISOR,
        },
        "layered_runtime": {
            "layers": [
                {"name": "static", "static_layer": _RUNTIME | (runtime or {})},
                {"name": "admin", "admin_layer": {}},
            ]
        },
        # Other statistics would cost time for each request and memory for each listener.
        "stats_config": {"stats_matcher": {"inclusion_list": {"patterns": list(statistics)}}},
        "stats_flush_on_admin": True,
    }


def resource_monitors(max_memory_mib: int, max_connections: int) -> Message:
    """Return an overload manager that limits connections and measures the heap, without actions."""
    heap = typed("resource_monitors.fixed_heap.v3.FixedHeapConfig", max_heap_size_bytes=max_memory_mib << 20)
    connections = typed(
        "resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig",
        max_active_downstream_connections=max_connections,
    )
    return {
        "refresh_interval": "0.25s",
        "resource_monitors": [
            {"name": HEAP, "typed_config": heap},
            {"name": CONNECTIONS, "typed_config": connections},
        ],
        "buffer_factory_config": {"minimum_account_to_track_power_of_two": 16},
    }


def _supervisor_cluster(path: str) -> Message:
    kind = "upstreams.http.v3.HttpProtocolOptions"
    options = typed(
        kind,
        explicit_http_config={"http2_protocol_options": {}},
        common_http_protocol_options={"idle_timeout": NO_TIMEOUT},
    )
    endpoint = {"endpoint": {"address": {"pipe": {"path": path}}}}
    return {
        "name": _SUPERVISOR,
        "type": "STATIC",
        "typed_extension_protocol_options": {f"envoy.extensions.{kind}": options},
        "load_assignment": {"cluster_name": _SUPERVISOR, "endpoints": [{"lb_endpoints": [endpoint]}]},
    }
