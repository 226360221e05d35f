"""Updates the Service maps in an order that never exposes a half-written Service to packets.

Backends and backend sets are written first. Each frontend then switches with one write, and the old
backends are deleted. The old backend sets remain for an RCU grace period, because BPF programs may
still read them. If an update does not fit into a map, the Service stays unchanged.
"""

import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from itertools import chain, groupby
from operator import add, itemgetter
from struct import iter_unpack
from typing import Final

from cilia.abi import structs
from cilia.abi.codec import U32
from cilia.abi.enums import BackendFlag
from cilia.contracts.services import AGENT_IDS
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.raw_map import Packed, RawMap
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.concurrency.time_slice import Steps
from services.agent.base.datapath.change import ChangeCounter
from services.agent.base.reconcile.plan import WriteResult
from services.agent.core.balancer.entries import (
    BACKENDS,
    FRONTENDS,
    LAYOUTS,
    NO_ENTRIES,
    PARTS,
    SERVICE_ID,
    SOURCE_RANGES,
    UNKNOWN_ENTRIES,
    Entries,
    Pairs,
    deflate,
    service_id_of,
    split_by_map,
    split_pairs,
)

ENDED: Final = (U32.pack(0), U32.pack(BackendFlag.SKIPS_REDIRECT))
"""Flags of a backend whose flows must end."""
BUCKETS: Final = 256
"""An entry's bucket is the first byte of its Service's ID."""
BATCH_SIZE: Final = 1024


class ServiceMaps:
    """Writes the maps of bpf/maps/service.h on behalf of the reconciler.

    Attributes:
        held: Service ID -> its entries in the kernel, excluding retired entries.
        counts: Number of entries in each map, including retired entries.
        is_stale: The kernel may differ from ``held``; :meth:`adopt` must precede the next write.
        backends_ended: Emitted after a write, even if it failed, with the backends whose flows
            must end.
    """

    def __init__(self, objects: LoadedObject, *, adopts: bool = True) -> None:
        """Open the maps. Without ``adopts``, the caller runs :meth:`adopt` at its own pace."""
        self.maps = [objects.map(layout) for layout in LAYOUTS]
        self.backends_ended = Signal[list[structs.Backend]]()
        self._change = ChangeCounter(objects)
        self._retired: list[dict[bytes, int]] = [{} for _ in PARTS]
        """Key -> number of the sweep that removes it."""
        self._sweeps = 0
        self._claims: dict[bytes, dict[int, bytes]] = {}
        """Frontend keys that several Services claim. The last claim wins.

        This happens when Services share an address, or when a frontend moves to a Service whose
        shard is updated first.
        """
        self.held: dict[int, Entries] = {}
        self.counts = [0 for _ in PARTS]
        self.is_stale = True
        for _ in self.adopt() if adopts else ():
            pass

    def close(self) -> None:
        """Close the maps."""
        for each in self.maps:
            each.close()
        self._change.close()

    def adopt(self) -> Steps[None]:
        """Read ``held`` and ``counts`` from the kernel. Nothing may be written meanwhile."""
        for retired in self._retired:
            retired.clear()
        self._claims.clear()
        self.counts = yield from read_services(self.maps, self.held)
        self.is_stale = False

    @property
    def services(self) -> int:
        """Number of Services in the maps, without the health endpoint's port."""
        return len(self.held) - sum(each in self.held for each in AGENT_IDS)

    def has_frontend_conflict(self, frontend: bytes) -> bool:
        """Return True if several Services claim the same key of cilia_frontends."""
        return frontend in self._claims

    def write(self, changes: Mapping[int, Entries | None]) -> WriteResult[int]:
        """Write Services, and remove those that are None."""
        updates: list[Pairs] = [{} for _ in PARTS]
        removals: list[set[bytes]] = [set() for _ in PARTS]
        refused = {
            service: reason
            for service, entries in changes.items()
            if (reason := self._plan_service(service, entries or NO_ENTRIES, updates, removals))
        }
        try:
            self._write_updates(updates, removals)
        except MapError as error:
            self.held.update(dict.fromkeys(changes, UNKNOWN_ENTRIES))
            self.is_stale = True
            return WriteResult(dict.fromkeys(changes, str(error)))
        finally:
            self._change.invalidate()
            ended = [key for key, flags in updates[BACKENDS].items() if flags in ENDED]
            if gone := list(map(structs.Backend.unpack, (*removals[BACKENDS], *ended))):
                self.backends_ended.emit(gone)
        return WriteResult(refused)

    @property
    def has_retired(self) -> bool:
        """Whether there are retired entries for :meth:`sweep` to delete."""
        return any(self._retired)

    @property
    def is_over_half_full(self) -> bool:
        """Whether a map with retired entries is more than half full."""
        return any(self._retired[part] and 2 * self.counts[part] > self.maps[part].info.max_entries for part in PARTS)

    async def sweep(self, synchronize_rcu: Callable[[], Awaitable[None]]) -> None:
        """Delete the currently retired entries after an RCU grace period."""
        self._sweeps += 1
        await synchronize_rcu()
        for part, retired in enumerate(self._retired):
            due = [key for key, sweep in retired.items() if sweep < self._sweeps]
            self.maps[part].delete_packed(b"".join(due))
            self.counts[part] -= len(due)
            for key in due:
                del retired[key]

    def _plan_service(self, service: int, entries: Entries, updates: list[Pairs], removals: list[set[bytes]]) -> str:
        """Add a Service's changes to the updates and removals, or return why they do not fit."""
        held, wanted = split_by_map(self.held.get(service, NO_ENTRIES)), split_by_map(entries)
        steps = []
        for part in PARTS:
            if held[part] != wanted[part]:
                before, after = split_pairs(held[part], part), split_pairs(wanted[part], part)
                more = len((after.keys() - before).difference(self._retired[part]))
                if more and self.counts[part] + more > self.maps[part].info.max_entries:
                    return f"map {LAYOUTS[part].name} is full: it has {self.counts[part]} entries and needs {more} more"
                steps.append((part, before, after, more))
        for part, before, after, more in steps:
            self.counts[part] += more
            changed = {key: value for key, value in after.items() if before.get(key) != value} if before else after
            if part == FRONTENDS:
                for key in (*changed, *(before.keys() - after)):
                    self._claim(key, service, after.get(key), updates[part], removals[part])
            else:
                updates[part] |= changed
                removals[part] |= before.keys() - after
        self.held[service] = entries
        if entries == NO_ENTRIES:
            del self.held[service]
        return ""

    def _claim(self, key: bytes, service: int, value: bytes | None, updates: Pairs, removals: set[bytes]) -> None:
        """Plan the update of a Service's frontend, or its removal if ``value`` is None."""
        claims = self._claims.pop(key, {})
        present = None if claims or key in removals else updates.get(key) or self.maps[FRONTENDS].lookup_bytes(key)
        if present is not None:
            claims[service_id_of(FRONTENDS, key, present)] = present
        if value is None:
            claims.pop(service, None)
        else:
            claims[service] = value
        if len(claims) > 1:
            self._claims[key] = claims
        if claims:
            self.counts[FRONTENDS] -= value is None or key in removals
            updates[key] = next(reversed(claims.values()))
            removals.discard(key)
        else:
            updates.pop(key, None)
            removals.add(key)

    def _write_updates(self, updates: list[Pairs], removals: list[set[bytes]]) -> None:
        for part, pairs in enumerate(updates):
            if pairs:
                self.maps[part].update_packed(b"".join(pairs), b"".join(pairs.values()), len(pairs))
                for key in self._retired[part].keys() & pairs.keys():
                    del self._retired[part][key]
        for part in reversed(PARTS):
            if not removals[part]:
                continue
            if part not in (FRONTENDS, BACKENDS):
                self._retired[part] |= dict.fromkeys(removals[part], self._sweeps)
            else:
                self.maps[part].delete_packed(b"".join(removals[part]))
                self.counts[part] -= len(removals[part])


def read_services(maps: Sequence[RawMap], held: dict[int, Entries]) -> Steps[list[int]]:
    """Update ``held`` to the entries in the kernel, and return the number of entries per map.

    The work is split into short steps. A hash map returns its entries in random order, so they are
    first sorted into a few large buffers. A Python object for each entry would take ten times the
    memory.
    """
    buckets = [[bytearray() for _ in range(BUCKETS)] for _ in PARTS]
    counts, missing = [0 for _ in PARTS], dict.fromkeys(held)
    for part in PARTS:
        yield from _fill_buckets(maps[part], part, buckets[part])
    for _ in range(BUCKETS):
        services = defaultdict[bytes, list[bytes]](lambda: [b""] * len(PARTS))
        for part, layout in enumerate(LAYOUTS):
            id_of, size = itemgetter(SERVICE_ID[part]), layout.key.size + layout.value.size
            found = sorted(set(_split(buckets[part].pop(), size)))
            if SERVICE_ID[part].start:
                found.sort(key=id_of)
            counts[part] += len(found)
            for packed_id, some in groupby(found, id_of):
                services[packed_id][part] = b"".join(some)
            yield
        for packed_id, parts in services.items():
            missing.pop(service := int.from_bytes(packed_id, sys.byteorder), None)
            if (entries := deflate(parts)) != held.get(service):
                held[service] = entries
            yield
    for service in missing:
        del held[service]
    return counts


def _fill_buckets(source: RawMap, part: int, buckets: list[bytearray]) -> Steps[None]:
    layout, at = LAYOUTS[part], SERVICE_ID[part].start
    # Linux before 5.19 cannot read a trie in batches.
    for keys, values in source.pairs() if part == SOURCE_RANGES else source.batches(BATCH_SIZE):
        for entry in map(add, _split(keys, layout.key.size), _split(values, layout.value.size)):
            buckets[entry[at]] += entry
        yield


def _split(joined: Packed, size: int) -> Iterator[bytes]:
    return chain.from_iterable(iter_unpack(f"{size}s", joined))
