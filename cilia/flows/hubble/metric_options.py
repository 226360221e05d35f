"""Options of Hubble's metrics that the agent's settings and the migration tool share."""

from typing import Final

CONTEXT_LABELS: Final = tuple(
    f"{side}_{part}" for side in ("source", "destination") for part in ("namespace", "workload", "pod")
)
"""Supported values of Cilium's ``labelsContext``."""
IDENTIFIERS: Final = (
    *("namespace", "pod", "pod-name", "workload", "workload-name", "app"),
    *("identity", "reserved-identity", "dns", "ip"),
)
"""Values of Cilium's ``sourceContext`` and ``destinationContext``."""
OPTIONS: Final = (
    *("dns:query", "flow:l7", "http:v1", "policy:match"),
    *("flows-to-world:any-drop", "flows-to-world:port", "flows-to-world:syn-only"),
)
"""Options of single metrics, as ``metric:option``."""
