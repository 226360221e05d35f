"""Gateway subsystem: connects to the gateway replicas among this node's pods.

Until the first replica appears, it subscribes to nothing, and most of its code is not loaded.
"""

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING

from cilia.bus.rpc.calls import Calls
from cilia.contracts.agent import AwaitAddresses, AwaitSecrets
from cilia.contracts.gateway_denials import AGENT_DENIALS_WAIT, AwaitDenials, DenialsEnforced
from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.gateways import AGENT_GATEWAY_AWAIT, GATEWAYS, AwaitGateway, GatewayReplicas
from cilia.contracts.ids import EndpointId
from cilia.runtime.concurrency.notify import AsyncSignal, Signal, Wakeup
from cilia.runtime.process.lifecycle import Loop
from cilia.table.subscriber import TableSubscriber
from services.agent.base.config import Config
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.flows.http.subsystem import HttpFlowSubsystem
from services.agent.core.node.subsystem import NodeSubsystem

if TYPE_CHECKING:
    from services.agent.features.gateway.local import LocalGateway, Sources

RESCAN_SECONDS = 10.0
"""A pod whose creation has failed disappears without a signal."""


class GatewaySubsystem(Subsystem):
    """The gateways that have a replica on this node.

    Attributes:
        changed: Emitted when :meth:`is_ready` may have changed.
    """

    def __init__(
        self,
        config: Config,
        node: NodeSubsystem,
        pods: Endpoints,
        balancer: BalancerSubsystem,
        flows: HttpFlowSubsystem,
    ) -> None:
        self._nodes = node.tables.nodes
        self.changed = Signal[[]]()
        self._config, self._bus, self._pods, self._balancer, self._flows = config, node.bus, pods, balancer, flows
        self._gateways: dict[str, LocalGateway] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._wakeup, self._has_scanned = Wakeup(), asyncio.Event()
        pods.changing.subscribe(self._on_pod_change)

    def is_ready(self, endpoint: EndpointId) -> bool | None:
        """Return whether a replica should get new clients; None if it has not reported yet."""
        links = (each.links[endpoint] for each in self._gateways.values() if endpoint in each.links)
        return next((link.is_ready for link in links), None)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that runs everything else."""
        return {"gateways": self._run}

    def calls(self) -> Calls:
        """Return the handlers that wait for the replicas."""
        return AGENT_GATEWAY_AWAIT.handled_by(self._await_gateway) | AGENT_DENIALS_WAIT.handled_by(self._await_denials)

    def warnings(self) -> Iterable[str]:
        """Return the replicas that are late, or that refuse a part."""
        return [warning for each in self._gateways.values() for warning in each.warnings()]

    async def await_secrets(self, request: AwaitSecrets) -> None:
        """Wait until the replicas use the current values of some secrets. Raises Unavailable."""
        await asyncio.gather(*(each.await_secrets(request) for each in await self._list_gateways()))

    async def await_client(self, pod: AwaitAddresses) -> None:
        """Wait until the replicas deny a new pod what they must. The caller must set a timeout."""
        for gateway in await self._list_gateways():
            await gateway.await_client(pod)

    async def _await_denials(self, request: AwaitDenials) -> DenialsEnforced:
        obstacles = await asyncio.gather(*(each.await_denials(request) for each in await self._list_gateways()))
        checks_listeners = all(each.checks_listeners for each in self._gateways.values())
        return DenialsEnforced(next(filter(None, obstacles), ""), checks_listeners)

    async def _await_gateway(self, request: AwaitGateway) -> GatewayReplicas:
        await self._list_gateways()
        gateway = self._gateways.get(request.gateway)
        return await gateway.await_sequence(request) if gateway else GatewayReplicas()

    async def _list_gateways(self) -> "list[LocalGateway]":
        """Return the gateways. After a restart, they are not known until the loop runs."""
        if not self._has_scanned.is_set() and self._find_replicas():
            await self._has_scanned.wait()
        return [*self._gateways.values()]

    def _on_pod_change(self, before: Pod | None, pod: Pod) -> None:
        if gateway_of(pod.labels) or (before and gateway_of(before.labels)):
            self._wakeup.set()

    def _find_replicas(self) -> dict[str, list[Pod]]:
        found: dict[str, list[Pod]] = {}
        for pod in self._pods:
            if pod.identity and not pod.disconnecting and (gateway := gateway_of(pod.labels)):
                found.setdefault(gateway, []).append(pod)
        return found

    async def _run(self) -> None:
        while not self._find_replicas():
            self._has_scanned.set()
            await self._wakeup.wait()
        from services.agent.features.gateway.local import LocalGateway, Sources

        table, flows = TableSubscriber(self._bus, GATEWAYS), self._flows.gateway_flows()
        sources = Sources(self._config, self._bus, table, self._balancer, self._nodes, flows.add, self.changed.emit)
        async with asyncio.TaskGroup() as group:
            for loop in (table.run(), flows.run(), self._watch_table(sources)):
                group.create_task(loop)
            while True:
                replicas = self._find_replicas()
                for name in self._gateways.keys() - replicas.keys():
                    self._tasks.pop(name).cancel()
                    self._gateways[name].set_replicas((), group)  # ends the waits for them
                    table.drop_shard(self._gateways.pop(name).shard)
                for name, pods in replicas.items():
                    if name not in self._gateways:
                        self._gateways[name] = gateway = LocalGateway(name, sources)
                        self._tasks[name] = group.create_task(gateway.run())
                        table.add_shard(gateway.shard)
                    self._gateways[name].set_replicas(pods, group)
                self._has_scanned.set()
                await self._wakeup.wait(RESCAN_SECONDS if replicas else None)

    async def _watch_table(self, sources: "Sources") -> None:
        async for changes in sources.table.changes():
            by_shard = {each.shard: each for each in self._gateways.values()}
            for change in changes:
                if gateway := by_shard.get(change.shard):
                    gateway.touch_parts((*change.upserts, *change.removes))


def open_gateway(core: Core, group: Group, awaiting_secrets: AsyncSignal[AwaitSecrets]) -> GatewaySubsystem:
    """Open the feature. The node's confirmation of a new pod or secret waits for the replicas."""
    gateways = group.add(GatewaySubsystem(core.config, core.node, core.pods, core.balancer, core.http_flows))
    core.endpoints.holds.confirming_pod.subscribe(gateways.await_client)
    awaiting_secrets.subscribe(gateways.await_secrets)
    return gateways
