"""Asks the nodes what the replicas of gateways serve, and stores the leader's records.

The records are the settings, and each gateway's report and access to secrets. A record is written
only when it changes, so a change of routes writes none. Each gateway has its own task, so that
frozen replicas delay no other gateway. Without gateways, the loop is idle.
"""

import asyncio
from typing import Final

from msgspec.json import encode

from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.gateway_secrets import SecretAccess
from cilia.contracts.gateways import AGENT_GATEWAY_AWAIT, GATEWAY_LABEL, AwaitGateway
from cilia.contracts.services import BackendState
from cilia.model.allocation.catalog import key_of
from cilia.runtime.concurrency.notify import Wakeup
from services.loadbalancer.feature import Feature
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.gateways.publication import GatewayPublisher
from services.loadbalancer.gateways.reports import GRACE_SECONDS, ReplicaPod, Report, Survey, digest_of, next_report
from services.loadbalancer.tables.cache import Cache

ROUND_SECONDS: Final = 5.0
SECONDS_PER_GATEWAY: Final = 0.05
"""Lengthens the rounds, so that many idle gateways cause at most 20 surveys a second."""
GAP_SECONDS: Final = 0.1
RETRY_SECONDS: Final = 1.0
AWAIT_SECONDS: Final = 0.5
RESPONSE_SECONDS: Final = 3.0
NO_NODE: Final = "no live, undrained node has Envoy (the agent's setting proxy.envoy)"


class GatewayChecks:
    """Keeps the records of all gateways up to date."""

    def __init__(self, feature: Feature[GatewayTables], publisher: GatewayPublisher) -> None:
        self._feature, self._informer, self._publisher = feature, feature.informer, publisher
        self._due: dict[str, Wakeup] = {}
        publisher.reconfigured.subscribe(self._wake)

    async def run(self) -> None:
        """Run until cancelled."""
        informer, tasks = self._informer, dict[str, asyncio.Task[None]]()
        await informer.ready.wait()
        self._due.clear()
        self._publisher.records_due.set()
        async with asyncio.TaskGroup() as group:
            is_done = True
            while True:
                await self._publisher.records_due.wait(None if is_done else RETRY_SECONDS)
                await informer.barrier.wait_for()
                async with informer.turn:
                    gateways, writes = set(self._feature.tables.workloads), self._plan_records()
                for gateway in tasks.keys() - gateways:
                    tasks.pop(gateway).cancel()
                    del self._due[gateway]
                for gateway in gateways - tasks.keys():
                    self._due[gateway] = Wakeup()
                    tasks[gateway] = group.create_task(self._check(gateway, self._due[gateway]))
                is_done = await self._write(writes)

    def _wake(self, gateway: str) -> None:
        if due := self._due.get(gateway):
            due.set()

    def _plan_records(self) -> dict[str, bytes | None]:
        keys, tables = self._feature.tables.keys, self._feature.tables
        wanted = {
            gateway: SecretAccess(each.source or key_of(gateway), each.secrets, each.is_imported)
            for gateway, each in tables.workloads.items()
            if each.secrets
        }
        writes: dict[str, bytes | None] = {
            keys.access + name: encode(each) for name, each in wanted.items() if tables.access.get(name) != each
        }
        if tables.stored_settings != tables.own_settings and (tables.is_used or tables.stored_settings):
            writes[keys.settings] = encode(tables.own_settings)
        writes |= dict.fromkeys(keys.access + name for name in tables.access.keys() - wanted.keys())
        return writes | dict.fromkeys(keys.reports + name for name in tables.reports.keys() - tables.workloads.keys())

    async def _check(self, gateway: str, due: Wakeup) -> None:
        informer, now = self._informer, asyncio.get_running_loop().time
        sound_at = now()
        while True:
            if informer.barrier.is_recovering:
                await informer.barrier.wait_for()
                sound_at = now()
            async with informer.turn:
                tables = self._feature.tables
                stored, listeners = tables.reports.get(gateway), [*map(digest_of, tables.listeners[gateway].values())]
            survey = await survey_replicas(self._feature, self._publisher, gateway)
            report = next_report(stored or Report(), survey, listeners, now() - sound_at)
            is_done = report == stored or await self._write({tables.keys.reports + gateway: encode(report)})
            is_settled = is_done and (survey.is_served or now() - sound_at > GRACE_SECONDS)
            await asyncio.sleep(GAP_SECONDS)
            await due.wait(
                max(ROUND_SECONDS, SECONDS_PER_GATEWAY * len(self._due)) if is_settled else RETRY_SECONDS / 4
            )
            if not survey.obstacle or (survey.is_served and report.obstacle):
                sound_at = now()

    async def _write(self, writes: dict[str, bytes | None]) -> bool:
        return await self._informer.store_records("the state of gateways", writes)


def find_replicas(cache: Cache, gateway: str) -> list[ReplicaPod]:
    """Return the pods that have a gateway's identity."""
    namespace, _, name = gateway.partition("/")
    roster, pods = cache.tables.rosters.get(gateway), []
    for row, _ in cache.pods.labelled(namespace, GATEWAY_LABEL, name):
        keys = [key for address in filter(None, (row.ipv4, row.ipv6)) for key in roster.at(address)] if roster else []
        is_active = any(cache.tables.backends[key].state is BackendState.ACTIVE for key in keys)
        pods.append(ReplicaPod(row.node, row.name, is_active))
    return pods


def describe_shortage(tables: GatewayTables, gateway: str, pods: list[ReplicaPod]) -> str:
    """Return which of a gateway's replicas get no traffic; empty if all do."""
    workload, service = tables.workloads.get(gateway), tables.cache.tables.services.get(gateway)
    if workload is None or not workload.service:
        return ""
    if problem := tables.refused_services.get(gateway):
        return problem
    if service is None:
        return f"its Service {gateway} does not exist yet"
    active = [each.node for each in pods if each.is_active]
    if workload.is_imported:
        # The Deployment may be scaled down. The kubernetes component reports failed pods.
        wanted = min(workload.replicas, len(pods)) or 1
        return f"{len(active)} of {wanted} replicas are ready" if len(active) < wanted else ""
    if lacking := sorted(set(service.gateway_nodes).difference(active)):
        return f"no replica is ready on {', '.join(lacking)}"
    return "" if service.gateway_nodes else NO_NODE


async def survey_replicas(feature: Feature[GatewayTables], publisher: GatewayPublisher, gateway: str) -> Survey:
    """Give a gateway's replicas a moment to serve its current configuration; return their state."""
    informer = feature.informer
    async with informer.turn:
        pods, sequence = find_replicas(informer.cache, gateway), publisher.sequence_of(gateway)
        shortage = describe_shortage(feature.tables, gateway, pods)
        # The pods of a failed node remain for hours after others have replaced them.
        pods = [each for each in pods if each.is_active or informer.cache.topology.is_live(each.node)]
    fanout = Fanout(informer.bus, AGENT_GATEWAY_AWAIT, AwaitGateway(gateway, sequence, AWAIT_SECONDS))
    survey = Survey.of(pods, await fanout.gather((each.node for each in pods), RESPONSE_SECONDS), sequence)
    survey.shortage = shortage
    return survey
