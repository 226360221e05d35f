"""Moves a replica of a gateway whose replicas are all on one node, once another node can run it.

The scheduler spreads only new pods. It does not move them when the cluster grows.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from cilia.runtime.errors import Unavailable
from services.kubernetes.api.client import Request
from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import NODES
from services.kubernetes.api.scheduling import Node, PodSpec
from services.kubernetes.api.writer import Writer
from services.kubernetes.gateways.managed import gateway_of, metadata_of
from services.kubernetes.gateways.manifests import find_condition
from services.kubernetes.gateways.merging import Json

log = logging.getLogger(__name__)

ROUND_SECONDS: Final = 20.0
MAX_NODES: Final = 100
"""Number of nodes that a round reads. One that fits is enough."""


class _Nodes(Part, frozen=True):
    items: tuple[Node, ...] = ()


def _nodes_by_gateway(pods: Iterable[Json]) -> defaultdict[str, set[str]]:
    nodes = defaultdict[str, set[str]](set)
    for pod in pods:
        nodes[gateway_of(pod)].update(filter(None, [pod["spec"].get("nodeName")]))
    return nodes


def find_crowded(pods: Iterable[Json]) -> dict[str, Json]:
    """Return the newest pod of each gateway that has several pods, all ready and on one node."""
    by_gateway = defaultdict[str, list[Json]](list)
    for pod in pods:
        by_gateway[gateway_of(pod)].append(pod)
    return {
        gateway: max(own, key=lambda each: each["metadata"]["creationTimestamp"])
        for gateway, own in by_gateway.items()
        if len(own) > len({each["spec"].get("nodeName") for each in own}) == 1
        and all(find_condition(each, "Ready", "True") and "deletionTimestamp" not in each["metadata"] for each in own)
    }


class Spreader:
    """Evicts one pod of such a gateway. It tries again only if a further node fits.

    Args:
        pods: The pods of all gateways.
    """

    def __init__(self, api: Writer, pods: Mapping[str, Json]) -> None:
        self._api, self._pods = api, pods
        self._tried: dict[str, set[str]] = {}
        self._stuck: dict[str, str] = {}

    def warnings(self) -> Iterator[str]:
        """Yield the gateways that stay on one node, although another one fits."""
        for gateway, node in self._stuck.items():
            yield f"gateway {gateway}: all its replicas run on {node}; check the free resources of the other nodes"

    async def run(self) -> None:
        """Spread gateways until cancelled."""
        while True:
            await asyncio.sleep(ROUND_SECONDS)
            try:
                await self.spread_once()
            except Unavailable as error:
                log.warning("failed to move a replica of a gateway to another node, will retry: %s", error)

    async def spread_once(self) -> None:
        """Make one round."""
        placed = _nodes_by_gateway(self._pods.values())
        self._tried = {gateway: nodes for gateway, nodes in self._tried.items() if len(placed[gateway]) == 1}
        self._stuck, nodes = {}, None
        for gateway, pod in find_crowded(self._pods.values()).items():
            spec = msgspec.convert(pod["spec"], PodSpec)
            nodes = nodes or await self._list_nodes(spec)
            others = {each.metadata.name for each in nodes if spec.fits(each)} - {spec.node_name}
            if others:
                self._stuck[gateway] = spec.node_name
            if others - self._tried.get(gateway, set()):
                await self._api.evict(metadata_of(pod))
                log.info("evicted a replica of gateway %s, because all run on %s", gateway, spec.node_name)
                self._tried[gateway] = others
                del self._stuck[gateway]

    async def _list_nodes(self, spec: PodSpec) -> tuple[Node, ...]:
        labels = ",".join(f"{key}={value}" for key, value in spec.node_selector.items())
        request = Request("GET", NODES.path(), {"labelSelector": labels, "limit": str(MAX_NODES)})
        return (await self._api.client.call(request, _Nodes)).items
