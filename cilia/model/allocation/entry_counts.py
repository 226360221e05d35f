"""Computes an upper bound on the map entries that a Service needs per node (bpf/maps/service.h)."""

from collections.abc import Mapping
from math import ceil
from operator import add, sub
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.services import Algorithm, Service, ServiceType
from cilia.model.allocation.catalog import key_of
from cilia.model.allocation.errors import NoCapacity

MAPS: Final[tuple[MapLayout[Any, Any], ...]] = (
    maps.FRONTENDS,
    maps.BACKENDS,
    maps.SLOTS,
    maps.MAGLEV,
    maps.SOURCE_RANGES,
    maps.LOADS,
)
EntryCounts = tuple[int, ...]
"""Entries for each of MAPS."""
NO_ENTRIES: Final[EntryCounts] = (0,) * len(MAPS)
SLOTS_PER_PAGE: Final = maps.MAGLEV.value.size // 2
HEADROOM: Final = 8
"""One in this many map entries stays free, or as many as the largest Service needs if that is more.
A node writes a Service's new entries before it deletes the old ones, and new pods become backends
without an admission check.
"""


def required_entries(service: Service, targets: int) -> EntryCounts:
    """Return the number of entries that a Service needs in each map.

    Addresses and Maglev tables are counted even before the Service has them.

    Args:
        targets: The total number of ports of all its backends.
    """
    balancing, families, ports = service.balancing, len(service.cluster_ips), service.ports
    targets *= bool(families)
    balanced = max(len(service.balancer_ips), families * (service.type is ServiceType.LOAD_BALANCER))
    at_nodes = sum(bool(port.node_port) + bool(port.host_port) for port in ports)
    addresses = balanced + len(service.external_ips)
    public = len(ports) * addresses + families * at_nodes
    sets = 1 + (balancing.internal_local or balancing.external_local or any(port.host_port for port in ports))
    pages = ceil(balancing.maglev_size / SLOTS_PER_PAGE) * (balancing.algorithm is Algorithm.MAGLEV)
    unused_port_guards = families + balanced + addresses
    handovers = sum(port.protocol == IpProtocol.TCP for port in ports) * addresses * balancing.external_local
    return (
        families * len(ports) + 2 * public + unused_port_guards + handovers,
        targets,
        targets * sets,
        pages * families * len(ports) * sets,
        len(balancing.source_ranges),
        targets * (balancing.algorithm is Algorithm.LEAST_LOADED),
    )


def adjust_total(total: EntryCounts, before: EntryCounts, after: EntryCounts) -> EntryCounts:
    """Return ``total`` with the demand ``before`` replaced by ``after``."""
    return tuple(map(add, total, map(sub, after, before)))


def check_capacity(
    layout: MapLayout[Any, Any],
    index: int,
    entries: int,
    changed: Mapping[str, EntryCounts],
    known: Mapping[str, EntryCounts],
) -> None:
    """Raise NoCapacity if the map at an index of MAPS has no room for ``entries`` and updates."""
    if entries <= layout.max_entries // 2:
        return
    spare = max(layout.max_entries // HEADROOM, *(each[index] for each in {**known, **changed}.values()))
    if entries + spare > layout.max_entries:
        largest = max(changed, key=lambda name: changed[name][index])
        reason = (
            f"entries of {layout.name} are needed, plus {spare:,} for updates; "
            f"this BPF map holds only {layout.max_entries:,} on each node"
        )
        raise NoCapacity(key_of(largest), "spec", entries, reason)
