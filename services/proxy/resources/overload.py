"""Configures the limits that Envoy enforces by itself, even while no supervisor runs."""

from typing import Final

from cilia.proxy.files import ProxySettings
from cilia.xds.messages import Message, typed
from services.proxy.quotas import PRESSURE_HEAP, STREAM_RESET_HEAP

EXEMPT: Final = {"ignore_global_conn_limit": True, "bypass_overload_manager": True}
"""Fields of a listener that the supervisor needs."""
RESET_STREAMS: Final = "envoy.overload_actions.reset_high_memory_stream.count"
"""Name of a counter. The resets free memory so quickly that the supervisor may miss the peak."""
_HEAP: Final = "envoy.resource_monitors.fixed_heap"


def overload_manager(settings: ProxySettings) -> Message:
    """Return the field of that name in the bootstrap configuration."""
    heap = typed("resource_monitors.fixed_heap.v3.FixedHeapConfig", max_heap_size_bytes=settings.max_memory_mib << 20)
    connections = typed(
        "resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig",
        max_active_downstream_connections=settings.max_connections,
    )
    scaled = {"scaling_threshold": STREAM_RESET_HEAP, "saturation_threshold": PRESSURE_HEAP}
    when_full = [{"name": _HEAP, "threshold": {"value": 1.0}}]
    points = "tcp_listener_accept", "http1_server_abort_dispatch", "http_connection_manager_decode_headers"
    return {
        "refresh_interval": "0.25s",
        "resource_monitors": [
            {"name": _HEAP, "typed_config": heap},
            {"name": "envoy.resource_monitors.global_downstream_max_connections", "typed_config": connections},
        ],
        "buffer_factory_config": {"minimum_account_to_track_power_of_two": 16},
        "actions": [
            {"name": "envoy.overload_actions.reset_high_memory_stream", "triggers": [{"name": _HEAP, "scaled": scaled}]}
        ],
        "loadshed_points": [{"name": f"envoy.load_shed_points.{each}", "triggers": when_full} for each in points],
    }
