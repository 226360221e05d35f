"""The part of ``--wait`` that concerns gateways."""

import asyncio
import time
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from itertools import chain

from msgspec.structs import replace

from cilia.bus.rpc.node_poll import MAX_REASONS, poll_until
from cilia.contracts.gateway_secrets import SecretCheck
from cilia.contracts.gateways import GatewayKey
from cilia.contracts.ids import NodeName
from cilia.contracts.kinds import kind_of
from cilia.contracts.loadbalancer import ServicesInForce
from cilia.contracts.names import display_key
from cilia.model.gateway.facts import read_ports
from services.loadbalancer.feature import Feature, FeatureWait
from services.loadbalancer.gateways.checks import describe_shortage, find_replicas, survey_replicas
from services.loadbalancer.gateways.derivation import GATEWAY_KINDS, GatewayTables
from services.loadbalancer.gateways.placement import is_service_current
from services.loadbalancer.gateways.publication import GatewayPublisher
from services.loadbalancer.gateways.reports import Report, Survey, describe_problems, describe_unprogrammed


class GatewayWait(FeatureWait):
    """One client's wait for the objects of a change."""

    def __init__(
        self, feature: Feature[GatewayTables], publisher: GatewayPublisher, revision: int, keys: Collection[str]
    ) -> None:
        super().__init__([key for key in keys if kind_of(key) in GATEWAY_KINDS or kind_of(key) == "Secret"])
        self._feature, self._informer, self._publisher, self._revision = feature, feature.informer, publisher, revision
        self._keys = dict.fromkeys(key for key in keys if kind_of(key) in GATEWAY_KINDS)
        self._secrets = [key.partition("/")[2] for key in keys if kind_of(key) == "Secret"]
        self._affected: set[str] = set()
        self._required: set[str] = set()
        """The gateways of the change's objects. Unlike other affected ones, they need replicas."""
        self._services: set[str] = set()
        """The Services of the gateways that the change defines."""
        self._late: dict[str, Collection[NodeName]] = {}
        """By gateway, the nodes whose replicas have not confirmed the change."""
        self._reasons: dict[str, str] = {}
        self._confirmed: dict[NodeName, int] = {}
        """The Unix time in ns at which each node's replicas confirmed the change."""

    def find_services(self, names: Collection[str]) -> Iterable[str]:
        """Find the gateways that the change and its Services affect."""
        tables, changed = self._feature.tables, self._publisher.changed_by(self._revision)
        statuses = {key: tables.statuses[key] for key in self._keys if key in tables.statuses}
        self._required = {gateway for each in statuses.values() for gateway in each.gateways}
        if changed is None:
            changed = set(tables.workloads if len(statuses) < len(self._keys) else ())
        namespaces = tuple(name for name in names if name.endswith("/"))
        within = [name for name in tables.backends.groups if name.startswith(namespaces)] if namespaces else []
        self._affected = self._required.union(changed, *(tables.backends[name] for name in (*names, *within)))
        self._affected.update(*(tables.readers[name] for name in self._secrets))
        defines_gateways = any(kind_of(key) in ("Gateway", "ListenerSet", "Ingress") for key in self._keys)
        self._services = self._required | changed if defines_gateways else set()
        return self._services

    def describe_unready(self) -> Iterator[str]:
        cache, tables = self._informer.cache, self._feature.tables
        for key in filter(cache.catalog.objects.__contains__, self._keys):
            yield from (f"{display_key(key)}: {text}" for text in describe_problems(key, tables.statuses.get(key)))
        for name in filter(tables.readers.__getitem__, self._secrets):
            if problem := tables.checks.get(name, SecretCheck("has not been checked yet")).problem:
                yield f"secret {name} {problem}"
        for gateway in sorted(self._services):
            if text := self._describe_gateway(gateway):
                yield f"gateway {gateway}: {text}"

    async def run(self, done: dict[str, ServicesInForce]) -> None:
        """Wait until the replicas serve the change, and then until the statuses say so."""
        async with asyncio.TaskGroup() as group:
            for gateway in self._affected:
                group.create_task(self._wait_for(gateway))
        for node, confirmed_ns in self._confirmed.items():
            done[node] = replace(done.get(node, ServicesInForce(True)), realised_ns=confirmed_ns)
        await self.poll.wait_until_clear(self._find_unprogrammed)

    def describe_progress(self) -> tuple[Iterable[NodeName], tuple[str, ...]]:
        reasons = sorted(filter(None, self._reasons.values()))[:MAX_REASONS]
        return chain(*self._late.values()), (*self.poll.reasons, *reasons)

    async def _find_unprogrammed(self) -> list[str]:
        async with self._informer.turn:
            found = ((key, describe_unprogrammed(self._feature.tables.statuses.get(key))) for key in self._keys)
            return [f"{display_key(key)}: {text}" for key, texts in found for text in texts]

    def _describe_gateway(self, gateway: str) -> str:
        cache, tables = self._informer.cache, self._feature.tables
        workload, service = tables.workloads.get(gateway), cache.tables.services.get(gateway)
        if workload is None or not workload.service:
            placed = cache.tables.placements.get(gateway)
            if gateway == tables.shared_gateway:
                return "its replicas have not been removed yet" if placed and placed.nodes else ""
            return "its Service has not been deleted yet" if placed else ""
        if gateway not in self._required:
            return ""
        if unknown := [name for name in workload.secrets if name not in tables.checks]:
            return f"the policy component has not checked secret {unknown[0]} yet"
        if service and {each.port for each in read_ports(workload.service)} != {each.port for each in service.ports}:
            return "the ports of its Service have not been updated yet"
        if gateway in cache.tables.placements and not is_service_current(gateway, workload, cache.catalog):
            return tables.reports.get(gateway, Report()).obstacle or "its Service has not been updated yet"
        if service and service.pending:
            return f"it has no address: {service.pending}"
        shortage = describe_shortage(tables, gateway, find_replicas(cache, gateway))
        return shortage and (tables.reports.get(gateway, Report()).obstacle or shortage)

    async def _wait_for(self, gateway: str) -> None:
        async with self._informer.turn:
            if gateway not in self._feature.tables.workloads:
                return
            self._late[gateway] = [each.node for each in find_replicas(self._informer.cache, gateway) if each.is_active]
        await poll_until(partial(self._is_served, gateway))

    async def _is_served(self, gateway: str) -> bool:
        survey = await survey_replicas(self._feature, self._publisher, gateway)
        # A replica that hangs leaves the Service during the wait, but keeps its connections.
        for node in set(self._late[gateway]).intersection(survey.starting).difference(survey.serving):
            survey.late[node] = survey.starting[node]
        self._late[gateway], self._reasons[gateway] = survey.late, self._judge(gateway, survey)
        if not self._reasons[gateway]:
            self._confirmed |= dict.fromkeys(survey.serving, time.time_ns())
        return not self._reasons[gateway]

    def _judge(self, gateway: str, survey: Survey) -> str:
        if survey.late or (gateway in self._required and not survey.serving):
            return f"gateway {gateway}: {survey.obstacle}"
        for name, reason in sorted(survey.refused.items()):
            part = self._feature.tables.parts.get(GatewayKey(gateway, name))
            if part and part.value.source in self._keys:
                return f"{display_key(part.value.source)}: gateway {gateway} does not serve it: {reason}"
        return ""
