"""Detects drift in the Service maps, a part at a time because they can have a million entries.

Backend sets and backends that none of Cilia's frontends refers to are not checked, because no
packet can reach them.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from cilia.abi.structs import FrontendKey
from services.agent.address import text, unpacked
from services.agent.balancer.entries import FRONTENDS, LAYOUTS, NO_ENTRIES, pairs_of
from services.agent.balancer.maps import PARTS, ServiceMaps, service_of
from services.agent.balancer.reconciler import ServiceReconciler
from services.agent.drift.reporter import Drift, some_of

STEPS_PER_LOOK: Final = 1024
"""Services, or frontends, that one look compares."""


class ServiceDrift:
    """Compares the kernel with what was written, in rounds."""

    def __init__(self, maps: ServiceMaps, reconciler: ServiceReconciler) -> None:
        self._maps, self._reconciler = maps, reconciler
        self._round = self._compare_all()

    async def look(self) -> list[Drift]:
        """Go on with the round; if anything differs, all is read and written anew."""
        steps = list(islice(self._round, STEPS_PER_LOOK))
        wrong = [difference for step in steps for difference in step]
        if wrong:
            self._maps.adopt()
            self._reconciler.touch_all()
        if wrong or len(steps) < STEPS_PER_LOOK:
            self._round = self._compare_all()
        return [some_of("services", wrong, len(wrong))]

    def _compare_all(self) -> Iterator[list[str]]:
        yield from map(self._compare_service, list(self._maps.held))
        yield from map(self._compare_frontend, [bytes(key) for key, _ in self._maps.maps[FRONTENDS].pairs()])

    def _compare_service(self, service: int) -> list[str]:
        entries = self._maps.held.get(service, NO_ENTRIES)
        return [
            f"an entry of {self._reconciler.names.get(service, service)} in {LAYOUTS[part].name} had been modified"
            for part in PARTS
            for key, value in pairs_of(entries, part).items()
            if self._maps.maps[part].lookup_bytes(key) != value and not self._maps.is_contested(key)
        ]

    def _compare_frontend(self, key: bytes) -> list[str]:
        value = self._maps.maps[FRONTENDS].lookup_bytes(key)
        if value is None or key in self._maps.held.get(service_of(FRONTENDS, key, value), NO_ENTRIES)[FRONTENDS]:
            return []
        found = FrontendKey.unpack(key)
        return [f"port {found.port} of {text(unpacked(found.address))} was a frontend that belongs to no Service"]
