"""Translates listeners into Envoy's resources, in their JSON form. No I/O.

Equal input gives equal resources. Envoy drains the connections of a filter chain that changes, so
chains only refer to the things that may change: rules are routes, certificates are SDS secrets, and
the verdict of a connection that is not HTTP is metadata of its cluster.
"""

from services.proxy.resources.listeners import listener_name, resources_for
from services.proxy.resources.messages import CLUSTER, LISTENER, ROUTES, SECRET, Message, Resources, pack
from services.proxy.resources.startup import bootstrap, shared_resources

__all__ = [
    "CLUSTER",
    "LISTENER",
    "ROUTES",
    "SECRET",
    "Message",
    "Resources",
    "bootstrap",
    "listener_name",
    "pack",
    "resources_for",
    "shared_resources",
]
