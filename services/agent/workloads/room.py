"""Room of Kubernetes: hears this node's shards of its two tables, and has pods and node follow.

The tables are its own: an agent that knows its node is ready without their publisher.
"""

from collections.abc import Iterable

from cilia.contracts.agent import LoopStatus
from cilia.contracts.workloads import MACHINES, WORKLOADS
from cilia.lifecycle import Loop
from cilia.table.subscriber import TableSubscriber
from services.agent.balancer.room import BalancerRoom
from services.agent.config import Config
from services.agent.endpoint.room import EndpointRoom
from services.agent.node.room import NodeRoom
from services.agent.room import Room
from services.agent.workloads.machine import OwnMachine
from services.agent.workloads.pods import KubernetesPods
from services.agent.workloads.reconciler import LabelReconciler


class WorkloadRoom(Room):
    """The node as one of Kubernetes."""

    def __init__(self, config: Config, node: NodeRoom, endpoints: EndpointRoom, balancer: BalancerRoom) -> None:
        self._node = config.node
        self._endpoints = endpoints.endpoints
        self._workloads = TableSubscriber(node.bus, WORKLOADS, [config.node])
        self._machines = TableSubscriber(node.bus, MACHINES, [config.node])
        self.pods = KubernetesPods(self._workloads, config.node, config.kubernetes.wait_seconds)
        self._labels = LabelReconciler(endpoints.endpoints, endpoints.lifecycle, self.pods.row_of)
        self._machine = OwnMachine(config, node.registration, balancer.set_zone)

    def loops(self) -> dict[str, Loop]:
        """Return the loops of the tables and of the labels."""
        return {
            "table workloads": self._workloads.run,
            "table machines": self._machines.run,
            "feed workloads": self._watch_workloads,
            "feed machines": self._watch_machines,
            "pod labels": self._labels.run,
        }

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the state of pods' labels, which is no error: a pod's owner could cause one."""
        yield self._labels.status()

    def errors(self) -> Iterable[str]:
        """Return why the node isn't as Kubernetes says."""
        yield self._machine.last_error

    async def _watch_workloads(self) -> None:
        async for _ in self._workloads.changes():
            self._labels.look_at(self._endpoints)

    async def _watch_machines(self) -> None:
        async for _ in self._machines.changes():
            if (machine := self._machines.rows(self._node).get(self._node)) is not None:
                await self._machine.follow(machine)
