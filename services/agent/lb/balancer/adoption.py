"""Reads the load balancer's BPF maps back from the kernel, and groups the entries by Service.

The work is split into short steps. A hash map returns its entries in random order, so they are
first sorted into a few large buffers. A Python object for each entry would take ten times the
memory.
"""

from collections import defaultdict
from collections.abc import Sequence
from struct import iter_unpack
from typing import Final

from cilia.concurrency.time_slice import Steps
from cilia.datapath.raw_map import RawMap
from services.agent.lb.balancer.entries import (
    LAYOUTS,
    PARTS,
    SOURCE_RANGES,
    Entries,
    Pairs,
    pack_entries,
    service_id_of,
    split_pairs,
)

BUCKETS: Final = 251
BATCH_SIZE: Final = 1024


def read_services(maps: Sequence[RawMap], held: dict[int, Entries]) -> Steps[list[int]]:
    """Update ``held`` to the entries in the kernel, and return the number of entries per map."""
    buckets = defaultdict[int, list[bytearray]](lambda: [bytearray() for _ in PARTS])
    counts, missing = [0 for _ in PARTS], dict.fromkeys(held)
    for part, layout in enumerate(LAYOUTS):
        # Linux before 5.19 cannot read a trie in batches.
        batches = maps[part].pairs() if part == SOURCE_RANGES else maps[part].batches(BATCH_SIZE)
        for keys, values in batches:
            columns = iter_unpack(f"{layout.key.size}s", keys), iter_unpack(f"{layout.value.size}s", values)
            for (key,), (value,) in zip(*columns, strict=True):
                buckets[service_id_of(part, key, value) % BUCKETS][part] += key + value
            yield
    while buckets:
        services = defaultdict[int, list[Pairs]](lambda: [{} for _ in PARTS])
        for part, joined in enumerate(buckets.popitem()[1]):
            for key, value in split_pairs(bytes(joined), part).items():
                services[service_id_of(part, key, value)][part][key] = value
                counts[part] += 1
        for service, parts in services.items():
            missing.pop(service, None)
            if (entries := pack_entries(parts)) != held.get(service):
                held[service] = entries
            yield
    for service in missing:
        del held[service]
    return counts
