"""Translates HTTP and TLS policy rules into Envoy's xDS resources, in JSON form. No I/O.

Envoy drains the connections of a filter chain whenever the chain changes. The output is therefore
deterministic, and everything that may change is kept outside the chains. HTTP rules become routes,
and certificates become SDS secrets. The verdict for a non-HTTP connection is stored in the metadata
of an Envoy cluster.
"""

from pathlib import Path

from cilia.envoy.xds.messages import CLUSTER, LISTENER, ROUTES, SECRET, Message, Resources, pack
from cilia.envoy.xds.startup import base_bootstrap
from services.proxy.resources import clusters
from services.proxy.resources.listeners import resources_for
from services.proxy.resources.overload import RESET_STREAMS
from services.proxy.resources.stream_reports import OPEN_REQUESTS

__all__ = [
    "CLUSTER",
    "LISTENER",
    "ROUTES",
    "SECRET",
    "Message",
    "Resources",
    "bootstrap",
    "pack",
    "resources_for",
    "shared_resources",
]


# Builds Envoy's bootstrap configuration, and the resources that all listeners share.


def shared_resources() -> Resources:
    """Return the resources that every listener needs."""
    closed = {"name": clusters.CLOSED, "type": "STATIC"}
    return {CLUSTER: {clusters.PLAIN_HTTP: clusters.http_cluster(clusters.PLAIN_HTTP), clusters.CLOSED: closed}}


def bootstrap(*, node_id: str, xds_socket: str | Path, admin_socket: str | Path | None = None) -> Message:
    """Return the file with which Envoy starts. It fetches all else by delta ADS."""
    statistics = [{"prefix": prefix} for prefix in ("server.", "listener_manager.", "filesystem.")]
    statistics += [{"suffix": OPEN_REQUESTS}, {"exact": RESET_STREAMS}]
    return base_bootstrap(node_id, xds_socket, statistics) | {
        # Envoy obeys or removes the headers with this prefix. It does not obey x-envoy-*.
        "header_prefix": "x-cilia-proxy",
        **({"admin": {"address": {"pipe": {"path": str(admin_socket), "mode": 0o600}}}} if admin_socket else {}),
    }
