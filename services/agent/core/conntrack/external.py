"""Garbage-collects the idle flows of clients outside the cluster (bpf/maps/external.h).

The BPF programs evict entries themselves when they need space. The agent's periodic sweep also
frees the memory and ports of idle flows, and counts the remaining entries.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from socket import IPPROTO_TCP
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import ExternalState, Way
from cilia.abi.structs import Backend, ExternalFlow
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.core.conntrack.settings import TimeoutConfig

BATCH_SIZE: Final = 64
SLEEP_SECONDS: Final = 0.001
DSR_LOAD_SECONDS: Final = 300
"""Idle time after which a DSR flow is no load, because the backend may have reset it unseen."""


def lifetime_seconds(flow: ExternalFlow, timeouts: TimeoutConfig) -> int:
    """Return the idle timeout of an external client's flow.

    A closed flow keeps its port while the backend is in TIME_WAIT. A flow that another node has
    SNATed (``Way.GUEST``) gets twice the timeout, so that it outlives that node's entry.
    """
    is_dsr = flow.way == Way.DSR
    ended = ExternalState.CLIENT_ENDED if is_dsr else ExternalState.ENDED
    if flow.outer.protocol != IPPROTO_TCP or flow.state & ExternalState.RESET or flow.state & ended == ended:
        seconds = timeouts.other_seconds
    elif flow.state & (ExternalState.ANSWERED if is_dsr else ExternalState.PROVEN):
        seconds = max(timeouts.tcp_seconds, timeouts.tcp_ample_seconds)
    else:
        seconds = timeouts.syn_seconds
    return 2 * seconds if flow.way == Way.GUEST else seconds


def backend_of(flow: ExternalFlow) -> Backend:
    """Return the backend to whose load a flow counts."""
    inner = flow.inner
    end = (inner.local, inner.local_port) if flow.way == Way.LOCAL else (inner.remote, inner.remote_port)
    return Backend(flow.service, *end, inner.protocol)


class ExternalFlows:
    """Sweeps the maps cilia_external and cilia_external_keys.

    Attributes:
        found: Map name -> number of entries that remained after the latest sweep.
        loads: Backend -> number of remaining flows that count towards its load.
    """

    def __init__(self, objects: LoadedObject, clock_ticks: Callable[[], int]) -> None:
        self._flows = objects.map(maps.EXTERNAL)
        self._keys = objects.map(maps.EXTERNAL_KEYS)
        self._clock_ticks = clock_ticks
        self.found = Counter[str]()
        self.loads = Counter[Backend]()

    def close(self) -> None:
        """Close the maps."""
        self._flows.close()
        self._keys.close()

    async def sweep(self, timeouts: TimeoutConfig) -> None:
        """Remove expired flows and count the rest, in small steps. Raises MapError."""
        found, loads = Counter[str](), Counter[Backend]()
        for _, values in self._flows.batches(BATCH_SIZE):
            now = self._clock_ticks()
            for flow in ExternalFlow.unpack_each(values):
                idle = (now - flow.last_seen) % TICKS_WRAP
                if lifetime_seconds(flow, timeouts) * TICKS_PER_SECOND < idle <= TICKS_WRAP // 2:
                    self._remove(flow)
                    continue
                found[maps.EXTERNAL.name] += 1
                found[maps.EXTERNAL_KEYS.name] += (
                    1 if flow.way in (Way.DSR, Way.GUEST) else len({flow.outer, flow.inner})
                )
                may_be_reset = flow.way == Way.DSR and DSR_LOAD_SECONDS * TICKS_PER_SECOND < idle <= TICKS_WRAP // 2
                if flow.is_load and not may_be_reset:
                    loads[backend_of(flow)] += 1
            await asyncio.sleep(SLEEP_SECONDS)
        self.found, self.loads = found, loads

    def _remove(self, flow: ExternalFlow) -> None:
        """Remove a flow, unless it was refreshed or its number was reused since it was read.

        Its keys are deleted first, because no sweep would find them without the flow.
        """
        if self._flows.lookup(flow.number) != flow:
            return
        for key in (flow.outer, flow.inner):
            if self._keys.lookup(key) == flow.number:
                self._keys.delete(key)
        if self._flows.lookup(flow.number) == flow:
            self._flows.delete(flow.number)
