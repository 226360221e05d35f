"""Garbage-collects NAT mappings that have no conntrack entry or lack their reverse entry.

A mapping is two entries of cilia_nat, one per direction (bpf/maps/nat.h). It is deleted only when
two consecutive sweeps find it unused, for two reasons. The BPF programs insert the entries one at a
time, and a port should stay unused while the remote end may be in TIME_WAIT (one minute). The
programs reclaim a port themselves if they need it sooner.

An ICMP echo from the node itself has a single entry, which is deleted after an idle timeout.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import Ct4Key, Ct6Key, CtEntry, NatEntry, NatKey, NatTurn
from cilia.contracts.protocols import ICMP_ANSWERS
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.triage import nat_gc_candidates
from cilia.runtime.diagnostics.metrics import counter
from services.agent.core.conntrack.pairs import build_flow_key

log = logging.getLogger(__name__)

BATCH_SIZE: Final = 256
OTHER_IDENTIFIER: Final = 0xFFFF
NODE_ECHO_SECONDS: Final = 60
"""Idle time for which an ICMP echo identifier stays reserved for the node itself."""


def conntrack_key_of(key: NatKey) -> Ct4Key | Ct6Key:
    """Return the conntrack key for the NAT key of a pod's outgoing packets."""
    return build_flow_key((key.local, _flow_port(key)), (key.remote, key.remote_port), key.protocol)


def _flow_port(key: NatKey) -> int:
    """Return the pod's port or ICMP identifier, as it appears in the conntrack key.

    An identifier that equals the ICMP request's type is stored as 65535.
    """
    return OTHER_IDENTIFIER if key.protocol in ICMP_ANSWERS and key.local_port == key.remote_port else key.local_port


def reverse_key(key: NatKey, entry: NatEntry) -> NatKey:
    """Return the key of the other entry of a mapping."""
    return key._replace(local=entry.address, local_port=entry.port, is_reply=1 - key.is_reply)


@dataclass(slots=True)
class NatGcCounters:
    """Counters of the sweeps."""

    removed: int = counter("cilia_nat entries removed because their flow or reverse entry no longer exists")


class NatGc:
    """Sweeps cilia_nat. The supervisor runs ``run``."""

    def __init__(self, objects: LoadedObject, sweep_seconds: float, clock_ticks: Callable[[], int]) -> None:
        self._map: Map[NatKey, NatEntry] = objects.map(maps.NAT)
        self._turns: Map[NatTurn, NatKey] = objects.map(maps.NAT_TURNS)
        self._flows4: Map[Ct4Key, CtEntry] = objects.map(maps.CT4)
        self._flows6: Map[Ct6Key, CtEntry] = objects.map(maps.CT6)
        self.sweep_seconds = sweep_seconds
        self._clock_ticks = clock_ticks
        self._unused: set[NatKey] = set()
        """Entries that had no conntrack entry or no reverse entry in the latest sweep."""
        self.entries = 0
        """Entries found by the latest sweep."""
        self.mappings = 0
        """Mappings accounted to an endpoint in the latest sweep. Each is in cilia_nat_turns."""
        self.counters = NatGcCounters()

    def close(self) -> None:
        """Close the maps."""
        for each in (self._map, self._turns, self._flows4, self._flows6):
            each.close()

    async def run(self) -> None:
        """Sweep periodically until cancelled."""
        while True:
            await asyncio.sleep(self.sweep_seconds)
            try:
                await self.sweep()
            except MapError as error:
                log.warning("failed to garbage-collect the NAT table, will retry: %s", error)

    async def sweep(self) -> None:
        """Check every entry once, in small steps, and delete the unused entries."""
        found, charged, unused = 0, 0, set[NatKey]()
        for batch in self._map.batches(BATCH_SIZE):
            (keys, values), staying = nat_gc_candidates(self._map, batch, ct4=self._flows4, ct6=self._flows6)
            now = self._clock_ticks()
            entries = list(zip(NatKey.unpack_each(keys), NatEntry.unpack_each(values), strict=True))
            found += len(batch[0]) // maps.NAT.key.size
            charged += staying + sum(1 for key, entry in entries if entry.endpoint and not key.is_reply)
            dead = {
                gone: entry
                for key, entry in entries
                for gone in (self._dead_echo(key, entry, now) if entry.is_node else self._dead_keys(key, entry, unused))
            }
            if dead:
                self._turns.delete_many(NatTurn(each.number, each.endpoint) for each in dead.values() if each.endpoint)
                self.counters.removed += self._map.delete_many(dead)
            await asyncio.sleep(0)
        self._unused, self.entries, self.mappings = unused, found, charged

    @staticmethod
    def _dead_echo(key: NatKey, entry: NatEntry, now: int) -> Iterator[NatKey]:
        """Yield the key of the node's own ICMP echo if it has timed out."""
        idle = (now - entry.checked) % TICKS_WRAP
        if NODE_ECHO_SECONDS * TICKS_PER_SECOND < idle <= TICKS_WRAP // 2:
            yield key

    def _dead_keys(self, key: NatKey, entry: NatEntry, unused: set[NatKey]) -> Iterator[NatKey]:
        """Yield the keys to delete for an entry. A newly unused entry is only added to
        ``unused``.
        """
        other = reverse_key(key, entry)
        beside = self._map.lookup(other)
        is_whole = beside is not None and (beside.address, beside.port) == (key.local, key.local_port)
        if is_whole and (key.is_reply or self._has_conntrack_entry(key)):
            return
        if key not in self._unused:
            unused.add(key)
            return
        yield key
        if is_whole:
            yield other

    def _has_conntrack_entry(self, key: NatKey) -> bool:
        flow = conntrack_key_of(key)
        found = self._flows4.lookup(flow) if isinstance(flow, Ct4Key) else self._flows6.lookup(flow)
        return found is not None
