"""DNS subsystem: keeps the names that flows use, frees the caches of deleted pods, and reports the
BPF programs' DNS counters.
"""

import asyncio
import logging
import time
from collections.abc import Iterable
from functools import partial
from itertools import chain
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import DnsOutcome, HostConstant
from cilia.kernel.datapath.dns_cache import DnsCaches
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.diagnostics.metrics import Metrics, Series
from cilia.runtime.diagnostics.recent import RECENT_SECONDS
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import pack_ip, parse_packed
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Group, MapEntryCounters, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.conntrack.gc import BATCH_SIZE, SLEEP_SECONDS, ConntrackGc
from services.agent.core.endpoint.store import Pod
from services.agent.features.dns.listing import FqdnSubsystem
from services.agent.features.dns.process import DnsProcessSubsystem

log = logging.getLogger(__name__)

SWEEP_SECONDS: Final = 30.0
_OUTCOMES: Final = tuple(outcome for outcome in DnsOutcome if outcome not in (DnsOutcome.EVICTED, DnsOutcome.KINDS))


class DnsSubsystem(Subsystem):
    """Subsystem of the pods' DNS caches. The programs fill them without the agent.

    Args:
        pods: The node's current pods.
        host: The node's address if it has a host firewall, and so a cache of its own.
    """

    def __init__(self, kernel: Kernel, pods: Iterable[Pod], conntrack: ConntrackGc, *, host: str = "") -> None:
        conntrack.swept.subscribe(self._keep_names)
        self._caches = self.own(DnsCaches(kernel.objects))
        self._counters = self.own(kernel.objects.per_cpu_map(maps.DNS_METRICS))
        self._in_thread = kernel.readers.run
        self._pods, self._host, self._kernel = pods, host, kernel
        self._sets: dict[str, int] = {}
        self._swept = self._activity_counts()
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
        gone = self._caches.pods().difference(pod.ifindex for pod in self._pods)
        gone -= {HostConstant.DNS_IFINDEX} if self._host else set()
        before, self._swept = self._swept, self._activity_counts()
        self._unstored = self._swept[1] - before[1]
        if gone or before != self._swept or not self._sets:
            self._sets = await self._in_thread(self._caches.sweep, gone)

    async def _keep_names(self, flows: Iterable[tuple[bytes, bytes]], started: float) -> None:
        """Keep the names of the flows that a conntrack sweep has found, and release the others."""
        try:
            cached = self._caches.pods()
            clients = {pack_ip(address) for pod in self._pods if pod.ifindex in cached for address in pod.address_ints}
            if self._host and HostConstant.DNS_IFINDEX in cached:
                clients.add(host := parse_packed(self._host))
                flows = chain(flows, [(host, peer) for peer in await self._kernel.socket_peers()])
            for done, (pod, peer) in enumerate((each for each in flows if each[0] in clients), 1):
                self._caches.keep(pod, peer)
                if not done % BATCH_SIZE:
                    await asyncio.sleep(SLEEP_SECONDS)
            self._caches.release_unused(started)
        except (DatapathError, OSError) as error:
            log.warning("failed to find the DNS names that are in use, will retry: %s", error)

    def _read_counter(self, outcome: DnsOutcome) -> int:
        return self._counters.lookup(outcome) or 0

    def _activity_counts(self) -> tuple[int, int]:
        return self._read_counter(DnsOutcome.QUERY), self._read_counter(DnsOutcome.NO_ROOM)

    def warnings(self) -> Iterable[str]:
        """Return warnings while DNS lookups do not fit into a pod's quota or into the maps."""
        recent_ns = time.monotonic_ns() - RECENT_SECONDS * 10**9
        full: dict[str, list[str]] = {}
        for pod in self._pods if self._read_counter(DnsOutcome.EVICTED) else ():
            for each in self._caches.evictions(pod.ifindex):
                if each.is_trusted and each.time_ns > recent_ns:
                    full.setdefault(each.setting, []).append(pod.full_name)
        for setting, (first, *others) in full.items():
            yield (
                f"the DNS cache of {first}{f' (and {len(others)} more)' if others else ''} is full and has evicted "
                f"valid records, so toFQDNs may drop new connections; raise {setting} and recreate the pod"
            )
        if self._unstored:
            yield (
                f"{self._unstored} DNS lookups in the last {SWEEP_SECONDS:g} s could not be stored, "
                "and failed if they were under a DNS rule; raise dns.pods or dns.pod_addresses"
            )

    def register_metrics(self, metrics: Metrics) -> None:
        """Export the number of DNS messages by outcome, and the number of evictions."""
        metrics.counters("cilia_dns_messages_total", "DNS messages of pods, by outcome", self._message_counts)
        metrics.counters(
            "cilia_dns_evictions_total",
            "valid names and addresses that were evicted from the full DNS caches of pods with DNS rules",
            lambda: [({}, self._read_counter(DnsOutcome.EVICTED))],
        )

    def _message_counts(self) -> Series:
        return (({"outcome": outcome.name.lower()}, self._read_counter(outcome)) for outcome in _OUTCOMES)

    def map_entries(self) -> MapEntryCounters:
        """Return the numbers of sets as of the last sweep, because counting them is slow."""
        layouts = (maps.DNS_NAMES, maps.DNS_ADDRESSES, maps.DNS_QUERIES)
        return {layout.name: partial(self._count_sets, layout.name) for layout in layouts}

    def _count_sets(self, name: str) -> int:
        return self._sets.get(name, 0)


def open_dns(core: Core, group: Group) -> None:
    """Open the pods' DNS caches, the configuration of ``cilia-dns``, and the listing of names."""
    config, kernel = core.config, core.kernel
    group.add(DnsSubsystem(kernel, core.pods, core.conntrack.gc, host=config.ipv4 if config.host_firewall else ""))
    group.add(DnsProcessSubsystem(config, kernel, core.policy.reconciler))
    group.add(FqdnSubsystem(config.node, kernel.objects, core.pods, host=config.ipv4))
