"""Evicts unmanaged pods one at a time, on the leader.

Such a pod started before Cilia, and so uses another network or none.

Only a node's own agent can declare a pod unmanaged, because an endpoint's row is also missing while
etcd recovers or the agent is absent. A node without such pods is not asked again in this term.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Mapping
from datetime import datetime
from itertools import islice
from typing import Final

from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.names import node_name
from cilia.contracts.unmanaged_pods import AGENT_MANAGED_PODS, ManagedPods
from cilia.runtime.errors import Refused, Unavailable
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import Rejected
from services.kubernetes.api.objects import Metadata, Part
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import PODS
from services.kubernetes.api.store import Store
from services.kubernetes.config import UnmanagedPodsConfig
from services.kubernetes.node import Node
from services.kubernetes.term import Term
from services.kubernetes.workloads.pods import OwnerReference, Pod

log = logging.getLogger(__name__)

RESPONSE_SECONDS: Final = 2.0
MAX_WARNINGS: Final = 5


def _workload(key: str, pod: Pod) -> tuple[str, str]:
    return key.partition("/")[0], pod.owner


class Restarter:
    """The leader runs ``run``.

    Args:
        is_paused: Returns True while etcd recovers or the watches are out of date.
    """

    def __init__(
        self, config: UnmanagedPodsConfig, pods: Reflector[Pod], nodes: Store[Node], is_paused: Callable[[], bool]
    ) -> None:
        self._config, self._pods, self._nodes, self._is_paused = config, pods, nodes, is_paused
        self._selector = config.parse_selector()
        self._clean: set[NodeName] = set()
        self._settled: set[NodeName] = set()
        """Nodes that were clean twice."""
        self._reasons: dict[NodeName, dict[str, str]] = {}
        """Node -> key of a pod -> why it has not been restarted."""
        self._kept: dict[str, str] = {}
        """UID of a pod that is never evicted -> the reason."""
        self._replaced: dict[tuple[str, str], set[str]] = {}
        """Workload that awaits a ready replacement -> UIDs of its pods at the eviction."""

    @property
    def warnings(self) -> tuple[str, ...]:
        """The first few pods that are not restarted, each with the reason."""
        found = (each for reasons in self._reasons.values() for each in reasons.items())
        return tuple(
            f"pod {key} is not on Cilia's network, and is not restarted: {reason}"
            for key, reason in islice(found, MAX_WARNINGS)
        )

    async def run(self, term: Term) -> None:
        """Check the nodes until cancelled."""
        await self._pods.complete.wait()
        try:
            while True:
                await asyncio.sleep(self._config.interval_seconds)
                await self._check_nodes(term)
        finally:
            self._settled, self._reasons, self._kept = set(), {}, {}

    async def _check_nodes(self, term: Term) -> None:
        # The replacement of a cordoned node's pod might have nowhere to run.
        names = {node_name(key) for key, node in self._nodes.objects.items() if not node.spec.unschedulable}
        self._clean &= names
        self._settled &= names
        self._reasons = {name: reasons for name, reasons in self._reasons.items() if name in names}
        pending = names - self._settled
        by_node = defaultdict[NodeName, dict[str, Pod]](dict)
        for key, pod in self._pods.objects.items() if pending else ():
            if pod.node in pending and not pod.host_addresses:
                by_node[pod.node][key] = pod
            if self._replaced and pod.is_ready and pod.uid not in self._replaced.get(_workload(key, pod), ()):
                self._replaced.pop(_workload(key, pod), None)
        for name in sorted(pending):
            try:
                await self._check_node(term, name, by_node[name])
            except (Refused, Unavailable) as error:
                log.debug("failed to list the managed pods of node %s, will retry: %s", name, error)

    async def _check_node(self, term: Term, name: NodeName, pods: Mapping[str, Pod]) -> None:
        managed = await self._ask_agent(term, name)
        reasons = {}
        for key, pod in pods.items():
            if self._is_paused():
                return
            is_suspect = pod.sandbox_uid not in managed.uids and self._selector.selects(map("=".join, pod.labels))
            if is_suspect and (reason := managed.obstacle or await self._try_restart(term, key, pod)):
                reasons[key] = reason
        self._reasons[name] = reasons
        # A pod that was scheduled after ``pods`` was collected may also be older than Cilia.
        if not (reasons or managed.obstacle):
            (self._settled if name in self._clean else self._clean).add(name)

    async def _ask_agent(self, term: Term, name: NodeName) -> ManagedPods:
        return await term.bus.call_node(name, AGENT_MANAGED_PODS, Empty(), timeout=RESPONSE_SECONDS)

    async def _try_restart(self, term: Term, key: str, pod: Pod) -> str:
        """Restart a pod if it needs that. Return the reason if it remains unmanaged."""
        if pod.uid in self._kept:
            return self._kept[pod.uid]
        if pod.is_ready and _workload(key, pod) in self._replaced:
            return f"the previously restarted pod of {pod.owner} has no ready replacement yet"
        try:
            return await self._restart(term, key, pod)
        except (Refused, Unavailable) as error:
            await asyncio.sleep(self._config.interval_seconds / 10)
            return error.status.message if isinstance(error, Rejected) else str(error)

    async def _restart(self, term: Term, key: str, pod: Pod) -> str:
        """Ask the agent after reading the pod, because Cilia may have just given it its address."""
        current = await term.api.client.find(Request("GET", PODS.path(key)), key, CurrentPod)
        managed = await self._ask_agent(term, pod.node)
        if current is None or current.metadata.uid != pod.uid or pod.sandbox_uid in managed.uids:
            return ""
        if managed.obstacle or not current.got_network_before(managed.since_ns):
            return managed.obstacle
        if reason := current.why_kept():
            self._kept[pod.uid] = reason
            return reason
        siblings = {each.uid for each in self._pods_of(_workload(key, pod))}
        await term.api.evict(current.metadata)
        log.info("evicted a pod that started before Cilia", extra={"pod": key, "node": pod.node})
        self._replaced[_workload(key, pod)] = siblings
        await asyncio.sleep(self._config.interval_seconds)
        return ""

    def _pods_of(self, workload: tuple[str, str]) -> list[Pod]:
        owned = ((key, pod) for key, pod in self._pods.objects.items() if pod.owner == workload[1])
        return [pod for key, pod in owned if _workload(key, pod) == workload]


class _Metadata(Metadata, frozen=True):
    owner_references: tuple[OwnerReference, ...] | None = None
    deletion_timestamp: str | None = None


class _Spec(Part, frozen=True):
    restart_policy: str = "Always"


class _Status(Part, frozen=True, rename={"address": "podIP", "start_time": "startTime"}):
    address: str = ""
    start_time: datetime | None = None


class CurrentPod(Part, frozen=True):
    """The fields of a pod that the watch does not keep."""

    metadata: _Metadata
    spec: _Spec = _Spec()
    status: _Status = _Status()

    def got_network_before(self, since_ns: int) -> bool:
        """Return True if the pod has an address, is not ending, and started before a Unix time.

        A replacement starts later, so it is never evicted, even if it gets another network again.
        """
        status = self.status
        if self.metadata.deletion_timestamp or not status.address or not status.start_time:
            return False
        return status.start_time.timestamp() < since_ns / 1e9

    def why_kept(self) -> str:
        """Return why Cilia never evicts this pod, or an empty string."""
        if not any(each.controller and each.kind != "Node" for each in self.metadata.owner_references or ()):
            return "no controller would create it again"
        return "" if self.spec.restart_policy == "Always" else "it runs to completion, and would lose its work"
