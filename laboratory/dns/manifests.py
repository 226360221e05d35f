"""Builds test policies with DNS rules and toFQDNs. The default DNS server is kube-dns."""

import json
from collections.abc import Sequence
from typing import Any, Final

SERVER_NAMESPACE: Final = "kube-system"
SERVER_LABELS: Final = {"k8s-app": "kube-dns"}
SERVER: Final = {"toEndpoints": [{"matchLabels": {"io.kubernetes.pod.namespace": SERVER_NAMESPACE, **SERVER_LABELS}}]}


def by_name(
    connect: Sequence[str], ask: Sequence[str] = ("*",), *, app: str = "client", port: int = 53, server: Any = SERVER
) -> str:
    """Return a policy that lets an app resolve the names in ``ask`` and reach ``connect``."""
    lookups = {"ports": [{"port": str(port), "protocol": "ANY"}], "rules": {"dns": _selectors(ask)}}
    egress = [{**server, "toPorts": [lookups]}, {"toFQDNs": _selectors(connect)}]
    return json.dumps(
        {
            "apiVersion": "cilium.io/v2",
            "kind": "CiliumNetworkPolicy",
            "metadata": {"name": app, "namespace": "default"},
            "spec": {"endpointSelector": {"matchLabels": {"app": app}}, "egress": egress},
        }
    )


def _selectors(patterns: Sequence[str]) -> list[dict[str, str]]:
    return [{"matchPattern" if "*" in pattern else "matchName": pattern} for pattern in patterns]
