"""Sends this node's aggregated flow counts to the recorder component, which keeps a summary of the
cluster's traffic.

New flows are sent within a second, and counts of known flows every ``REFRESH_SECONDS``. A batch is
retried under the same ID until it is acknowledged, so that the recorder counts it once. Meanwhile,
further flows accumulate in bounded memory.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from cilia.abi.structs import Event
from cilia.bus import Bus
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind
from cilia.contracts.flows import RECORDER_RECORD, RecordFlows
from cilia.contracts.host_policy import GuardedFlow, PeerClass, find_guard
from cilia.contracts.identities import is_pod, is_remote_node
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.protocols import ICMP_ANSWERS
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Refused, Unavailable
from services.agent.core.flows.aggregation import DistinctFlows
from services.agent.core.flows.sides import is_host_verdict

log = logging.getLogger(__name__)

FRESH_SECONDS: Final = 1.0
REFRESH_SECONDS: Final = 10.0
RESPONSE_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 2.0
MAX_RETRY_SECONDS: Final = 4.0
BATCH_FLOWS: Final = 500
"""Maximum flows per batch: about 150 KB, well below the message size limit."""
_CLASSES: Final = PeerClass.NODES, PeerClass.PODS, PeerClass.LOCAL_PODS


class FlowExport:
    """Sends batches of distinct flows to the recorder. The supervisor runs ``run``."""

    def __init__(
        self,
        bus: Bus,
        node: NodeName,
        flows: DistinctFlows,
        *,
        random: Random | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._bus = bus
        self._node = node
        self._flows = flows
        self._random = random or Random()
        self._clock = clock
        self._backoff = Backoff(RETRY_SECONDS, MAX_RETRY_SECONDS, self._random.uniform)
        self._life = f"{time.time_ns():x}"
        self._batches = 0
        self._refreshed = clock()

    async def run(self) -> None:
        """Send until cancelled."""
        await self._flows.changed.wait()
        while True:
            await asyncio.sleep(FRESH_SECONDS * self._random.uniform(0.8, 1.2))
            is_refresh = self._clock() - self._refreshed >= REFRESH_SECONDS
            batch = self.next_batch()
            if batch is None and is_refresh:  # the recorder has everything
                await self._flows.changed.wait()
            while batch is not None and not await self.send(batch):
                await self._backoff.sleep()
            self._backoff.reset()

    def next_batch(self) -> RecordFlows | None:
        """Return the next batch for the recorder, or None if nothing is due."""
        now = self._clock()
        everything = now - self._refreshed >= REFRESH_SECONDS
        if not everything and not self._flows.has_new_flows:
            return None
        flows, lost = self._flows.take_unreported(BATCH_FLOWS, everything=everything)
        if everything and len(flows) < BATCH_FLOWS:
            self._refreshed = now
        if not flows and not lost:
            return None
        self._batches += 1
        connections = tuple(flow for flow in flows if not flow.query and not flow.request)
        queries = tuple(flow for flow in flows if flow.query)
        requests = tuple(flow for flow in flows if flow.request)
        return RecordFlows(self._node, connections, f"{self._life}-{self._batches}", lost, queries, requests)

    async def send(self, batch: RecordFlows) -> bool:
        """Send a batch. Return True if the recorder acknowledged it."""
        try:
            await self._bus.call(RECORDER_RECORD, batch, timeout=RESPONSE_SECONDS)
        except (Unavailable, Refused) as error:
            log.debug("failed to send aggregated flows to the recorder component, will retry: %s", error)
            return False
        return True


def is_guarded(guards: Sequence[GuardedFlow], event: Event, flow: Flow) -> bool:
    """Return True for a verdict of the host policy on a connection that no rule could deny.

    The data plane reports such a flow if the host policy allows it too. Previews would then claim
    that a stricter policy cuts it.
    """
    if flow.kind is not FlowKind.VERDICT or not is_host_verdict(event):
        return False
    egress, port = flow.direction is Direction.EGRESS, flow.destination_port
    if flow.is_reply:
        port = ICMP_ANSWERS.get(event.protocol, {}).get(port, flow.source_port)
    peer = egress != flow.is_reply
    identity, address = Identity(event.identity[peer]), flow.destination if peer else flow.source
    memberships = is_remote_node(identity), is_pod(identity), event.endpoint[peer]
    classes = {each for each, is_member in zip(_CLASSES, memberships, strict=True) if is_member}
    return bool(find_guard(guards, egress=egress, protocol=event.protocol, port=port, address=address, classes=classes))
