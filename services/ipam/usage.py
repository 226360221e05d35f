"""Computes the usage of each pod address pool, and forecasts when it will be exhausted. No I/O.

The forecast uses the allocation time that is stored with each address block. All replicas therefore
give the same forecast, even just after a start.
"""

from typing import Final

from cilia.contracts.ipam import PoolUsage
from services.ipam.cache import IpamCache

RATE_WINDOW_SECONDS: Final = 86_400
"""The recent period whose grants determine the rate at which a pool fills."""


def pool_usages(cache: IpamCache, now_ns: int) -> tuple[PoolUsage, ...]:
    """Return the use of each pool, by name."""
    blocks = list(cache.blocks)
    found = []
    for name, pool in sorted(cache.pools.items()):
        granted = [block for block in blocks if block.pool == name and pool.is_allocatable(block.cidr)]
        lately = sum(block.granted_ns > now_ns - RATE_WINDOW_SECONDS * 10**9 for block in granted)
        free = max(pool.blocks - len(granted), 0)
        full_in_seconds = free / lately * RATE_WINDOW_SECONDS if lately else 0.0
        found.append(PoolUsage(name, pool.row, pool.blocks, len(granted), full_in_seconds))
    return tuple(found)
