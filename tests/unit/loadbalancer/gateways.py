"""A loadbalancer with the Gateway shop/edge, and agents that report about its two replicas."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, patch

from msgspec.json import encode

from cilia.bus.rpc.calls import serve_node
from cilia.contracts.announcements import Condition
from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.gateways import AGENT_GATEWAY_AWAIT, GATEWAY_LABEL, AwaitGateway, GatewayReplica, GatewayReplicas
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.labels import canonical
from cilia.contracts.loadbalancer import (
    AGENT_SERVICES_AWAIT,
    AwaitServices,
    DeleteServices,
    ServicesChanged,
    ServicesInForce,
)
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.tables import Endpoint
from laboratory.balancing.manifests import Manifest
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.gateways.placement import build_service
from services.loadbalancer.state.readers import GATEWAY_AUTHOR, Placement
from tests.unit.loadbalancer.replica import Replica, running
from tests.unit.loadbalancer.world import KEYS, pool, service

EDGE, EDGE_KEY = "shop/cilium-gateway-edge", "Gateway/shop/edge"
GROUP = "gateway.networking.k8s.io"


def manifest(kind: str, name: str, namespace: str = "shop", **spec: Any) -> Manifest:
    return {"apiVersion": f"{GROUP}/v1", "kind": kind, "metadata": {"name": name, "namespace": namespace}, "spec": spec}


def gateway(*secrets: str, **http: str) -> Manifest:
    """Return the Gateway, with an HTTPS listener for each secret."""
    listeners: list[Manifest] = [{"name": "http", "port": 80, "protocol": "HTTP", **http}]
    for namespace, name in (each.split("/") for each in secrets):
        tls = {"certificateRefs": [{"namespace": namespace, "name": name}]}
        listeners.append({"name": name, "port": 443, "protocol": "HTTPS", "hostname": f"{name}.test", "tls": tls})
    return manifest("Gateway", "edge", gatewayClassName="cilium", listeners=listeners)


def route(name: str = "site", backend: str = "web", parent: str = "edge", **spec: Any) -> Manifest:
    rules = [{"backendRefs": [{"name": backend, "port": 80}]}]
    return manifest("HTTPRoute", name, parentRefs=[{"name": parent}], rules=rules, **spec)


class Scene:
    """The agents confirm everything, except those that are silent or have a frozen replica."""

    def __init__(self, replica: Replica) -> None:
        self.replica, self.etcd, self.apply = replica, replica.etcd, replica.apply
        self.frozen: set[str] = set()
        self.silent: set[str] = set()
        self.refused: dict[str, str] = {}
        replica.tasks.append(asyncio.create_task(replica.gateways.leader_loops["gateway checks"]()))
        for node in map(NodeName, ("n1", "n2")):
            calls = AGENT_GATEWAY_AWAIT.handled_by(partial(self._report, node))
            calls |= AGENT_SERVICES_AWAIT.handled_by(self._confirm)
            replica.tasks.append(asyncio.create_task(serve_node(replica.bus, node, calls)))

    @property
    def tables(self) -> GatewayTables:
        return self.replica.gateways.tables

    @property
    def programmed(self) -> Condition:
        return next(each for each in self.tables.statuses[EDGE_KEY].conditions if each.type == "Programmed")

    async def delete(self, *keys: str, dry_run: bool = False) -> ServicesChanged:
        return await self.replica.requests.delete(DeleteServices(keys, dry_run=dry_run))

    async def wait(self, changed: ServicesChanged) -> Realised:
        return await self.replica.waiter.wait(
            WaitRealised(changed.revision, 5, tuple(each.key for each in changed.changes))
        )

    async def start_replicas(self) -> None:
        await self.replica.informer.catch_up()
        made, labels = json.loads(self.tables.workloads[EDGE].service), replica_labels(EDGE)
        made["spec"]["selector"] = {GATEWAY_LABEL: made["metadata"]["name"]}
        made["metadata"].pop("annotations", None)
        await self.apply(made)
        found = build_service(
            self.tables.workloads[EDGE].service, Placement(("n1", "n2"), tuple(sorted(map(str, labels))))
        )
        self.etcd.set(KEYS.services + found.spec.key, encode(ServiceObject(found.spec, found.document, GATEWAY_AUTHOR)))
        self.etcd.set(KEYS.identity(Identity(900)), canonical(labels).encode())
        for at in (1, 2):
            row = Endpoint(NodeName(f"n{at}"), EndpointId(9), Identity(900), f"10.244.{at}.9", name=f"edge-n{at}")
            self.etcd.set(KEYS.endpoint(row.node, row.id), encode(row))
        await asyncio.sleep(1)

    async def _report(self, node: str, request: AwaitGateway) -> GatewayReplicas:
        await asyncio.sleep(4 if node in self.silent else 0.01)
        sequence = 1 if node in self.frozen else request.sequence
        return GatewayReplicas((GatewayReplica(f"edge-{node}", sequence, refused=self.refused),))

    async def _confirm(self, _: AwaitServices) -> ServicesInForce:
        return ServicesInForce(True)


@asynccontextmanager
async def serving(*, is_started: bool = True) -> AsyncIterator[Scene]:
    with patch("services.loadbalancer.requests.require_known_kinds", AsyncMock()):
        async with running() as replica:
            scene = Scene(replica)
            if is_started:
                await scene.apply(pool(), service(), gateway(), route())
                await scene.start_replicas()
            yield scene
