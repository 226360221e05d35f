"""Builds the stand-in for a rejected egress gateway policy of which no version is stored. No I/O.

Without a stand-in, the policy's pods would leave the cluster with their nodes' addresses.
"""

import json
from typing import Final

from cilia.manifests.objects import write_json

_LABEL: Final = "cilia.io/rejected-policy"
_NO_NODE: Final = {"matchExpressions": [{"key": _LABEL, "operator": each} for each in ("Exists", "DoesNotExist")]}


def without_gateways(document: str) -> str:
    """Return a policy that selects the same packets, and has no gateway for them."""
    body = json.loads(document)
    spec = body["spec"] if isinstance(body.get("spec"), dict) else {}
    kept = {key: spec[key] for key in ("selectors", "destinationCIDRs", "excludedCIDRs") if key in spec}
    head = {"apiVersion": body["apiVersion"], "kind": body["kind"], "metadata": {"name": body["metadata"]["name"]}}
    return write_json(head | {"spec": kept | {"egressGateway": {"nodeSelector": _NO_NODE}}})
