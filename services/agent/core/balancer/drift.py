"""Detects changes that other programs have made to the load balancer's BPF maps.

The maps can have a million entries, so each check covers only a part of them. Backend entries that
no Service frontend refers to are skipped, because no packet can reach them.
"""

from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from struct import iter_unpack
from typing import Final

from cilia.abi.structs import FrontendKey
from cilia.runtime.concurrency.time_slice import TimeSlice
from services.agent.base.address import ip_text, unpack_ip
from services.agent.base.datapath.drift.loop import ENTRIES_PER_CHECK
from services.agent.base.datapath.drift.reporter import Drift, summarise_drift
from services.agent.core.balancer.entries import (
    FRONTENDS,
    LAYOUTS,
    NO_ENTRIES,
    Entries,
    service_id_of,
    split_by_map,
    split_pairs,
)
from services.agent.core.balancer.maps import ServiceMaps
from services.agent.core.balancer.reconciler import ServiceReconciler

BATCH_SIZE: Final = 256


class ServiceDrift:
    """Compares the kernel's Service maps with the entries that the agent wrote."""

    def __init__(self, maps: ServiceMaps, reconciler: ServiceReconciler) -> None:
        self._maps, self._reconciler = maps, reconciler
        self._round = self._compare_all()

    async def check_drift(self) -> list[Drift]:
        """Check the next part of the maps. Any difference triggers a full read and a repair."""
        steps, time_slice = list[str](), TimeSlice()
        for step in islice(self._round, ENTRIES_PER_CHECK):
            if self._maps.is_stale:
                return []
            steps.append(step)
            if not len(steps) % BATCH_SIZE:
                await time_slice.maybe_yield()
        if wrong := list(filter(None, steps)):
            self._maps.is_stale = True
            self._reconciler.wake()
        if wrong or len(steps) < ENTRIES_PER_CHECK:
            self._round = self._compare_all()
        return [summarise_drift("services", wrong, len(wrong))]

    def _compare_all(self) -> Iterator[str]:
        """Yield for each entry how it differs, or an empty string."""
        for service in list(self._maps.held):
            yield from self._compare_service(service)
        for keys, _ in self._maps.maps[FRONTENDS].batches(BATCH_SIZE):
            for (key,) in iter_unpack(f"{LAYOUTS[FRONTENDS].key.size}s", keys):
                yield self._compare_frontend(key)

    def _compare_service(self, service: int) -> Iterator[str]:
        entries = self._maps.held.get(service, NO_ENTRIES)
        for part, joined in enumerate(split_by_map(entries)):
            for key, value in split_pairs(joined, part).items():
                if self._maps.maps[part].lookup_bytes(key) == value or self._maps.has_frontend_conflict(key):
                    yield ""
                elif self._maps.held.get(service) != entries:
                    return  # the Service was updated between two checks
                else:
                    name = self._reconciler.names.get(service, service)
                    yield f"an entry of {name} in {LAYOUTS[part].name} had been modified"

    def _compare_frontend(self, key: bytes) -> str:
        value = self._maps.maps[FRONTENDS].lookup_bytes(key)
        if value is None:
            return ""
        if key in _frontends_of(self._maps.held.get(service_id_of(FRONTENDS, key, value), NO_ENTRIES)):
            return ""
        found = FrontendKey.unpack(key)
        return f"port {found.port} of {ip_text(unpack_ip(found.address))} was a frontend that belongs to no Service"


@lru_cache(maxsize=64)
def _frontends_of(entries: Entries) -> bytes:
    """Return a Service's frontends. The cache serves large Services, which have many."""
    return split_by_map(entries)[FRONTENDS]
