"""DNS subsystem: exports the BPF programs' DNS counters, and frees the caches of deleted pods."""

import asyncio
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import DnsOutcome
from cilia.datapath.dns_cache import DnsCaches
from cilia.diagnostics.metrics import Metrics, Series
from cilia.process.lifecycle import Loop
from services.agent.kernel import Kernel
from services.agent.subsystem import Entries, Subsystem

SWEEP_SECONDS: Final = 30.0
_OUTCOMES: Final = tuple(outcome for outcome in DnsOutcome if outcome is not DnsOutcome.KINDS)


class DnsSubsystem(Subsystem):
    """Subsystem of the pods' DNS caches. The programs fill them without the agent.

    Args:
        devices: Returns the ifindexes of the node's pods.
    """

    def __init__(self, kernel: Kernel, devices: Callable[[], Collection[int]]) -> None:
        self._caches = DnsCaches(kernel.objects)
        self._counters = kernel.objects.per_cpu_map(maps.DNS_METRICS)
        self._in_thread = kernel.readers.run
        self._devices = devices
        self._sets: dict[str, int] = {}
        self._swept = self._activity()
        self._unstored = 0
        """Number of DNS messages that did not fit into the maps between the last two sweeps."""

    def loops(self) -> dict[str, Loop]:
        """Return the sweep."""
        return {"dns caches": self._run}

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_SECONDS)
            await self.sweep()

    async def sweep(self) -> None:
        """Delete the caches of deleted pods, and count the rest if there were lookups."""
        gone = self._caches.pods().difference(self._devices())
        before, self._swept = self._swept, self._activity()
        self._unstored = self._swept[1] - before[1]
        if gone or before != self._swept or not self._sets:
            self._sets = await self._in_thread(self._caches.sweep, gone)

    def _count(self, outcome: DnsOutcome) -> int:
        return self._counters.lookup(outcome) or 0

    def _activity(self) -> tuple[int, int]:
        return self._count(DnsOutcome.QUERY), self._count(DnsOutcome.NO_ROOM)

    def warnings(self) -> Iterable[str]:
        """Return a warning while DNS lookups do not fit into the maps."""
        if self._unstored:
            yield (
                f"{self._unstored} DNS lookups in the last {SWEEP_SECONDS:g} s could not be stored, "
                "and failed if they were under a DNS rule; raise dns.pods or dns.pod_addresses"
            )

    def measure(self, metrics: Metrics) -> None:
        """Export the number of DNS messages by outcome."""
        metrics.counters("cilia_dns_messages_total", "DNS messages of pods, by outcome", self._messages)

    def _messages(self) -> Series:
        return (({"outcome": outcome.name.lower()}, self._count(outcome)) for outcome in _OUTCOMES)

    def map_entries(self) -> Entries:
        """Return the numbers of sets as of the last sweep, because counting them is slow."""
        layouts = (maps.DNS_NAMES, maps.DNS_ADDRESSES, maps.DNS_QUERIES)
        return {layout.name: partial(self._sets_in, layout.name) for layout in layouts}

    def _sets_in(self, name: str) -> int:
        return self._sets.get(name, 0)

    def close(self) -> None:
        """Close the maps."""
        self._caches.close()
        self._counters.close()
