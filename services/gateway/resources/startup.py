"""Builds the file with which a gateway's Envoy starts."""

from pathlib import Path
from typing import Final

from cilia.envoy.xds.messages import Message
from cilia.envoy.xds.startup import CONNECTIONS, HEAP, base_bootstrap, resource_monitors

STAT_PREFIX: Final = "gateway"
"""All listeners share their statistics, so that the number of series is constant."""
_HTTP_STATISTICS: Final = "rq_1xx", "rq_2xx", "rq_3xx", "rq_4xx", "rq_5xx", "rq_active", "cx_active", "cx_total"
_STATISTICS: Final = (
    *({"prefix": f"{each}."} for each in ("server", "listener_manager", "cluster_manager", "filesystem", "overload")),
    *({"exact": f"http.{STAT_PREFIX}.downstream_{each}"} for each in _HTTP_STATISTICS),
    *({"exact": f"listener.{STAT_PREFIX}.downstream_{each}"} for each in ("cx_active", "cx_total")),
)
_RUNTIME: Final = {"envoy.reloadable_features.match_headers_individually": False}
"""Routes compare the joined values of a repeated header. Without it, header_guard refuses them."""
_SHORTER_TIMEOUTS: Final = {
    "@type": "type.googleapis.com/envoy.config.overload.v3.ScaleTimersOverloadActionConfig",
    "timer_scale_factors": [
        {"timer": "HTTP_DOWNSTREAM_CONNECTION_IDLE", "min_timeout": "2s"},
        {"timer": "HTTP_DOWNSTREAM_STREAM_IDLE", "min_timeout": "60s"},
        {"timer": "TRANSPORT_SOCKET_CONNECT", "min_timeout": "3s"},
    ],
}


def bootstrap(
    *, node_id: str, xds_socket: str | Path, admin_socket: str | Path, max_memory_mib: int, max_connections: int
) -> Message:
    """Return the bootstrap configuration. Envoy fetches all else by delta ADS."""
    return base_bootstrap(node_id, xds_socket, _STATISTICS, _RUNTIME) | {
        "admin": {"address": {"pipe": {"path": str(admin_socket), "mode": 0o600}}, "ignore_global_conn_limit": True},
        # A Service without traffic then costs no memory in the worker threads.
        "cluster_manager": {"enable_deferred_cluster_creation": True},
        "deferred_stat_options": {"enable_deferred_creation_stats": True},
        "overload_manager": resource_monitors(max_memory_mib, max_connections) | _overload_actions(),
    }


def _overload_actions() -> Message:
    def above(name: str, share: float) -> Message:
        return {"name": f"envoy.{name}", "triggers": [{"name": HEAP, "threshold": {"value": share}}]}

    def between(name: str, low: float, high: float, *others: str) -> Message:
        scaled = {"scaling_threshold": low, "saturation_threshold": high}
        return {"name": f"envoy.{name}", "triggers": [{"name": each, "scaled": scaled} for each in (HEAP, *others)]}

    return {
        "actions": [
            between("overload_actions.reduce_timeouts", 0.8, 0.9, CONNECTIONS) | {"typed_config": _SHORTER_TIMEOUTS},
            between("overload_actions.reset_high_memory_stream", 0.85, 0.95),
            above("overload_actions.shrink_heap", 0.9),
            above("overload_actions.disable_http_keepalive", 0.95),
            above("overload_actions.stop_accepting_requests", 0.98),
        ],
        "loadshed_points": [above("load_shed_points.tcp_listener_accept", 0.98)],
    }
