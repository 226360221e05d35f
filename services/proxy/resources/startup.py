"""Builds the configuration with which Envoy starts. It includes the limits that Envoy enforces by
itself, even while no supervisor runs.
"""

from pathlib import Path
from typing import Final

from cilia.envoy.xds.messages import Message
from cilia.envoy.xds.startup import HEAP, base_bootstrap, resource_monitors
from cilia.model.http.files import ProxySettings
from services.proxy.quotas import PRESSURE_HEAP, STREAM_RESET_HEAP
from services.proxy.resources.stream_reports import OPEN_REQUESTS

EXEMPT: Final = {"ignore_global_conn_limit": True, "bypass_overload_manager": True}
"""Fields of a listener that the supervisor needs."""
RESET_STREAMS: Final = "envoy.overload_actions.reset_high_memory_stream.count"
"""Name of a counter. The resets free memory so quickly that the supervisor may miss the peak."""


def bootstrap(*, node_id: str, xds_socket: str | Path, admin_socket: str | Path | None = None) -> Message:
    """Return the file with which Envoy starts. It fetches all else by delta ADS."""
    statistics = [{"prefix": prefix} for prefix in ("server.", "listener_manager.", "filesystem.")]
    statistics += [{"suffix": OPEN_REQUESTS}, {"exact": RESET_STREAMS}]
    return base_bootstrap(node_id, xds_socket, statistics) | {
        # Envoy obeys or removes the headers with this prefix. It does not obey x-envoy-*.
        "header_prefix": "x-cilia-proxy",
        **({"admin": {"address": {"pipe": {"path": str(admin_socket), "mode": 0o600}}}} if admin_socket else {}),
    }


def overload_manager(settings: ProxySettings) -> Message:
    """Return the field of that name in the bootstrap configuration."""
    scaled = {"scaling_threshold": STREAM_RESET_HEAP, "saturation_threshold": PRESSURE_HEAP}
    when_full = [{"name": HEAP, "threshold": {"value": 1.0}}]
    points = "tcp_listener_accept", "http1_server_abort_dispatch", "http_connection_manager_decode_headers"
    return resource_monitors(settings.max_memory_mib, settings.max_connections) | {
        "actions": [
            {"name": "envoy.overload_actions.reset_high_memory_stream", "triggers": [{"name": HEAP, "scaled": scaled}]}
        ],
        "loadshed_points": [{"name": f"envoy.load_shed_points.{each}", "triggers": when_full} for each in points],
    }
