"""Keeps the Deployment, disruption budget, Service and EndpointSlices of each gateway."""

import asyncio
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Raw

from cilia.contracts.gateways import GatewayObjectStatus, GatewayWorkload
from cilia.contracts.kinds import kind_of
from cilia.contracts.names import is_subdomain
from cilia.model.balancing.backends import SERVICE_NAME
from cilia.model.gateway.exposure import chooses_balancer
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import Conflict, NotFound, Rejected
from services.kubernetes.api.objects import Metadata, Object
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import DEPLOYMENTS, ENDPOINT_SLICES, NAMESPACES, PODS, SERVICES, Resource
from services.kubernetes.api.store import Store
from services.kubernetes.api.writer import Writer
from services.kubernetes.config import GatewaysConfig
from services.kubernetes.gateways import manifests
from services.kubernetes.gateways.managed import ManagedKind, gateway_of, metadata_of
from services.kubernetes.gateways.manifests import Failure, owner_reference
from services.kubernetes.gateways.merging import Json
from services.kubernetes.gateways.ownership import is_ours
from services.kubernetes.gateways.spreading import Spreader
from services.kubernetes.imports.services import SOURCE
from services.kubernetes.imports.sources import Sources
from services.kubernetes.workqueue import WorkQueue

BUDGETS: Final = Resource("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets")
MAX_CONCURRENT_GATEWAYS: Final = 8
KEEP_SECONDS: Final = 30.0
"""How long the objects of a gateway stay if its Gateway or Ingress still exists. The address then
survives the replacement of a class.
"""
ENDPOINTS: Final = Resource("v1", "Endpoints", "endpoints")
DUMMY_ADDRESS: Final = "192.192.192.192"
"""The only endpoint of Cilium's Service. It is a public address, so it must get no traffic."""


class Infrastructure:
    """Copies the table ``gatewayworkloads`` to Kubernetes.

    Attributes:
        queue: The IDs of the gateways to reconcile.
        failures: The current failure of each gateway that has one.
        reflectors: The watches, whose loops must be run too.
    """

    def __init__(
        self,
        api: Writer,
        config: GatewaysConfig,
        *,
        sources: Sources,
        workloads: Mapping[str, GatewayWorkload],
        statuses: Mapping[str, GatewayObjectStatus],
    ) -> None:
        self.queue = WorkQueue("gateway", self._reconcile, max_delay_seconds=10.0)
        self.failures = Store[Failure]()
        self._api, self._config, self._sources = api, config, sources
        self._workloads, self._statuses = workloads, statuses
        self._services, self._slices = (ManagedKind(api, each, self.queue.add) for each in (SERVICES, ENDPOINT_SLICES))
        self._deployments, self._budgets, self._pods = (
            ManagedKind(api, each, self.queue.add, config.namespace) for each in (DEPLOYMENTS, BUDGETS, PODS)
        )
        self._namespaces = Reflector(api.client, NAMESPACES, _read_metadata, metadata_only=True, only=config.namespace)
        self._written = (self._slices, self._services, self._budgets, self._deployments)
        self.reflectors = (*self._written, self._pods, self._namespaces)
        self.spreader = Spreader(api, self._pods.objects)
        self._deadlines: dict[str, float] = {}

    async def run(self) -> None:
        """Reconcile gateways until cancelled. Both tables must be complete."""
        for each in self.reflectors:
            await each.complete.wait()
        await self.queue.run(MAX_CONCURRENT_GATEWAYS)

    async def _reconcile(self, gateway: str) -> bool:
        workload = self._workloads.get(gateway)
        if workload is None:
            self.failures.put(gateway, None)
            return await self._collect(gateway)
        self._deadlines.pop(gateway, None)
        if workload.source and not self._sources.get(workload.source):
            return False  # the table is behind the API server
        failure = await self._apply(gateway, workload)
        of_pods = manifests.find_pod_failure(self._deployments.of(gateway), self._pods.of(gateway))
        self.failures.put(gateway, failure or of_pods)
        return failure is None

    async def _apply(self, gateway: str, workload: GatewayWorkload) -> Failure | None:
        config = self._config
        if not workload.service:  # an existing Service keeps its address until a listener is valid again
            await self._slices.prune(gateway)
            return None
        if not (namespace := self._namespaces.objects.get(config.namespace)):
            return Failure(f"the namespace {config.namespace} does not exist", affects_traffic=True)
        # The pods' namespace owns the slices, so that they cannot outlive the pods' addresses.
        owner = home = owner_reference(NAMESPACES, namespace)
        if source := self._sources.get(workload.source):
            owner = owner_reference(self._sources.reflectors[kind_of(workload.source)].resource, source.metadata)
        actual = await self._services.fetch(gateway)
        if actual and not may_adopt(actual, gateway, workload.source):
            await self._slices.prune(gateway)
            message = f"the Service {gateway} exists, and does not belong to this gateway; delete it"
            return Failure(message, affects_traffic=True, is_conflict=True)
        service = manifests.build_service(gateway, workload, owner)
        failures = [await _attempt(SERVICES, self._apply_service(gateway, actual, service))]
        if failures[0] and not actual and not self._deployments.of(gateway):
            return failures[0]  # a namespace's quota of Services thus also limits its gateways' pods
        if failures[0] and actual and (field := find_missing_restriction(actual, service)):
            await self._slices.prune(gateway)
            closed = f"it gets no traffic without {field}; to get a new load balancer, delete the Service {gateway}"
            return Failure(f"{failures[0].message}; {closed}", affects_traffic=True)
        for kind, wanted in (
            (self._slices, [*manifests.build_slices(gateway, workload, self._pods.of(gateway), home)]),
            (self._deployments, [manifests.build_deployment(gateway, workload, config)]),
            (self._budgets, [manifests.build_budget(gateway, workload, config)]),
        ):
            failures.append(await _attempt(kind.resource, kind.sync(gateway, wanted)))
        return next(filter(None, failures), None)

    async def _apply_service(self, gateway: str, actual: Json | None, desired: Json) -> None:
        if gateway not in self._services.objects:
            await delete_dummy_endpoints(self._api, gateway)
        await self._services.apply(actual, desired)

    async def _collect(self, gateway: str) -> bool:
        """Delete the objects of a gateway that has no row. Return False if it is too early."""
        is_shared = any(not each["metadata"]["annotations"].get(SOURCE) for each in self._services.of(gateway))
        kept = self._services if is_shared and self._config.ingress else None  # its address is in DNS
        kinds = [kind for kind in self._written if kind is not kept]
        left = [each for kind in kinds for each in kind.of(gateway)]
        source = _read_source(gateway, left[-1]) if left else ""
        if left and not (source and await self._sources.is_unwanted(source)):
            now = asyncio.get_running_loop().time()
            if await self._expects_row(gateway, source):
                self._deadlines.pop(gateway, None)
                return False
            if now < self._deadlines.setdefault(gateway, now + KEEP_SECONDS):
                return False
        for kind in kinds:
            if gateway not in self._workloads:
                await kind.prune(gateway)
        self._deadlines.pop(gateway, None)
        return True

    async def _expects_row(self, gateway: str, source: str) -> bool:
        """Return True if the table may only be behind the API server, as after a loss of etcd."""
        is_shared = not source and self._config.ingress
        for key in await self._sources.wait_listed("Ingress") if is_shared else [source]:
            row = self._statuses.get(key)
            if (row is None or gateway in row.gateways) and is_ours(self._sources.get, key):
                return True
        return False


async def _attempt(resource: Resource, writing: Awaitable[None]) -> Failure | None:
    try:
        await writing
    except Conflict:
        raise
    except Rejected as error:
        message = f"failed to write the {resource.kind}: {error.status.message}"
        return Failure(message, affects_traffic=resource in (SERVICES, ENDPOINT_SLICES))
    return None


def find_missing_restriction(actual: Json, desired: Json) -> str:
    """Return a field that decides who can reach a Service, and that lacks its desired value."""
    for field in ("type", "loadBalancerClass", "loadBalancerSourceRanges"):
        if desired["spec"].get(field) and desired["spec"][field] != actual["spec"].get(field):
            return f"spec.{field}"
    for field in ("annotations", "labels"):
        for key, value in desired["metadata"][field].items():
            if chooses_balancer(key, value) and actual["metadata"].get(field, {}).get(key) != value:
                return str(key)
    return ""


def _read_source(gateway: str, body: Json) -> str:
    """Return the key in an object's annotation if it is valid, because a tenant can edit it."""
    source: str = body["metadata"]["annotations"].get(SOURCE, "")
    (place, _, name), namespace = source.rpartition("/"), gateway.partition("/")[0]
    return source if place in (f"Gateway/{namespace}", f"Ingress/{namespace}") and is_subdomain(name) else ""


def _read_metadata(text: Raw) -> Metadata:
    return msgspec.json.decode(text, type=Object).metadata


# Takes over the Service that Cilium has created for a Gateway or an Ingress.


def may_adopt(service: Json, gateway: str, source: str) -> bool:
    """Return True if Cilia or Cilium has created a Service for this gateway."""
    about = service["metadata"]
    if gateway_of(service) == gateway:
        return True
    if service["spec"].get("selector"):
        return False
    if not source:
        return "cilium.io/ingress" in about.get("labels", {})
    owners = about.get("ownerReferences", ())
    return any(f"{each['kind']}/{about['namespace']}/{each['name']}" == source for each in owners)


async def delete_dummy_endpoints(api: Writer, gateway: str) -> None:
    """Delete Cilium's endpoint of a Service. Older versions wrote Endpoints, newer ones a slice."""
    namespace, _, name = gateway.partition("/")
    found = await api.client.find(Request("GET", ENDPOINTS.path(gateway)), gateway, Json) or {}
    if any(each["ip"] == DUMMY_ADDRESS for part in found.get("subsets", ()) for each in part.get("addresses", ())):
        await api.delete(ENDPOINTS, metadata_of(found))
    request = Request("GET", ENDPOINT_SLICES.path(f"{namespace}/"), {"labelSelector": f"{SERVICE_NAME}={name}"})
    for item in (await api.client.call(request, Json)).get("items") or ():
        if any(DUMMY_ADDRESS in each["addresses"] for each in item.get("endpoints") or ()):
            with suppress(NotFound):  # the mirror of Endpoints is deleted with them
                await api.delete(ENDPOINT_SLICES, metadata_of(item))
