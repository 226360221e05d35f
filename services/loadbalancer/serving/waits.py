"""The part of ``--wait`` that concerns gateways."""

import asyncio
import time
from collections.abc import Collection, Iterator

from cilia.contracts.gateway_secrets import SecretCheck
from cilia.contracts.gateways import GatewayKey
from cilia.contracts.ids import NodeName
from cilia.contracts.kinds import kind_of
from cilia.contracts.names import display_key
from cilia.model.gateway.facts import read_ports
from cilia.runtime.concurrency.backoff import Backoff
from services.loadbalancer.gateways.derivation import GATEWAY_KINDS
from services.loadbalancer.gateways.placement import is_service_current
from services.loadbalancer.gateways.publication import GATEWAYS_NOT_PERMITTED
from services.loadbalancer.gateways.reports import Report, Survey
from services.loadbalancer.gateways.statuses import describe_problems, describe_unprogrammed
from services.loadbalancer.informer import Informer
from services.loadbalancer.serving.surveys import describe_shortage, find_replicas, survey_replicas


class GatewayWait:
    """One client's wait for the objects of a change.

    Attributes:
        other_keys: The objects that the nodes must program.
        services: The Services of the gateways that the change defines.
        late: By gateway, the nodes whose replicas have not confirmed the change.
        reasons: By gateway, what the change is waiting for.
        confirmed: The Unix time in ns at which each node's replicas confirmed the change.
    """

    def __init__(self, informer: Informer, revision: int, keys: Collection[str]) -> None:
        self._informer, self._revision = informer, revision
        self._keys = dict.fromkeys(key for key in keys if kind_of(key) in GATEWAY_KINDS)
        self._secrets = [key.partition("/")[2] for key in keys if kind_of(key) == "Secret"]
        self.other_keys = tuple(key for key in keys if key not in self._keys and kind_of(key) != "Secret")
        self._affected: set[str] = set()
        self._required: set[str] = set()
        """The gateways of the change's objects. Unlike other affected ones, they need replicas."""
        self.services: set[str] = set()
        self.late: dict[str, Collection[NodeName]] = {}
        self.reasons: dict[str, str] = {}
        self.confirmed: dict[NodeName, int] = {}

    def find_gateways(self, services: Collection[str]) -> None:
        """Find the gateways that the change and its Services affect. The caller holds the turn."""
        tables, changed = self._informer.cache.gateways, self._informer.gateways.changed_by(self._revision)
        statuses = {key: tables.statuses[key] for key in self._keys if key in tables.statuses}
        self._required = {gateway for each in statuses.values() for gateway in each.gateways}
        if changed is None:
            changed = set(tables.workloads if len(statuses) < len(self._keys) else ())
        namespaces = tuple(name for name in services if name.endswith("/"))
        within = [name for name in tables.backends.groups if name.startswith(namespaces)] if namespaces else []
        self._affected = self._required.union(changed, *(tables.backends[name] for name in (*services, *within)))
        self._affected.update(*(tables.readers[name] for name in self._secrets))
        defines_gateways = any(kind_of(key) in ("Gateway", "ListenerSet", "Ingress") for key in self._keys)
        self.services = self._required | changed if defines_gateways else set()

    def describe_unready(self) -> Iterator[str]:
        """Yield why the objects cannot work yet. The caller holds the turn."""
        cache = self._informer.cache
        if self._keys and self._informer.gateways.is_refused:
            yield GATEWAYS_NOT_PERMITTED
        for key in filter(cache.catalog.objects.__contains__, self._keys):
            yield from (
                f"{display_key(key)}: {text}" for text in describe_problems(key, cache.gateways.statuses.get(key))
            )
        for name in filter(cache.gateways.readers.__getitem__, self._secrets):
            if problem := cache.gateways.checks.get(name, SecretCheck("has not been checked yet")).problem:
                yield f"secret {name} {problem}"
        for gateway in sorted(self.services):
            if text := self._find_obstacle(gateway):
                yield f"gateway {gateway}: {text}"

    def describe_unprogrammed(self) -> Iterator[str]:
        """Yield the objects whose status is not Programmed yet. The caller holds the turn."""
        for key in self._keys:
            status = self._informer.cache.gateways.statuses.get(key)
            yield from (f"{display_key(key)}: {text}" for text in describe_unprogrammed(status))

    async def wait_for_replicas(self) -> None:
        """Wait until the replicas serve the change. The caller must set a timeout."""
        async with asyncio.TaskGroup() as group:
            for gateway in self._affected:
                group.create_task(self._wait_for(gateway))

    def _find_obstacle(self, gateway: str) -> str:
        cache = self._informer.cache
        workload, service = cache.gateways.workloads.get(gateway), cache.tables.services.get(gateway)
        if workload is None or not workload.service:
            placed = cache.tables.placements.get(gateway)
            if gateway == cache.gateways.shared_gateway:
                return "its replicas have not been removed yet" if placed and placed.nodes else ""
            return "its Service has not been deleted yet" if placed else ""
        if gateway not in self._required:
            return ""
        if unknown := [name for name in workload.secrets if name not in cache.gateways.checks]:
            return f"the policy component has not checked secret {unknown[0]} yet"
        if service and {each.port for each in read_ports(workload.service)} != {each.port for each in service.ports}:
            return "the ports of its Service have not been updated yet"
        if gateway in cache.tables.placements and not is_service_current(gateway, workload, cache.catalog):
            return cache.gateways.reports.get(gateway, Report()).obstacle or "its Service has not been updated yet"
        if service and service.pending:
            return f"it has no address: {service.pending}"
        shortage = describe_shortage(cache, gateway, find_replicas(cache, gateway))
        return shortage and (cache.gateways.reports.get(gateway, Report()).obstacle or shortage)

    async def _wait_for(self, gateway: str) -> None:
        informer, backoff = self._informer, Backoff(0.02, 0.5)
        async with informer.turn:
            if gateway not in informer.cache.gateways.workloads:
                return
            self.late[gateway] = [each.node for each in find_replicas(informer.cache, gateway) if each.is_active]
        while True:
            survey = await survey_replicas(informer, gateway)
            # A replica that hangs leaves the Service during the wait, but keeps its connections.
            for node in set(self.late[gateway]).intersection(survey.starting).difference(survey.serving):
                survey.late[node] = survey.starting[node]
            self.late[gateway], self.reasons[gateway] = survey.late, self._judge(gateway, survey)
            if not self.reasons[gateway]:
                self.confirmed |= dict.fromkeys(survey.serving, time.time_ns())
                return
            await backoff.sleep()

    def _judge(self, gateway: str, survey: Survey) -> str:
        if survey.late or (gateway in self._required and not survey.serving):
            return f"gateway {gateway}: {survey.obstacle}"
        for name, reason in sorted(survey.refused.items()):
            part = self._informer.cache.gateways.parts.get(GatewayKey(gateway, name))
            if part and part.value.source in self._keys:
                return f"{display_key(part.value.source)}: gateway {gateway} does not serve it: {reason}"
        return ""
