"""Joins the tables of gateways into one view for each gateway."""

import json
from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final

from msgspec import Struct

from cilia.client.session import Session
from cilia.contracts.gateway_routes import GatewayRoute
from cilia.contracts.gateways import (
    AGENT_GATEWAY_AWAIT,
    GATEWAY_STATUS,
    GATEWAY_WORKLOADS,
    GATEWAYS,
    AwaitGateway,
    GatewayListener,
    GatewayObjectStatus,
    GatewayOptions,
    GatewayReplica,
    GatewayReplicas,
    GatewayWorkload,
    gateway_shard,
)
from cilia.contracts.ids import NodeName
from cilia.contracts.kinds import kind_of
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.contracts.services import BACKENDS, SERVICES, Backend, BackendKey, BackendState, Service, shard_of
from cilia.model.policy.reduction.values import elements_of, fields_of
from cilia.runtime.errors import Failure, Unknown

Parts = dict[str, GatewayOptions | GatewayListener | GatewayRoute]
NO_GATEWAYS: Final = (
    "the cluster has no gateways; apply a Gateway or an Ingress of the class cilium "
    "(Kubernetes needs the Helm value gatewayAPI.enabled or ingressController.enabled)"
)
AGENT_SECONDS: Final = 3.0


class GatewaySummary(Struct, frozen=True):
    """A gateway in ``cilia gateway list``."""

    name: str
    """``namespace/name`` of its Gateway, or else its ID."""
    id: str
    source: str
    addresses: tuple[str, ...]
    ports: tuple[int, ...]
    routes: int
    ready_replicas: int
    wanted_replicas: int
    problems: tuple[str, ...]
    """Those of the gateway, and of all objects that configure it."""


class ReplicaView(Struct, frozen=True):
    """A replica, with its state as a backend of the gateway's Service."""

    pod: str
    node: str
    state: str
    report: GatewayReplica | None
    """None if its agent does not report it."""


class GatewayDetails(Struct, frozen=True):
    """A gateway in ``cilia gateway status``."""

    gateway: GatewaySummary
    listeners: tuple[GatewayListener, ...]
    objects: dict[str, GatewayObjectStatus]
    replicas: tuple[ReplicaView, ...]


def problems_of(status: GatewayObjectStatus) -> Iterator[str]:
    """Yield the conditions of an object that mean a fault, in words."""
    groups = [("", status.conditions), *(("", each.conditions) for each in status.parents)]
    groups += ((f"listener {each.name}: ", each.conditions) for each in status.listeners)
    for place, conditions in groups:
        for each in conditions:
            if each.is_problem:
                yield f"{place}{each.type}={each.status} ({each.reason}) {each.message}".rstrip()


def hosts_of(document: str) -> set[str]:
    """Return the host patterns of a Gateway, a route or an Ingress, whose spec may be invalid."""
    spec = fields_of(json.loads(document).get("spec"))
    items = map(fields_of, elements_of(spec.get("listeners") or spec.get("rules")))
    hosts = elements_of(spec.get("hostnames")) or [each.get("hostname") or each.get("host") for each in items]
    return {str(each or "").lower() for each in hosts} or {""}


async def has_gateways(session: Session) -> bool:
    """Return True if a Gateway or Ingress is stored."""
    page = await session.call(LOADBALANCER_GET, GetObjects(kinds=("Gateway", "Ingress")))
    return bool(page.documents)


@dataclass(slots=True)
class Gateways:
    """A snapshot of all gateways, and of the Services that have been read for them."""

    session: Session
    workloads: dict[str, GatewayWorkload] = field(default_factory=dict)
    statuses: dict[str, GatewayObjectStatus] = field(default_factory=dict)
    services: dict[str, Service] = field(default_factory=dict)
    backends: defaultdict[str, dict[BackendKey, Backend]] = field(default_factory=lambda: defaultdict(dict))

    @classmethod
    async def read(cls, session: Session) -> "Gateways":
        """Read the gateways with their Services."""
        if not await has_gateways(session):
            return cls(session)
        found = cls(session, await session.read(GATEWAY_WORKLOADS), await session.read(GATEWAY_STATUS))
        await found.read_services(found.workloads)
        return found

    async def read_services(self, names: Collection[str]) -> None:
        """Add some Services and their backends."""
        if shards := set(map(shard_of, names)):
            self.services |= await self.session.read(SERVICES, shards=shards)
            for key, row in (await self.session.read(BACKENDS, shards=shards)).items():
                if key.service in names:
                    self.backends[key.service][key] = row

    async def read_parts(self, gateways: Collection[str]) -> dict[str, Parts]:
        """Return the configuration of some gateways."""
        parts: dict[str, Parts] = {each: {} for each in gateways}
        for key, row in (await self.session.read(GATEWAYS, shards=set(map(gateway_shard, gateways)))).items():
            parts[key.gateway][key.name] = row.value
        return parts

    @property
    def rejected(self) -> list[str]:
        """The problems of objects that configure no gateway."""
        idle = {key: each for key, each in self.statuses.items() if self.workloads.keys().isdisjoint(each.gateways)}
        return [f"{key}: {text}" for key in sorted(idle) for text in problems_of(idle[key])]

    def name_of(self, gateway: str) -> str:
        """Return the name that commands show for a gateway's ID."""
        kind, _, name = self.workloads[gateway].source.partition("/")
        return name if kind == "Gateway" else gateway

    def find(self, name: str, namespace: str | None) -> str:
        """Return a gateway's ID, given that or the name of its Gateway or Ingress.

        Raises:
            Unknown, Failure: There is no such object, or it has no gateway.
        """
        name = name if "/" in name else f"{namespace or 'default'}/{name}"
        if name in self.workloads:
            return name
        for key in (f"Gateway/{name}", f"Ingress/{name}", name):
            if status := self.statuses.get(key):
                if gateway := next((each for each in status.gateways if each in self.workloads), ""):
                    return gateway
                raise Failure(f"{key} is not served: {'; '.join(problems_of(status))}")
        raise Unknown("gateway", name, map(self.name_of, self.workloads))

    def addresses_of(self, gateway: str) -> tuple[str, ...]:
        """Return a gateway's public addresses, or else its ClusterIPs."""
        status, row = self.statuses.get(self.workloads[gateway].source), self.services.get(gateway)
        if status and status.addresses:
            return status.addresses
        return (row.balancer_ips + row.external_ips or row.cluster_ips) if row else ()

    def ready_replicas(self, gateway: str) -> dict[str, str]:
        """Return the pod and one address of each replica that gets new connections."""
        return {row.pod: key.address for key, row in self.backends[gateway].items() if row.state is BackendState.ACTIVE}

    def summarize(self, gateway: str) -> GatewaySummary:
        """Return a gateway's summary."""
        workload, objects, service = self.workloads[gateway], self._objects_of(gateway), self.services.get(gateway)
        # Kubernetes may have scaled the Deployment.
        pods = {row.pod for row in self.backends[gateway].values() if row.state is not BackendState.TERMINATING}
        return GatewaySummary(
            name=self.name_of(gateway),
            id=gateway,
            source=workload.source,
            addresses=self.addresses_of(gateway),
            ports=tuple(sorted({each.port for each in service.ports})) if service else (),
            routes=sum(kind_of(key).endswith(("Route", "Ingress")) for key in objects),
            ready_replicas=len(self.ready_replicas(gateway)),
            wanted_replicas=len(pods) if workload.is_imported and pods else workload.replicas,
            problems=tuple(f"{key}: {text}" for key, status in objects.items() for text in problems_of(status)),
        )

    async def read_details(self, gateway: str) -> GatewayDetails:
        """Return a gateway's listeners and objects, and ask the agents about its replicas."""
        parts = (await self.read_parts([gateway]))[gateway]
        listeners = tuple(part for _, part in sorted(parts.items()) if isinstance(part, GatewayListener))
        return GatewayDetails(
            self.summarize(gateway), listeners, self._objects_of(gateway), await self.read_replicas(gateway)
        )

    async def read_replicas(self, gateway: str) -> tuple[ReplicaView, ...]:
        """Return a gateway's replicas, with the reports of their agents."""
        pods = {(row.node, row.pod.rpartition("/")[2]): row for row in self.backends[gateway].values()}
        nodes = {NodeName(node) for node, _ in pods if node}
        responses = await self.session.call_nodes(nodes, AGENT_GATEWAY_AWAIT, AwaitGateway(gateway), AGENT_SECONDS)
        reports = {
            (str(node), each.pod.rpartition("/")[2]): each
            for node, response in responses.items()
            if isinstance(response, GatewayReplicas)
            for each in response.replicas
        }
        return tuple(
            ReplicaView(row.pod, row.node, row.state.name.lower(), reports.get(key))
            for key, row in sorted(pods.items())
        )

    def _objects_of(self, gateway: str) -> dict[str, GatewayObjectStatus]:
        return dict(sorted(pair for pair in self.statuses.items() if gateway in pair[1].gateways))
