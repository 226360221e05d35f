"""Tests the usage statistics of address pools and the forecast of their exhaustion."""

import msgspec

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.keys import Block, Keys
from cilia.contracts.tables import Pool
from services.ipam.cache import IpamCache
from services.ipam.usage import RATE_WINDOW_SECONDS, pool_usages

KEYS = Keys("test")
NOW_NS = 10**18


def test_pool_exhaustion_is_forecast_from_last_day_allocation_rate() -> None:
    cache = IpamCache(KEYS)
    for name, pool in {"a": Pool("10.1.0.0/24", 28, reserved=("10.1.0.0/26",)), "b": Pool("10.2.0.0/24", 28)}.items():
        cache.put(KEYS.pool(name), msgspec.json.encode(pool), Revision(1))
    for third, age_seconds in (("0", 5), ("64", 10), ("80", 20), ("96", 2 * RATE_WINDOW_SECONDS)):
        cidr = f"10.1.0.{third}/28"  # the first is kept back: a pod asked for an address of it
        block = Block(cidr, NodeName("n1"), "a", NOW_NS - age_seconds * 10**9)
        cache.put(KEYS.block("a", cidr), msgspec.json.encode(block), Revision(2))
    a, b = pool_usages(cache, NOW_NS)
    assert (a.name, a.blocks, a.granted, a.full_in_seconds) == ("a", 12, 3, 9 / 2 * RATE_WINDOW_SECONDS)
    assert (b.name, b.blocks, b.granted, b.full_in_seconds) == ("b", 16, 0, 0)
