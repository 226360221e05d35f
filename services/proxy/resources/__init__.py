"""Translates HTTP and TLS policy rules into Envoy's xDS resources, in JSON form. No I/O.

Envoy drains the connections of a filter chain whenever the chain changes. The output is therefore
deterministic, and everything that may change is kept outside the chains. HTTP rules become routes,
and certificates become SDS secrets. The verdict for a non-HTTP connection is stored in the metadata
of an Envoy cluster.
"""

from cilia.envoy.xds.messages import CLUSTER, LISTENER, ROUTES, SECRET, Message, Resources, pack
from services.proxy.resources.listeners import resources_for
from services.proxy.resources.startup import bootstrap, shared_resources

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
