"""Reads the load balancer's BPF maps back from the kernel, and groups the entries by Service.

The work is split into short steps. A hash map returns its entries in random order, so they are
first sorted into a few large buffers. A Python object for each entry would take ten times the
memory.
"""

import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain, groupby
from operator import add, itemgetter
from struct import iter_unpack
from typing import Final

from cilia.kernel.datapath.raw_map import Packed, RawMap
from cilia.runtime.concurrency.time_slice import Steps
from services.agent.core.balancer.entries import LAYOUTS, PARTS, SERVICE_ID, SOURCE_RANGES, Entries
from services.agent.core.balancer.packing import deflate

BUCKETS: Final = 256
"""An entry's bucket is the first byte of its Service's ID."""
BATCH_SIZE: Final = 1024


def read_services(maps: Sequence[RawMap], held: dict[int, Entries]) -> Steps[list[int]]:
    """Update ``held`` to the entries in the kernel, and return the number of entries per map."""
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
