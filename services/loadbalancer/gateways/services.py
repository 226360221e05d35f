"""Stores and deletes the Services of the gateways that users apply without Kubernetes.

A Service also names the nodes of its gateway's replicas, so each placement is one atomic change.
"""

import asyncio
import logging
import time
from typing import Final

from msgspec.structs import replace

from cilia.contracts.history import PolicyRevision
from cilia.contracts.labels import BadLabel
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.services import BackendState
from cilia.manifests.errors import BadPolicy
from cilia.model.allocation.catalog import key_of
from cilia.model.allocation.errors import ValueTaken
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.concurrency.time_slice import Steps, run_sliced
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import KvstoreError
from services.loadbalancer.changes.plan import Plan, plan_objects
from services.loadbalancer.changes.store import Store
from services.loadbalancer.config import Config
from services.loadbalancer.feature import Feature
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.gateways.placement import build_service, choose_labels, choose_nodes
from services.loadbalancer.gateways.publication import GatewayPublisher
from services.loadbalancer.state.readers import GATEWAY_AUTHOR, Placement
from services.loadbalancer.tables.cache import Cache

log = logging.getLogger(__name__)

ROUND_SECONDS: Final = 0.2
"""Minimum time between two rounds. A round runs only after a change in etcd, or a failure."""
RETRY_SECONDS: Final = 5.0


def find_changes(gateway: str, tables: GatewayTables) -> dict[str, ServiceObject | None]:
    """Return the gateway's Service if it must be stored, or None for it if it must be deleted.

    Raises:
        ValueTaken: A user's Service has its name.
        BadLabel, BadPolicy: The Service would be invalid.
    """
    cache = tables.cache
    key, workload = key_of(gateway), tables.workloads.get(gateway)
    stored, placed = cache.catalog.objects.get(key), cache.tables.placements.get(gateway)
    if workload is None or workload.is_imported or not workload.service:
        if not (stored and placed) or tables.is_damaged:
            return {}
        if workload or gateway != tables.shared_gateway:
            return {key: None}
        idle = build_service(stored.document, placed._replace(nodes=()))  # keeps the address for the next Ingress
        return {key: replace(idle, author=GATEWAY_AUTHOR, applied_ns=time.time_ns())} if placed.nodes else {}
    if key in cache.catalog.damaged or (stored and not placed):
        raise ValueTaken("", "name", key, "exists already; delete that Service, or rename the gateway")
    members = cache.tables.rosters.get(gateway, ())
    serving = {each.listed.node for each in members if each.listed.state is BackendState.ACTIVE}
    current = placed.nodes if placed else ()
    spec = cache.catalog.specs.get(gateway) if gateway in cache.catalog.on_nodes else None
    allowed = cache.candidates.select(spec.node_selector) if spec and spec.balancing.external_local else None
    nodes = choose_nodes(gateway, workload.replicas, cache.topology, current=current, serving=serving, allowed=allowed)
    placement = Placement(nodes, choose_labels(gateway, workload, cache.catalog))
    wanted = build_service(workload.service, placement)
    if stored and stored.document == wanted.document and gateway in cache.catalog.allocations:
        return {}
    return {key: replace(wanted, author=GATEWAY_AUTHOR, applied_ns=time.time_ns())}


def plan_service(config: Config, gateway: str, tables: GatewayTables) -> Steps[Plan]:
    """Plan the change of one gateway's Service, so that a refusal affects no other gateway."""
    return plan_objects(config, find_changes(gateway, tables), tables.cache, author=GATEWAY_AUTHOR)


class GatewayServices:
    """The leader's loop."""

    def __init__(
        self, config: Config, feature: Feature[GatewayTables], publisher: GatewayPublisher, store: Store
    ) -> None:
        self._feature, self._informer, self._publisher = feature, feature.informer, publisher
        self._config, self._store = config, store

    async def run(self) -> None:
        """Keep the Services up to date, until cancelled."""
        informer = self._informer
        await informer.ready.wait()
        try:
            while True:
                await informer.barrier.wait_for()  # until then, etcd may lack nodes and replicas
                async with informer.turn:
                    revision, gateways = informer.revision, self._list_gateways()
                found = {gateway: await self._update(gateway) for gateway in sorted(gateways)}
                self._feature.tables.refused_services = {name: text for name, text in found.items() if text}
                if not gateways:
                    await self._publisher.workloads_changed.wait_until(lambda: bool(self._list_gateways()))
                    continue
                await asyncio.sleep(ROUND_SECONDS)
                changed = informer.reach(revision + 1)
                await (finishes_within(RETRY_SECONDS, changed) if any(found.values()) else changed)
        finally:
            self._feature.tables.refused_services = {}

    def _list_gateways(self) -> set[str]:
        tables = self._feature.tables
        applied = (name for name, workload in tables.workloads.items() if not workload.is_imported)
        return {*applied, *tables.cache.tables.placements}

    async def _update(self, gateway: str) -> str:
        """Bring one Service up to date. Return why that failed, or the empty string."""

        def plan(_: Cache) -> Steps[Plan]:
            return plan_service(self._config, gateway, self._feature.tables)

        informer = self._informer
        await asyncio.sleep(0)
        try:
            async with informer.turn:
                if not find_changes(gateway, self._feature.tables):
                    return ""
                await run_sliced(plan(informer.cache))  # a refusal must not reach etcd in each round
            await self._store.change(plan, PolicyRevision(GATEWAY_AUTHOR, time.time_ns(), "place gateway", ()))
        except (BadLabel, BadPolicy, KvstoreError, Refused, Unavailable) as error:
            problem = f"failed to store its Service: {error}"
            if problem != self._feature.tables.refused_services.get(gateway):
                log.warning("gateway %s: %s", gateway, problem)
            return problem
        return ""
