"""Writes cilia_pod_pools, the BPF map of the addresses that router pods may not use."""

from collections.abc import Callable, Iterable

from cilia.abi import maps
from cilia.abi.structs import IpcacheKey
from cilia.contracts.tables import Pool
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import pack_ip, prefix


def write_pools(objects: LoadedObject, invalidate: Callable[[], None], pools: Iterable[Pool]) -> None:
    """Replace the map's entries. If any has changed, ``invalidate`` the flows' verdicts."""
    listed = list(pools)
    outside = dict.fromkeys(("::/0", *(cidr for pool in listed for cidr in pool.excluded)), 0)
    values = outside | {cidr: 1 for pool in listed for cidr in pool.cidrs}
    wanted = {_key(cidr): value for cidr, value in values.items()}
    with objects.map(maps.POD_POOLS) as table:
        found = dict(table.items())
        missing = (each for each in wanted.items() if found.get(each[0]) != each[1])
        table.update_many(sorted(missing, reverse=True))  # ::/0 last, because it admits the rest
        table.delete_many(found.keys() - wanted.keys())
    if found != wanted:
        invalidate()


def _key(cidr: str) -> IpcacheKey:
    parsed = prefix(cidr)
    return IpcacheKey(parsed.length, pack_ip(parsed.address))
