"""Computes the sizes of the BPF maps from the settings and the node's memory.

Only preallocated maps are sized by the node's memory, because other maps use memory just for the
entries that they hold. The method follows Cilium, which divides 0.25 % of the memory among its
tables and gives each at least 131,072 entries (Documentation/network/ebpf/maps.rst in Cilium).
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout
from cilia.abi.enums import DnsSets, DnsWays, TableLimit
from cilia.abi.kinds import MapKind
from cilia.abi.structs import TABLE_LINE
from cilia.kernel.datapath.map_info import open_map_info
from services.agent.base.datapath.loader.settings import MapSizes
from services.agent.features.dns.settings import DnsConfig

CONNTRACK_MAPS: Final = (maps.CT4, maps.CT6)
ENTRY_OVERHEAD_BYTES: Final = 72
"""``struct htab_elem`` and a bucket (kernel/bpf/hashtab.c)."""
INDEX_BYTES: Final = TABLE_LINE.size // TableLimit.SLOTS_PER_SET
"""Bytes of a table's index per slot."""
HEALTH_ENTRIES: Final = 2
"""Entries of cilia_endpoints for the health endpoint, in addition to those of the setting."""
UNUSED_IPV6_ENTRIES: Final = 8192
"""Size of cilia_ct6 on a node whose pods have no IPv6 addresses."""
SIZE_MULTIPLE: Final = 1024
"""Sizes are rounded down to a multiple of this, so that small changes in memory resize no map."""


def memory_bytes() -> int:
    """Return the memory of this machine."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def entry_bytes(layout: MapLayout[Any, Any]) -> int:
    """Return the approximate kernel memory of one entry of a map, in bytes."""
    overhead = INDEX_BYTES if layout.kind is MapKind.TABLE else ENTRY_OVERHEAD_BYTES
    return overhead + sum((size + 7) & ~7 for size in (layout.key.size, layout.value.size))


def entries_from_memory(total_bytes: int, sizes: MapSizes, layouts: Iterable[MapLayout[Any, Any]]) -> int:
    """Return the entries per map if ``layouts`` together use ``memory_share`` of the memory."""
    budget = int(total_bytes * sizes.memory_share)
    entries = budget // sum(map(entry_bytes, layouts)) // SIZE_MULTIPLE * SIZE_MULTIPLE
    return min(max(entries, sizes.least_entries), sizes.most_entries)


def may_have_ipv6(pool6: str, pins: Path) -> bool:
    """Return True if pods may have IPv6 addresses, also from the pool of a previous agent."""
    pin = pins / maps.CT6.name
    return bool(pool6) or (pin.exists() and open_map_info(pin).max_entries > UNUSED_IPV6_ENTRIES)


def max_entries(sizes: MapSizes, total_bytes: int, *, has_ipv6: bool = True) -> dict[str, int]:
    """Return the map sizes that override the defaults compiled into the BPF object."""
    shared = entries_from_memory(total_bytes, sizes, (*CONNTRACK_MAPS, maps.NAT))
    more_prefixes = max(sizes.ipcache - maps.IPCACHE.max_entries, 0)  # the host's snapshot may have them all
    wanted = {
        maps.CT4.name: sizes.conntrack or shared,
        maps.CT6.name: sizes.conntrack or (shared if has_ipv6 else min(shared, UNUSED_IPV6_ENTRIES)),
        maps.NAT.name: sizes.nat or shared,
        maps.NAT_TURNS.name: max((sizes.nat or shared) // 2, 1),
        maps.EXTERNAL.name: sizes.external,
        maps.EXTERNAL_KEYS.name: 2 * sizes.external,
        maps.NON_MASQUERADE.name: sizes.non_masquerade,
        maps.ENDPOINTS.name: sizes.endpoints and sizes.endpoints + HEALTH_ENTRIES,
        maps.IPCACHE.name: sizes.ipcache,
        maps.HOST_GUARDS.name: more_prefixes and maps.HOST_GUARDS.max_entries + more_prefixes,
        maps.POLICY.name: sizes.policy,
        maps.EGRESS_RULES.name: sizes.egress_rules,
    }
    return {name: size for name, size in wanted.items() if size}


def dns_sets(dns: DnsConfig) -> tuple[int, int]:
    """Return the numbers of name sets and address sets in a pod's DNS cache."""
    return -(-dns.pod_names // DnsWays.NAME), -(-dns.pod_addresses // DnsWays.ADDRESS)


def dns_entries(dns: DnsConfig) -> dict[str, int]:
    """Return the sizes of the maps behind the pods' DNS caches."""
    names, addresses = dns_sets(dns)
    return {
        maps.DNS_NAMES.name: dns.pods * (names + DnsSets.OBSERVED_NAMES),
        maps.DNS_USES.name: dns.pods * (names + DnsSets.OBSERVED_NAMES),
        maps.DNS_ADDRESSES.name: dns.pods * (addresses + DnsSets.OBSERVED_ADDRESSES),
        maps.DNS_QUERIES.name: dns.pods * DnsSets.QUERIES,
    }
