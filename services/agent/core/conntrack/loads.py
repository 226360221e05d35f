"""Recounts the active flows of each Service backend during every garbage collection sweep of the
conntrack table.

The BPF programs count flows that open and close, but miss those that time out or are evicted. A
flow that starts or ends during a sweep may be miscounted until the next sweep.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import Backend, CtEntry
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.core.conntrack.pairs import FlowKey, end_of

BATCH_SIZE: Final = 256


def backend_of(key: FlowKey, back: CtEntry) -> Backend:
    """Return the backend to whose load a flow counts."""
    return Backend(back.service, *end_of(key, 1 - back.initiator), key.protocol)


class BackendLoads:
    """Maintains cilia_loads, the number of active flows per backend.

    Args:
        count_others: Counts the flows that are tracked outside the conntrack table.
    """

    def __init__(self, objects: LoadedObject, count_others: Callable[[], Mapping[Backend, int]]) -> None:
        self._map = objects.map(maps.LOADS)
        self._count_others = count_others

    def close(self) -> None:
        """Close the map."""
        self._map.close()

    async def recount(self, found: Mapping[Backend, int]) -> None:
        """Replace the loads with a sweep's counts, and delete backends without flows."""
        flows = Counter(found)
        flows.update(self._count_others())
        held = set[Backend]()
        for keys, _ in self._map.batches(BATCH_SIZE):
            backends = list(Backend.unpack_each(keys))
            self._map.delete_many([each for each in backends if not flows[each]])
            self._map.update_many([(each, flows[each]) for each in backends if flows[each]])
            held.update(each for each in backends if flows[each])
            await asyncio.sleep(0)
        if missing := [(each, count) for each, count in flows.items() if count and each not in held]:
            self._map.update_many(missing[: self._map.info.max_entries - len(held)])
