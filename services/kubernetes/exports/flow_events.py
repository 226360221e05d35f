"""Emits Kubernetes Events on pods whose traffic is denied, as a hint in ``kubectl describe``.

The Events are not a complete log. The leader periodically subscribes to flows like any other
client, and unsubscribes after a fixed number. A flood of denials therefore costs the same on 5,000
nodes as on 50. The number of Events per sample is limited too. A pod gets at most one Event in ten
minutes, even across leader changes.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Final

from cilia.contracts.flow_events import FlowFilter, ObserveFlows
from cilia.flows.relay.live import Backlog, observe
from services.kubernetes.api.objects import Metadata
from services.kubernetes.api.resources import PODS
from services.kubernetes.events import Events
from services.kubernetes.exports.denials import Denials, denying_pod
from services.kubernetes.term import Term
from services.kubernetes.workloads.pods import Pod

REASON: Final = "PolicyDenied"
ROUND_SECONDS: Final = 10.0
FLOWS_PER_ROUND: Final = 2000
EVENTS_PER_ROUND: Final = 20
PERIOD_SECONDS: Final = 600.0
DENIED_FLOWS: Final = ObserveFlows(
    (FlowFilter(reasons=("policy-denied", "denied-by-rule"), is_reply=False),), seconds=2.5, rate=10
)


class FlowEvents:
    """Samples denied flows, and emits Events on the affected pods.

    Args:
        pods: Live view of the pods.
        unix_seconds: The clock by which replicas agree on a period.
    """

    def __init__(self, pods: Mapping[str, Pod], unix_seconds: Callable[[], float] = time.time) -> None:
        self._pods = pods
        self._unix_seconds = unix_seconds
        self._period = 0
        self._reported: set[str] = set()
        """UIDs of the pods that already have an Event in this period."""

    async def run(self, term: Term) -> None:
        """Sample flows and write Events until cancelled."""
        events = Events(term.api)
        async with asyncio.TaskGroup() as group:
            group.create_task(events.run())
            while True:
                async with observe(term.bus, DENIED_FLOWS) as backlog:
                    while await self._sample_once(backlog, events):
                        pass
                await asyncio.sleep(ROUND_SECONDS)

    async def _sample_once(self, backlog: Backlog, events: Events) -> bool:
        """Collect flows for one round and queue Events. Return False if the flow limit was
        reached.
        """
        clock = asyncio.get_running_loop().time
        denials, flows_left, ends = Denials(), FLOWS_PER_ROUND, clock() + ROUND_SECONDS
        if (period := int(self._unix_seconds() // PERIOD_SECONDS)) != self._period:
            self._period, self._reported = period, set()
        while flows_left > 0 and (left := ends - clock()) > 0:
            if (batch := await backlog.get(left)) is None:
                continue
            for flow in batch.flows[:flows_left]:
                pod = self._pods.get(denying_pod(flow))
                if pod is not None and pod.node == batch.node and pod.uid not in self._reported:
                    denials.add(flow)
            flows_left -= max(1, len(batch.flows))
        for key, message in islice(denials.messages(), EVENTS_PER_ROUND):
            if (pod := self._pods.get(key)) is not None:
                namespace, _, name = key.partition("/")
                events.warn(PODS, Metadata(name, namespace, pod.uid), REASON, message, occasion=period)
                self._reported.add(pod.uid)
        return flows_left > 0
