"""Builds host policies for tests."""

import json
from typing import Any


def host_policy(name: str, selector: dict[str, str] | None = None, *, audit: bool = False, **spec: Any) -> str:
    """Return a host policy as JSON."""
    metadata = {"name": name, "annotations": {"cilia.io/audit": str(audit).lower()}}
    head = {"apiVersion": "cilium.io/v2", "kind": "CiliumClusterwideNetworkPolicy", "metadata": metadata}
    return json.dumps(head | {"spec": {"nodeSelector": {"matchLabels": selector or {}}, **spec}})


def on_port(port: int | str, **peers: Any) -> dict[str, Any]:
    """Return a rule for one TCP port."""
    return {**peers, "toPorts": [{"ports": [{"port": str(port), "protocol": "TCP"}]}]}
