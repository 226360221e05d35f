"""Chooses the nodes of a gateway's replicas without Kubernetes, and builds its Service. No I/O."""

import json
from collections.abc import Container, Sequence
from contextlib import suppress
from functools import lru_cache
from heapq import nsmallest
from typing import cast

from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.gateways import GATEWAY_LABEL, GatewayWorkload
from cilia.contracts.names import is_label
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.specs import Spec
from cilia.manifests.errors import BadPolicy
from cilia.model.allocation.catalog import Catalog, key_of
from cilia.model.balancing.parse import parse_objects
from cilia.model.gateway.objects import Namespace
from services.loadbalancer.state.readers import Placement, read_placement
from services.loadbalancer.state.topology import Topology, ring_point


def choose_nodes(
    gateway: str,
    count: int,
    topology: Topology,
    *,
    current: Sequence[str],
    serving: Container[str],
    allowed: Container[str] | None = None,
) -> tuple[str, ...]:
    """Return the nodes that must run a replica.

    A usable node keeps its replica. Any other node keeps a serving replica until all chosen nodes
    serve, or for as long as no node is usable.

    Args:
        allowed: With node IPAM, the nodes whose addresses the gateway may have.
    """

    def is_usable(node: str) -> bool:
        is_allowed = allowed is None or node in allowed
        return is_allowed and topology.is_live(node) and topology.sites[node].accepts_gateways

    chosen = sorted(filter(is_usable, current), key=lambda node: node not in serving)[:count]
    if len(chosen) < count:
        others = (node for node in topology.sites if is_usable(node) and node not in chosen)
        chosen += nsmallest(count - len(chosen), others, key=lambda node: ring_point(f"{gateway} {node}"))
    if not chosen or any(node not in serving for node in chosen):
        chosen += [node for node in current if node not in chosen and node in serving and node in topology.sites]
    return tuple(sorted(chosen))


def choose_labels(gateway: str, workload: GatewayWorkload, catalog: Catalog) -> tuple[str, ...]:
    """Return the security labels of a gateway's replicas."""
    found = catalog.objects.get(f"{Namespace.kind}//{gateway.partition('/')[0]}")
    of_namespace = dict(spec.labels) if found and isinstance(spec := cast(Spec, found.spec), Namespace) else {}
    name = workload.source.rpartition("/")[2]
    fits_label = is_label(name.replace(".", "-"))
    return tuple(sorted(map(str, replica_labels(gateway, of_namespace, name if fits_label else ""))))


def is_service_current(gateway: str, workload: GatewayWorkload, catalog: Catalog) -> bool:
    """Return True if the stored Service matches the workload, wherever the replicas are."""
    stored = catalog.objects.get(key_of(gateway))
    with suppress(BadPolicy):
        if stored and (placement := read_placement(stored)):
            return stored.document == build_service(workload.service, placement).document
    return False


@lru_cache(maxsize=4096)
def build_service(template: str, placement: Placement) -> ServiceObject:
    """Return a workload's Service, which selects only the gateway's replicas. Raises BadPolicy."""
    manifest = json.loads(template)
    metadata = manifest["metadata"]
    metadata["annotations"] = metadata.get("annotations", {}) | placement.annotations
    manifest["spec"]["selector"] = {GATEWAY_LABEL: metadata["name"]}
    (service,) = parse_objects(json.dumps(manifest), "gateway", metadata["namespace"])
    return service
