"""Builds Envoy's bootstrap configuration, and the resources that all listeners share."""

from pathlib import Path
from typing import Final

from cilia.xds.messages import CLUSTER, FROM_SUPERVISOR, NO_TIMEOUT, Message, Resources, typed
from services.proxy.resources import clusters
from services.proxy.resources.overload import RESET_STREAMS
from services.proxy.resources.stream_reports import OPEN_REQUESTS

_SUPERVISOR: Final = "supervisor"
_RUNTIME: Final = {
    "re2.max_program_size.error_level": 1 << 30,  # the policy component has its own limit
    # Otherwise one allowed value of a repeated header would let the other values pass.
    "envoy.reloadable_features.match_headers_individually": False,
    "envoy.reloadable_features.fixed_heap_use_allocated": True,  # freed memory ends an overload
}


def shared_resources() -> Resources:
    """Return the resources that every listener needs."""
    closed = {"name": clusters.CLOSED, "type": "STATIC"}
    return {CLUSTER: {clusters.PLAIN_HTTP: clusters.http_cluster(clusters.PLAIN_HTTP), clusters.CLOSED: closed}}


def bootstrap(*, node_id: str, xds_socket: str | Path, admin_socket: str | Path | None = None) -> Message:
    """Return the file with which Envoy starts. It fetches all else by delta ADS."""
    retry = {"retry_back_off": {"base_interval": "0.05s", "max_interval": "0.5s"}}
    service = {"envoy_grpc": {"cluster_name": _SUPERVISOR, "retry_policy": retry}}
    statistics = [{"prefix": prefix} for prefix in ("server.", "listener_manager.", "filesystem.")]
    statistics += [{"suffix": OPEN_REQUESTS}, {"exact": RESET_STREAMS}]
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
            "layers": [{"name": "static", "static_layer": _RUNTIME}, {"name": "admin", "admin_layer": {}}]
        },
        # Other statistics would cost time for each request and memory for each listener.
        "stats_config": {"stats_matcher": {"inclusion_list": {"patterns": statistics}}},
        "stats_flush_on_admin": True,
        # Envoy obeys or removes the headers with this prefix. It does not obey x-envoy-*.
        "header_prefix": "x-cilia-proxy",
        **({"admin": {"address": {"pipe": {"path": str(admin_socket), "mode": 0o600}}}} if admin_socket else {}),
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
